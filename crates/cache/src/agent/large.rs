//! Keeps a large value from being sent again while its last copy may still be on the way to the home.
//!
//! A node repeats each message until it is answered. On a narrow link, a large value takes longer to send than the time
//! between two repeats. Its copies would then fill the link, and hold up the answers that end the repeats.
//!
//! Messages arrive in order. So once the home has answered a later renewal of the bus lease, the value has either arrived
//! or is lost, and only then is it sent again.

use super::slot::Leaving;
use super::{Agent, AgentTurn};
use crate::message::Versioned;

/// A smaller value is repeated like any other message.
const LARGE_BYTES: usize = 1_024;

/// Whether a value of this size waits for its last copy.
pub(super) fn is_large(bytes: usize) -> bool {
    bytes >= LARGE_BYTES
}

pub(super) fn has_large_value(versioned: &Versioned) -> bool {
    versioned.value.as_ref().is_some_and(|value| is_large(value.len()))
}

impl Leaving {
    /// Notes that the value is sent, as the answer to a transaction or as a write-back.
    pub(super) fn note_sent(&mut self, now_us: u64, transaction: Option<u64>) {
        self.large_sent = (self.dirty && has_large_value(&self.value)).then_some((now_us, transaction));
    }
}

impl Agent {
    /// Whether a large value that was sent at this time has to wait before it is sent again. If so, this asks for the
    /// renewal that will end the wait.
    pub(super) fn awaits_last_copy(&mut self, turn: &mut AgentTurn<'_>, sent_us: Option<u64>) -> bool {
        let Some(sent_us) = sent_us else { return false };
        let may_be_on_its_way = self.answered_round_us().is_none_or(|round_us| round_us <= sent_us);
        if may_be_on_its_way {
            self.renew_once_after(turn, sent_us);
        }
        may_be_on_its_way
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Scene, TAG};
    use super::*;
    use crate::message::OwnerMark;
    use crate::{AgentOut, CacheOperation, Config, Mutation, ToHome, ToNode};

    fn put(scene: &mut Scene, bytes: usize) -> AgentOut {
        let write = CacheOperation::Write(Mutation::put(vec![7; bytes].into()));
        scene.act(|agent, turn| agent.operation(turn, 1, "k", write))
    }

    /// What the agent sends in half a second in which the home answers nothing but these messages.
    fn sent_while_unanswered(scene: &mut Scene, from_home: Option<&ToNode>) -> Vec<ToHome> {
        let mut sent = Vec::new();
        for _ in 0..5 {
            scene.now_us += Config::default().retry_us;
            sent.extend(scene.act(|agent, turn| agent.tick(turn)).to_home);
            if let Some(message) = from_home {
                sent.extend(scene.act(|agent, turn| agent.handle(turn, message.clone())).to_home);
            }
        }
        sent
    }

    fn answer_first_renewal(scene: &mut Scene, sent: &[ToHome]) {
        let round = sent.iter().find_map(|message| match message {
            ToHome::Renew { round, .. } => Some(*round),
            _ => None,
        });
        scene.act(|agent, turn| agent.handle(turn, ToNode::Renewed { tag: TAG, round: round.expect("a renewal") }));
    }

    /// How many of the messages carry a value.
    fn copies(sent: &[ToHome]) -> usize {
        let has_value = |message: &&ToHome| {
            matches!(message, ToHome::BusRdX { .. } | ToHome::WriteBack { .. } | ToHome::SnoopAck { .. })
        };
        sent.iter().filter(has_value).count()
    }

    #[test]
    fn a_small_write_is_repeated_at_every_retry() {
        let mut scene = Scene::new(Config::default());
        put(&mut scene, 10);
        assert_eq!(copies(&sent_while_unanswered(&mut scene, None)), 5);
    }

    #[test]
    fn a_large_write_is_repeated_once_after_each_answered_renewal() {
        let mut scene = Scene::new(Config::default());
        assert_eq!(copies(&put(&mut scene, LARGE_BYTES).to_home), 1);
        let sent = sent_while_unanswered(&mut scene, None);
        assert_eq!(copies(&sent), 0);
        answer_first_renewal(&mut scene, &sent);
        assert_eq!(copies(&sent_while_unanswered(&mut scene, None)), 1);
    }

    #[test]
    fn repeated_snoops_get_a_large_value_once_after_each_answered_renewal() {
        let mut scene = Scene::new(Config::default());
        let [ToHome::BusRdX { write, .. }] = put(&mut scene, LARGE_BYTES).to_home[..] else { panic!("no write") };
        let owned = ToNode::Owned { write, key: "k".into(), tag: TAG, epoch: 9, owns: true, sum: None, steps: None };
        scene.act(|agent, turn| agent.handle(turn, owned));
        put(&mut scene, LARGE_BYTES);
        scene.act(|agent, turn| agent.flushed(turn, u64::MAX));

        let owner = Some(OwnerMark { epoch: 9, write, sum: None });
        let snoop = ToNode::SnoopInv { transaction: 3, key: "k".into(), owner };
        assert_eq!(copies(&scene.act(|agent, turn| agent.handle(turn, snoop.clone())).to_home), 1);
        let sent = sent_while_unanswered(&mut scene, Some(&snoop));
        assert_eq!(copies(&sent), 0);
        answer_first_renewal(&mut scene, &sent);
        assert_eq!(copies(&sent_while_unanswered(&mut scene, Some(&snoop))), 1);
    }
}
