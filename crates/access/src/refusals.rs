//! The audit log of a node, and its newest refusals.
//!
//! The audit log consists of events with the target `audit` in the node's log, each one JSON object: refusals, actions
//! of administrators, and changes of the access file. Equal refusals of one minute are one event with their count.
//!
//! # Invariants
//! - Clients decide how many events there are and what they name. So each identity has a quota in bytes, of the memory
//!   and of each minute's log, and no identity displaces the events of another.
//! - Every refusal and every action is counted once: in its own event, or in `suppressed` of a later event of its
//!   identity.
//! - Events are numbered, so a gap shows lines that were lost after they left this module.
//!
//! # Caveats
//! - A node that is killed loses the refusals of its last minute.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use serde_json::{Value, json};
use trine_gateway::vitals::RecentRefusals;
use trine_protocol::Request;
use trine_protocol::cluster::RefusalView;
use trine_protocol::limits::{KEY_BYTES_MAX, NAME_BYTES_MAX};
use trine_protocol::small_code::SharedSort;
use trine_protocol::tls::Name;
use trine_runtime::clock;
use trine_runtime::mutex::Mutex;
use trine_text::printable::{cut, escaped_json};
use trine_tls::{Owner, Witness};

use super::file::ANYONE;

/// Bytes of one identity's refusals that a node keeps, and so writes in a minute: about 150 with short names.
const REFUSALS_BYTES_MAX: usize = 32 * 1024;
/// Bytes of one identity's actions that a node writes in a minute: about 1,000 with short names.
const ACTIONS_BYTES_MAX: usize = 256 * 1024;
/// Identities with a quota of their own at one time. Further ones share that of [`OTHERS`].
const AUDITED_MAX: usize = 256;
const OTHERS: &str = "other identities";
/// Bytes of a need: the longest name, and its action.
const NEED_BYTES_MAX: usize = KEY_BYTES_MAX + 64;
/// Bytes of an event's line beside its names.
const EVENT_BYTES: usize = 192;
/// Refusals in one listing.
const LISTED_MAX: usize = 128;
const MINUTE_MS: u64 = 60_000;
/// After this time without a refusal, the earlier ones no longer count as recent.
const RECENT_MS: u64 = 10 * MINUTE_MS;

/// Equal refusals within one minute.
#[derive(Debug)]
struct Refusal {
    view: RefusalView,
    /// The size of its event.
    bytes: usize,
    is_written: bool,
}

/// The part of the audit log that belongs to one identity.
#[derive(Debug, Default)]
struct Quota {
    /// The newest refusals, oldest first.
    refusals: VecDeque<Refusal>,
    refusals_bytes: usize,
    /// Refusals that newer ones displaced before they were written.
    refusals_suppressed: u64,
    recent: Option<RecentRefusals>,
    /// The minute of the next two fields.
    actions_minute: u64,
    actions_bytes: usize,
    /// Actions beyond the quota, by command.
    actions_suppressed: BTreeMap<&'static str, u64>,
}

/// The quotas of all identities. Methods return the events to write, so that tests need no log.
#[derive(Debug, Default)]
struct Quotas {
    of: BTreeMap<String, Quota>,
    events_written: u64,
}

/// A node's audit log.
#[derive(Debug, Default)]
pub(super) struct Refusals(Mutex<Quotas>);

impl Refusals {
    /// Records a refusal. `refused` is false if the access file only observes.
    pub(super) fn note(&self, identity: &str, need: String, refused: bool) {
        self.0.lock().refuse(clock::wall_ms(), identity, &need, refused);
    }

    /// Writes an administrator's action at once, or counts it.
    pub(super) fn note_action(&self, identity: &str, command: &'static str, needs: &[String], change: Option<Value>) {
        self.write_all(|quotas| quotas.act(clock::wall_ms(), identity, command, needs, change));
    }

    /// Writes an event that no client can cause.
    pub(super) fn audit(&self, event: Value) {
        self.write_all(|_| vec![event]);
    }

    /// Writes the pending events of past minutes, and with `all` those of the current minute too.
    pub(super) fn write(&self, all: bool) {
        self.write_all(|quotas| quotas.due((!all).then(|| clock::wall_ms() / MINUTE_MS)));
    }

    pub(super) fn list(&self) -> Vec<RefusalView> {
        self.0.lock().list()
    }

    /// The identities that were refused lately.
    pub(super) fn recent(&self) -> BTreeMap<String, RecentRefusals> {
        self.0.lock().recent(clock::wall_ms())
    }

