//! The commands for topics and their subscriptions. `jobs::topics` keeps them, and any send publishes.

use trine_primitives::ids::{At, Index};
use trine_primitives::refusal::invalid;
use trine_protocol::limits::TOPIC_ADOPTED_MAX;
use trine_protocol::placement::partition;
use trine_protocol::queue::{
    DeclareTopic, Flow, Policy, Publish, PublishedBatch, QueueSubscribed, QueueUnsubscribed, SubscribeQueue,
    TopicDeclared, UnsubscribeQueue,
};
use trine_protocol::{Error, ErrorCode};

use super::settings::{find_or_check_room, set_declaration};
use super::{Handle, batch};
use crate::lifecycle::Engine;
use crate::request::{Progress, routing_key_in};
use crate::store::declarations::IsTopic;
use crate::store::losses::LossKind;
use crate::store::queues::Queue;

impl Handle for DeclareTopic {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<TopicDeclared, Error> {
        self.check()?;
        let made = !engine.store.is_topic(&self.topic);
        if made {
            create(engine, at, &self.topic)?;
        }
        if let Some(refuses) = self.refuse_unrouted {
            engine.store.topics.update(&self.topic, |settings| settings.refuses_unrouted = refuses);
            if refuses {
                engine.jobs.topics.stop_adopting(&engine.store.queues[engine.store.find_topic(&self.topic)?]);
            }
        }
        Ok(TopicDeclared { made })
    }
}

fn create(engine: &mut Engine, at: At, topic: &str) -> Result<(), Error> {
    engine.jobs.tasks.check_not_deleting(topic)?;
    if let Some(queue) = find_or_check_room(&engine.store, topic)? {
        let ids = messages_to_adopt(engine, queue)?;
        engine.jobs.topics.adopt(at, topic, &ids, queue.bytes);
    }
    set_declaration(engine, topic, Policy::default(), Flow::Open, true);
    let slot = engine.store.open_queue(topic);
    engine.store.queues[slot].features_mut().is_topic = true;
    engine.store.topics.insert(topic.to_owned(), IsTopic::default());
    // A consumer that waits under this name gets its error.
    engine.order_tables.wake(slot);
    Ok(())
}

/// All messages of a queue, if it may become a topic.
fn messages_to_adopt(Engine { store, jobs, .. }: &Engine, queue: &Queue) -> Result<Vec<Index>, Error> {
    let name = &queue.name;
    if !store.rules.topics_adopt_messages {
        return Err(invalid(format!(
            "'{name}' is a queue: give the topic another name, or upgrade the cluster to let the topic adopt its messages"
        )));
    }
    if queue.is_declared() {
        return Err(invalid(format!(
            "'{name}' is a queue: give the topic another name, or undeclare the queue to let the topic adopt its messages"
        )));
    }
    if queue.len() > TOPIC_ADOPTED_MAX {
        let why = format!(
            "'{name}' is a queue with {} messages, and a topic adopts {TOPIC_ADOPTED_MAX}: move them to the queue that needs them",
            queue.len()
        );
        return Err(Error::new(ErrorCode::TooLarge, why));
    }
    let ids = Vec::from_iter(std::iter::successors(queue.oldest(), |id| queue.after(*id)));
    let is_job = |id: Index| {
        let waits = queue.ready.contains(id) || queue.delayed.contains(&id);
        let has_begun = store.delivery_of(id).is_some() || jobs.steps.has(id);
        !waits || has_begun || store.unique_key_of(id).is_some() || jobs.joins.involves(store, id)
    };
    if let Some(id) = ids.iter().find(|id| is_job(**id)) {
        return Err(invalid(format!(
            "'{name}' is a queue, and a topic cannot adopt its job {id}, which has begun, is unique or belongs to a join: \
             finish or cancel that job, or give the topic another name"
        )));
    }
    if !queue.in_transit.is_empty() {
        return Err(Error::new(ErrorCode::Overloaded, format!("jobs of queue '{name}' are still moving: try again")));
    }
    Ok(ids)
}

impl Handle for Publish {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<PublishedBatch, Error> {
        self.check()?;
        let topic = &self.batch.queue;
        if engine.store.queues.get(topic).is_some_and(|queue| queue.is_declared() && !queue.is_topic()) {
            let why = format!("there is no topic '{topic}', but a queue: send to it, or name a topic");
            return Err(Error::new(ErrorCode::NoSuchQueue, why));
        }
        engine.store.find_topic(topic)?;
        let routes = batch::routes_of(engine, &self.batch);
        let stored = batch::send(engine, at, &self.batch, &routes)?;
        let keys = self.batch.messages.iter().map(|message| routing_key_in(&message.headers));
        let counts = keys.map(|key| routes.of(key).map_or(0, |ids| ids.len() as u32));
        Ok(PublishedBatch::new(stored, counts.collect()))
    }
}

impl Handle for SubscribeQueue {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<QueueSubscribed, Error> {
        self.check()?;
        engine.store.find_topic(&self.topic)?;
        if let Some((whole, _)) = partition(&self.queue) {
            return Err(invalid(format!("'{}' is the name of a partition: subscribe '{whole}'", self.queue)));
        }
        // Its end empties the queue, which takes no permission to manage it, and must hit no other topic's messages.
        let prefix = format!("{}.listener-", self.topic);
        if self.temporary && !self.queue.starts_with(&prefix) {
            return Err(invalid(format!("a temporary queue belongs to one topic: begin its name with '{prefix}'")));
        }
        let made = engine.jobs.topics.subscribe(&engine.store, at, self)?;
        if made && !self.temporary && engine.jobs.topics.has_gap(&self.topic) {
            let reason =
                format!("queue '{}' gets the adopted messages, but not all that were published since", self.queue);
            engine.store.record_loss(&self.topic, LossKind::Dropped, 1, &reason);
        }
        Ok(QueueSubscribed { made })
    }
}

impl Handle for UnsubscribeQueue {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<QueueUnsubscribed, Error> {
        self.check()?;
        let dropped = engine.unsubscribe(&(self.topic.clone(), self.queue.clone()));
        Ok(QueueUnsubscribed { existed: dropped.is_some(), dropped: dropped.unwrap_or(0) })
    }
}
