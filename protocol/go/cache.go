package trine

// This file has the calls of the cache: reads and writes, updates by compare-and-swap, fills that only one caller
// computes, and watches.

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"strings"
	"time"
	"unicode/utf8"

	"trine.example/trine/internal/wire"
)

// firstFillWait is the shortest wait that a node allows. With it, the first request of a fill soon shows a silent cluster.
const firstFillWait = 100 * time.Millisecond

// conflictPauseMax bounds the pause of an update that has lost a race.
const conflictPauseMax = time.Second

// A Cache reads and writes the keys of a cluster. Each key is linearizable.
//
// A write whose answer is lost is not repeated, because a repetition could undo a later write, count twice, or fail
// its own condition. Its [Error] has the outcome [Unknown]: read the key to learn what has happened.
type Cache struct{ client *Client }

// A Version names one state of a key. A missing key has one too, so test for a value with [Entry.Exists].
type Version string

// versionAbsent is that of a missing key. The empty version could not be told from a [WriteOpts.IfVersion] that is not set.
const versionAbsent Version = "absent"

// toWire returns the empty text for a missing key.
func (v Version) toWire() string {
	if v == versionAbsent {
		return ""
	}
	return string(v)
}

// An Entry is the state of a key.
type Entry struct {
	Value   []byte
	Version Version
}

// Exists tells whether the key has a value.
func (e Entry) Exists() bool { return e.Version.toWire() != "" }

// WriteOpts has the options of a write. A nil pointer stands for the defaults.
type WriteOpts struct {
	// TTL is the time to live; by default for ever.
	TTL time.Duration
	// KeepTTL lets the new value of a [Cache.Put] end when the old one would have: it keeps the time to live, the lock
	// grant of an ephemeral key, and the evictable mark. It excludes TTL and Evictable.
	KeepTTL bool
	// IfUnchanged writes only if the key still has the version of this entry, or is still missing. Like the next two
	// conditions, it fails with [ErrConditionFailed]. Set at most one of the three.
	IfUnchanged *Entry
	// IfVersion writes only if the key has this version, which may be that of a missing key.
	IfVersion Version
	// IfAbsent writes only if the key does not exist.
	IfAbsent bool
	// If is a lock or a job that must still be the caller's.
	If Guard
	// Through waits for a majority. That is the default, except under a write-back prefix.
	Through bool
	// WriteBack waits only for one node's disk, which is faster for a key that keeps changing. The key is unavailable
	// while that node is down, and its latest writes are lost with that disk. It excludes Through.
	WriteBack bool
	// Evictable lets a full cache drop the value.
	Evictable bool
}

func (o WriteOpts) countConditions() (count int) {
	for _, isSet := range []bool{o.IfUnchanged != nil, o.IfVersion != "", o.IfAbsent} {
		if isSet {
			count++
		}
	}
	return count
}

// writeRequest returns the options as those of a put, which is the only write that takes them all.
func writeRequest(key string, opts *WriteOpts) (wire.CachePut, error) {
	o := orZero(opts)
	if o.countConditions() > 1 {
		return wire.CachePut{}, invalid("a write takes only one of IfUnchanged, IfVersion and IfAbsent")
	}
	if o.IfUnchanged != nil {
		o.IfVersion = cmp.Or(o.IfUnchanged.Version, versionAbsent)
	}
	request := wire.CachePut{
		Key:       key,
		TTLMs:     ms(o.TTL),
		KeepTTL:   o.KeepTTL,
		IfVersion: o.IfVersion.toWire(),
		Through:   o.Through,
		WriteBack: o.WriteBack,
		Evictable: o.Evictable,
	}
	if o.IfAbsent || o.IfVersion == versionAbsent {
		request.IfExists = present(false)
	}
	var err error
	request.IfToken, request.IfDelivery, err = conditionOf(o.If)
	return request, err
}

// write never repeats a request that may have been executed.
func (c Cache) write(ctx context.Context, request wire.Request) (cacheAnswer, error) {
	return c.ask(ctx, call{request: request, once: true})
}

// A cacheAnswer has the members of all answers of the cache.
type cacheAnswer struct {
	Entry struct {
		Value       payload
		Version     Version
		ContentType string `json:"content_type"`
	}
	Version      Version
	Sum, Deleted int64
	Changed      bool
	Status, Fill string
	Keys         []string
	State        string
	Lease        *grantedLease
}

