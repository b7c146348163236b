package trine

// This file tells whether a group of the cluster was without a leader during an attempt that has timed out.
//
// The handler's own calls cannot show that: a node holds a request while it waits for a leader, just as it does for a
// lock that is taken. So the worker asks the cluster, in a look. An outage that goes on shows as a group without a
// leader, and one that is over as a new Raft term.

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// An attempt begins with a look if the last one is lookAgainTime old. Otherwise an election of long ago would excuse
	// the next timeout.
	lookAgainTime = 30 * time.Second
	// The asked node waits a second for the others, and before that perhaps as long for another client's look.
	lookTime = 3 * time.Second
)

// elections is what a worker knows of its cluster's leaders.
type elections struct {
	client *Client
	looks  throttle

	mutex sync.Mutex
	// terms has the term of each group's last known leader. It is nil until a look has had an answer.
	terms map[int]uint64
	// electedAt is when a look has last found a new leader.
	electedAt time.Time
}

// A clusterView is the part of the answer to cluster/show that a look reads.
type clusterView struct {
	Groups []struct {
		Group  int
		Leader string
		Term   uint64
	}
	Nodes []nodeView
}

type nodeView struct {
	Node     string
	Answers  bool
	Replicas []replicaView
}

type replicaView struct {
	Group int
	Role  string
}

// termsOfLeaders lets a leader that answers speak for itself. For a silent one, a follower's word counts, because only
// its link to the asked node may be broken.
func (v *clusterView) termsOfLeaders() map[int]uint64 {
	terms := map[int]uint64{}
	for _, group := range v.Groups {
		leads := func(n nodeView) bool { return slices.Contains(n.Replicas, replicaView{group.Group, "leader"}) }
		follows := func(n nodeView) bool { return slices.Contains(n.Replicas, replicaView{group.Group, "follower"}) }
		for _, n := range v.Nodes {
			if n.Node == group.Leader && (leads(n) || (!n.Answers && slices.ContainsFunc(v.Nodes, follows))) {
				terms[group.Group] = group.Term
			}
		}
	}
	return terms
}

func (v *clusterView) hasLeaders() bool { return len(v.termsOfLeaders()) == len(v.Groups) }

func (v *clusterView) hasSilentNode() bool {
	return slices.ContainsFunc(v.Nodes, func(n nodeView) bool { return !n.Answers })
}

// beginAttempt returns the time for wasGroupAway.
func (e *elections) beginAttempt(ctx context.Context) time.Time {
	if e.looks.isDue(e.client.clock, lookAgainTime) {
		go e.look(ctx)
	}
	return e.client.clock.read()
}

// wasGroupAway has to follow a request that was served. That has moved the client off a node that is cut off, which
// sees no leaders.
func (e *elections) wasGroupAway(ctx context.Context, began time.Time) bool {
	view := e.look(ctx)
	if view == nil || view.hasSilentNode() || !view.hasLeaders() {
		// A leader that has just lost its majority has yet to step down, and one that has just died is still named.
		e.client.clock.sleep(ctx, awayTime)
		view = cmp.Or(e.look(ctx), view)
	}
	e.mutex.Lock()
	defer e.mutex.Unlock()
	// Calls need a moment to reach a new leader, so an election just before the attempt counts too.
	return e.electedAt.After(began.Add(-awayTime)) || (view != nil && !view.hasLeaders())
}

// look returns nil if no node has answered, which the renewals of the job have to judge.
func (e *elections) look(ctx context.Context) *clusterView {
	ctx, cancel := context.WithTimeout(ctx, lookTime)
	defer cancel()
	var view clusterView
	err := e.client.do(ctx, call{request: wire.ClusterShow{}, retryForever: true}, &view)
	if err != nil {
		// A busy machine can cause this, so it is no sign of an election.
		return nil
	}

	e.mutex.Lock()
	defer e.mutex.Unlock()
	isFirst := e.terms == nil
	if isFirst {
		e.terms = map[int]uint64{}
	}
	terms := view.termsOfLeaders()
	for group, term := range terms {
		if !isFirst && term != e.terms[group] {
			e.electedAt = e.client.clock.read()
		}
	}
	maps.Copy(e.terms, terms)
	return &view
}
