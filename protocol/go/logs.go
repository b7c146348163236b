package trine

// This file collects what an attempt logs, and adds the end of that to the history of its job.
//
// The context of a handler carries its attemptLog, and a logHandler copies each record to the log of the record's
// context. A log travels in a request of its own, which starts together with the report of the attempt so that the two
// can share a disk sync. No job waits for its answer, or depends on it.

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

const (
	// logBytesMax is what a node keeps of an attempt.
	logBytesMax = 8 << 10
	// partialLineBytesMax is the most that a log gives up in order to begin with a whole line.
	partialLineBytesMax = 1 << 10
	// logBacklogMax is the most logs of a queue in flight. Batches of acknowledgements can outrun them, so further
	// attempts wait for their turn.
	logBacklogMax = 1024
	// logStallTime ends that wait. Logs without a turn are then dropped until the cluster takes one again, so that it
	// neither fills the memory nor holds up the jobs.
	logStallTime = 5 * time.Second
)

// A LogSetting says whether the history of a job gets the last 8 KiB that each attempt has logged, through a
// [LogHandler] or [JobInfo.Logger]. Logs may hold secrets, so they are off by default.
//
// The cluster keeps them only if it keeps the values of the queue, and needs feature level 7.
type LogSetting int

const (
	// LogsOn reports the log of each attempt.
	LogsOn LogSetting = iota + 1
	// LogsOff exempts a task from the LogsOn of its worker.
	LogsOff
)

// LogHandler returns a handler that passes each record on to next. If the record has the context of an attempt with
// [LogsOn], as in slog.InfoContext(ctx, ...), it also goes to the log of that attempt.
//
// The copy is written by a [slog.TextHandler] with these options, which may be nil. So if next hides secrets with
// ReplaceAttr, give the same function here. Without a Level, the log has the records that next accepts.
//
// LogHandler panics if next is the handler with which the package slog starts, because any wrapper of that one deadlocks
// after [slog.SetDefault]. Wrap a handler of your own, or use [JobInfo.Logger].
func LogHandler(next slog.Handler, opts *slog.HandlerOptions) slog.Handler {
	if fmt.Sprintf("%T", next) == "*slog.defaultHandler" {
		panic("trine: LogHandler cannot wrap the built-in handler of slog; give it one such as slog.NewTextHandler(os.Stderr, nil)")
	}
	h := logHandler{next: next}
	if opts != nil {
		h.opts = *opts
	}
	return h
}

// Logger returns a logger that writes to [slog.Default], and with [LogsOn] also to the log of this attempt. It needs
// neither a context nor a [LogHandler], but has the options of one that is the default.
func (j *JobInfo) Logger() *slog.Logger {
	if j.attempt == nil || j.attempt.lines == nil {
		return slog.Default()
	}
	next := slog.Default().Handler()
	h, isWrapped := next.(logHandler)
	if !isWrapped {
		h = logHandler{next: next}
	}
	h.bound = j.attempt.lines
	return slog.New(h)
}

type logKey struct{}

type logHandler struct {
	next slog.Handler
	opts slog.HandlerOptions
	// derivations has the calls of WithAttrs and WithGroup. Each copy repeats them, because a TextHandler has one writer.
	derivations []func(slog.Handler) slog.Handler
	// bound takes the place of the context's log.
	bound *attemptLog
}

// logFor returns the log that wants a record, or nil.
func (h logHandler) logFor(ctx context.Context, level slog.Level) *attemptLog {
	log := h.bound
	if log == nil {
		log, _ = ctx.Value(logKey{}).(*attemptLog)
	}
	switch {
	case log == nil:
		return nil
	case h.opts.Level == nil && h.next.Enabled(ctx, level):
		return log
	case h.opts.Level != nil && level >= h.opts.Level.Level():
		return log
	}
	return nil
}

func (h logHandler) Enabled(ctx context.Context, level slog.Level) bool {
	return h.next.Enabled(ctx, level) || (h.opts.Level != nil && h.logFor(ctx, level) != nil)
}