    /// Starts the counts of [`Refusals::recent`] over, so that a finding ends when its permission is added.
    pub(super) fn forget_recent(&self) {
        self.0.lock().of.values_mut().for_each(|quota| quota.recent = None);
    }

    /// Keeps the lock, so that the numbers are in order. The log never waits for its reader.
    fn write_all(&self, events: impl FnOnce(&mut Quotas) -> Vec<Value>) {
        let mut quotas = self.0.lock();
        for mut event in events(&mut quotas) {
            quotas.events_written += 1;
            event["number"] = quotas.events_written.into();
            tracing::info!(target: "audit", "{}", line(&event));
        }
    }
}

impl Witness for Refusals {
    fn refused(&self, owner: Option<&Owner>, why: &str) {
        let Some(Owner { name, title, key, .. }) = owner else {
            return self.note(ANYONE, format!("log in: {why}"), true);
        };
        let identity = if let Name::Client(identity) = name { identity } else { title };
        self.note(identity, format!("log in with the key {key}: {why}"), true);
    }
}

/// What a request changes in the cluster, for the audit log. Its permission alone would not show which node is
/// affected.
pub(super) fn change_of(request: &Request) -> Option<Value> {
    match request {
        Request::Reshape(reshape) => Some(json!(reshape.change)),
        Request::HoldPlacement(hold) => Some(json!(hold)),
        Request::DrainNode(drain) => Some(json!(drain)),
        Request::Transfer(transfer) => Some(json!(transfer)),
        Request::Evacuate(evacuate) => Some(json!(evacuate)),
        Request::ReleaseKeys(release) => Some(json!(release)),
        Request::LeaveRedis(leave) => Some(json!(leave)),
        _ => None,
    }
}

/// An event as a log line. Unprintable characters get JSON escapes here, because the text log's own escapes would make
/// the JSON invalid.
fn line(event: &Value) -> String {
    escaped_json(&event.to_string()).into_owned()
}

impl Quotas {
    /// The quota of an identity, and the name that its events get.
    fn quota(&mut self, minute: u64, identity: &str) -> (&mut Quota, String) {
        let mut name = cut(identity, NAME_BYTES_MAX).into_owned();
        if self.of.len() >= AUDITED_MAX && !self.of.contains_key(&name) {
            match self.of.iter().find(|(_, quota)| quota.is_idle(minute)).map(|(idle, _)| idle.clone()) {
                Some(idle) => drop(self.of.remove(&idle)),
                None => OTHERS.clone_into(&mut name),
            }
        }
        (self.of.entry(name.clone()).or_default(), name)
    }

    fn refuse(&mut self, now_ms: u64, identity: &str, need: &str, refused: bool) {
        let minute = now_ms / MINUTE_MS;
        let (quota, identity) = self.quota(minute, identity);
        let need = cut(need, NEED_BYTES_MAX);
        if refused {
            let times = quota.recent(now_ms).map_or(0, |recent| recent.times) + 1;
            quota.recent = Some(RecentRefusals { times, last_ms: now_ms, need: need.to_string() });
        }
        let is_same = |Refusal { view, is_written, .. }: &&mut Refusal| {
            !is_written && view.at_ms / MINUTE_MS == minute && view.refused == refused && view.need == need
        };
        if let Some(known) = quota.refusals.iter_mut().rfind(is_same) {
            known.view.times += 1;
            return;
        }
        let bytes = EVENT_BYTES + line(&json!([identity, need])).len();
        let view = RefusalView { at_ms: now_ms, identity, need: need.into_owned(), times: 1, refused };
        quota.refusals.push_back(Refusal { view, bytes, is_written: false });
        quota.refusals_bytes += bytes;
        // The largest refusal is smaller than a quota, so the newest stays and can carry the count.
        while quota.refusals_bytes > REFUSALS_BYTES_MAX
            && let Some(oldest) = quota.refusals.pop_front()
        {
            quota.refusals_bytes -= oldest.bytes;
            quota.refusals_suppressed += if oldest.is_written { 0 } else { oldest.view.times };
        }
    }

