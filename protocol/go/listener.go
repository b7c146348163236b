package trine

// This file lets a process hear a topic for as long as it runs. One goroutine renews the subscription of a temporary
// queue, and the loop of the caller receives from that queue. If the subscription has lapsed in between, or the
// cluster has ended it because the loop was too far behind, the caller gets ErrGap. Only the answer to a renewal
// tells of that, so a lost answer counts as a gap too.

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"trine.example/trine/internal/wire"
)

const (
	// listenerLease outlasts a failover and a few failed renewals.
	listenerLease   = 30 * time.Second
	listenerRenewal = 5 * time.Second
	// listenerVisibility is the time after which the messages of a lost answer come again.
	listenerVisibility = 10 * time.Second
)

// ErrGap means that a [Listener] may have missed messages, and is subscribed again. Reload whatever the messages keep
// up to date, and go on.
var ErrGap = errors.New("trine: the listener may have missed messages")

var errListenerClosed = errors.New("trine: the listener is closed")

// A TopicMessage is what a [Listener] receives. It needs no acknowledgement.
type TopicMessage struct {
	Topic, RoutingKey string
	Body              []byte
	Headers           map[string]string
}

// A Listener receives the messages of a topic in this process, through a temporary queue whose lease it renews.
type Listener struct {
	topic Topic
	queue string
	opts  SubscribeOpts
	// interval is the time between two renewals, and between two looks for a gap.
	interval time.Duration
	// ctx ends with the caller's context, at Close, or with the refusal of a renewal.
	ctx    context.Context
	end    context.CancelCauseFunc
	hasGap atomic.Bool
	// received has the messages that are acknowledged and not yet yielded.
	received []delivery
	// unsubscribed is closed once unsubscribeErr is set.
	unsubscribed   chan struct{}
	unsubscribeErr error
}

// Listen subscribes this process until [Listener.Close] or the end of the context. If the process dies, the subscription
// ends within 30 s. The filters are those of [SubscribeOpts].
func (t Topic) Listen(ctx context.Context, filters ...string) (*Listener, error) {
	return t.listen(ctx, listenerRenewal, filters)
}

func (t Topic) listen(ctx context.Context, interval time.Duration, filters []string) (*Listener, error) {
	l := &Listener{
		topic:        t,
		queue:        t.name + ".listener-" + randomHex(8),
		opts:         SubscribeOpts{Filters: slices.Clone(filters), Lease: listenerLease, Temporary: true},
		interval:     interval,
		unsubscribed: make(chan struct{}),
	}
	asked := l.topic.client.clock.now()
	if err := t.Subscribe(ctx, l.queue, &l.opts); err != nil {
		return nil, err
	}
	l.ctx, l.end = context.WithCancelCause(ctx)
	go l.keepSubscribed(asked)
	return l, nil
}

// Queue returns the name of the temporary queue.
func (l *Listener) Queue() string { return l.queue }

// Close ends the subscription, and any loop over the messages. After an error, the subscription ends with its lease.
func (l *Listener) Close() error {
	l.end(errListenerClosed)
	<-l.unsubscribed
	return l.unsubscribeErr
}

// Messages yields the messages until [Listener.Close], through any outage. It goes on after [ErrGap], and ends after any
// other error, such as [ErrNoSuchQueue] for a deleted topic. Only one goroutine may use it at a time.
func (l *Listener) Messages() iter.Seq2[TopicMessage, error] {
	return func(yield func(TopicMessage, error) bool) {
		for {
			message, err := l.next()
			if err == errListenerClosed {
				return
			}
			isFinal := err != nil && err != ErrGap
			if !yield(message, err) || isFinal {
				return
			}
		}
	}
}

func (l *Listener) next() (TopicMessage, error) {
	for l.ctx.Err() == nil {
		if len(l.received) > 0 {
			first := l.received[0]
			l.received = l.received[1:]
			routingKey := first.Headers["trine:routing_key"]
			return TopicMessage{Topic: l.topic.name, RoutingKey: routingKey, Body: first.Body.bytes, Headers: first.Headers}, nil
		}
		if l.hasGap.Swap(false) {
			return TopicMessage{}, ErrGap
		}
		if err := l.receive(); err != nil {
			l.end(err)
		}
	}
	return TopicMessage{}, context.Cause(l.ctx)
}

func (l *Listener) receive() error {
	client := l.topic.client
	var answer batchAnswer
	request := wire.QueueReceive{Queue: l.queue, CountMax: batchMax, WaitMs: ms(l.interval), VisibilityMs: ms(listenerVisibility)}
	err := client.do(l.ctx, call{request: request, wait: l.interval, retryForever: true}, &answer)
	if err != nil || len(answer.Messages) == 0 {
		return err
	}
	l.received = answer.Messages

	// No other process could take over a message, so its acknowledgement need not wait for the program.
	receipts := make([]string, len(l.received))
	for i, message := range l.received {
		receipts[i] = message.Receipt
	}
	ack := wire.QueueAckBatch{Queue: l.queue, Receipts: receipts}
	err = client.do(l.ctx, call{request: ack, retryForever: true}, nil)
	if errors.Is(err, ErrNotInFlight) || errors.Is(err, ErrStaleReceipt) {
		// An earlier try, or the end of the subscription, has removed the messages.
		return nil
	}
	return err
}

// keepSubscribed renews the subscription until the listener ends, and then ends it.
func (l *Listener) keepSubscribed(renewed instant) {
	// Close must not cut a renewal short. The request could still be on its way, reach the node after the Unsubscribe
	// below, and subscribe the queue again.
	uncancelled := context.WithoutCancel(l.ctx)
	hasLostAnswer := false
	for {
		l.topic.client.clock.sleep(l.ctx, l.interval)
		if l.ctx.Err() != nil {
			break
		}
		asked := l.topic.client.clock.now()
		var answer struct{ Made bool }
		renewal := call{request: l.topic.subscribeRequest(l.queue, l.opts)}
		mayBeDone := renewal.noteUnknown()
		err := l.topic.client.do(uncancelled, renewal, &answer)
		hasLostAnswer = hasLostAnswer || *mayBeDone || hasOutcome(err, Unknown)
		if err == nil {
			// A try whose answer was lost may have made the subscription again. Even a listener that keeps up cannot rule
			// that out, because an operator can end a subscription too.
			hasLapsed := l.topic.client.clock.age(renewed) >= listenerLease
			if answer.Made || hasLapsed || hasLostAnswer {
				l.hasGap.Store(true)
			}
			renewed, hasLostAnswer = asked, false
		} else if hasOutcome(err, Refused) {
			l.end(err)
		}
	}
	l.unsubscribeErr = l.topic.Unsubscribe(uncancelled, l.queue)
	close(l.unsubscribed)
}
