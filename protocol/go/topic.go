package trine

// This file publishes to topics, and manages them and their subscriptions. listener.go subscribes a process.

import (
	"bytes"
	"context"
	"reflect"
	"time"

	"trine.example/trine/internal/wire"
)

// A Topic copies each message to its subscribed queues, once and in order.
type Topic struct {
	client *Client
	name   string
}

// Topic returns the topic of this name. It exists once it is declared.
func (c *Client) Topic(name string) Topic { return Topic{client: c, name: name} }

func (t Topic) do(ctx context.Context, request wire.Request, answer any) error {
	return t.client.do(ctx, call{request: request}, answer)
}

// Declare creates the topic, unless it exists. Its settings stay.
func (t Topic) Declare(ctx context.Context) error {
	return t.do(ctx, wire.TopicDeclare{Topic: t.name}, nil)
}

// TopicOpts has the settings of a topic.
type TopicOpts struct {
	// RefuseUnrouted refuses a message that matches no subscription with [ErrInvalidArgument], instead of dropping it.
	RefuseUnrouted bool
}

// DeclareWith creates the topic, unless it exists, and gives it these settings.
func (t Topic) DeclareWith(ctx context.Context, opts TopicOpts) error {
	return t.do(ctx, wire.TopicDeclare{Topic: t.name, RefuseUnrouted: &opts.RefuseUnrouted}, nil)
}

// A Publication is a message for [Topic.PublishMany].
type Publication struct {
	// RoutingKey has words between dots, which the filters of subscriptions match. It may be empty.
	RoutingKey string
	Body       []byte
	// Opts may have all options but Unique, Replace, Again and If.
	Opts *SendOpts
}

// Published tells what has become of a publication.
type Published struct {
	// ID is that of the message in the topic. Each copy gets another one in its queue.
	ID uint64
	// Duplicate means that the message is an earlier one with the same DedupID.
	Duplicate bool
	// Subscriptions counts the queues that get the message. With 0, it is dropped.
	Subscriptions int
}

// Publish stores a [Publication] on a majority of the nodes. A lost answer does not double the message. The error is
// [ErrNoSuchQueue] unless the topic is declared.
func (t Topic) Publish(ctx context.Context, routingKey string, body []byte, opts *SendOpts) (Published, error) {
	published, err := t.PublishMany(ctx, []Publication{{RoutingKey: routingKey, Body: body, Opts: opts}})
	if err != nil {
		return Published{}, err
	}
	return published[0], nil
}

// PublishMany publishes all messages or none: 256 at most, with 1 MiB in all.
func (t Topic) PublishMany(ctx context.Context, publications []Publication) ([]Published, error) {
	if len(publications) == 0 {
		return nil, nil
	}
	ids := t.client.dedup.begin(t.name, len(publications))
	defer ids.end()
	messages := make([]wire.RoutedMessage, len(publications))
	for i, publication := range publications {
		o := orZero(publication.Opts)
		if o.Unique != "" || o.Replace || o.Again || o.If != nil {
			return nil, invalid("a publication has no unique key and no If; to drop repeats, set DedupID")
		}
		if o.DedupID == "" {
			o.DedupID = ids.at(i)
		}
		// A try that another has overtaken may read the body after this call has returned.
		message, err := o.message(bytes.Clone(publication.Body))
		if err != nil {
			return nil, err
		}
		messages[i] = wire.RoutedMessage{Message: message, RoutingKey: publication.RoutingKey}
		if err := checkUTF8(reflect.ValueOf(messages[i])); err != nil {
			return nil, err
		}
	}
	var answer struct {
		Results []struct {
			ID            uint64
			Duplicate     bool
			Subscriptions int
		}
	}
	if err := t.do(ctx, wire.TopicPublishBatch{Topic: t.name, Messages: messages}, &answer); err != nil {
		return nil, err
	}
	published := make([]Published, len(publications))
	for i, publication := range publications {
		result := answer.Results[i]
		// With a made-up id, the message can be a duplicate only of a try whose answer was lost.
		hasOwnID := orZero(publication.Opts).DedupID != ""
		published[i] = Published{ID: result.ID, Duplicate: result.Duplicate && hasOwnID, Subscriptions: result.Subscriptions}
	}
	return published, nil
}

