package trine

// This file warns when all slots of a queue have been busy for unusually long, because tasks have no timeout by default.
// It only looks at the running jobs along with each announcement, so a job pays nothing for it. The workers of all
// languages have the same rule.

import (
	"fmt"
	"log/slog"
	"strings"
	"time"
)

const (
	// Even the newest job must have run for stallTime, and stallFactor times as long as any job that has ended.
	stallTime   = time.Minute
	stallFactor = 10
	// stallNamedMax bounds the jobs that a warning names.
	stallNamedMax = 10
)

type stalls struct {
	logger *slog.Logger
	// slots has the concurrency of each queue.
	slots map[string]int
	// ages has the age of each job at the last look.
	ages         map[runningJob]time.Duration
	longestEnded time.Duration
	// warnedAt has, for each stalled queue, the age of its newest job at the last warning.
	warnedAt map[string]time.Duration
}

func newStalls(logger *slog.Logger, slots map[string]int) *stalls {
	return &stalls{logger: logger, slots: slots, warnedAt: map[string]time.Duration{}}
}

// look takes the running jobs, the oldest first. Call it every announceInterval.
func (s *stalls) look(jobs []runningJob, now time.Time) {
	ages, byQueue := map[runningJob]time.Duration{}, map[string][]runningJob{}
	for _, job := range jobs {
		ages[job] = now.Sub(job.began)
		byQueue[job.Queue] = append(byQueue[job.Queue], job)
	}
	for job, age := range s.ages {
		if _, isRunning := ages[job]; !isRunning {
			s.longestEnded = max(s.longestEnded, age+announceInterval)
		}
	}
	s.ages = ages

	for queue, slots := range s.slots {
		running := byQueue[queue]
		var newest time.Duration
		if len(running) >= slots {
			newest = ages[running[len(running)-1]]
		}
		if newest <= max(stallTime, stallFactor*s.longestEnded) {
			delete(s.warnedAt, queue)
		} else if newest >= 2*s.warnedAt[queue] {
			s.warnedAt[queue] = newest
			s.logger.Warn("trine: all slots of a queue have been busy for unusually long; if these jobs hang, give their tasks a timeout",
				"queue", queue, "jobs", s.describe(running))
		}
	}
}

func (s *stalls) describe(jobs []runningJob) string {
	var named []string
	for _, job := range jobs[:min(len(jobs), stallNamedMax)] {
		named = append(named, fmt.Sprintf("%s (job %d, %d s)", job.task, job.ID, s.ages[job]/time.Second))
	}
	text := strings.Join(named, ", ")
	if unnamed := len(jobs) - len(named); unnamed > 0 {
		text += fmt.Sprintf(" and %d more", unnamed)
	}
	return text
}
