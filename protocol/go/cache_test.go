package trine

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func increment(current Entry) ([]byte, error) {
	n, _ := strconv.Atoi(string(current.Value))
	return []byte(strconv.Itoa(n + 1)), nil
}

func (b *bench) value(key string) string { return string(must(b.Cache.Get(b.ctx, key)).Value) }

type lifetime struct {
	TTLMs     int64 `json:"ttl_ms"`
	Ephemeral bool
}

func (b *bench) lifetime(key string) (shown lifetime) {
	b.ok(b.Do(b.ctx, "cache/ttl", fields{"key": key}, &shown))
	return shown
}

// peek returns the fields of a request, which can still be passed on.
func peek(r *http.Request) (request fields) {
	body := must(io.ReadAll(r.Body))
	r.Body = io.NopCloser(bytes.NewReader(body))
	_ = json.Unmarshal(body, &request)
	return request
}

func TestIfUnchangedCoversAMissingKey(t *testing.T) {
	b := setUp(t)
	for _, winner := range []string{"created", "replaced"} {
		read := must(b.Cache.Get(b.ctx, b.name))
		opts := &WriteOpts{IfUnchanged: &read}
		must(b.Cache.Put(b.ctx, b.name, []byte(winner), opts))
		b.is(errorOf(b.Cache.Put(b.ctx, b.name, []byte("loser"), opts)), ErrConditionFailed)
		b.is(b.Cache.Delete(b.ctx, b.name, opts), ErrConditionFailed)
		b.equal(b.value(b.name), winner)
	}
	read := must(b.Cache.Get(b.ctx, b.name))
	b.ok(b.Cache.Delete(b.ctx, b.name, &WriteOpts{IfUnchanged: &read}))
	b.is(errorOf(b.Cache.Put(b.ctx, b.name, nil, &WriteOpts{IfUnchanged: &read})), ErrConditionFailed)
}

func TestAGuardOrAUniqueKeyWithoutAValueIsRefused(t *testing.T) {
	b := setUp(t)
	task := Task[int, int]{Name: "task", Queue: b.name}
	for _, guard := range []Guard{(*Lock)(nil), (*Job[int])(nil), (*JobInfo)(nil)} {
		b.is(errorOf(b.Cache.Put(b.ctx, b.name, nil, &WriteOpts{If: guard})), ErrInvalidArgument)
		b.is(errorOf(b.Cache.Add(b.ctx, b.name, 1, &WriteOpts{If: guard})), ErrInvalidArgument)
		b.is(errorOf(task.Send(b.ctx, b.Client, 0, &SendOpts{If: guard})), ErrInvalidArgument)
	}
	task.Unique = func(int) string { return "" }
	b.is(errorOf(task.Send(b.ctx, b.Client, 0, nil)), ErrInvalidArgument)
}

func TestTheVersionOfAMissingKeyIsACondition(t *testing.T) {
	b := setUp(t)
	missing := must(b.Cache.Get(b.ctx, b.name))
	opts := &WriteOpts{IfVersion: missing.Version}
	must(b.Cache.Put(b.ctx, b.name, []byte("winner"), opts))
	b.is(errorOf(b.Cache.Put(b.ctx, b.name, []byte("loser"), opts)), ErrConditionFailed)
	b.is(b.Cache.Delete(b.ctx, b.name, opts), ErrConditionFailed)
	b.equal(string(must(b.Cache.Changed(b.ctx, b.name, missing.Version)).Value), "winner")

	put := fields{"key": b.name, "value": data{}, "if_version": missing.Version}
	for route, request := range map[string]fields{
		"cache/expire":    {"key": b.name, "ttl_ms": 1, "if_version": missing.Version},
		"cache/put-batch": {"entries": []fields{put}},
		"transact":        {"steps": fields{"cache": fields{"put": put}}},
	} {
		b.has(b.Do(b.ctx, route, request, nil).Error(), "if_version must be")
	}
}

