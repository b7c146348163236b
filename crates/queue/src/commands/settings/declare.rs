//! Declares a queue with a whole policy, sets whether messages flow in and out, and removes the declaration or the
//! whole queue.

use trine_primitives::ids::At;
use trine_primitives::refusal::{check_name, invalid};
use trine_protocol::queue::{
    Declare, Declared, DeleteQueue, Flow, FlowSet, Policy, QueueDeleted, SetFlow, Undeclare, Undeclared,
};
use trine_protocol::words::counted;
use trine_protocol::{Error, ErrorCode};

use super::{check_may_end_fairness, find_or_check_room, remove_declaration, set_declaration};
use crate::commands::Handle;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::queues::Queue;
use crate::store::{Store, validate};

/// Only entries of feature level 1 have this form. Later ones are `Command::DeclareGradual`.
impl Handle for Declare {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Declared, Error> {
        declare(engine, at, self, false)
    }
}

/// Declares a queue. With `gradual`, its limits drop a bounded number of messages in each entry.
pub(crate) fn declare(engine: &mut Engine, at: At, declare: &Declare, gradual: bool) -> Result<Declared, Error> {
    declare.check()?;
    let Declare { queue: name, policy } = declare;
    let store = &engine.store;
    let queue = find_or_check_room(store, name)?;
    let messages = queue.map_or(0, Queue::len);
    // The messages of a queue that has partitions already are on their way to those.
    if policy.partitions > 1 && messages > 0 && store.partitions_of(name) == 1 {
        let why =
            format!("queue '{name}' has {messages} messages, which would belong to no partition: consume them first");
        return Err(invalid(why));
    }
    if let Some(queue) = queue {
        queue.limits().check(policy)?;
    }
    validate::check_settings(store, name, policy, &queue.map(Queue::limits).unwrap_or_default())?;
    check_partitions(store, name, policy.partitions)?;
    let flow = queue.map_or(Flow::Open, Queue::flow);

    // Clients declare the partitions of a queue with 0, and before the queue itself accepts the number. That must not
    // make a retired partition a plain queue.
    if policy.partitions > 0 {
        engine.store.marks.revive(name);
    }
    note_partitions(engine, at, name, policy.partitions);
    // Programs declare their queues at each start, so a refusal would stop a deploy for as long as a tenant is on hold.
    let fair = policy.fair || check_may_end_fairness(engine, name).is_err();
    let made = set_declaration(engine, name, Policy { fair, ..policy.clone() }, flow, gradual);
    // Tells clients that the policy was replaced. The version stays at or below the id of the current entry.
    engine.store.profiles.update(name, |stored| stored.profile.version += 1);
    Ok(Declared { made })
}

/// Call this before a queue gets so many partitions.
fn note_partitions(Engine { store, .. }: &mut Engine, at: At, name: &str, wanted: u32) {
    if store.rules.edits_outlast_partitions && store.partitions_of(name) != wanted.max(1) {
        store.marks.note_new_count(name, store.first_id(at));
    }
}

/// Checks that a queue may have so many partitions from now on.
fn check_partitions(store: &Store, name: &str, wanted: u32) -> Result<(), Error> {
    let current = store.partitions_of(name);
    store.marks.check_count(name, current, wanted)?;
    // They would come back after consumers have taken later messages with their keys.
    if current > 1 && wanted <= 1 && store.queues.get(name).is_some_and(|queue| !queue.in_transit.is_empty()) {
        let why =
            format!("the partitions of '{name}' cannot change while messages are on their way to them: try again");
        return Err(Error::new(ErrorCode::QueuePartitioned, why));
    }
    Ok(())
}

impl Handle for Undeclare {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Undeclared, Error> {
        check_name("queue", &self.queue)?;
        check_partitions(&engine.store, &self.queue, 1)?;
        if engine.store.find_topic(&self.queue).is_ok() {
            return Err(invalid(format!(
                "'{}' is a topic, which exists only while it is declared: delete it",
                self.queue
            )));
        }
        check_may_end_fairness(engine, &self.queue)?;
        note_partitions(engine, at, &self.queue, 1);
        Ok(Undeclared { was_declared: remove_declaration(engine, &self.queue) })
    }
}

/// The flow is a part of the declaration, so this declares a queue that was not declared.
impl Handle for SetFlow {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<FlowSet, Error> {
        check_name("queue", &self.queue)?;
        let queue = find_or_check_room(&engine.store, &self.queue)?;
        let before = queue.map_or(Flow::Open, Queue::flow);
        let policy = queue.map(|queue| queue.policy().clone()).unwrap_or_default();
        let declaration = engine.store.declarations.get(self.queue.as_str());
        let gradual = declaration.is_some_and(|declaration| declaration.gradual);
        set_declaration(engine, &self.queue, policy, self.flow, gradual);
        Ok(FlowSet { before })
    }
}

impl Handle for DeleteQueue {
    fn handle(&self, engine: &mut Engine, _: At, _: Progress) -> Result<QueueDeleted, Error> {
        self.check()?;
        engine.store.check_condition(&self.queue, self.if_queue)?;
        let messages = engine.store.queues.get(&self.queue).map_or(0, |queue| queue.len());
        if self.if_empty && messages > 0 {
            let why =
                format!("queue '{}' is not empty: it has {}", self.queue, counted(messages, "message", "messages"));
            return Err(Error::new(ErrorCode::VersionMismatch, why));
        }
        // A partitioned queue refuses the command, and its client goes on with the partitions. Nothing else would reach the
        // messages that are on their way to those.
        if engine.store.queues.get(&self.queue).is_some_and(|queue| queue.policy().partitions > 1 && queue.len() > 0) {
            engine.begin_deletion(&self.queue);
        }
        let store = &engine.store;
        store.find_unpartitioned(&self.queue)?;
        let existed = store.declarations.contains_key(self.queue.as_str()) || messages > 0;
        if !self.keeps_declaration {
            remove_declaration(engine, &self.queue);
        }
        engine.begin_deletion(&self.queue);
        Ok(QueueDeleted { existed, messages })
    }
}