func (h logHandler) Handle(ctx context.Context, record slog.Record) error {
	log := h.logFor(ctx, record.Level)
	if log == nil {
		return h.next.Handle(ctx, record)
	}
	opts := h.opts
	var text slog.Handler = slog.NewTextHandler(log, &opts)
	for _, derive := range h.derivations {
		text = derive(text)
	}
	// Writing to a log cannot fail.
	_ = text.Handle(ctx, record)
	if !h.next.Enabled(ctx, record.Level) {
		return nil
	}
	// Another logHandler further down must not copy the record again.
	return h.next.Handle(context.WithValue(ctx, logKey{}, nil), record)
}

func (h logHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	// A handler may change the slice that it gets.
	return h.derived(func(inner slog.Handler) slog.Handler { return inner.WithAttrs(slices.Clone(attrs)) })
}

func (h logHandler) WithGroup(name string) slog.Handler {
	if name == "" {
		return h
	}
	return h.derived(func(inner slog.Handler) slog.Handler { return inner.WithGroup(name) })
}

func (h logHandler) derived(derive func(slog.Handler) slog.Handler) slog.Handler {
	h.next = derive(h.next)
	h.derivations = append(slices.Clip(h.derivations), derive)
	return h
}

// An attemptLog has the end of what one attempt has logged.
type attemptLog struct {
	mutex sync.Mutex
	text  []byte
	// isClosed is set when the attempt has ended. Its goroutines may go on logging.
	isClosed bool
}

// Write takes valid UTF-8, which is all that a TextHandler writes.
func (l *attemptLog) Write(line []byte) (int, error) {
	// The byte before those that are reported tells whether they begin with a whole line.
	const kept = logBytesMax + 1
	l.mutex.Lock()
	defer l.mutex.Unlock()
	if l.isClosed {
		return len(line), nil
	}
	if len(l.text) > 2*kept {
		l.text = slices.Delete(l.text, 0, len(l.text)-kept)
	}
	l.text = append(l.text, line[max(0, len(line)-kept):]...)
	return len(line), nil
}

// close returns what is to be reported.
func (l *attemptLog) close() string {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	text := l.text
	l.text, l.isClosed = nil, true
	start := max(0, len(text)-logBytesMax)
	if start > 0 {
		start += max(0, bytes.IndexByte(text[start-1:start+partialLineBytesMax], '\n'))
	}
	for start < len(text) && !utf8.RuneStart(text[start]) {
		start++
	}
	return strings.ToValidUTF8(string(text[start:]), "?")
}

// logReports has the logs of a worker that are in flight.
type logReports struct {
	inFlight sync.WaitGroup
	// Each of these warnings is given once.
	refusalWarning, dropWarning sync.Once
}

// await gives the last logs a while to arrive, and at most until the end of the drain.
func (r *logReports) await(clock clock, drainEnd <-chan time.Time) {
	sent := make(chan struct{})
	go func() {
		r.inFlight.Wait()
		close(sent)
	}()
	select {
	case <-sent:
	case <-clock.after(stopTime):
	case <-drainEnd:
	}
}

// awaitLogTurn returns false if the log has to be dropped.
func (in *intake) awaitLogTurn() bool {
	select {
	case in.logTurns <- struct{}{}:
		return true
	default:
	}
	if in.areLogsStalled.Load() {
		return false
	}
	select {
	case in.logTurns <- struct{}{}:
		return true
	case <-in.client.clock.after(logStallTime):
		in.areLogsStalled.Store(true)
		return false
	}
}

// sendLog starts the request with the log of an attempt that has ended, if that has any lines.
func (a *attempt) sendLog() {
	if a.lines == nil {
		return
	}
	request := wire.QueueReportLog{QueueReceipt: a.job.delivery(), Log: a.lines.close()}
	if request.Log == "" {
		return
	}
	in, logger := a.in, a.in.client.config.Logger
	if !in.awaitLogTurn() {
		in.logs.dropWarning.Do(func() {
			logger.Warn("trine: logs of jobs are dropped, because the cluster does not take them", "queue", in.queue)
		})
		return
	}
	in.logs.inFlight.Add(1)
	go func() {
		defer in.logs.inFlight.Done()
		err := in.client.do(in.reporting, call{request: request}, nil)
		<-in.logTurns
		if err == nil {
			in.areLogsStalled.Store(false)
		} else if hasOutcome(err, Refused) {
			in.logs.refusalWarning.Do(func() {
				logger.Warn("trine: the log of a job is refused; logs need feature level 7", "queue", in.queue, "error", err)
			})
		}
	}()
}
