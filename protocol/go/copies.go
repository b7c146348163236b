package trine

// This file has the copies that came on one stream, and knows whether they are valid. near.go does the I/O.
//
// Before a write completes, the node sends a notice that makes this client drop its copy, or waits until the client's
// lease has expired. The rules are those of protocol/docs/cache.md:
//
//   - A copy is valid only until its group's lease expires, counted from before the request for the lease was sent.
//   - A lease that has ended stays ended. Only a value that was requested afterwards begins another one.
//   - A value is kept only if no notice about its key or a whole group has arrived since it was requested.
//   - The copies stay within their size. Those read least recently are dropped first.

import (
	"container/list"
	"math"
	"strings"
	"sync"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// copyOwnBytes is the memory of a copy beyond its key and value.
	copyOwnBytes = 400
	// The node does not see the reads of a copy, and a full cache evicts what seems unread. So a copy is reported at its
	// first read, and again after copyReportTime.
	copyReportTime = 5 * time.Second
	// copyFetchesMax keeps a flood of misses from filling the stream, whose renewals and confirmations need room.
	copyFetchesMax = streamCallsMax / 2
	// forbiddenMax bounds the remembered keys that this client may not copy. The node notes each refusal.
	forbiddenMax = 4096
)

type copyStore struct {
	mutex           sync.Mutex
	isClosed        bool
	bytes, bytesMax int
	// copies has the elements of byUse, whose front is the *keptCopy that was read last.
	copies    map[string]*list.Element
	byUse     list.List
	leases    map[int]*copyLease
	fetches   map[string]*fetch
	forbidden map[string]bool
	// toReport has keys by group. found and missing count the reads of values and of absences since the last report.
	toReport       map[int][]string
	found, missing uint64
}

type keptCopy struct {
	key   string
	entry Entry
	bytes int
	lease *copyLease
	// reportAt is the time from which a read is reported.
	reportAt time.Time
}

// A copyLease is shared by the copies of one group.
type copyLease struct {
	group            int
	number           uint64
	until            instant
	isUsed, hasEnded bool
}

// A grantedLease is a lease as a node gives it.
type grantedLease struct {
	Group   int
	Number  uint64
	LeaseMs int64 `json:"lease_ms"`
}

// A fetch is a request for a copy. A key has one at a time.
type fetch struct {
	key  string
	done chan struct{}
	// isOutdated means that a notice has arrived since the fetch began. The answer may be older than that write.
	isOutdated bool
	// entry is set before done is closed, unless the fetch has failed.
	entry *Entry
}

func newCopyStore(bytesMax int) *copyStore {
	return &copyStore{
		bytesMax:  bytesMax,
		copies:    map[string]*list.Element{},
		leases:    map[int]*copyLease{},
		fetches:   map[string]*fetch{},
		forbidden: map[string]bool{},
		toReport:  map[int][]string{},
	}
}

// read returns the copy of a key if that is valid. Its value must not be changed.
func (s *copyStore) read(key string, clock *clock) (Entry, bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	element := s.copies[key]
	if element == nil {
		return Entry{}, false
	}
	kept := element.Value.(*keptCopy)
	kept.lease.isUsed = true
	// The clock is read after the lookup, because the process may be frozen in between.
	now := clock.now()
	if kept.lease.hasEnded || now.after(kept.lease.until) >= 0 {
		return Entry{}, false
	}
	s.byUse.MoveToFront(element)
	if kept.entry.Exists() {
		s.found++
	} else {
		s.missing++
	}
	if group := kept.lease.group; !now.monotonic.Before(kept.reportAt) && len(s.toReport[group]) < batchMax {
		s.toReport[group] = append(s.toReport[group], kept.key)
		kept.reportAt = now.monotonic.Add(copyReportTime)
	}
	return kept.entry, true
}

// beginFetch returns the fetch of a key, which the caller has to finish if it is new. It returns nil if no copy can be had.
func (s *copyStore) beginFetch(key string) (_ *fetch, isNew bool) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if running := s.fetches[key]; running != nil {
		return running, false
	}
	if s.isClosed || s.forbidden[key] || len(s.fetches) >= copyFetchesMax {
		return nil, false
	}
	// The key may be a part of a large text, which a copy must not keep alive.
	f := &fetch{key: strings.Clone(key), done: make(chan struct{})}
	s.fetches[f.key] = f
	return f, true
}