func TestConditionsThatCannotHoldTogetherAreRefused(t *testing.T) {
	b := setUp(t)
	for _, opts := range []*WriteOpts{
		{IfUnchanged: &Entry{}, IfVersion: "1.0"},
		{IfUnchanged: &Entry{Version: "1.0"}, IfAbsent: true},
		{IfVersion: "1.0", IfAbsent: true},
	} {
		for _, err := range []error{errorOf(b.Cache.Put(b.ctx, b.name, nil, opts)), b.Cache.Delete(b.ctx, b.name, opts)} {
			b.is(err, ErrInvalidArgument)
			b.has(err.Error(), "only one of IfUnchanged, IfVersion and IfAbsent")
		}
	}
	err := errorOf(b.Cache.Add(b.ctx, b.name, 1, &WriteOpts{IfUnchanged: &Entry{}}))
	b.is(err, ErrInvalidArgument)
	b.has(err.Error(), "use Update")
	b.equal(must(b.Cache.Get(b.ctx, b.name)).Exists(), false)
}

func TestEachOfManyContendingUpdatesCountsOnce(t *testing.T) {
	b := setUpLong(t)
	const callers = 64
	sums := make(chan string)
	for range callers {
		go func() { sums <- string(must(b.Cache.Update(b.ctx, b.name, nil, increment))) }()
	}
	distinct := map[string]bool{}
	for range callers {
		distinct[next(b, sums)] = true
	}
	b.equal(len(distinct), callers)
	b.equal(b.value(b.name), strconv.Itoa(callers))
}

func TestAnUpdateStartsOverAfterACreationAChangeAndADeletion(t *testing.T) {
	b := setUp(t)
	var seen []string
	value := must(b.Cache.Update(b.ctx, b.name, nil, func(current Entry) ([]byte, error) {
		seen = append(seen, string(current.Value))
		switch len(seen) {
		case 1, 2:
			must(b.Cache.Add(b.ctx, b.name, 10, nil))
		case 3:
			b.ok(b.Cache.Delete(b.ctx, b.name, nil))
		}
		return increment(current)
	}))
	b.equal(seen, []string{"", "10", "20", ""})
	b.equal(string(value), "1")
}

func TestAnUpdateEndsWithItsFunctionsErrorOrItsContext(t *testing.T) {
	b := setUp(t)
	own := &Error{Code: ErrConditionFailed, Outcome: Refused}
	b.is(errorOf(b.Cache.Update(b.ctx, b.name, nil, func(Entry) ([]byte, error) { return []byte("1"), own })), own)
	b.equal(must(b.Cache.Get(b.ctx, b.name)).Exists(), false)

	ctx, cancel := context.WithTimeout(b.ctx, 200*time.Millisecond)
	defer cancel()
	alwaysLoses := func(Entry) ([]byte, error) { return nil, errorOf(b.Cache.Add(b.ctx, b.name, 1, nil)) }
	b.is(errorOf(b.Cache.Update(ctx, b.name, nil, alwaysLoses)), context.DeadlineExceeded)
}

