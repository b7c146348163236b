package trine

// This file tells the cluster how an attempt has ended. An ack finishes the job, and a nack uses up an attempt. A
// snooze puts the job off, and a decline leaves it to another worker, both without using one. If a node refuses a
// report, the worker falls back to a simpler one, so that the job does not have to time out.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// callerHeader marks a job that a step has called.
	callerHeader = "trine-caller"
	// itemHeader marks a job of a map, which also has callerHeader.
	itemHeader = "trine-item"
	// textBytesMax keeps the report of a failure below the size of a request. The node cuts the texts further.
	textBytesMax = 64 << 10
	// shortTextBytesMax is for a proxy that refuses even that.
	shortTextBytesMax = 512
	// nameShownBytesMax bounds a name from a job's body in a reason or in the log.
	nameShownBytesMax = 200
	// declineWarningTime is the least time between two warnings about the declines of a queue.
	declineWarningTime = 10 * time.Second
)

// errUnstored marks a job that has done its work, so that its caller compensates nothing.
var errUnstored = errors.New("the result cannot be stored")

// A resultHome is where the worker sends the result of a job.
type resultHome int

const (
	homeNone  resultHome = iota // Nobody wants it.
	homeCache                   // It is kept for a time. A map gets it from there too.
	homeCall                    // It goes only to the step of the caller.
	homeMap                     // It goes only to the map.
)

func (a *attempt) resultHome() resultHome {
	_, isCalled := a.Headers[callerHeader]
	_, isItem := a.Headers[itemHeader]
	switch {
	case isCalled && !isItem:
		return homeCall
	case isCalled && a.handler.keep == 0:
		return homeMap
	case a.handler.keep > 0 || a.KeepMs > 0:
		return homeCache
	}
	return homeNone
}

// setResult encodes the job's result. It rejects a result that has no JSON.
func (a *attempt) setResult(result any) (err error) {
	// The result's own MarshalJSON may panic.
	defer catch(&err)
	text, err := encode(result)
	if err != nil {
		return unstored(err)
	}
	// A map takes a plain acknowledgement for null, which saves a request.
	if a.resultHome() == homeMap && string(text) == "null" {
		return nil
	}
	a.result = &wire.JobResult{Value: text, KeepMs: ms(a.handler.keep)}
	// A map copies the result at once, but a join reads it from the cache later.
	if _, isCalled := a.Headers[callerHeader]; !isCalled {
		a.result.KeepMs = max(a.result.KeepMs, a.KeepMs)
	}
	return nil
}

func unstored(cause error) error { return Reject(fmt.Errorf("%w: %w", errUnstored, cause)) }

// ack acknowledges the job in a request of its own. It rejects the job if no retry could store its result.
func (a *attempt) ack() {
	refusal := a.reportSuccess()
	if refusal == nil || a.result == nil {
		return
	}
	if errors.Is(refusal, ErrForbidden) {
		// Otherwise jobs would keep dying until the next regular check.
		a.in.permissions.refresh()
	}
	a.fail(unstored(refusal))
}

func (a *attempt) reportSuccess() error {
	switch home := a.resultHome(); {
	case a.result == nil || home == homeCache:
		return a.report(wire.QueueAck{QueueReceipt: a.job.delivery(), Result: a.result})
	case home == homeCall:
		return a.report(wire.QueueFinishCall{QueueReceipt: a.job.delivery(), Result: a.result.Value})
	}
	var answer batchAnswer
	refusal := a.reportWithAnswer(finishItems(a.job.Queue, a), &answer)
	if refusal == nil && len(answer.Results) > 0 && answer.Results[0].Error != nil {
		return a.refusalOf(answer.Results[0].Error.normalized())
	}
	return refusal
}

// finishItems returns the request that ends these jobs, and gives their results to their maps.
func finishItems(queue string, jobs ...*attempt) wire.QueueFinishItems {
	request := wire.QueueFinishItems{Queue: queue, Items: make([]wire.FinishedItem, len(jobs))}
	for i, job := range jobs {
		request.Items[i] = wire.FinishedItem{Receipt: job.Receipt, Result: job.result.Value}
	}
	return request
}

// declineSnooze delays a job whose decline is refused. It is the delay of a first decline.
const declineSnooze = time.Second

// fail reports an error, as a decline or a snooze if it is one, and otherwise as a nack.
func (a *attempt) fail(err error) {
	if retry, ok := err.(stepRetry); ok {
		a.nack(retry.cause, wire.QueueNack{DelayMs: present(ms(retry.delay))})
		return
	}
	leaseEnd := context.Cause(a.lease.ctx)
	isDueToLostLease := errors.Is(leaseEnd, ErrLost) && errors.Is(err, leaseEnd)
	if isDueToLostLease && !isRejection(err) {
		// The worker has stopped the handler, so the job is not at fault. After an outage, its receipt is still valid.
		a.log("trine: a job is lost, and goes back unless it is cancelled or another worker has it", err)
		err = Snooze(0)
	}
	var reason declined
	if errors.As(err, &reason) {
		if a.decline(reason) {
			return
		}
		// The job has not run, so it must not lose an attempt by timing out.
		err = Snooze(declineSnooze)
	}
	if errors.As(err, new(outageError)) {
		a.log("trine: a job goes back without using an attempt, because the cluster is or was away", err)
	}
	var delay snooze
	if errors.As(err, &delay) {
		refusal := a.report(wire.QueueSnooze{QueueReceipt: a.job.delivery(), DelayMs: ms(time.Duration(delay))})
		if refusal == nil {
			return
		}
		// For example, the delay is too long. The attempt fails with that reason.
		err = refusal
	}
	a.nack(err, wire.QueueNack{Reject: present(isRejection(err)), ResultNotStored: errors.Is(err, errUnstored), Defaults: a.retryDefaults()})
}

