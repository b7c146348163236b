package trine

// This file tells a tracer of sends and steps. The span of an attempt comes from WorkerConfig.Middleware.

import "context"

// A Span describes work for [Config.StartSpan].
type Span struct {
	// Name is "send TASK" or "step NAME".
	Name string
	// Task and Queue are those of the jobs that are sent, or of the job that has the step. Queue may be a topic.
	Task, Queue string
	// Step is the name of the step, and empty for a send.
	Step string
}

// startSpan returns the context for the work. Defer end, with the address of the work's error.
func (c *Client) startSpan(ctx context.Context, span Span) (inSpan context.Context, end func(*error)) {
	// These are also the results if the hook panics.
	inSpan, end = ctx, func(*error) {}
	if c.config.StartSpan == nil {
		return inSpan, end
	}
	span.Name = "send " + span.Task
	if span.Step != "" {
		span.Name = "step " + span.Step
	}
	defer c.tolerateTracer()
	child, endWith := c.config.StartSpan(ctx, span)
	if child != nil {
		inSpan = child
	}
	return inSpan, func(err *error) {
		defer c.tolerateTracer()
		endWith(*err)
	}
}