func (a *cacheAnswer) eachPayload(visit func(*payload)) { visit(&a.Entry.Value) }

func (a cacheAnswer) entry() Entry {
	return Entry{a.Entry.Value.bytes, cmp.Or(a.Entry.Version, versionAbsent)}
}

func (c Cache) ask(ctx context.Context, call call) (answer cacheAnswer, err error) {
	err = c.client.do(ctx, call, &answer)
	return answer, err
}

// Get reads a key. A missing key is no error: see [Entry.Exists].
func (c Cache) Get(ctx context.Context, key string) (Entry, error) {
	answer, err := c.ask(ctx, call{request: wire.CacheGet{Key: key}})
	return answer.entry(), err
}

// Put writes a key. To compute the new value from the old one, use [Cache.Update].
//
// Concurrent puts share requests, unless they have a condition, KeepTTL or WriteBack. Each still has its own outcome
// and context. A put that shares a request waits for a majority, also under a write-back prefix.
func (c Cache) Put(ctx context.Context, key string, value []byte, opts *WriteOpts) (Version, error) {
	return c.put(ctx, key, value, "", opts)
}

func (c Cache) put(ctx context.Context, key string, value []byte, contentType string, opts *WriteOpts) (Version, error) {
	request, err := writeRequest(key, opts)
	if err != nil {
		return "", err
	}
	request.Value = value
	request.ContentType = contentType
	hasCondition := request.IfExists != nil || request.IfVersion != "" || request.IfToken != nil || request.IfDelivery != nil
	if hasCondition || request.KeepTTL || request.WriteBack || len(value) > joinedBytesMax || !utf8.ValidString(key) {
		answer, err := c.write(ctx, request)
		return answer.Version, err
	}
	return c.putJoined(ctx, request)
}

const (
	// evictableLine has the puts of evictable values, because that mark is one of a whole batch.
	evictableLine = "evictable"
	// putOwnBytes is the most that the names and numbers of a put take in a request.
	putOwnBytes = 100
)

func (c Cache) putJoined(ctx context.Context, request wire.CachePut) (Version, error) {
	line := ""
	if request.Evictable {
		line = evictableLine
	}
	// A batch may be written after this call has returned, when the value is the caller's again.
	put := &wire.PutStep{Key: request.Key, Value: bytes.Clone(request.Value), TTLMs: request.TTLMs, ContentType: request.ContentType}
	size := putOwnBytes + escapedBytes(put.Key) + escapedBytes(put.ContentType) + put.Value.JSONBytesMax()
	m := c.client.puts.enter(ctx, line, put, size)
	defer m.end()
	served, earlier, err := m.await(ctx)
	switch {
	case err != nil:
		return "", err
	case served != nil:
		return served.Version, nil
	}
	answer, err := c.ask(ctx, call{request: request, once: true, earlier: earlier})
	return answer.Version, err
}

// A batch writes a key once in each commit, while a node combines the single writes of a key.
func haveSameKey(a, b *wire.PutStep) bool { return a.Key == b.Key }

// joinedPuts is the request of a batch of concurrent puts.
func joinedPuts(line string, puts []*wire.PutStep) (wire.Request, idRun) {
	batch := wire.CachePutBatch{Entries: make([]wire.PutStep, len(puts)), Evictable: line == evictableLine}
	for i, put := range puts {
		batch.Entries[i] = *put
	}
	return batch, idRun{}
}

// Delete deletes a key.
func (c Cache) Delete(ctx context.Context, key string, opts *WriteOpts) error {
	options, err := writeRequest(key, opts)
	if err != nil {
		return err
	}
	if options.TTLMs != 0 || options.KeepTTL || options.Evictable {
		return invalid("Delete takes no TTL, KeepTTL or Evictable")
	}
	_, err = c.write(ctx, wire.CacheDelete{
		Key:        key,
		IfExists:   options.IfExists,
		IfVersion:  options.IfVersion,
		IfToken:    options.IfToken,
		IfDelivery: options.IfDelivery,
		Through:    options.Through,
		WriteBack:  options.WriteBack,
	})
	return err
}