func TestAnUpdateWhoseAnswerIsLostIsNotRepeated(t *testing.T) {
	b := setUp(t)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path == "/v1/cache/put" {
			node.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	b.equal(hasOutcome(errorOf(client.Cache.Update(b.ctx, b.name, nil, increment)), Unknown), true)
	b.equal(b.value(b.name), "1")
}

func TestAnUpdateKeepsTheLifetimeAndTheContentType(t *testing.T) {
	b := setUp(t)
	hasLeft := func(ttl time.Duration) bool {
		left := fromMs(b.lifetime(b.name).TTLMs)
		return left > ttl-patience && left <= ttl+time.Minute
	}
	must(b.Cache.Update(b.ctx, b.name, &UpdateOpts{TTL: time.Hour}, increment))
	must(b.Cache.Update(b.ctx, b.name, &UpdateOpts{Evictable: true}, increment))
	must(b.Cache.Put(b.ctx, b.name, []byte("7"), &WriteOpts{KeepTTL: true}))
	b.equal(hasLeft(time.Hour), true)
	must(b.Cache.Update(b.ctx, b.name, &UpdateOpts{TTL: 5 * time.Hour}, increment))
	b.equal(hasLeft(5*time.Hour), true)

	lock := must(b.Lock(b.ctx, b.name, &LockOpts{Lease: time.Hour}))
	put := fields{"key": b.name, "value": data("1"), "content_type": "text/plain", "ends_with": fields{"lock": lock.Name, "token": lock.Token}}
	b.ok(b.Do(b.ctx, "cache/put-ephemeral", put, nil))
	must(b.Cache.Update(b.ctx, b.name, nil, increment))
	b.equal(b.lifetime(b.name).Ephemeral, true)
	var read cacheAnswer
	b.ok(b.Do(b.ctx, "cache/get", fields{"key": b.name}, &read))
	b.equal(read.Entry.ContentType, "text/plain")
}

func TestAnUpdateIsGuardedByAJobOrALock(t *testing.T) {
	b := setUp(t)
	jobs := make(chan Guard, 1)
	task := serve(b, Task[int, string]{}, WorkerConfig{}, func(ctx context.Context, job *Job[int]) (string, error) {
		jobs <- job
		must(b.Cache.Update(ctx, b.name, &UpdateOpts{If: job}, increment))
		value, err := b.Cache.Update(ctx, b.name, &UpdateOpts{If: job}, increment)
		return string(value), err
	})
	b.equal(must(task.Result(b.ctx, b.Client, must(task.Send(b.ctx, b.Client, 0, nil)))), "2")
	lock := must(b.Lock(b.ctx, b.name, nil))
	b.ok(lock.Release(b.ctx))
	for _, ended := range []Guard{next(b, jobs), lock} {
		b.equal(hasOutcome(errorOf(b.Cache.Update(b.ctx, b.name, &UpdateOpts{If: ended}, increment)), Refused), true)
	}
	b.equal(b.value(b.name), "2")
}

func TestEachWriteCanAskForWriteBack(t *testing.T) {
	b := setUp(t)
	// A write that the node has not done is repeated, so this notes routes and counts no requests.
	var writeBacks sync.Map
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		writeBacks.Store(r.URL.Path, peek(r)["write_back"])
		node.ServeHTTP(w, r)
	})
	opts := &WriteOpts{WriteBack: true}
	must(client.Cache.Put(b.ctx, b.name, []byte("1"), opts))
	b.equal(must(client.Cache.Add(b.ctx, b.name, 1, opts)), int64(2))
	b.ok(client.Cache.Delete(b.ctx, b.name, opts))
	for _, route := range []string{"put", "add", "delete"} {
		asked, _ := writeBacks.Load("/v1/cache/" + route)
		b.equal(asked, true)
	}
	for _, opts := range []*WriteOpts{{WriteBack: true, Through: true}, {KeepTTL: true, TTL: time.Hour}} {
		b.is(errorOf(b.Cache.Put(b.ctx, b.name, nil, opts)), ErrInvalidArgument)
	}
}

func TestAStarInAPrefixIsNoWildcard(t *testing.T) {
	b := setUp(t)
	var logged bytes.Buffer
	b.config.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	for _, suffix := range []string{"a", "b", "*"} {
		must(b.Cache.Put(b.ctx, b.name+suffix, nil, nil))
	}
	b.equal(must(b.Cache.DeletePrefix(b.ctx, b.name+"*")), int64(1))
	b.equal(logged.String(), "")
	b.equal(must(b.Cache.DeletePrefix(b.ctx, b.name+"*")), int64(0))
	b.has(logged.String(), "no wildcard")
	b.equal(must(b.Cache.DeletePrefix(b.ctx, b.name)), int64(2))
}

func TestAWatchOfKeysYieldsOnlyChangesAndOutlastsACut(t *testing.T) {
	b := setUp(t)
	var polls atomic.Int32
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if seen, isPoll := peek(r)["seen"]; isPoll {
			switch polls.Add(1) {
			case 1:
				_ = json.NewEncoder(w).Encode(fields{"changed": false, "state": seen})
				return
			case 2:
				panic(http.ErrAbortHandler)
			}
		}
		node.ServeHTTP(w, r)
	})
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	pull, stop := iter.Pull2(client.Cache.WatchKeys(ctx, b.name))
	defer stop()
	expect := func(want ...string) {
		keys, err, _ := pull()
		b.ok(err)
		b.equal(fmt.Sprint(keys), fmt.Sprint(want))
	}
	expect()
	must(b.Cache.Put(b.ctx, b.name+"a", nil, nil))
	expect(b.name + "a")
	must(b.Cache.Put(b.ctx, b.name+"a", []byte("rewritten"), nil))
	expect(b.name + "a")
	b.ok(b.Cache.Delete(b.ctx, b.name+"a", nil))
	expect()
	cancel()
	_, err, _ := pull()
	b.is(err, context.Canceled)
}
