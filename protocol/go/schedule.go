package trine

// This file creates and deletes the schedules by which the cluster itself sends a task.

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"strings"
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
// A schedule is stored in the cluster, and keeps firing until you call Unschedule. It records the import path of the
// main package and the task's name as its source. So if you change the task's queue, the next call to Schedule moves the
// schedule instead of creating a second one. A schedule of another program never moves, and is not replaced by one of
// another task.
func (t Task[A, R]) Schedule(ctx context.Context, c *Client, name string, args A, o ScheduleOpts) error {
	if o.Zone != "" && o.Timezone != "" && o.Zone != o.Timezone {
		return invalid("Zone is %q, and its other name Timezone is %q; set only one", o.Zone, o.Timezone)
	}
	message, err := t.message(args, SendOpts{Priority: o.Priority, Key: o.Key, Tenant: o.Tenant})
	if err != nil {
		return err
	}
	if err := t.refuseIfTaken(ctx, c, name); err != nil {
		return err
	}
	// A put moves the schedule of the same name and source out of any other queue.
	request := wire.SchedulePut{
		Schedule:         name,
		Source:           programName() + " " + t.Name,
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

// namesProgram matches the sources that a client has made.
var namesProgram = regexp.MustCompile(`^(go|node|python|rust):`)

// programName names this program in the source of its schedules.
func programName() string {
	// A program that was built from a list of files has no import path.
	if info, ok := debug.ReadBuildInfo(); ok && info.Path != "" && info.Path != "command-line-arguments" {
		return "go:" + info.Path
	}
	return "go:" + strings.ReplaceAll(filepath.Base(os.Args[0]), " ", "_")
}

// refuseIfTaken fails if another program uses the schedule's name in the task's queue for another task.
func (t Task[A, R]) refuseIfTaken(ctx context.Context, c *Client, name string) error {
	var shown struct {
		Source string `json:"source"`
	}
	err := c.do(ctx, call{request: wire.ScheduleShow{Schedule: name, Queue: t.queue()}}, &shown)
	if errors.Is(err, Code("NoSuchSchedule")) || errors.Is(err, Code("Forbidden")) {
		return nil
	}
	if err != nil {
		return err
	}
	owner, task, _ := strings.Cut(shown.Source, " ")
	if namesProgram.MatchString(owner) && owner != programName() && task != t.Name {
		return invalid("the schedule %q of queue %q belongs to %s; choose another name, or unschedule it first", name, t.queue(), owner)
	}
	return nil
}

// Unschedule deletes a schedule of the task's queue, if there is one.
func (t Task[A, R]) Unschedule(ctx context.Context, c *Client, name string) error {
	err := c.do(ctx, call{request: wire.ScheduleDelete{Schedule: name, Queue: t.queue()}}, nil)
	if errors.Is(err, Code("NoSuchSchedule")) {
		return nil
	}
	return err
}
