//! The commands for topics and their subscriptions. `jobs::topics` keeps them, and any send publishes.

use trine_base::ids::At;
use trine_base::refusal::invalid;
use trine_protocol::Error;
use trine_protocol::placement::partition;
use trine_protocol::queue::{
    DeclareTopic, Flow, Policy, QueueSubscribed, QueueUnsubscribed, SubscribeQueue, TopicDeclared, UnsubscribeQueue,
};

use super::Handle;
use super::settings::{find_or_check_room, set_declaration};
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::declarations::IsTopic;

impl Handle for DeclareTopic {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<TopicDeclared, Error> {
        self.check()?;
        let topic = &self.topic;
        if engine.store.find_topic(topic).is_ok() {
            return Ok(TopicDeclared { made: false });
        }
        engine.jobs.tasks.check_not_deleting(topic)?;
        if find_or_check_room(&engine.store, topic)?.is_some() {
            return Err(invalid(format!("'{topic}' is a queue: delete that, or give the topic another name")));
        }
        set_declaration(engine, topic, Policy::default(), Flow::Open, true);
        let slot = engine.store.open_queue(topic);
        engine.store.queues[slot].features_mut().is_topic = true;
        engine.store.topics.insert(topic.clone(), IsTopic {});
        // A consumer that waits under this name gets its error.
        engine.order_tables.wake(slot);
        Ok(TopicDeclared { made: true })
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
        Ok(QueueSubscribed { made: engine.jobs.topics.subscribe(&engine.store, at, self)? })
    }
}

impl Handle for UnsubscribeQueue {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<QueueUnsubscribed, Error> {
        self.check()?;
        let dropped = engine.unsubscribe(&(self.topic.clone(), self.queue.clone()));
        Ok(QueueUnsubscribed { existed: dropped.is_some(), dropped: dropped.unwrap_or(0) })
    }
}