// finishFetch takes the answer to a request that was sent after asked. The entry is nil if there is none.
func (s *copyStore) finishFetch(f *fetch, entry *Entry, granted *grantedLease, asked instant) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	delete(s.fetches, f.key)
	f.entry = entry
	close(f.done)
	if entry == nil || granted == nil || f.isOutdated || s.isClosed {
		return
	}
	lease := s.leases[granted.Group]
	if lease == nil || lease.number < granted.Number {
		s.endLease(granted.Group)
		lease = &copyLease{group: granted.Group, number: granted.Number, until: asked, isUsed: true}
		s.leases[granted.Group] = lease
	}
	if lease.number == granted.Number {
		lease.prolong(asked, granted)
		s.keep(&keptCopy{key: f.key, entry: *entry, bytes: len(f.key) + len(entry.Value) + copyOwnBytes, lease: lease})
	}
}

func (l *copyLease) prolong(asked instant, granted *grantedLease) {
	// Clocks differ in speed.
	length := fromMs(granted.LeaseMs)*99/100 - time.Millisecond
	until := instant{monotonic: asked.monotonic.Add(length), wall: asked.wall.Add(length)}
	if until.monotonic.After(l.until.monotonic) {
		l.until = until
	}
}

// keep needs the mutex, as do the two methods after it.
func (s *copyStore) keep(kept *keptCopy) {
	s.remove(kept.key)
	if kept.bytes > s.bytesMax {
		return
	}
	for s.bytes+kept.bytes > s.bytesMax {
		s.remove(s.byUse.Back().Value.(*keptCopy).key)
	}
	s.copies[kept.key] = s.byUse.PushFront(kept)
	s.bytes += kept.bytes
}

func (s *copyStore) remove(key string) {
	if element := s.copies[key]; element != nil {
		s.bytes -= s.byUse.Remove(element).(*keptCopy).bytes
		delete(s.copies, key)
	}
}

// endLease invalidates the copies of a group. They stay until they are replaced, or their room is needed.
func (s *copyStore) endLease(group int) {
	if lease := s.leases[group]; lease != nil {
		lease.hasEnded = true
		delete(s.leases, group)
	}
}

func (s *copyStore) forbid(key string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.forbidden) >= forbiddenMax {
		clear(s.forbidden)
	}
	s.forbidden[key] = true
}

// drop obeys a notice, in which no keys stand for the whole group. Only after this may the notice be confirmed.
func (s *copyStore) drop(group int, keys []string) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(keys) == 0 {
		s.endLease(group)
		for _, f := range s.fetches {
			f.isOutdated = true
		}
	}
	for _, key := range keys {
		s.remove(key)
		if f := s.fetches[key]; f != nil {
			f.isOutdated = true
		}
	}
}

// usedLeases returns those whose copies have been read since the last call.
func (s *copyStore) usedLeases() (used []*copyLease) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, lease := range s.leases {
		if lease.isUsed {
			lease.isUsed = false
			used = append(used, lease)
		}
	}
	return used
}

// renew takes the answer to a renewal, which is nil if the lease has expired.
func (s *copyStore) renew(lease *copyLease, granted *grantedLease, asked instant) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	switch {
	case lease.hasEnded:
	case granted != nil && granted.Number == lease.number:
		lease.prolong(asked, granted)
	default:
		s.endLease(lease.group)
	}
}

// takeReports returns the keys in use that the node has not heard of lately. The first report has the counts of reads.
func (s *copyStore) takeReports() (reports []wire.CacheReportCopies) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if len(s.toReport) == 0 && s.found+s.missing > 0 {
		s.toReport[0] = nil
	}
	for group, keys := range s.toReport {
		found, missing := min(s.found, math.MaxUint32), min(s.missing, math.MaxUint32)
		reports = append(reports, wire.CacheReportCopies{Group: group, Keys: keys, Found: found, Missing: missing})
		s.found, s.missing = 0, 0
	}
	clear(s.toReport)
	return reports
}

func (s *copyStore) size() (copies, bytes int) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	return len(s.copies), s.bytes
}

// close drops all copies, and keeps no further ones.
func (s *copyStore) close() {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.isClosed = true
	s.copies, s.bytes = nil, 0
	s.byUse = list.List{}
	for group := range s.leases {
		s.endLease(group)
	}
}
