package trine

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"
)

// A Cache reads and writes the keys of a cluster. Each key is linearizable.
//
// A write whose answer is lost is not repeated, because a repetition could undo a later write, count twice, or fail
// its own condition. Its [Error] has the outcome [Unknown]: read the key to learn what has happened.
type Cache struct{ client *Client }

// A Version names one value of a key. The empty version stands for a key that does not exist.
type Version string

// An Entry is the state of a key.
type Entry struct {
	Value   []byte
	Version Version
}

// Exists tells whether the key has a value.
func (e Entry) Exists() bool { return e.Version != "" }

// WriteOpts has the options of a write. A nil pointer stands for the defaults.
type WriteOpts struct {
	// TTL is the time to live; by default for ever.
	TTL time.Duration
	// IfVersion and IfAbsent are conditions, which fail with [ErrConditionFailed].
	IfVersion Version
	IfAbsent  bool
	// If is a lock or a job that must still be the caller's.
	If Guard
	// Through waits for a majority, and not only for one node's disk.
	Through bool
	// Evictable lets a full cache drop the value.
	Evictable bool
}

func (opts *WriteOpts) addTo(request fields) fields {
	o := orZero(opts)
	if o.IfAbsent {
		request["if_exists"] = false
	}
	return request.under(o.If).with(fields{
		"ttl_ms":     ms(o.TTL),
		"if_version": o.IfVersion,
		"through":    o.Through,
		"evictable":  o.Evictable,
	})
}

// A cacheAnswer has the members of all answers of the cache.
type cacheAnswer struct {
	Entry struct {
		Value   data
		Version Version
	}
	Version      Version
	Sum          int64
	Changed      bool
	Status, Fill string
}

func (a cacheAnswer) entry() Entry { return Entry{a.Entry.Value, a.Entry.Version} }

func (c Cache) ask(ctx context.Context, call call) (answer cacheAnswer, err error) {
	err = c.client.do(ctx, call, &answer)
	return answer, err
}

// Get reads a key. A missing key is no error: see [Entry.Exists].
func (c Cache) Get(ctx context.Context, key string) (Entry, error) {
	answer, err := c.ask(ctx, call{route: "cache/get", request: fields{"key": key}})
	return answer.entry(), err
}

// Put writes a key.
func (c Cache) Put(ctx context.Context, key string, value []byte, opts *WriteOpts) (Version, error) {
	request := opts.addTo(fields{"key": key, "value": data(value)})
	answer, err := c.ask(ctx, call{route: "cache/put", request: request, once: true})
	return answer.Version, err
}

// Delete deletes a key.
func (c Cache) Delete(ctx context.Context, key string, opts *WriteOpts) error {
	request := opts.addTo(fields{"key": key})
	_, err := c.ask(ctx, call{route: "cache/delete", request: request, once: true})
	return err
}

// Add adds to the decimal number in a key, and returns the sum. A missing key counts as 0.
func (c Cache) Add(ctx context.Context, key string, by int64, opts *WriteOpts) (int64, error) {
	request := opts.addTo(fields{"key": key, "by": by})
	answer, err := c.ask(ctx, call{route: "cache/add", request: request, once: true})
	return answer.Sum, err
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
func (c Cache) GetOrFill(ctx context.Context, key string, opts *FillOpts, compute func(context.Context) ([]byte, error)) ([]byte, error) {
	o := orZero(opts)
	o.Lease = cmp.Or(o.Lease, 30*time.Second)
	request := fields{"key": key, "lease_ms": ms(o.Lease), "wait_ms": ms(longPoll)}
	for {
		answer, err := c.ask(ctx, call{route: "cache/fill", request: request, wait: longPoll})
		if err != nil || answer.Status == "found" {
			return answer.Entry.Value, err
		}
		if answer.Status == "yours" {
			return c.fill(ctx, key, answer.Fill, o, compute)
		}
	}
}

// fill computes and stores the value of a key whose fill lease the caller has.
func (c Cache) fill(ctx context.Context, key, fillLease string, o FillOpts, compute func(context.Context) ([]byte, error)) ([]byte, error) {
	inTime, cancel := context.WithTimeout(ctx, o.Lease)
	defer cancel()
	granted := now()
	value, err := compute(inTime)
	if err == nil {
		// A repetition is harmless, because the first write ends the fill lease.
		request := fields{"key": key, "value": data(value), "fill": fillLease}.with(fields{
			"ttl_ms":    ms(o.TTL),
			"evictable": o.Evictable,
		})
		_, err = c.ask(ctx, call{route: "cache/put", request: request})
		// After a write or a deletion of the key, the value is still right for this caller, who asked before.
		if err == nil || errors.Is(err, Code("StaleFill")) {
			return value, nil
		}
	}
	// A deletion passes the fill lease on, so that the others do not wait for its end. The condition spares any value.
	leaseLeft := o.Lease - granted.age()
	ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), min(leaseLeft, time.Second))
	defer cancel()
	_ = c.Delete(ctx, key, &WriteOpts{IfAbsent: true})
	return nil, err
}

// Changed waits until a key differs from the version that the caller has seen. The wait outlasts any outage.
func (c Cache) Changed(ctx context.Context, key string, seen Version) (Entry, error) {
	request := fields{"key": key, "wait_ms": ms(longPoll)}.with(fields{"seen": seen})
	for {
		answer, err := c.ask(ctx, call{route: "cache/watch", request: request, wait: longPoll, retryForever: true})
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
