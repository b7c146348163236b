package trine

// This file opens the call streams of a node, chooses one for a call, and ends those that are idle or silent.
//
// Frames wait behind each other, so each address has a few lanes. A lane has one stream that takes its new calls, which
// is opened on demand. After an upgrade has failed, calls are ordinary HTTP requests. Now and then one of them asks for
// a stream again, in the background.

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"
)

type streamLane int

const (
	// laneLeases has what keeps or ends a lock or a job.
	laneLeases streamLane = iota
	// laneNewWork has sends and cache writes, which come in floods.
	laneNewWork
	// laneLarge has the requests above largeCallBytes.
	laneLarge
	// laneOther has reads and waits, whose answers may be large.
	laneOther
	// laneCopies belongs to the client-side cache.
	laneCopies
	laneCount
	// noLane is for a route of [Client.Do] that only a URL can carry.
	noLane
)

const (
	// refusedUpgradePause follows an answer that says that there are no streams, and failedUpgradePause an outage.
	refusedUpgradePause = 30 * time.Second
	failedUpgradePause  = time.Second
	routeBytesMax       = 100
)

var errNoStream = errors.New("the upgrade to a stream has failed")

// lanes has the streams of one address.
type lanes struct {
	mutex   sync.Mutex
	streams [laneCount]*stream
	// pause is 0 unless the last upgrade has failed. Then it is the time from pausedAt until the next one.
	pause    time.Duration
	pausedAt instant
}

func (f *flight) chooseLane() streamLane {
	route := f.outgoing.route
	isOdd := func(r rune) bool { return (r < 'a' || r > 'z') && r != '/' && r != '-' }
	switch _, isRaw := f.request.(rawRequest); {
	case isRaw && (route == "" || len(route) > routeBytesMax || strings.ContainsFunc(route, isOdd)):
		return noLane
	case f.outgoing.body.RawBytes() > largeCallBytes:
		return laneLarge
	case concernsLease(route):
		return laneLeases
	case f.slots != nil && f.slots != &f.client.newWork.takes:
		return laneNewWork
	}
	return laneOther
}

// enterLane returns a call on the lane's stream, which may still be opening. It returns nil if the address has none.
func (c *Client) enterLane(n *node, lane streamLane, now instant) *streamCall {
	l := &n.lanes
	l.mutex.Lock()
	defer l.mutex.Unlock()
	s := l.streams[lane]
	if s != nil && (l.pause == 0 || s.isOpened()) {
		if call := s.enter(now); call != nil {
			return call
		}
	}
	if l.pause > 0 && now.after(l.pausedAt) < l.pause {
		return nil
	}
	s = newStream(c, n)
	if lane == laneCopies {
		s.copies = newCopyStore(c.config.NearBytes)
	}
	l.streams[lane] = s
	// The upgrade needs the lanes' mutex to end, so the call enters first.
	go s.open()
	if l.pause > 0 {
		l.pausedAt = now
		return nil
	}
	return s.enter(now)
}

// retireAll closes each stream once its calls have ended.
func (l *lanes) retireAll() {
	l.mutex.Lock()
	defer l.mutex.Unlock()
	for _, s := range l.streams {
		if s != nil {
			s.retire()
		}
	}
}

func (s *stream) isOpened() bool {
	select {
	case <-s.opened:
		return true
	default:
		return false
	}
}

// awaitOpened returns false if the upgrade has failed or the context has ended. The call has then left the stream.
func (call *streamCall) awaitOpened(ctx context.Context) bool {
	s := call.stream
	select {
	case <-s.opened:
	case <-s.closed:
	case <-ctx.Done():
	}
	if s.isOpened() {
		return true
	}
	call.leave()
	return false
}

func (s *stream) open() {
	connection, pause := s.client.upgrade(s.node)
	l := &s.node.lanes
	l.mutex.Lock()
	defer l.mutex.Unlock()
	l.pause, l.pausedAt = pause, s.client.clock.now()
	if connection == nil {
		s.close(errNoStream)
	} else {
		s.start(connection)
	}
}

// upgrade returns a connection, or else the time until the next attempt. An ordinary request then reports the reason.
func (c *Client) upgrade(n *node) (io.ReadWriteCloser, time.Duration) {
	// The end of the context does not concern a connection that has been upgraded.
	ctx, cancel := context.WithTimeout(context.Background(), c.probeTime)
	defer cancel()
	header := c.header()
	header.Set("Connection", "upgrade")
	header.Set("Upgrade", "trine-calls")
	response, err := c.request(ctx, c.http, n, http.MethodGet, "/v1/stream", header, nil)
	if err != nil {
		return nil, failedUpgradePause
	}
	status := response.StatusCode
	if connection, isUpgraded := response.Body.(io.ReadWriteCloser); isUpgraded && status == http.StatusSwitchingProtocols {
		return connection, 0
	}
	defer response.Body.Close()
	if status != http.StatusSwitchingProtocols {
		// A connection whose answer is read serves the ordinary request that follows.
		_, _ = io.CopyN(io.Discard, response.Body, readBufferBytes)
	}
	if status >= http.StatusInternalServerError || status == http.StatusRequestTimeout || status == http.StatusTooManyRequests {
		return nil, failedUpgradePause
	}
	return nil, refusedUpgradePause
}

// startWatch needs the mutex.
func (s *stream) startWatch() {
	if !s.isWatched {
		s.isWatched = true
		go s.client.watch(s.node, s)
	}
}

// signsOfLife are those of the stream itself, because a balancer may send a probe to another node. But on a slow link, a
// ping waits for seconds behind a large call. Any answer from the address counts then.
func (s *stream) signsOfLife() any {
	if s.hasLargeCall() {
		return s.node.signsOfLife()
	}
	return s.reads.Load()
}

func (s *stream) askForSign(c *Client) {
	if s.hasLargeCall() {
		s.node.askForSign(c)
	}
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.signal(framePing, 0)
}

func (s *stream) hasLargeCall() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, call := range s.calls {
		if call.isLarge && !call.isAbandoned {
			return true
		}
	}
	return false
}

// endWatch closes a silent stream, and begins the idle time of one without calls.
func (s *stream) endWatch(isSilent bool) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.calls) > 0 {
		if !isSilent {
			return false
		}
		s.closeLocked(errStreamSilent)
	}
	s.isWatched = false
	if s.stopIdle != nil {
		s.stopIdle()
	}
	if !s.isClosed {
		s.stopIdle = s.client.clock.afterFunc(idleStreamTime, s.retireIfIdle)
	}
	return true
}

func (s *stream) retireIfIdle() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if !s.isWatched {
		s.retireLocked()
	}
}