// Publish publishes a job, like [Topic.Publish]. The worker of each subscribed queue runs its own handler for the
// task's name.
func (t Task[A, R]) Publish(ctx context.Context, topic Topic, routingKey string, args A, opts *SendOpts) (_ Published, err error) {
	ctx, endSpan := topic.client.startSpan(ctx, Span{Task: t.Name, Queue: topic.name})
	defer endSpan(&err)
	if t.Unique != nil {
		return Published{}, invalid("task %q is unique, and a topic has no unique jobs; to drop repeats, set DedupID", t.Name)
	}
	body, err := pack(t.Name, args)
	if err != nil {
		return Published{}, err
	}
	o := t.withRetries(orZero(opts))
	return topic.Publish(ctx, routingKey, body, &o)
}

// SubscribeOpts has the options of a subscription. A nil pointer stands for all messages, without an end.
type SubscribeOpts struct {
	// Filters selects the messages whose routing key matches any of these. The word * matches one word, and # any
	// number of words.
	Filters []string
	// Lease ends the subscription unless [Topic.Subscribe] is repeated within this time.
	Lease time.Duration
	// Temporary removes the messages of the queue when the subscription ends. Its name has to begin with
	// "TOPIC.listener-".
	Temporary bool
}

func (t Topic) subscribeRequest(queue string, o SubscribeOpts) wire.TopicSubscribe {
	return wire.TopicSubscribe{Topic: t.name, Queue: queue, Filters: o.Filters, LeaseMs: ms(o.Lease), Temporary: o.Temporary}
}

// Subscribe gives a queue the messages that are published from now on, or replaces the options of its subscription.
// A filter that seems to have another system's syntax is logged as a warning.
func (t Topic) Subscribe(ctx context.Context, queue string, opts *SubscribeOpts) error {
	o := orZero(opts)
	var answer struct {
		Made    bool
		Warning string
	}
	err := t.do(ctx, t.subscribeRequest(queue, o), &answer)
	isRenewal := o.Lease > 0 && !answer.Made
	if answer.Warning != "" && !isRenewal {
		t.client.config.Logger.Warn("trine: "+answer.Warning, "topic", t.name, "queue", queue)
	}
	return err
}

// Unsubscribe ends the subscription of a queue, if it has one, and drops the messages that are still on their way to it.
func (t Topic) Unsubscribe(ctx context.Context, queue string) error {
	return t.do(ctx, wire.TopicUnsubscribe{Topic: t.name, Queue: queue}, nil)
}

// A TopicSummary has the figures of a topic.
type TopicSummary struct {
	Name              string `json:"topic"`
	SubscriptionCount int    `json:"subscriptions_total"`
	// Blocked counts the subscriptions whose queues do not take their next message.
	Blocked int
	// Backlog counts the messages that some queue has yet to get. At BacklogMax, publishers get [ErrQueueFull].
	Backlog    uint64
	BacklogMax uint64 `json:"backlog_max"`
}

// A TopicStatus is a topic with its subscriptions, ordered by queue.
type TopicStatus struct {
	TopicSummary
	Subscriptions []Subscription
	// RefuseUnrouted is as in [TopicOpts].
	RefuseUnrouted bool `json:"refuse_unrouted"`
	// Adopted counts the messages that it has adopted, and that it keeps for new subscriptions.
	Adopted uint64
}

// A Subscription is a queue that gets the messages of a topic.
type Subscription struct {
	Queue   string
	Filters []string
	// LeaseLeftMs is 0 if it has no lease.
	LeaseLeftMs        int64 `json:"lease_left_ms"`
	Temporary          bool
	Delivered, Backlog uint64
	// Error says why the queue does not take its next message.
	Error string
}

// Show returns the topic with its subscriptions, or [ErrNoSuchQueue].
func (t Topic) Show(ctx context.Context) (status TopicStatus, err error) {
	err = t.do(ctx, wire.TopicShow{Topic: t.name}, &status)
	return status, err
}

// Topics lists the topics whose names begin with the prefix, ordered by name.
func (c *Client) Topics(ctx context.Context, prefix string) ([]TopicSummary, error) {
	var topics []TopicSummary
	request := wire.TopicList{Prefix: present(prefix)}
	for {
		var page struct {
			Items []TopicSummary
			Next  string
		}
		if err := c.do(ctx, call{request: request}, &page); err != nil {
			return nil, err
		}
		topics = append(topics, page.Items...)
		if page.Next == "" {
			return topics, nil
		}
		request.After = page.Next
	}
}

// Delete removes the topic, if it exists, with its subscriptions and its backlog.
func (t Topic) Delete(ctx context.Context) error {
	for {
		var answer struct{ More bool }
		if err := t.do(ctx, wire.TopicDelete{Topic: t.name}, &answer); err != nil || !answer.More {
			return err
		}
	}
}