// DeletePrefix deletes all keys that begin with a prefix, each by itself, and returns their number. The prefix is
// literal, and * is no wildcard: pass "user:", not "user:*".
// DeletePrefix logs a warning if a prefix that ends in * matches nothing.
func (c Cache) DeletePrefix(ctx context.Context, prefix string) (int64, error) {
	answer, err := c.write(ctx, wire.CacheDeletePrefix{Prefix: prefix})
	if err == nil && answer.Deleted == 0 && strings.HasSuffix(prefix, "*") {
		c.client.config.Logger.Warn("trine: no key has this prefix, in which * is no wildcard", "prefix", prefix)
	}
	return answer.Deleted, err
}

// Add adds to the decimal number in a key, and returns the sum. A missing key counts as 0.
func (c Cache) Add(ctx context.Context, key string, by int64, opts *WriteOpts) (int64, error) {
	o := orZero(opts)
	if o.countConditions() > 0 {
		return 0, invalid("Add takes no IfUnchanged, IfVersion or IfAbsent; use Update")
	}
	if o.KeepTTL || o.Evictable {
		return 0, invalid("Add takes no KeepTTL or Evictable")
	}
	request := wire.CacheAdd{Key: key, By: by, TTLMs: ms(o.TTL), Through: o.Through, WriteBack: o.WriteBack}
	var err error
	request.IfToken, request.IfDelivery, err = conditionOf(o.If)
	if err != nil {
		return 0, err
	}
	answer, err := c.write(ctx, request)
	return answer.Sum, err
}

// UpdateOpts has the options of [Cache.Update]. A nil pointer stands for the defaults.
type UpdateOpts struct {
	// TTL gives the key a new time to live. By default the key keeps its own, as with [WriteOpts.KeepTTL].
	TTL time.Duration
	// Evictable applies if the update creates the key or has a TTL. Otherwise the key keeps its mark.
	Evictable bool
	// If is a lock or a job that must still be the caller's.
	If Guard
}

// Update replaces the value of a key with what a function makes of it, and returns the new value. If another write
// comes in between, Update pauses and starts over, until it succeeds or the context ends. So the function may run
// several times, and should have no side effects. If it returns an error, nothing is written.
//
// After an error with the outcome [Unknown], the update may have happened, and is not repeated.
// The pause after a conflict lasts up to a second. For a plain counter, [Cache.Add] is faster.
func (c Cache) Update(ctx context.Context, key string, opts *UpdateOpts, change func(current Entry) ([]byte, error)) ([]byte, error) {
	o := orZero(opts)
	for conflicts := 0; ; conflicts++ {
		read, err := c.ask(ctx, call{request: wire.CacheGet{Key: key}})
		if err != nil {
			return nil, err
		}
		current := read.entry()
		value, err := change(current)
		if err != nil {
			return nil, err
		}

		keepTTL := current.Exists() && o.TTL == 0
		put := &WriteOpts{IfUnchanged: &current, If: o.If, TTL: o.TTL, KeepTTL: keepTTL, Evictable: o.Evictable && !keepTTL}
		_, err = c.put(ctx, key, value, read.Entry.ContentType, put)
		if err == nil {
			return value, nil
		}
		if !isRefusal(err, ErrConditionFailed) {
			return nil, err
		}
		c.client.clock.sleep(ctx, retryPause(conflicts, conflictPauseMax))
	}
}

// FillOpts has the options of [Cache.GetOrFill]. A nil pointer stands for the defaults.
type FillOpts struct {
	// TTL and Evictable are those of [WriteOpts].
	TTL       time.Duration
	Evictable bool
	// Lease is the time for computing the value, by default 30 s. The fill lease then goes to the next caller.
	Lease time.Duration
}

// GetOrFill reads a key. If the key is missing, one caller in the cluster computes the value, and the others wait.
// If the key is written or deleted meanwhile, that caller gets its value, which is not stored.
// If the function fails or panics, the next caller takes over.
//
// While the cluster is unavailable, each call runs the function, stores nothing, and may log a warning. It takes about
// 5 seconds to find that out, or half of the context's time, after which calls do not wait until the cluster is back.
func (c Cache) GetOrFill(ctx context.Context, key string, opts *FillOpts, compute func(context.Context) ([]byte, error)) ([]byte, error) {
	o := orZero(opts)
	o.Lease = cmp.Or(o.Lease, 30*time.Second)
	for wait := firstFillWait; !c.client.isDown(); wait = longPoll {
		request := wire.CacheFill{Key: key, LeaseMs: ms(o.Lease), WaitMs: ms(wait)}
		answer, err := c.ask(ctx, call{request: request, wait: wait, timeout: c.client.outageLimit(ctx)})
		if c.client.isUnavailable(ctx, err, key) {
			break
		}
		if err != nil || answer.Status == "found" {
			return answer.Entry.Value.bytes, err
		}
		if answer.Status == "yours" {
			return c.fill(ctx, key, answer.Fill, o, compute)
		}
	}
	inTime, cancel := context.WithTimeout(ctx, o.Lease)
	defer cancel()
	return compute(inTime)
}

