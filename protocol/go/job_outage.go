package trine

// This file keeps an outage of the cluster from using up the attempts of a job whose handler has suffered from it.

import (
	"context"
	"errors"
	"time"
)

const (
	// outageSnooze delays such a job. Only a part of the cluster may be away, and the job would then come back at once.
	outageSnooze = time.Second
	// outageProbeTime is how long the cluster has to answer after a timeout, before it counts as away.
	outageProbeTime = 2 * time.Second
)

// snoozeIfOutage turns the error of a call that no node has served into a snooze, unless the handler has said what is
// to become of its job. A call that the handler's own context has cut short says nothing about the cluster.
func snoozeIfOutage(err error) error {
	if err == nil {
		return nil
	}
	var failure *Error
	isOutage := errors.As(err, &failure) && failure != nil && failure.isOfNode() && !failure.isCutShort
	if !isOutage || isRejection(err) || isSnooze(err) {
		return err
	}
	return outageError{err}
}

// An outageError is a snooze that keeps its cause for the log.
type outageError struct{ cause error }

func (o outageError) Error() string   { return o.cause.Error() }
func (o outageError) Unwrap() []error { return []error{snooze(outageSnooze), o.cause} }

// hasMetOutage tells whether the cluster was away during the attempt, or is now. The handler may then have spent its
// time waiting for it.
func (a *attempt) hasMetOutage() bool {
	if a.lease.wasLate.Load() {
		return true
	}
	ctx, cancel := context.WithTimeout(a.in.reporting, outageProbeTime)
	defer cancel()
	err := a.in.client.do(ctx, a.lease.renewal, nil)
	return err != nil && !hasOutcome(err, Refused)
}
