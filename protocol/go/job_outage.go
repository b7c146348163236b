package trine

// This file keeps an outage of the worker's own cluster from using up the attempts of a job whose handler has suffered
// from it. The error of a call does not prove an outage: its client may have a wrong address, or too short a deadline. No
// wait repairs that, so such a job has to fail.

import (
	"context"
	"errors"
	"slices"
	"time"
)

// outageSnooze delays such a job. Only a part of the cluster may be away, and the job would then come back at once.
const outageSnooze = time.Second

// snoozeIfOutage turns the error of a call, or the loss of a lock, into a snooze if an outage explains it, unless the
// handler has said what is to become of its job.
func (a *attempt) snoozeIfOutage(err error) error {
	if err == nil {
		return nil
	}
	foundAway, isUnserved := a.unservedCall(err)
	if !isUnserved || isRejection(err) || isSnooze(err) {
		return err
	}
	isOfOwnCluster := foundAway != nil && foundAway.sharesAddressWith(a.in.client)
	if isOfOwnCluster || a.hasMetOutage() {
		return outageError{err}
	}
	return err
}

// unservedCall tells whether an error comes from a call that no node has served, such as the renewal of a lock. It also
// returns the client of that call, if the call has found its cluster away.
func (a *attempt) unservedCall(err error) (foundAway *Client, isUnserved bool) {
	var loss unrenewedError
	isOfLock := errors.As(err, &loss) && loss.lease != a.lease
	if isOfLock && loss.lease.isUnserved.Load() {
		return loss.lease.client, true
	}
	var failure *Error
	// In an outage, a call may run out of time behind others that get no answer.
	if errors.As(err, &failure) && failure != nil && (failure.isOfNode() || failure.Code == ErrTooManyInFlight) {
		return failure.foundAway, true
	}
	return nil, isOfLock
}

func (c *Client) sharesAddressWith(other *Client) bool {
	return slices.ContainsFunc(c.nodes, func(own *node) bool {
		return slices.ContainsFunc(other.nodes, func(n *node) bool { return n.url == own.url })
	})
}

// An outageError is a snooze that keeps its cause for the log.
type outageError struct{ cause error }

func (o outageError) Error() string   { return o.cause.Error() }
func (o outageError) Unwrap() []error { return []error{snooze(outageSnooze), o.cause} }

// hasMetOutage tells whether the job's own group was away during the attempt, or is now.
func (a *attempt) hasMetOutage() bool {
	if a.lease.wasLate.Load() {
		return true
	}
	ctx, cancel := context.WithTimeout(a.in.reporting, awayTime)
	defer cancel()
	err := a.in.client.do(ctx, a.lease.renewal, nil)
	return err != nil && !hasOutcome(err, Refused)
}
