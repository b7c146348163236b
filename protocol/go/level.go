package trine

// This file ends a worker whose cluster is below feature level 6. Such a cluster hands out jobs, and refuses only later
// requests, such as those of steps. So a worker asks for something of that level before it starts its first job.

import (
	"context"
	"slices"
	"time"

	"trine.example/trine/internal/wire"
)

// levelDoubtTime is how long a cluster with leaders has to refuse. A node of 0.5.0 with a new data directory does not
// know the level until it has caught up with a leader, and meanwhile refuses as if that were 1.
const levelDoubtTime = 10 * time.Second

// checkLevel stops the worker if the level is too low, and returns false unless a node has answered that it is not.
// The worker must be permitted to take from the queue.
func (r *workerRun) checkLevel(queue string) bool {
	clock := r.client.clock
	lastLeaderless := clock.read()
	for {
		err := r.askInTime(wire.JobTasks{Queue: queue}, nil)
		if !needsLevel(err) {
			return err == nil || hasOutcome(err, Refused)
		}
		r.isLevelRefused.Store(true)
		isNodeTooOld := isNoSuchRoute(err)
		if !isNodeTooOld && !r.hasLeaders() {
			lastLeaderless = clock.read()
		}
		if isNodeTooOld || clock.since(lastLeaderless) >= levelDoubtTime {
			r.stop(err)
			return false
		}
		clock.sleep(r.taking, recheckInterval)
	}
}

// hasLeaders tells whether each group has a leader. A refusal to tell counts as yes, or the check would never end.
func (r *workerRun) hasLeaders() bool {
	type group struct{ Leader string }
	var cluster struct{ Groups []group }
	if err := r.askInTime(wire.ClusterShow{}, &cluster); err != nil {
		return hasOutcome(err, Refused)
	}
	return len(cluster.Groups) > 0 && !slices.Contains(cluster.Groups, group{})
}

func (r *workerRun) askInTime(request wire.Request, answer any) error {
	ctx, cancel := context.WithTimeout(r.taking, checkTime)
	defer cancel()
	return r.client.do(ctx, call{request: request, retryForever: true}, answer)
}
