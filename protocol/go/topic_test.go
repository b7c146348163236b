package trine

import (
	"bytes"
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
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

func TestAPublisherLearnsThatNobodyGetsItsMessage(t *testing.T) {
	b := setUp(t)
	var logged bytes.Buffer
	b.config.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	topic := b.Topic(b.name + "events")
	b.ok(topic.DeclareWith(b.ctx, TopicOpts{RefuseUnrouted: true}))
	b.ok(topic.Declare(b.ctx))
	b.equal(must(topic.Show(b.ctx)).RefuseUnrouted, true)
	for _, lease := range []time.Duration{0, time.Hour, time.Hour} {
		b.ok(topic.Subscribe(b.ctx, b.name, &SubscribeOpts{Filters: []string{"paid", "order.>"}, Lease: lease}))
	}
	b.equal(strings.Count(logged.String(), "order.>"), 1)
	b.equal(must(topic.Publish(b.ctx, "paid", nil, nil)).Subscriptions, 1)
	b.is(errorOf(topic.Publish(b.ctx, "payed", nil, nil)), ErrInvalidArgument)
	b.ok(topic.DeclareWith(b.ctx, TopicOpts{}))
	b.equal(must(topic.Publish(b.ctx, "payed", nil, nil)).Subscriptions, 0)
}

// losingMade returns a client that never gets the answer to a request which has made a subscription.
func (b *bench) losingMade() *Client {
	return b.through(func(w http.ResponseWriter, r *http.Request, node http.Handler) {
		answer := httptest.NewRecorder()
		node.ServeHTTP(answer, r)
		if strings.Contains(answer.Body.String(), `"made":true`) {
			answer = httptest.NewRecorder()
			answer.Code = http.StatusGatewayTimeout
		}
		w.WriteHeader(answer.Code)
		_, _ = answer.Body.WriteTo(w)
	})
}

func TestAWaitingListenerGetsAGapAlthoughTheAnswerThatTellsOfItIsLost(t *testing.T) {
	b := setUp(t)
	topic := b.Topic(b.name)
	b.ok(topic.Declare(b.ctx))
	listener := must(b.losingMade().Topic(b.name).listen(b.ctx, 50*time.Millisecond, nil))
	defer listener.Close()
	b.ok(topic.Unsubscribe(b.ctx, listener.Queue()))
	b.is(errorOf(listener.next()), ErrGap)
}

func TestAStuckListenerGetsAGapAlthoughTheAnswerThatTellsOfItIsLost(t *testing.T) {
	b := setUp(t)
	topic := b.Topic(b.name)
	b.ok(topic.Declare(b.ctx))
	listener := must(b.losingMade().Topic(b.name).listen(b.ctx, 50*time.Millisecond, nil))
	defer listener.Close()
	b.ok(b.Do(b.ctx, "queue/declare", fields{"queue": listener.Queue(), "policy": fields{"messages_max": 2}}, nil))
	must(topic.PublishMany(b.ctx, make([]Publication, 5)))
	b.until("the listener has a gap", listener.hasGap.Load)
	b.is(errorOf(listener.next()), ErrGap)
	must(topic.Publish(b.ctx, "new", nil, nil))
	b.equal(must(listener.next()).RoutingKey, "new")
}
