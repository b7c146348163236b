package trine

// This file creates and deletes the schedules by which the cluster itself sends a task.

import (
	"cmp"
	"context"
	"errors"
	"time"

	"trine.example/trine/internal/wire"
)

// ScheduleOpts has the fire times of a schedule, and the options of its jobs.
type ScheduleOpts struct {
	// Cron is an expression such as "0 3 * * *", in the time zone Zone; by default UTC.
	Cron, Zone string
	// Timezone is another name for Zone.
	Timezone string
	// Every is in place of Cron: each multiple of this time since 1970.
	Every time.Duration
	// Start and End bound the fire times, and Jitter puts each off by up to this time.
	Start, End time.Time
	Jitter     time.Duration
	// SkipIfUnfinished skips a fire time while the last job is unfinished.
	SkipIfUnfinished bool
	// Priority, Key and Tenant are those of [SendOpts].
	Priority    int
	Key, Tenant string
}

// Schedule makes the cluster send the task at recurring times. It replaces the schedule of that name, so a program may
// call it at each start.
//
// A schedule is stored in the cluster, and keeps firing until you call Unschedule. It records the task's name as its
// source. So if you change the task's queue, the next call to Schedule moves the schedule instead of creating a second
// one.
func (t Task[A, R]) Schedule(ctx context.Context, c *Client, name string, args A, o ScheduleOpts) error {
	if o.Zone != "" && o.Timezone != "" && o.Zone != o.Timezone {
		return invalid("Zone is %q, and its other name Timezone is %q; set only one", o.Zone, o.Timezone)
	}
	message, err := t.message(args, SendOpts{Priority: o.Priority, Key: o.Key, Tenant: o.Tenant})
	if err != nil {
		return err
	}
	// A put moves the schedule of the same name and source out of any other queue.
	request := wire.SchedulePut{
		Schedule:         name,
		Source:           t.Name,
		Queue:            t.queue(),
		Message:          message,
		Cron:             o.Cron,
		Zone:             cmp.Or(o.Zone, o.Timezone),
		EveryMs:          ms(o.Every),
		SkipIfUnfinished: o.SkipIfUnfinished,
		KeepMs:           ms(t.Keep),
		StartMs:          unixMs(o.Start),
		EndMs:            unixMs(o.End),
		JitterMs:         ms(o.Jitter),
	}
	return c.do(ctx, call{request: request}, nil)
}

// Unschedule deletes a schedule of the task's queue, if there is one.
func (t Task[A, R]) Unschedule(ctx context.Context, c *Client, name string) error {
	err := c.do(ctx, call{request: wire.ScheduleDelete{Schedule: name, Queue: t.queue()}}, nil)
	if errors.Is(err, Code("NoSuchSchedule")) {
		return nil
	}
	return err
}
