package trine

import (
	"net/http"
	"net/http/httptest"
	"regexp"
	"strconv"
	"sync"
	"testing"
	"time"
)

var madeUpID = regexp.MustCompile(`^trine:seq:([0-9a-f]{16}):([0-9a-f]{12}):([0-9a-f]{12}):[0-9a-f]{8}$`)

type idParts struct {
	stream        string
	number, floor uint64
}

func (b *bench) partsOf(id any) idParts {
	b.Helper()
	parts := madeUpID.FindStringSubmatch(id.(string))
	if parts == nil {
		b.Fatalf("%q is no made-up id", id)
	}
	return idParts{parts[1], must(strconv.ParseUint(parts[2], 16, 64)), must(strconv.ParseUint(parts[3], 16, 64))}
}

func TestTheFloorIsTheLowestSendThatHasNotEnded(t *testing.T) {
	b := setUp(t)
	streams, clock := &b.dedup, takeOver(&b.clock)
	batch := streams.begin("a", 3)
	stream := b.partsOf(batch.at(0)).stream
	b.equal(b.partsOf(batch.at(2)), idParts{stream, 2, 0})
	second, third := streams.begin("a", 1), streams.begin("a", 1)
	b.equal(b.partsOf(third.at(0)), idParts{stream, 4, 0})
	second.end()
	batch.end()
	fourth := streams.begin("a", 1)
	b.equal(b.partsOf(fourth.at(0)), idParts{stream, 5, 4})
	third.end()
	fourth.end()

	// Only the wall clock has moved, as in a process that is restored from a snapshot.
	streams.byQueue["a"].lastEnded.wall = time.Now().Add(-2 * streamIdleTime).Round(0)
	later := streams.begin("a", 1)
	b.equal(b.partsOf(later.at(0)).stream == stream, false)
	later.end()
	clock.advance(2 * streamIdleTime)
	streams.begin("b", 1)
	b.equal(len(streams.byQueue), 1)
}

func TestEachBatchGetsItsIDsWhenItIsSentAndKeepsThemInEachTry(t *testing.T) {
	b := setUp(t)
	var mutex sync.Mutex
	tries := map[any]int{}
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		firstID, isBatch := peek(r)["dedup_id"]
		if !isBatch {
			node.ServeHTTP(w, r)
			return
		}
		mutex.Lock()
		tries[firstID]++
		isLost := tries[firstID] == 1
		mutex.Unlock()
		if isLost {
			node.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	must(Task[int, int]{Name: "task", Queue: b.name}.SendMany(b.ctx, client, make([]int, 600), nil))
	b.equal(must(b.Queue(b.name).Counts(b.ctx)), Counts{Waiting: 600})
	mutex.Lock()
	defer mutex.Unlock()
	b.equal(len(tries), 3)
	for id := range tries {
		b.equal(b.partsOf(id).floor, b.partsOf(id).number)
	}
}