    /// Returns the events to write for an administrator's action. Beyond the quota, the action is only counted.
    fn act(
        &mut self,
        now_ms: u64,
        identity: &str,
        command: &'static str,
        needs: &[String],
        change: Option<Value>,
    ) -> Vec<Value> {
        let minute = now_ms / MINUTE_MS;
        let (quota, identity) = self.quota(minute, identity);
        let mut events = Vec::new();
        if quota.actions_minute != minute {
            events = quota.suppressed_actions(&identity);
            (quota.actions_minute, quota.actions_bytes) = (minute, 0);
        }
        if quota.actions_bytes < ACTIONS_BYTES_MAX {
            let mut event = action(&identity, command, needs, 0);
            if let Some(change) = change {
                quota.actions_bytes += line(&change).len();
                event["change"] = change;
            }
            quota.actions_bytes += EVENT_BYTES + line(&json!([identity, needs])).len();
            events.push(event);
        } else {
            *quota.actions_suppressed.entry(command).or_default() += 1;
        }
        events
    }

    /// Takes the unwritten events, except for those of a minute that is still running.
    fn due(&mut self, running: Option<u64>) -> Vec<Value> {
        let mut events = Vec::new();
        for (identity, quota) in &mut self.of {
            let is_due =
                |refusal: &&mut Refusal| !refusal.is_written && running != Some(refusal.view.at_ms / MINUTE_MS);
            for Refusal { view, is_written, .. } in quota.refusals.iter_mut().filter(is_due) {
                *is_written = true;
                events.push(json!({
                    "event": if view.refused { "refused" } else { "would be refused" },
                    "identity": identity,
                    "need": view.need,
                    "times": view.times,
                    "first_ms": view.at_ms,
                    "suppressed": std::mem::take(&mut quota.refusals_suppressed),
                }));
            }
            if running != Some(quota.actions_minute) {
                events.extend(quota.suppressed_actions(identity));
            }
        }
        events
    }

    fn recent(&self, now_ms: u64) -> BTreeMap<String, RecentRefusals> {
        let recent =
            self.of.iter().filter_map(|(identity, quota)| Some((identity.clone(), quota.recent(now_ms)?.clone())));
        recent.collect()
    }

    /// The newest refusals, oldest first. The identities take turns, so that each is listed.
    fn list(&self) -> Vec<RefusalView> {
        let mut ranked: Vec<(usize, &Refusal)> =
            self.of.values().flat_map(|quota| quota.refusals.iter().rev().enumerate()).collect();
        ranked.shared_sort_by_key(|(rank, refusal)| (*rank, Reverse(refusal.view.at_ms)));
        ranked.truncate(LISTED_MAX);
        ranked.shared_sort_by_key(|(rank, refusal)| (refusal.view.at_ms, Reverse(*rank)));
        ranked.into_iter().map(|(_, refusal)| refusal.view.clone()).collect()
    }
}

impl Quota {
    fn recent(&self, now_ms: u64) -> Option<&RecentRefusals> {
        self.recent.as_ref().filter(|recent| now_ms.abs_diff(recent.last_ms) < RECENT_MS)
    }

    /// Whether the quota has nothing to write and nothing to limit.
    fn is_idle(&self, minute: u64) -> bool {
        self.refusals.iter().rev().all(|refusal| refusal.is_written)
            && self.actions_suppressed.is_empty()
            && (self.actions_bytes == 0 || self.actions_minute != minute)
    }

    fn suppressed_actions(&mut self, identity: &str) -> Vec<Value> {
        let counts = std::mem::take(&mut self.actions_suppressed);
        counts.into_iter().map(|(command, suppressed)| action(identity, command, &[], suppressed)).collect()
    }
}

