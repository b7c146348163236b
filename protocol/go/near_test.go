package trine

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func (b *bench) nearValue(c *Client, key string) string {
	return string(must(c.Near.Get(b.ctx, key)).Value)
}

// awaitHit reads a key until that needs no node. On a busy machine, a lease may be over when it arrives.
func (b *bench) awaitHit(c *Client, key string) {
	b.Helper()
	b.until("a read is a hit", func() bool {
		before := c.Near.Stats().Hits
		b.nearValue(c, key)
		return c.Near.Stats().Hits > before
	})
}

func (b *bench) put(value string) { must(b.Cache.Put(b.ctx, b.name, []byte(value), nil)) }

func TestANearReadSeesEveryWriteThatWasAnswered(t *testing.T) {
	b := setUp(t)
	reader := b.connect(Config{})
	b.awaitHit(reader, b.name)
	b.equal(must(reader.Near.Get(b.ctx, b.name)), must(b.Cache.Get(b.ctx, b.name)))

	const writes = 30
	var written atomic.Int64
	var stale []<-chan bool
	for range 4 {
		stale = append(stale, inBackground(func() bool {
			for answered := int64(0); answered < writes && b.ctx.Err() == nil; time.Sleep(time.Microsecond) {
				answered = written.Load()
				entry, _ := reader.Near.Get(b.ctx, b.name)
				if read, _ := strconv.ParseInt(string(entry.Value), 10, 64); read < answered {
					return true
				}
			}
			return false
		}))
	}
	for written.Load() < writes {
		written.Store(must(b.Cache.Add(b.ctx, b.name, 1, nil)))
	}
	for _, wasStale := range stale {
		b.equal(next(b, wasStale), false)
	}
}

func TestACallerMayChangeTheValueOfACopy(t *testing.T) {
	b := setUp(t)
	b.put("value")
	for b.Near.Stats().Hits < 2 {
		entry := must(b.Near.Get(b.ctx, b.name))
		b.equal(string(entry.Value), "value")
		clear(entry.Value)
	}
	b.equal([]int{b.Near.Stats().Copies, b.Near.Stats().Bytes}, []int{1, len(b.name+"value") + copyOwnBytes})
}

func TestCopiesInUseAreRenewedAndReportedAndNoticesAreConfirmed(t *testing.T) {
	b := setUp(t)
	served := map[string]*atomic.Bool{"cache/keep-copies": {}, "cache/report-copies": {}, "cache/drop-copies": {}}
	reader, _ := b.tapped(func(f tappedFrame) bool {
		if isServed := served[f.route]; isServed != nil && f.kind == frameAnswer && !strings.Contains(f.text, `"code"`) {
			isServed.Store(true)
		}
		return true
	})
	for route, isServed := range served {
		b.until(route+" is served", func() bool {
			b.awaitHit(reader, b.name)
			if route == "cache/drop-copies" {
				b.put("")
			}
			return isServed.Load()
		})
	}
}

func TestACopyEndsWithItsLeaseIfNoNoticeArrives(t *testing.T) {
	b := setUp(t)
	reader, _ := b.tapped(func(f tappedFrame) bool { return f.kind != frameNotice })
	b.awaitHit(reader, b.name)
	b.put("new")
	b.equal(b.nearValue(reader, b.name), "new")
}

func TestCopiesEndWithTheirStream(t *testing.T) {
	b := setUp(t)
	for _, end := range []func(*Client, *link){
		func(_ *Client, l *link) { l.client.Close() },
		func(_ *Client, l *link) { must(l.client.Write(appendSignal(nil, frameClosing, 0))) },
		func(c *Client, _ *link) { c.Close() },
	} {
		reader, tap := b.tapped(passAll)
		// No lease expires.
		stopClock(&reader.clock)
		b.awaitHit(reader, b.name)
		end(reader, next(b, tap.links))
		b.until("the copies are gone", func() bool { return reader.Near.Stats().Copies == 0 })
		b.awaitHit(reader, b.name)
	}
}

func TestAReadDoesNotShareAnAnswerThatIsOlderThanAWrite(t *testing.T) {
	b := setUp(t)
	b.put("old")
	reader, _, held := b.holdingFirst(frameAnswer, "cache/get-copy")
	read := func() string { return b.nearValue(reader, b.name) }
	early := inBackground(read)
	answer := next(b, held)
	b.put("new")
	late := []<-chan string{inBackground(read), inBackground(read)}
	b.until("the reads wait", func() bool { return reader.Near.Stats().Misses == 3 })
	answer.pass()
	b.equal([]string{next(b, early), next(b, late[0]), next(b, late[1])}, []string{"old", "new", "new"})
}

func TestConcurrentMissesShareARequest(t *testing.T) {
	b := setUp(t)
	const readers = 20
	var reader *Client
	var requests atomic.Int64
	reader, _ = b.tapped(func(f tappedFrame) bool {
		if f.is(frameCall, "cache/get-copy") && requests.Add(1) == 1 {
			b.until("all have missed", func() bool { return reader.Near.Stats().Misses == readers })
		}
		return true
	})
	stopClock(&reader.clock)
	b.awaitHit(b.Client, b.name)
	var reads []<-chan string
	for range readers {
		reads = append(reads, inBackground(func() string { return b.nearValue(reader, b.name) }))
	}
	for _, read := range reads {
		next(b, read)
	}
	b.equal(requests.Load() < readers/2, true)
}

func TestWithoutCopiesEachReadGoesToANode(t *testing.T) {
	b := setUp(t)
	address, folder := b.guardedNode(fmt.Sprintf(`mode = "enforce"
		identity.admin.may = ["cache:* *"]
		identity.reader = {tokens = ["sha256:%x"], may = ["cache:read *", "cache:write *"]}`, sha256.Sum256([]byte("secret"))))
	withCertificate := must(LoadTLS(filepath.Join(folder, "admin.pem")))
	b.awaitHit(b.connect(Config{URLs: []string{address}, TLS: withCertificate}), b.name+"other")
	onlyCA := withCertificate.Clone()
	onlyCA.GetClientCertificate = nil

	for _, reader := range []*Client{
		b.connect(Config{URLs: []string{address}, TLS: onlyCA, Token: "secret"}),
		b.connect(Config{NearBytes: -1}),
		b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) { node.ServeHTTP(w, r) }),
	} {
		must(reader.Cache.Put(b.ctx, b.name, []byte("value"), nil))
		b.equal([]string{b.nearValue(reader, b.name), b.nearValue(reader, b.name)}, []string{"value", "value"})
		b.equal(reader.Near.Stats(), NearStats{Misses: 2})
	}
	for _, key := range []string{"", "\xff"} {
		b.is(errorOf(b.Near.Get(b.ctx, key)), ErrInvalidArgument)
	}
}

func TestCopiesComeFromAnotherNodeWhenTheirsHasFailed(t *testing.T) {
	b := setUp(t)
	var isFrozen atomic.Bool
	_, tap := b.tapped(func(tappedFrame) bool { return !isFrozen.Load() })
	reader := b.connect(Config{URLs: []string{tap.url, nodeURL}})
	reader.fetchTime = overlapTimeMax
	b.awaitHit(reader, b.name)
	isFrozen.Store(true)
	b.put("new")
	b.equal(b.nearValue(reader, b.name), "new")
	b.awaitHit(reader, b.name)
}