// fill computes and stores the value of a key whose fill lease the caller has.
func (c Cache) fill(ctx context.Context, key, fillLease string, o FillOpts, compute func(context.Context) ([]byte, error)) ([]byte, error) {
	granted := c.client.clock.now()
	isFilled := false
	// This also runs if compute panics or ends its goroutine.
	defer func() {
		if !isFilled && !c.client.isDown() {
			c.passFillOn(ctx, key, o.Lease-c.client.clock.age(granted))
		}
	}()
	inTime, cancel := context.WithTimeout(ctx, o.Lease)
	defer cancel()
	value, err := compute(inTime)
	if err != nil {
		return nil, err
	}
	// A repetition is harmless, because the first write ends the fill lease.
	request := wire.CachePut{Key: key, Value: value, Fill: fillLease, TTLMs: ms(o.TTL), Evictable: o.Evictable}
	_, err = c.ask(ctx, call{request: request, timeout: c.client.outageLimit(ctx)})
	// After a write or a deletion of the key, the value is still right for this caller, who asked before.
	isFilled = err == nil || errors.Is(err, Code("StaleFill"))
	if !isFilled && !c.client.isUnavailable(ctx, err, key) {
		return nil, err
	}
	return value, nil
}

// passFillOn ends a fill lease by a deletion, so that the others do not wait for its end. Another client may have
// written the key since the fill began, and IfAbsent keeps the deletion from removing that value.
func (c Cache) passFillOn(ctx context.Context, key string, leaseLeft time.Duration) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(leaseLeft, time.Second))
	defer cancel()
	_ = c.Delete(ctx, key, &WriteOpts{IfAbsent: true})
}

// Changed waits until a key differs from the version that the caller has seen. The wait outlasts any outage.
func (c Cache) Changed(ctx context.Context, key string, seen Version) (Entry, error) {
	request := wire.CacheWatch{Key: key, Seen: seen.toWire(), WaitMs: ms(longPoll)}
	for {
		answer, err := c.ask(ctx, call{request: request, wait: longPoll, retryForever: true})
		if err != nil || answer.Changed {
			return answer.entry(), err
		}
	}
}

// Watch yields the state of a key, and then each change, until an error such as the end of the context.
// It may skip a state, but never the latest.
func (c Cache) Watch(ctx context.Context, key string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		entry, err := c.Get(ctx, key)
		for {
			wantsMore := yield(entry, err)
			if !wantsMore || err != nil {
				return
			}
			entry, err = c.Changed(ctx, key, entry.Version)
		}
	}
}

// WatchKeys yields the keys that begin with a prefix, and again whenever one appears, goes, or is replaced or rewritten,
// until an error such as the end of the context. So two lists in a row may be equal. It may skip a state, but never
// the latest. The prefix is literal, and may have up to 1,000 keys. After the first answer, the watch outlasts any outage.
func (c Cache) WatchKeys(ctx context.Context, prefix string) iter.Seq2[[]string, error] {
	return func(yield func([]string, error) bool) {
		answer, err := c.ask(ctx, call{request: wire.CacheWatchKeys{Prefix: prefix}})
		for {
			wantsMore := yield(answer.Keys, err)
			if !wantsMore || err != nil {
				return
			}
			answer, err = c.keysChanged(ctx, prefix, answer.State)
		}
	}
}

// keysChanged waits until the keys with a prefix differ from the state that the caller has seen.
func (c Cache) keysChanged(ctx context.Context, prefix, seen string) (cacheAnswer, error) {
	request := wire.CacheWatchKeys{Prefix: prefix, Seen: seen, WaitMs: ms(longPoll)}
	for {
		answer, err := c.ask(ctx, call{request: request, wait: longPoll, retryForever: true})
		if err != nil || answer.Changed {
			return answer, err
		}
	}
}
