package trine

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"testing"
)

func TestALockIsReleasedWhileWritesWaitForTheirAnswers(t *testing.T) {
	b := setUp(t)
	// That is more than the idle connections that a client keeps.
	const writes = 300
	arrived := make(chan struct{}, writes)
	client := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.URL.Path != "/v1/cache/put" {
			node.ServeHTTP(w, r)
			return
		}
		arrived <- struct{}{}
		swallow(r)
	})
	lock := must(client.Lock(b.ctx, b.name, nil))

	var flood sync.WaitGroup
	defer flood.Wait()
	flooding, stop := context.WithCancel(b.ctx)
	defer stop()
	for range writes {
		flood.Add(1)
		go func() {
			defer flood.Done()
			_, _ = client.Cache.Put(flooding, b.name, []byte("value"), nil)
		}()
	}
	for range writes {
		select {
		case <-arrived:
		case <-b.ctx.Done():
			t.Fatal("some requests wait in the client")
		}
	}
	b.ok(lock.Release(b.ctx))
}

func TestASendEndsAtOnceIfThePauseOutlastsItsDeadline(t *testing.T) {
	b := setUp(t)
	client := b.refusing(func(w http.ResponseWriter) { turnAway(w, "Overloaded") }, "queue/send")
	_, err := Task[int, int]{Name: "task", Queue: b.name}.Send(b.ctx, client, 0, nil)
	b.is(err, Code("Overloaded"))
	b.equal(hasOutcome(err, NotDone), true)
	b.equal(errors.Is(err, context.DeadlineExceeded), false)
}
