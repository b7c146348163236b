package trine

// This file reads the stored steps of a job, and keeps them between its runs. A workflow runs again after each wait, and
// would otherwise fetch all its steps each time. With the version of those that the worker has kept, the node sends
// only what has changed.

import (
	"container/list"
	"context"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	stepCacheBytesMax = 64 << 20
	// stepOwnBytes is what a step counts for in the cache, beside its name and its value.
	stepOwnBytes = 256
)

// A jobKey names a job. Each partition of a queue has its own ids.
type jobKey struct {
	queue     string
	partition int
	id        uint64
}

func (j *JobInfo) key() jobKey { return jobKey{j.Queue, orZero(j.Partition), j.ID} }

// resumedSteps has the steps of a job exactly as the pages of a resume have told them, without what the run has added.
type resumedSteps struct {
	job     jobKey
	version string
	steps   map[stepID]step
	bytes   int
}

// A stepsPage is an answer of queue/resume-steps.
type stepsPage struct {
	Key, Version string
	Steps        []step
	WaitMs       int64 `json:"wait_ms"`
	// Next is 0 on the last page.
	Next int64
	// AgedMs is nil if the known steps no longer count.
	AgedMs *int64 `json:"aged_ms"`
}

func (p *stepsPage) eachPayload(visit func(*payload)) {
	for i := range p.Steps {
		visit(&p.Steps[i].Value)
	}
}

// resume reads all pages, and merges them into the known steps, which may be nil. It also sets key and roomTime.
func (h *history) resume(ctx context.Context, known *resumedSteps) (*resumedSteps, error) {
	request := wire.QueueResumeSteps{QueueReceipt: h.job.delivery(), From: new(int64), Known: orZero(known).version}
	var resumed *resumedSteps
	for {
		var page stepsPage
		if err := h.ask(ctx, request, &page); err != nil {
			return nil, err
		}
		knownStillCount := known != nil && page.AgedMs != nil
		if isFirst := resumed == nil; isFirst {
			h.key, h.roomTime = page.Key, fromMs(page.WaitMs)
			if knownStillCount {
				resumed = known
				resumed.age(fromMs(*page.AgedMs))
			} else {
				resumed = &resumedSteps{job: h.job.key(), steps: map[stepID]step{}}
			}
			resumed.version = page.Version
		} else if resumed == known && !knownStillCount {
			// The earlier pages have left out steps that the worker now has to forget.
			return h.resume(ctx, nil)
		}
		for _, stored := range page.Steps {
			resumed.put(stored)
		}
		if page.Next == 0 {
			return resumed, nil
		}
		request.From = present(page.Next)
	}
}

func (r *resumedSteps) age(by time.Duration) {
	for id, known := range r.steps {
		known.AgeMs += ms(by)
		r.steps[id] = known
	}
}

func (r *resumedSteps) put(stored step) {
	id := stepID{stored.Kind, stored.Name}
	stored.rank = len(r.steps)
	if replaced, isKnown := r.steps[id]; isKnown {
		stored.rank = replaced.rank
		r.bytes -= replaced.cachedBytes()
	}
	r.steps[id] = stored
	r.bytes += stored.cachedBytes()
}

func (s step) cachedBytes() int {
	return stepOwnBytes + len(s.Name) + len(s.Value.bytes) + len(s.Reason)
}

// A stepCache has the steps of the jobs that a worker has run last. A run takes those of its job out of the cache, so
// two deliveries of one job never share them.
type stepCache struct {
	mutex sync.Mutex
	// order has each *resumedSteps, the oldest first.
	order list.List
	byJob map[jobKey]*list.Element
	bytes int
}

// take removes the steps of a job, and returns them, or nil.
func (c *stepCache) take(job jobKey) *resumedSteps {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	return c.takeLocked(job)
}

func (c *stepCache) takeLocked(job jobKey) *resumedSteps {
	element := c.byJob[job]
	if element == nil {
		return nil
	}
	delete(c.byJob, job)
	taken := c.order.Remove(element).(*resumedSteps)
	c.bytes -= taken.bytes
	return taken
}

// keep adds the steps of a job, and drops those of the oldest jobs to make room.
func (c *stepCache) keep(resumed *resumedSteps) {
	if resumed == nil || len(resumed.steps) == 0 || resumed.bytes > stepCacheBytesMax {
		return
	}
	c.mutex.Lock()
	defer c.mutex.Unlock()
	c.takeLocked(resumed.job)
	for c.bytes+resumed.bytes > stepCacheBytesMax {
		c.takeLocked(c.order.Front().Value.(*resumedSteps).job)
	}
	if c.byJob == nil {
		c.byJob = map[jobKey]*list.Element{}
	}
	c.byJob[resumed.job] = c.order.PushBack(resumed)
	c.bytes += resumed.bytes
}
