package trine

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"
)

func TestAQueueGetsAMatchingTaskOnceAlthoughAnAnswerIsLost(t *testing.T) {
	b := setUp(t)
	topic := b.Topic(b.name + "events")
	b.is(errorOf(topic.Publish(b.ctx, "", nil, nil)), ErrNoSuchQueue)
	b.ok(topic.Declare(b.ctx))
	b.ok(topic.Subscribe(b.ctx, b.name, &SubscribeOpts{Filters: []string{"*.paid"}}))
	billed := make(chan int, 4)
	bill := serve(b, Task[int, int]{}, WorkerConfig{Concurrency: 1}, func(_ context.Context, job *Job[int]) (int, error) {
		billed <- job.Args
		return 0, nil
	})
	var hasLost atomic.Bool
	losing := b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		if r.Method == http.MethodPost && !hasLost.Swap(true) {
			node.ServeHTTP(httptest.NewRecorder(), r)
			panic(http.ErrAbortHandler)
		}
		node.ServeHTTP(w, r)
	})
	b.equal(must(bill.Publish(b.ctx, losing.Topic(topic.name), "eu.paid", 1, nil)).Duplicate, false)
	must(bill.Publish(b.ctx, topic, "eu.placed", 2, nil))
	must(bill.Publish(b.ctx, topic, "us.paid", 3, nil))
	b.equal([]int{next(b, billed), next(b, billed)}, []int{1, 3})
	b.equal(must(b.Topics(b.ctx, b.name))[0].SubscriptionCount, 1)
}

func TestAListenerTellsOfAGapAndOfTheEndOfItsTopic(t *testing.T) {
	b := setUp(t)
	topic := b.Topic(b.name)
	b.ok(topic.Declare(b.ctx))
	b.ok(must(topic.Listen(b.ctx)).Close())
	b.equal(len(must(topic.Show(b.ctx)).Subscriptions), 0)

	listener := must(topic.listen(b.ctx, 50*time.Millisecond, []string{"tea"}))
	b.ok(topic.Unsubscribe(b.ctx, listener.Queue()))
	var errs []error
	for message, err := range listener.Messages() {
		errs = append(errs, err)
		switch err {
		case ErrGap:
			must(topic.PublishMany(b.ctx, []Publication{{RoutingKey: "coffee"}, {RoutingKey: "tea", Body: []byte("7")}}))
		case nil:
			b.equal([]string{message.Topic, message.RoutingKey, string(message.Body)}, []string{b.name, "tea", "7"})
			b.ok(topic.Delete(b.ctx))
		}
	}
	b.equal(errs[:len(errs)-1], []error{ErrGap, nil})
	b.is(errs[2], ErrNoSuchQueue)
	b.ok(listener.Close())
}
