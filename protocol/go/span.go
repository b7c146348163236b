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
func (c *Client) startSpan(ctx context.Context, span Span) (_ context.Context, end func(*error)) {
	if c.config.StartSpan == nil {
		return ctx, func(*error) {}
	}
	span.Name = "send " + span.Task
	if span.Step != "" {
		span.Name = "step " + span.Step
	}
	ctx, endWith := c.config.StartSpan(ctx, span)
	return ctx, func(err *error) { endWith(*err) }
}