// retryDefaults returns the settings of the task, which count unless the job or its queue has its own.
func (a *attempt) retryDefaults() *wire.RetryDefaults {
	return &wire.RetryDefaults{MaxDeliveries: int64(a.handler.maxAttempts), BackOff: a.handler.backOff.toWire()}
}

// decline gives the job back without using an attempt. It returns false if the node refuses that.
func (a *attempt) decline(reason declined) bool {
	request := wire.QueueDecline{QueueReceipt: a.job.delivery(), Reason: string(reason), WaitsForSuspect: reason == errWaitsForSuspect}
	var answer struct {
		DelayMs int64 `json:"delay_ms"`
	}
	refusal := a.reportWithAnswer(request, &answer)
	if reason == errWaitsForSuspect {
		a.in.suspects.expectBack(a, max(fromMs(answer.DelayMs), declineSnooze))
	}
	if refusal != nil {
		return false
	}
	if a.in.declineWarning.isDue(a.in.client.clock, declineWarningTime) {
		a.log("trine: a job is declined, and waits; further declines are logged only now and then", reason)
	}
	return true
}

// nack fails the attempt. The caller sets the fields that say what becomes of the job.
func (a *attempt) nack(err error, nack wire.QueueNack) {
	nack.QueueReceipt = a.job.delivery()
	a.log("trine: a job has failed", err)
	// Unlike Error, fmt survives a nil pointer.
	reason := fmt.Sprint(err)
	nack.Reason = present(truncate(reason, textBytesMax))
	nack.Traceback = present(truncate(a.traceback(err), textBytesMax))
	var answer struct{ State State }
	refusal := a.reportWithAnswer(nack, &answer)
	if errors.Is(refusal, ErrTooLarge) {
		nack.Reason = present(truncate(reason, shortTextBytesMax))
		nack.Traceback = present(truncate(a.traceback(err), shortTextBytesMax))
		refusal = a.reportWithAnswer(nack, &answer)
	}
	if refusal != nil {
		// The node refuses a setting of the task. Without those, the job still comes to an end, with its reason.
		nack.Defaults = &wire.RetryDefaults{}
		_ = a.reportWithAnswer(nack, &answer)
	}
	if answer.State == StateDead {
		a.in.stepCache.take(a.job.key())
	}
}

// traceback returns an error with the stack of its panic, or else with the source location of the handler.
func (a *attempt) traceback(err error) string {
	if rejected, ok := err.(rejection); ok {
		err = rejected.cause
	}
	// Some libraries print the stack of an error with %+v.
	text := fmt.Sprintf("%+v", err)
	var p *panicked
	if errors.As(err, &p) {
		return text + "\n\n" + p.stack
	}
	if a.handler.location != "" {
		return text + "\n\nin the handler " + a.handler.location
	}
	return text
}

// report repeats a request about the delivery through any outage. It returns an error only if the node refuses the
// request itself.
func (a *attempt) report(request wire.Request) error {
	return a.reportWithAnswer(request, nil)
}

func (a *attempt) reportWithAnswer(request wire.Request, answer any) error {
	report := call{
		request:      request,
		retryForever: true,
		overlapAfter: a.lease.renewal.overlapAfter,
	}
	return a.refusalOf(a.in.client.do(a.in.reporting, report, answer))
}

// refusalOf returns the error of a report if that concerns its content, so that another report may work.
func (a *attempt) refusalOf(err error) error {
	if err == nil {
		return nil
	}
	// A void receipt means that an earlier try has worked, or that the job is somebody else's.
	if errors.Is(err, ErrStaleReceipt) || errors.Is(err, ErrNotInFlight) {
		return nil
	}
	a.log("trine: cannot report on a job", err)
	isContentRefused := errors.Is(err, ErrInvalidArgument) || errors.Is(err, ErrTooLarge) || errors.Is(err, ErrForbidden)
	if isContentRefused || needsLevel(err) {
		return err
	}
	return nil
}

func (a *attempt) log(message string, err error) {
	values := []any{
		"queue", a.job.Queue,
		"job", a.ID,
		"task", truncate(a.job.Task, nameShownBytesMax),
		"attempt", a.Attempt,
		"error", err,
	}
	var p *panicked
	if errors.As(err, &p) {
		values = append(values, "stack", p.stack)
	}
	a.in.client.config.Logger.Warn(message, values...)
}

// truncate returns the start of a text as valid UTF-8.
func truncate(text string, bytesMax int) string {
	start := text[:min(len(text), bytesMax)]
	return strings.ToValidUTF8(start, "\uFFFD")
}