fn action(identity: &str, command: &str, needs: &[String], suppressed: u64) -> Value {
    let event = if suppressed == 0 { "administration" } else { "administration suppressed" };
    json!({ "event": event, "identity": identity, "command": command, "needs": needs, "suppressed": suppressed })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(events: &[Value], identity: &str, member: &str) -> u64 {
        events.iter().filter(|event| event["identity"] == identity).filter_map(|event| event[member].as_u64()).sum()
    }

    #[test]
    fn refusals_are_recent_until_a_long_pause() {
        let mut quotas = Quotas::default();
        quotas.refuse(0, "observed", "a", false);
        quotas.refuse(0, "shop", "a", true);
        quotas.refuse(RECENT_MS - 1, "shop", "b", true);
        assert_eq!(
            Vec::from_iter(quotas.recent(RECENT_MS - 1).into_values().map(|recent| (recent.times, recent.need))),
            [(2, "b".to_owned())]
        );
        assert!(quotas.recent(2 * RECENT_MS).is_empty());
        quotas.refuse(2 * RECENT_MS, "shop", "c", true);
        assert_eq!(quotas.recent(2 * RECENT_MS)["shop"].times, 1);
    }

    #[test]
    fn equal_refusals_of_a_minute_are_one_event_after_that_minute() {
        let mut quotas = Quotas::default();
        for now_ms in [0, 1, MINUTE_MS - 1, MINUTE_MS] {
            quotas.refuse(now_ms, "billing", "queue:take 'a'", true);
        }
        assert_eq!(Vec::from_iter(quotas.list().iter().map(|it| it.times)), [3, 1]);
        assert_eq!(sum(&quotas.due(Some(1)), "billing", "times"), 3);
        // The clock is set back into the minute that is written.
        quotas.refuse(1, "billing", "queue:take 'a'", true);
        assert_eq!(sum(&quotas.due(None), "billing", "times"), 2);
        assert!(quotas.due(None).is_empty());
    }

    #[test]
    fn a_flood_is_counted_whole_and_displaces_no_other_identity() {
        for name in [String::new(), "\u{1}".repeat(KEY_BYTES_MAX), "x".repeat(100_000)] {
            let mut quotas = Quotas::default();
            for number in 0..1_000 {
                quotas.refuse(number, "anyone", &format!("cache:read '{number}{name}'"), true);
                if number == 500 {
                    quotas.refuse(number, "b", "cache:read 'a/payroll'", true);
                }
            }
            let listed = quotas.list();
            assert!(listed.len() <= LISTED_MAX && listed.is_sorted_by_key(|it| it.at_ms));
            assert!(listed.iter().any(|it| it.identity == "b") && listed.last().is_some_and(|it| it.at_ms == 999));
            let events = quotas.due(None);
            assert_eq!(sum(&events, "anyone", "times") + sum(&events, "anyone", "suppressed"), 1_000);
            assert_eq!((sum(&events, "b", "times"), sum(&events, "b", "suppressed")), (1, 0));
            assert!(events.iter().map(|event| line(event).len()).sum::<usize>() <= REFUSALS_BYTES_MAX);
        }
    }

    #[test]
    fn identities_beyond_the_limit_share_one_name_until_others_are_idle() {
        let mut quotas = Quotas::default();
        (0..AUDITED_MAX + 10).for_each(|number| quotas.refuse(0, &format!("team-{number}"), "open a session", true));
        assert_eq!((quotas.of.len(), quotas.list().len()), (AUDITED_MAX + 1, LISTED_MAX));
        assert_eq!(sum(&quotas.due(Some(1)), OTHERS, "times"), 10);
        quotas.refuse(MINUTE_MS, "late", "open a session", true);
        assert_eq!((sum(&quotas.due(None), "late", "times"), quotas.of.len()), (1, AUDITED_MAX + 1));
    }

    #[test]
    fn actions_beyond_the_share_are_counted_by_command() {
        let needs = ["queue:manage 'a/orders'".to_owned()];
        for stops in [true, false] {
            let mut quotas = Quotas::default();
            let written: Vec<Value> = (0..5_000).flat_map(|_| quotas.act(0, "a", "Declare", &needs, None)).collect();
            assert!(
                written.len() > 1_000 && written.iter().map(|it| line(it).len()).sum::<usize>() <= ACTIONS_BYTES_MAX
            );
            assert!(quotas.act(0, "a", "Purge", &needs, None).is_empty() && quotas.due(Some(0)).is_empty());
            assert_eq!(quotas.act(0, "b", "Purge", &needs, None).len(), 1);
            let later = if stops { quotas.due(None) } else { quotas.act(MINUTE_MS, "a", "Purge", &needs, None) };
            assert_eq!(later[0], action("a", "Declare", &[], 5_000 - written.len() as u64));
            assert_eq!((&later[1], later.len()), (&action("a", "Purge", &[], 1), if stops { 2 } else { 3 }));
        }
    }

    #[test]
    fn a_change_of_the_cluster_names_its_node() {
        let change = |node: &str| change_of(&trine_protocol::cluster::Transfer { group: 1, node: node.into() }.into());
        let events = Quotas::default().act(0, "root", "Transfer", &[], change("node2"));
        assert_eq!(events[0]["change"], json!({ "group": 1, "node": "node2" }));
    }

    #[test]
    fn an_event_stays_one_line_of_json_in_the_text_log() {
        let need = "queue:take 'a\n\u{1b}[2J\"}\u{7f}\u{9b}\u{202e}\u{2028}\\'";
        let mut quotas = Quotas::default();
        quotas.refuse(0, "billing", need, true);
        let line = line(&quotas.due(None)[0]);
        assert_eq!(trine_text::printable::escaped(&line), line);
        assert_eq!(serde_json::from_str::<Value>(&line).unwrap()["need"], need);
    }
}
