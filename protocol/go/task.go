package trine

// This file defines a task and the options of its jobs, and turns both into the fields of a request. send.go sends
// those, and worker.go gives a task its handler.

import (
	"cmp"
	"fmt"
	"reflect"
	"time"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

const queueDefault = "tasks"

// A Task describes a kind of job with arguments A and a result R, for its senders and its workers.
//
// A struct is the arguments by name, an array is those by position, and any other type is one argument.
// Use struct{} for no arguments or no result.
//
// A handler also accepts a struct as positional arguments in the order of its fields, or as one argument. It accepts a
// map as named arguments, and any other single argument as exactly one named argument.
//
// Values are encoded with encoding/json. A field that is absent or null gets its zero value, and a number decoded into
// an any is a json.Number. A float beyond 2^53 is written with an exponent, so that other languages do not read it as
// an integer. A fixed-size array inside an argument silently drops extra elements, so prefer a slice.
//
// When the other side is Python, pass a timedelta as seconds in a float64, and a list as a slice that is not nil. A
// datetime with a time zone decodes into a time.Time, which has its offset but not the zone's name. Read one without a
// time zone as a string.
//
// When the other side is TypeScript, list the struct's fields in that task's params option. Without it, a struct whose
// fields are all omitted from the JSON arrives as undefined.
type Task[A, R any] struct {
	// Name is how a worker in any language finds the handler.
	Name string
	// Queue is by default "tasks".
	Queue string
	// MaxAttempts and BackOff are by default those of the queue, or else 10 attempts with waits from 1 s to 10 min.
	MaxAttempts int
	BackOff     BackOff
	// Timeout ends the context of an attempt; by default never. It applies to each run of a workflow. If it strikes
	// after a [Task.Call] has got its result within the run, the job runs again without using an attempt.
	Timeout time.Duration
	// Keep is how long the result stays; by default none is stored.
	Keep time.Duration
	// Unique makes the default of [SendOpts.Unique] from the arguments. An empty key is refused.
	Unique func(A) string
	// IgnoreUnknownFields runs a job although its arguments have a field that A lacks. By default the worker declines
	// such a job, which then waits for a worker that knows the field, without using an attempt.
	//
	// That includes the fields of nested structs. No middleware runs for a declined job, and the worker logs at most one
	// decline of each queue in 10 seconds.
	IgnoreUnknownFields bool
	// Logs adds what each attempt has logged to the job's history. The default is that of the worker.
	Logs LogSetting
}

// A BackOff is the wait after a failure. It starts at First and doubles up to Max. Without Max, it is always First.
type BackOff struct{ First, Max time.Duration }

func (b BackOff) toWire() *wire.BackOff {
	if b.Max != 0 {
		// The jitter keeps jobs that have failed together from coming back together.
		return &wire.BackOff{Exponential: &wire.ExponentialBackOff{FirstMs: ms(b.First), MaxMs: ms(b.Max), JitterPercent: 20}}
	}
	if b.First != 0 {
		return &wire.BackOff{FixedMs: ms(b.First)}
	}
	return nil
}

// SendOpts has the options of a job. A nil pointer stands for the defaults.
type SendOpts struct {
	// Delay and At put the first attempt off.
	Delay time.Duration
	At    time.Time
	// TTL drops a job that has not started within this time.
	TTL time.Duration
	// Priority is 0 to 31; higher ones start first. With 0, the job of a [Task.Call] or a [Task.Map] gets the priority of
	// its parent, unless HasPriority is set.
	Priority    int
	HasPriority bool
	// Key makes the jobs that share it run in order, one at a time.
	Key string
	// Tenant is whose share the job counts for in a fair queue. By default, a child has that of its parent.
	Tenant string
	// Unique is a key that only one unfinished job has. With Replace, this job replaces one that waits, or runs
	// after one that is running. With Again alone, it runs after one that has begun, and is otherwise dropped.
	Unique         string
	Replace, Again bool
	// DedupID drops a later job with the same id within the queue's window. By default the client makes one up.
	DedupID string
	// MaxAttempts and BackOff override those of the task.
	MaxAttempts int
	BackOff     BackOff
	// Headers reach the handler as [JobInfo.Headers].
	Headers map[string]string
	// If is a lock or a job that must still be the sender's.
	If Guard
	// Detached lets the job of a [Task.Call] or a [Task.Map] go on when its parent is cancelled or removed. Any other job
	// has no parent, and so goes on anyway.
	Detached bool
}

func (o SendOpts) namesPriority() bool { return o.HasPriority || o.Priority != 0 }

// checkForChild refuses the options that make no sense for a job that a step sends exactly once.
func (o SendOpts) checkForChild(kind, name string) error {
	if o.Unique != "" || o.Replace || o.Again || o.DedupID != "" || o.If != nil {
		return invalid("%s %.200q sends a job of its own: leave out Unique, Replace, Again, DedupID and If", kind, name)
	}
	return nil
}

// Sent tells what has become of a send.
type Sent struct {
	JobRef
	// Duplicate means that the job is an earlier one with the same unique key or DedupID. After a lost answer, that
	// can be the job of this very call.
	Duplicate bool
}

func (t Task[A, R]) queue() string { return cmp.Or(t.Queue, queueDefault) }

func (t Task[A, R]) checkSettings() error {
	backOff := t.BackOff
	hasNegative := t.MaxAttempts < 0 || min(t.Timeout, t.Keep, backOff.First, backOff.Max) < 0
	hasBadRange := backOff.Max != 0 && (backOff.First == 0 || backOff.First > backOff.Max)
	if hasNegative || hasBadRange {
		return invalid("task %q: no setting may be negative, and BackOff.Max needs a First below it", t.Name)
	}
	return nil
}

// message returns what a send, a batch, a call and a schedule have in common.
func (t Task[A, R]) message(args A, o SendOpts) (wire.Message, error) {
	body, err := pack(t.Name, args)
	if err != nil {
		return wire.Message{}, err
	}
	return t.withRetries(o).message(body)
}

// withRetries completes the options with the task's attempts and back-off.
func (t Task[A, R]) withRetries(o SendOpts) SendOpts {
	o.MaxAttempts = cmp.Or(o.MaxAttempts, t.MaxAttempts)
	o.BackOff = cmp.Or(o.BackOff, t.BackOff)
	return o
}

func (o SendOpts) message(body data) (wire.Message, error) {
	message := wire.Message{
		Body:          body,
		DelayMs:       ms(max(o.Delay, 0)),
		AtMs:          unixMs(o.At),
		TTLMs:         ms(o.TTL),
		Priority:      o.Priority,
		Key:           o.Key,
		Tenant:        o.Tenant,
		DedupID:       o.DedupID,
		Headers:       o.Headers,
		MaxDeliveries: int64(o.MaxAttempts),
		BackOff:       o.BackOff.toWire(),
	}
	return message, checkUTF8(reflect.ValueOf(&message).Elem())
}

// sendRequest is for a job that is sent to its queue, which unlike a message may be unique and keep its result.
func (t Task[A, R]) sendRequest(args A, o SendOpts) (wire.QueueSend, error) {
	message, err := t.message(args, o)
	if err != nil {
		return wire.QueueSend{}, err
	}
	request := wire.QueueSend{Queue: t.queue(), Message: message, KeepMs: ms(t.Keep)}
	if o.Unique == "" && t.Unique != nil {
		o.Unique = t.Unique(args)
		if o.Unique == "" {
			return wire.QueueSend{}, invalid("Unique of task %q has returned no key; for a key of only some jobs, set SendOpts.Unique", t.Name)
		}
	}
	if o.Unique != "" {
		request.Unique = &wire.Unique{Key: o.Unique, Replace: o.Replace, Again: o.Again}
	} else if o.Replace || o.Again {
		return wire.QueueSend{}, invalid("Replace and Again need a unique key: set Unique")
	}
	if !utf8.ValidString(o.Unique) {
		return wire.QueueSend{}, invalid("the unique key is %.100q, which is not UTF-8", o.Unique)
	}
	return request, nil
}

// at returns the options for the job at a position among many, each of which needs a DedupID of its own.
func (o SendOpts) at(position int) SendOpts {
	if o.DedupID != "" {
		o.DedupID = fmt.Sprintf("%s:%d", o.DedupID, position)
	}
	return o
}
