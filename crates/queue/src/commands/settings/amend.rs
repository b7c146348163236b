//! Amend: changes some settings of a queue in one entry, so that no client has to read and write the whole policy.

use trine_primitives::ids::At;
use trine_primitives::refusal::{invalid, too_large};
use trine_protocol::Error;
use trine_protocol::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_MAX};
use trine_protocol::queue::{Amend, Amended, Header, LimitBy, Policy, QueueLimits, Setting};

use super::{check_may_end_fairness, draft_profile, find_or_check_room, set_declaration, set_limits, set_profile};
use crate::commands::Handle;
use crate::lifecycle::Engine;
use crate::request::Progress;
use crate::store::profiles::StoredProfile;
use crate::store::queues::Queue;
use crate::store::{Store, validate};
use crate::time::Clock;

impl Handle for Amend {
    fn handle(&self, engine: &mut Engine, at: At, _: Progress) -> Result<Amended, Error> {
        self.check()?;
        let name = self.queue.as_str();
        let store = &engine.store;
        store.check_condition(name, self.if_queue)?;
        let queue = find_or_check_room(store, name)?;
        // A removed partition that is declared again is about to return, and needs its limits before that.
        if !queue.is_some_and(Queue::is_declared) {
            store.marks.check_not_retired(name)?;
        }
        let flow = queue.map(Queue::flow).unwrap_or_default();
        let (policy, limits) = amended_settings(queue, &self.settings);
        limits.check(&policy)?;
        validate::check_settings(store, name, &policy, &limits)?;
        if !policy.fair && limits.by != LimitBy::Tenant {
            check_may_end_fairness(engine, name)?;
        }
        let profile = amended_profile(store, at, self)?;

        let slot = engine.store.open_queue(name);
        set_limits(engine, slot, limits);
        let made = set_declaration(engine, name, policy, flow, true);
        set_profile(engine, name, profile);
        Ok(Amended { made, policy: Box::new(engine.store.queues[slot].policy().clone()), limits })
    }
}

/// The policy and the limits of a queue after these changes.
///
/// The maximum in flight of a key can be set in both. The one that was set last wins, so each clears the other.
fn amended_settings(queue: Option<&Queue>, settings: &[Setting]) -> (Policy, QueueLimits) {
    let mut policy = queue.map(|queue| queue.policy().clone()).unwrap_or_default();
    let mut limits = queue.map(Queue::limits).unwrap_or_default();
    if limits.by == LimitBy::Key && limits.in_flight_max > 0 {
        // This was copied from the limits, and is copied again if they still have it afterwards.
        policy.key_in_flight_max = 0;
    }
    for setting in settings {
        setting.apply(&mut policy, &mut limits);
        if matches!(setting, Setting::KeyInFlightMax(_)) && limits.by == LimitBy::Key {
            limits.in_flight_max = 0;
        }
    }
    (policy, limits)
}

/// The profile after an amendment; None if the queue needs none.
fn amended_profile(store: &Store, at: At, amend: &Amend) -> Result<Option<StoredProfile>, Error> {
    let needs_one = amend.if_queue.is_some() || amend.settings.iter().any(Setting::is_of_profile);
    if !needs_one && store.profiles.get(&amend.queue).is_none() {
        return Ok(None);
    }
    let mut draft = draft_profile(store, at, &amend.queue);
    draft.profile.version = store.first_id(at);
    draft.profile.changed_ms = store.time.read(Clock::Wall, at.into());
    for setting in &amend.settings {
        if matches!(setting, Setting::DeadTo(to) if !to.is_empty() && *to != draft.profile.dead_to) {
            store.check_is_no_topic(&amend.queue, "dead_to")?;
        }
        setting.apply_to_profile(&mut draft.profile);
        if matches!(setting, Setting::DeadTo(_)) {
            draft.dead_payer = store.ledger.identity();
        }
        if let Setting::EventsTo(to) = setting {
            if !to.is_empty() {
                store.check_is_no_topic(&amend.queue, "events_to")?;
            }
            draft.events_payer = Some(store.ledger.identity());
        }
    }
    let count = draft.profile.attributes.len();
    if count > ATTRIBUTES_MAX {
        return Err(invalid(format!("the queue would have {count} attributes, at most {ATTRIBUTES_MAX} are allowed")));
    }
    let bytes = Header::bytes(&draft.profile.attributes);
    if bytes > ATTRIBUTES_BYTES_MAX {
        return Err(too_large("list of attributes", bytes, ATTRIBUTES_BYTES_MAX));
    }
    store.profiles.charge(store.ledger.payer(), &amend.queue, &mut draft)?;
    Ok(Some(draft))
}
