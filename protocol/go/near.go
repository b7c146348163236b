package trine

// This file is the client-side cache. It gets copies from one node, on a stream of their own, renews their leases while
// they are read, and confirms notices. copies.go says which are valid. Whatever goes wrong here, an ordinary read
// follows, which recovers from it or reports it.

import (
	"bytes"
	"context"
	"encoding/json"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

const (
	nearBytesDefault = 64 << 20
	// copyRenewalTime is a third of a node's longest lease, so a lease survives the loss of one renewal.
	copyRenewalTime = 400 * time.Millisecond / 3
	// failedReportPause keeps a node that refuses reports from getting many.
	failedReportPause = 10 * time.Second
	// nearPause is the time for which misses are ordinary reads after a node has failed. Those move the client on.
	nearPause = 500 * time.Millisecond
)

// Near reads the cache from copies in this process, without a request. A copy is never stale: a read sees every write
// that was answered before the read began, by any client. For that, a write of a key waits until this process has
// dropped its copy, or for up to 0.4 seconds if the process is frozen or cut off.
//
// Keeping copies needs the permission cache:copy, and a proxy, if there is one, that passes upgrades on. Without
// those, each read goes to a node. [Config.NearBytes] bounds the memory.
type Near struct{ *near }

// NearStats has the savings and the costs of the client-side cache.
type NearStats struct {
	// Hits counts the reads from the memory of this process, and Misses those that have needed a node.
	Hits, Misses uint64
	// Copies is the number of copies, and Bytes their size.
	Copies, Bytes int
}

type near struct {
	client *Client
	// stream has the copies. It is nil before the first miss.
	stream       atomic.Pointer[stream]
	hits, misses atomic.Uint64
	// failedAt is when a node has last failed to give a copy.
	failedAt atomic.Pointer[instant]
	// choosing keeps two misses from opening streams to different nodes.
	choosing sync.Mutex
}

// Get reads a key, as [Cache.Get] does. The absence of a key is kept like a value. The caller may change the value.
func (n Near) Get(ctx context.Context, key string) (Entry, error) {
	entry, isFound := n.read(key)
	if isFound {
		n.hits.Add(1)
	} else {
		n.misses.Add(1)
		began := time.Now()
		if entry, isFound = n.getCopy(ctx, key); !isFound {
			answer, err := n.client.Cache.ask(ctx, call{request: wire.CacheGet{Key: key}, earlier: &earlierTry{began: began}})
			return answer.entry(), err
		}
	}
	entry.Value = bytes.Clone(entry.Value)
	return entry, nil
}

// Stats returns the figures since the client was made.
func (n Near) Stats() NearStats {
	stats := NearStats{Hits: n.hits.Load(), Misses: n.misses.Load()}
	if s := n.stream.Load(); s != nil {
		stats.Copies, stats.Bytes = s.copies.size()
	}
	return stats
}

func (n *near) read(key string) (Entry, bool) {
	s := n.stream.Load()
	if s == nil {
		return Entry{}, false
	}
	return s.copies.read(key, &n.client.clock)
}

// getCopy asks the node of the copies for a key, and gives that node up if it fails.
func (n *near) getCopy(caller context.Context, key string) (Entry, bool) {
	c := n.client
	if c.config.NearBytes < 0 || !utf8.ValidString(key) || len(key) > largeCallBytes || caller.Err() != nil {
		return Entry{}, false
	}
	// The rest of the time is for an ordinary read at another node.
	limit := min(c.fetchTime, c.config.Timeout/3)
	ctx, cancel := context.WithTimeout(caller, shareOfDeadline(caller, limit))
	defer cancel()
	began := time.Now()
	call := n.enterLane()
	if call == nil {
		return Entry{}, false
	}
	// The call only keeps the stream from closing while it opens.
	isOpen := call.awaitOpened(ctx)
	call.leave()
	var entry *Entry
	hasNodeFailed := !isOpen
	if isOpen {
		entry, hasNodeFailed = n.fetchOrShare(ctx, call.stream, key)
	}
	// A caller with less time than the limit says nothing against the node.
	if hasNodeFailed && (ctx.Err() == nil || time.Since(began) >= limit*9/10) {
		n.failedAt.Store(present(c.clock.now()))
		call.stream.retire()
	}
	return orZero(entry), entry != nil
}

// fetchOrShare returns nil if it gets no entry. Concurrent misses of one key need two requests at most.
func (n *near) fetchOrShare(ctx context.Context, s *stream, key string) (_ *Entry, hasNodeFailed bool) {
	for isSecond := false; ; isSecond = true {
		f, isNew := s.copies.beginFetch(key)
		if isNew {
			failure := n.fetch(ctx, s, f)
			return f.entry, failure != nil && failure.isOfNode()
		}
		if f == nil || !f.await(ctx) {
			return nil, false
		}
		// The first fetch of another caller may have been answered before a write that this read has to see. Only its
		// copy will do, for which the lease vouches. A second one has begun after this read.
		if isSecond {
			return f.entry, false
		}
		if entry, isFound := s.copies.read(key, &n.client.clock); isFound {
			return &entry, false
		}
	}
}

// await tells whether the fetch has brought an entry in time.
func (f *fetch) await(ctx context.Context) bool {
	select {
	case <-f.done:
		return f.entry != nil
	case <-ctx.Done():
		return false
	}
}

// enterLane returns nil if there is no stream. Changing nodes loses all copies, so a stream stays until it fails.
func (n *near) enterLane() *streamCall {
	c := n.client
	n.choosing.Lock()
	defer n.choosing.Unlock()
	now := c.clock.now()
	if s := n.stream.Load(); s != nil {
		if call := s.enter(now); call != nil {
			return call
		}
	}
	if failedAt := n.failedAt.Load(); failedAt != nil && now.after(*failedAt) < nearPause {
		return nil
	}
	call := c.enterLane(c.current.Load(), laneCopies, now)
	if call != nil {
		n.stream.Store(call.stream)
		go n.keepCopies(call.stream)
	}
	return call
}

func (n *near) fetch(ctx context.Context, s *stream, f *fetch) *Error {
	var answer cacheAnswer
	asked, failure := s.askForCopies(ctx, wire.CacheGetCopy{Key: f.key}, &answer)
	if failure == nil {
		s.copies.finishFetch(f, present(answer.entry()), answer.Lease, asked)
		return nil
	}
	if failure.Code == ErrForbidden {
		s.copies.forbid(f.key)
	}
	s.copies.finishFetch(f, nil, nil, asked)
	return failure
}

// askForCopies makes one try on this stream, and returns a time before it was sent.
func (s *stream) askForCopies(ctx context.Context, request wire.Request, answer any) (instant, *Error) {
	call := s.ask(&outgoing{route: request.Route(), body: wire.Encode(request), asksForRaw: true})
	if call == nil {
		return instant{}, unanswered(s.node, errStreamUnused, false)
	}
	r := call.await(ctx)
	return r.asked, r.read(request.Route(), answer)
}

// keepCopies renews the leases in use and reports the reads, until the stream closes. No request waits for another.
func (n *near) keepCopies(s *stream) {
	clock := n.client.clock
	var reportFailedAt atomic.Pointer[instant]
	for {
		select {
		case <-s.closed:
			return
		case <-clock.after(copyRenewalTime):
		}
		for _, lease := range s.copies.usedLeases() {
			go func() {
				ctx, cancel := context.WithTimeout(context.Background(), n.client.answerTime)
				defer cancel()
				var answer struct{ Lease *grantedLease }
				asked, failure := s.askForCopies(ctx, wire.CacheKeepCopies{Group: lease.group, Number: lease.number}, &answer)
				if failure == nil {
					s.copies.renew(lease, answer.Lease, asked)
				}
			}()
		}
		if failedAt := reportFailedAt.Load(); failedAt != nil && clock.age(*failedAt) < failedReportPause {
			continue
		}
		for _, report := range s.copies.takeReports() {
			go func() {
				if _, failure := s.askForCopies(context.Background(), report, nil); failure != nil {
					reportFailedAt.Store(present(clock.now()))
				}
			}()
		}
	}
}

// obeyNotice runs on the goroutine that reads the stream, so the copies are gone before any later frame is read.
func (s *stream) obeyNotice(text []byte) {
	if s.copies == nil {
		return
	}
	var notice struct {
		Group  int
		Notice uint64
		Keys   []string
	}
	if err := json.Unmarshal(text, &notice); err != nil {
		s.close(err)
		return
	}
	s.copies.drop(notice.Group, notice.Keys)
	// If this is lost, the writer waits until the lease expires.
	confirmation := wire.CacheDropCopies{Group: notice.Group, Notice: notice.Notice}
	s.ask(&outgoing{route: confirmation.Route(), body: wire.Encode(confirmation)})
}
