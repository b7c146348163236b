package trine

import (
	"bytes"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"
)

// stallWarnings looks at a queue with two slots for 20 minutes. It returns the seconds of the warnings, and the log.
func stallWarnings(running func(second int) []runningJob) (seconds []int, log string) {
	var written bytes.Buffer
	s := newStalls(slog.New(slog.NewTextHandler(&written, nil)), map[string]int{"mail": 2})
	for second := 0; second <= 1200; second += 5 {
		before := written.Len()
		s.look(running(second), time.Unix(int64(second), 0))
		if written.Len() > before {
			seconds = append(seconds, second)
		}
	}
	return seconds, written.String()
}

func TestAStallIsNamedAtDoublingIntervals(t *testing.T) {
	job := func(id uint64, began int64) runningJob {
		return runningJob{JobRef: JobRef{Queue: "mail", ID: id}, task: "send", began: time.Unix(began, 0)}
	}
	seconds, log := stallWarnings(func(int) []runningJob { return []runningJob{job(7, -10), job(8, 0)} })
	if !slices.Equal(seconds, []int{65, 130, 260, 520, 1040}) || !strings.Contains(log, "send (job 7, 75 s), send (job 8, 65 s)") {
		t.Errorf("two hung jobs: %v, %s", seconds, log)
	}
	if seconds, _ = stallWarnings(func(int) []runningJob { return []runningJob{job(7, 0)} }); seconds != nil {
		t.Errorf("a free slot: %v", seconds)
	}
	seconds, _ = stallWarnings(func(second int) []runningJob {
		if second < 50 {
			return []runningJob{job(7, 0), job(8, 0)}
		}
		return []runningJob{job(7, 0), job(9, 50)}
	})
	if !slices.Equal(seconds, []int{555, 1060}) {
		t.Errorf("after a job of 50 s: %v", seconds)
	}
}
