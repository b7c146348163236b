package trine

// This file has the errors of calls, the causes for which a context ends, and the errors by which a handler says what
// becomes of its job.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A Code names the kind of an [Error], for [errors.Is]. Any code of the protocol works, as in Code("QueueDraining").
type Code string

func (c Code) Error() string { return "trine: " + string(c) }

// The codes that programs look for most.
const (
	ErrConditionFailed Code = "ConditionFailed"
	ErrForbidden       Code = "Forbidden"
	ErrInvalidArgument Code = "InvalidArgument"
	ErrLockHeld        Code = "LockHeld"
	ErrLockNotHeld     Code = "LockNotHeld"
	ErrNoSuchJob       Code = "NoSuchJob"
	ErrNoSuchQueue     Code = "NoSuchQueue"
	ErrNotInFlight     Code = "NotInFlight"
	ErrQueueFull       Code = "QueueFull"
	ErrStaleReceipt    Code = "StaleReceipt"
	ErrStaleToken      Code = "StaleToken"
	ErrTooLarge        Code = "TooLarge"
	ErrTooManyInFlight Code = "TooManyInFlight"
	ErrUnauthenticated Code = "Unauthenticated"
	ErrUnreachable     Code = "Unreachable"
)

// An Outcome says whether a failed call has had an effect.
type Outcome string

const (
	Refused Outcome = "refused"  // The call was not executed, and would be refused again.
	NotDone Outcome = "not_done" // The call was not executed, and may be repeated.
	Unknown Outcome = "unknown"  // The call may have been executed.
)

// An Error is the failure of a call.
type Error struct {
	Code    Code
	Detail  string
	Outcome Outcome
	// Hint is the holder of the lock, the newer token, the current version, or a reason such as "needs_level".
	Hint string
	// RetryAfterMs is the pause that the node asks for.
	RetryAfterMs int64 `json:"retry_after_ms"`

	causes []error
	// isTLSFault means that the scheme or the certificates do not fit the node that was asked.
	isTLSFault bool
	// isNoSuchRoute means that the node does not have the route.
	isNoSuchRoute bool
	// isOfOldNode means that the node does not know the fields of a batch.
	isOfOldNode bool
	// foundAway is the client of the call, if that has failed because a node or a leader was away.
	foundAway *Client
}

// clone is for an error that several calls get, each of which may add to it.
func (e *Error) clone() *Error {
	cloned := *e
	cloned.causes = slices.Clip(e.causes)
	return &cloned
}

// normalized completes an error that a node has sent.
func (e *Error) normalized() *Error {
	// A newer node may have outcomes that this client does not know.
	if e.Outcome != Refused && e.Outcome != NotDone {
		e.Outcome = Unknown
	}
	if e.Code == ErrInvalidArgument && strings.HasPrefix(e.Detail, "/dedup_id is unknown") {
		e.Detail, e.Hint, e.isOfOldNode = "the node takes no id for a batch, and this package needs Trine 0.6.0", hintNeedsLevel, true
	}
	if needsLevel(e) {
		e.Detail += "; " + upgradeAdvice
	}
	return e
}

func (e *Error) isFinal() bool { return e.Outcome == Refused || e.Code == ErrQueueFull }

// isOfNode tells whether another node may serve the request right now. Other errors ask the client to slow down.
func (e *Error) isOfNode() bool {
	switch e.Code {
	case ErrUnreachable, "NoLeader", "NotLeader", "NotReady", "BusLeaseLapsed", "ShuttingDown", "OutcomeUnknown", "DeadlineExceeded":
		return true
	}
	return false
}

func (e *Error) Error() string {
	if e.Outcome == Unknown {
		return fmt.Sprintf("%v: %s (the outcome is unknown)", e.Code, e.Detail)
	}
	return fmt.Sprintf("%v: %s", e.Code, e.Detail)
}

// Unwrap returns the code, and the errors of the network and of the context, if there are any.
func (e *Error) Unwrap() []error { return append([]error{e.Code}, e.causes...) }

func hasOutcome(err error, outcome Outcome) bool {
	var failure *Error
	return errors.As(err, &failure) && failure.Outcome == outcome
}

// isRefusal tells whether a call has failed with this code, and has certainly had no effect.
func isRefusal(err error, code Code) bool {
	var failure *Error
	return errors.As(err, &failure) && failure.Code == code && failure.Outcome == Refused
}

const (
	// hintNeedsLevel is the reason of a request that is too new for the node or its cluster.
	hintNeedsLevel = "needs_level"
	upgradeAdvice  = "upgrade the nodes first, then run `trine cluster upgrade`"
)

func isNoSuchRoute(err error) bool {
	var failure *Error
	return errors.As(err, &failure) && failure.isNoSuchRoute
}

// needsLevel tells whether a request is too new for the node or its cluster.
func needsLevel(err error) bool {
	var failure *Error
	if !errors.As(err, &failure) {
		return false
	}
	return failure.Code == "UnknownCommand" || (failure.Code == ErrInvalidArgument && failure.Hint == hintNeedsLevel)
}

// contextError returns the error of a wait that its context has ended, with the cause if there is one.
func contextError(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != ctx.Err() {
		return fmt.Errorf("%w: %w", ctx.Err(), cause)
	}
	return ctx.Err()
}

func invalid(format string, values ...any) error {
	return &Error{Code: ErrInvalidArgument, Detail: fmt.Sprintf(format, values...), Outcome: Refused}
}

func tooLarge(format string, values ...any) error {
	return &Error{Code: ErrTooLarge, Detail: fmt.Sprintf(format, values...), Outcome: Refused}
}

// The first four are causes for which a context ends: see [context.Cause].
var (
	// ErrLost means that a lock or a job may be somebody else's now, or that the job is cancelled.
	// A job is also lost if its visibility timeout could not be extended in time.
	ErrLost = errors.New("trine: the lease is lost")
	// ErrTimeout means that a job has run for longer than [Task.Timeout].
	ErrTimeout = errors.New("trine: the task took too long")
	// ErrStopping means that the worker stops, and its grace period is over.
	ErrStopping = errors.New("trine: the worker stops")
	// ErrSuspended means that a step has to wait, or will be retried. Return the error: the handler runs again later.
	//
	// The job is suspended even if you ignore it: the context is cancelled, no further step starts, and the handler's
	// return value has no effect. A loop that asks for the same step more than ten further times is ended by a panic,
	// which the worker catches.
	ErrSuspended = errors.New("trine: the job is suspended")
	// ErrNoSignal means that the timeout of [Wait] has passed.
	ErrNoSignal = errors.New("trine: no signal came in time")
)

// A JobError means that a job has ended without a result.
type JobError struct{ Status }

func (e *JobError) Error() string {
	if e.State == StateDone {
		return "trine: the job is done, and has no result: give its task a Keep"
	}
	return fmt.Sprintf("trine: the job is %s: %s", e.State, cmp.Or(e.Reason, e.Summary))
}

// Reject wraps the error of a handler so that the job is dead at once, without further attempts.
func Reject(err error) error { return rejection{err} }

type rejection struct{ cause error }

func (r rejection) Error() string { return fmt.Sprint(r.cause) }
func (r rejection) Unwrap() error { return r.cause }

// declined is the reason for which a worker gives a job back unbegun, because another worker or a later time may suit it.
type declined string

func (d declined) Error() string { return string(d) }

// Snooze returns an error by which a handler puts its job off, without using an attempt.
func Snooze(delay time.Duration) error { return snooze(max(delay, 0)) }

type snooze time.Duration

func (s snooze) Error() string { return fmt.Sprintf("trine: the job snoozes for %v", time.Duration(s)) }
