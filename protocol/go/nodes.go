package trine

// This file finds out which nodes run. findRunning chooses one before a request, and watch ends the requests to a node
// that has frozen meanwhile, on a stream or not.

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A slow node and a frozen one look the same to a request, but only the slow one answers /healthz. So the client
// probes a node that keeps quiet while requests are outstanding. It counts ticks and not time, so that a pause of this
// process is not held against the node.
const (
	watchTick = 200 * time.Millisecond
	// probeTicks is the silence between two probes.
	probeTicks = 3
	// After compareTicks, the other nodes are probed too. If one of them answers first, although it was asked a second
	// later, the fault is the node's, and not that of a slow network or a busy machine.
	compareTicks = 8
	// silentTicks ends the requests even if no other node answers, because a new connection may fare better.
	silentTicks = 30

	probeTime = 4 * time.Second
	// freshTime is how long an answer shows that its node runs.
	freshTime = 500 * time.Millisecond
	// headStart is how long a search waits for one node before it also probes the next.
	headStart = 100 * time.Millisecond
)

// A node is one address, which may be that of a load balancer.
type node struct {
	url  string
	next *node
	// heard is the time of the last answer, whatever its status.
	heard atomic.Pointer[instant]
	// mayBeDown is set if that status was 5xx, which is what a proxy answers for a node that is down.
	mayBeDown atomic.Bool
	lanes     lanes

	mutex sync.Mutex
	// outstanding has the function that ends each request. It is nil unless a goroutine watches the node.
	outstanding map[*context.CancelFunc]struct{}
	lastProbe   *probe
}

type probe struct {
	sent       instant
	done       <-chan struct{}
	isAnswered atomic.Bool
}

func (c *Client) isFresh(n *node) bool {
	heard := n.heard.Load()
	return heard != nil && c.clock.age(*heard) < freshTime && !n.mayBeDown.Load()
}

// probe asks whether a node runs. Callers that ask at about the same time share one request.
func (c *Client) probe(n *node) *probe {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.lastProbe != nil && c.clock.age(n.lastProbe.sent) < watchTick {
		return n.lastProbe
	}
	ctx, cancel := context.WithTimeout(context.Background(), c.probeTime)
	p := &probe{sent: c.clock.now(), done: ctx.Done()}
	n.lastProbe = p
	go func() {
		defer cancel()
		status, _, err := c.exchange(ctx, c.http, n, http.MethodGet, "/healthz", c.header(), nil)
		p.isAnswered.Store(err == nil && status < http.StatusInternalServerError)
	}()
	return p
}

// findRunning returns the first node to show that it runs, or else the one that it starts with. It probes the nodes in
// turn, and adds the next probe as soon as one has failed or has had its head start.
func (c *Client) findRunning(ctx context.Context, first *node) *node {
	if len(c.nodes) == 1 || c.isFresh(first) {
		return first
	}
	limit := shareOfDeadline(ctx, c.probeTime)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	// A probe that fails sends nil.
	answered := make(chan *node, len(c.nodes))
	asked := 0
	failed := 0
	for n := first; failed < len(c.nodes); n = n.next {
		// This stays nil, and never fires, once all nodes are asked.
		var askNext <-chan time.Time
		if asked < len(c.nodes) {
			if c.isFresh(n) {
				return n
			}
			asked++
			askNext = c.clock.after(min(headStart, limit/time.Duration(len(c.nodes))))
			p := c.probe(n)
			go func() {
				<-p.done
				if p.isAnswered.Load() {
					answered <- n
				} else {
					answered <- nil
				}
			}()
		}
		select {
		case running := <-answered:
			if running != nil {
				return running
			}
			failed++
		case <-askNext:
		case <-ctx.Done():
			return first
		}
	}
	return first
}

// untilSilent returns the context for a request, which ends if the node falls silent.
func (c *Client) untilSilent(ctx context.Context, n *node) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if n.outstanding == nil {
		n.outstanding = map[*context.CancelFunc]struct{}{}
		go c.watch(n, n)
	}
	n.outstanding[&cancel] = struct{}{}
	return ctx, func() {
		cancel()
		n.mutex.Lock()
		defer n.mutex.Unlock()
		delete(n.outstanding, &cancel)
	}
}

// A watched is a stream, or a node with its other requests.
type watched interface {
	// signsOfLife returns a value that changes with each answer.
	signsOfLife() any
	askForSign(*Client)
	// endWatch ends the requests if they have met silence, and tells whether none is left.
	endWatch(isSilent bool) bool
}

func (n *node) signsOfLife() any     { return n.heard.Load() }
func (n *node) askForSign(c *Client) { c.probe(n) }

// watch runs while there are requests to a node, and counts the ticks since the last sign of life.
func (c *Client) watch(n *node, w watched) {
	lastSigns := w.signsOfLife()
	quietTicks := 0
	// others has the probes of the other nodes during this silence.
	var others []*probe
	for {
		<-c.clock.after(watchTick)
		if signs := w.signsOfLife(); signs == lastSigns {
			quietTicks++
		} else {
			lastSigns = signs
			quietTicks = 0
			others = nil
		}
		hasOtherAnswered := slices.ContainsFunc(others, func(p *probe) bool { return p.isAnswered.Load() })
		isSilent := quietTicks >= c.silentTicks || hasOtherAnswered
		if w.endWatch(isSilent) {
			return
		}
		if quietTicks > 0 && quietTicks%probeTicks == 0 {
			w.askForSign(c)
		}
		if quietTicks == compareTicks {
			for other := n.next; other != n; other = other.next {
				others = append(others, c.probe(other))
			}
		}
	}
}

func (n *node) endWatch(isSilent bool) bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if !isSilent && len(n.outstanding) > 0 {
		return false
	}
	for cancel := range n.outstanding {
		(*cancel)()
	}
	n.outstanding = nil
	return true
}

// shareOfDeadline cuts a time to a third of what a context has left, so that one node cannot use it all up.
func shareOfDeadline(ctx context.Context, most time.Duration) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(most, time.Until(deadline)/3)
	}
	return most
}
