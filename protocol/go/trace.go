package trine

// This file carries a trace from a sender to its job. A trace comes from the request that the program serves, so whoever
// made that request chooses its size and its text. Neither that nor a fault of the tracer may fail a send.

import (
	"context"
	"iter"
	"maps"
	"regexp"
	"strings"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// batchTraceBytesMax is the room for the traces of all messages in a batch. A node allows more than this beyond the
	// largest batch.
	batchTraceBytesMax = 256 << 10
	// callerHeaderBytesMax is the room for the header by which a node names the calling job and its queue.
	callerHeaderBytesMax = queueBytesMax + 48
	// itemHeaders and itemHeadersBytesMax are the room for that header, the position of a map's item, and the mark of a
	// detached job.
	itemHeaders         = 3
	itemHeadersBytesMax = callerHeaderBytesMax + 48
	// nodeHeaderBytesMax is the room that a node keeps free for a header of its own when it adds a trace.
	nodeHeaderBytesMax = queueBytesMax + 128
	tracerWarningPause = time.Minute
)

type traceKey struct{}

// WithTrace returns a context whose sends carry the headers traceparent and tracestate of this map. The context of a
// job has the job's own. [Config.InjectTrace] overrides both.
func WithTrace(ctx context.Context, headers map[string]string) context.Context {
	return context.WithValue(ctx, traceKey{}, headers)
}

// traceHeaders are those of W3C Trace Context. The second has no meaning without the first.
var traceHeaders = []string{"traceparent", "tracestate"}

// headerRoom is a number of headers, and of bytes for their names and values.
type headerRoom struct{ count, bytes int }

// roomBeside returns what a job's own headers leave free.
func roomBeside(own map[string]string) headerRoom {
	room := headerRoom{headersMax - len(own), headersBytesMax}
	for name, value := range own {
		room.bytes -= len(name) + len(value)
	}
	return room
}

// roomForTrace returns how much of a trace a request may carry as HTTP headers. The node copies those into each message
// that has room for them, but does not look at the size of a whole batch, or at the header that it adds to a called job.
func roomForTrace(request wire.Request) headerRoom {
	inBatch := func(messages int) headerRoom {
		return headerRoom{headersMax, min(headersBytesMax, batchTraceBytesMax/max(messages, 1))}
	}
	switch request := request.(type) {
	case wire.TopicPublishBatch:
		return inBatch(len(request.Messages))
	case wire.QueueStep:
		if request.Call != nil {
			room := roomBeside(request.Call.Headers)
			return headerRoom{room.count - 1, room.bytes - callerHeaderBytesMax}
		}
	case wire.QueueMap:
		// All its messages have the same headers.
		room := roomBeside(request.Messages[0].Headers)
		return headerRoom{room.count - itemHeaders, min(room.bytes-itemHeadersBytesMax, inBatch(len(request.Messages)).bytes)}
	case rawRequest:
		switch request.Route() {
		case "queue/send", "queue/send-batch", "queue/step", "queue/map", "queue/join", "topic/publish-batch":
			return inBatch(batchMax)
		}
	}
	return headerRoom{}
}

// traceparentForm matches VERSION-TRACE-PARENT-FLAGS, and the further fields of later versions.
var traceparentForm = regexp.MustCompile(`^([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-[0-9a-f]{2}(-.*)?$`)

func isTraceparent(value string) bool {
	parts := traceparentForm.FindStringSubmatch(value)
	if parts == nil {
		return false
	}
	version, trace, parent, more := parts[1], parts[2], parts[3], parts[4]
	hasIDs := strings.Trim(trace, "0") != "" && strings.Trim(parent, "0") != ""
	return hasIDs && version != "ff" && (version != "00" || more == "")
}

// addTrace returns a job's own headers with as much of a context's trace as fits. Jobs with different traces can then
// share a request. The rules are those by which a node adds the trace of a request.
func (c *Client) addTrace(ctx context.Context, own map[string]string) map[string]string {
	room := roomBeside(own)
	room = headerRoom{room.count - 1, room.bytes - nodeHeaderBytesMax}
	headers := own
	for name, value := range c.traceOf(ctx, room) {
		if _, hasOwn := own[name]; hasOwn || (name == "traceparent" && !isTraceparent(value)) {
			break
		}
		added := map[string]string{name: value}
		maps.Copy(added, headers)
		headers = added
	}
	return headers
}

// traceOf yields the headers of the trace that a job inherits from a context, for as long as they fit.
func (c *Client) traceOf(ctx context.Context, room headerRoom) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		if room.count <= 0 {
			return
		}
		trace := c.injectedTrace(ctx)
		if trace["traceparent"] == "" {
			trace, _ = ctx.Value(traceKey{}).(map[string]string)
		}
		for _, name := range traceHeaders {
			value := trace[name]
			room = headerRoom{room.count - 1, room.bytes - len(name) - len(value)}
			fits := room.count >= 0 && room.bytes >= 0
			if value == "" || !fits || !isPrintable(value) || !yield(name, value) {
				return
			}
		}
	}
}

func (c *Client) injectedTrace(ctx context.Context) map[string]string {
	if c.config.InjectTrace == nil {
		return nil
	}
	defer c.tolerateTracer()
	trace := map[string]string{}
	c.config.InjectTrace(ctx, trace)
	return trace
}

// tolerateTracer ends a panic of one of the tracer's hooks. Defer it.
func (c *Client) tolerateTracer() {
	if cause := recover(); cause != nil && c.tracerWarning.isDue(c.clock, tracerWarningPause) {
		c.config.Logger.Warn("trine: a hook of the tracer has panicked, and the work goes on without it", "panic", cause)
	}
}
