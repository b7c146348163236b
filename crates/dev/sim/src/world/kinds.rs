//! Names for the kinds of messages, for the trace and for the list of kinds that no run has sent.

use trine_cache::{BusMessage, ToHome, ToNode};
use trine_raft::{Body, Message};
use trine_replica::message::GroupMessage;

/// Each kind has the name of its variant, except for an append without entries.
macro_rules! kinds {
    (raft: $($raft:ident)*; to_home: $($to_home:ident)*; to_node: $($to_node:ident)*; others: $($other:ident)*;) => {
        /// The names of all kinds.
        pub const KINDS: &[&str] = &[
            "Heartbeat",
            "CatchingUp",
            $(stringify!($raft),)*
            $(stringify!($to_home),)*
            $(stringify!($to_node),)*
            $(stringify!($other),)*
        ];

        /// The name of a message's kind.
        pub(crate) fn name(message: &GroupMessage) -> &'static str {
            match message {
                GroupMessage::Raft(Message { body, .. }) => match body {
                    Body::Append { entries, .. } if entries.is_empty() => "Heartbeat",
                    $(Body::$raft { .. } => stringify!($raft),)*
                },
                $(GroupMessage::Bus(BusMessage::ToHome(ToHome::$to_home { .. })) => stringify!($to_home),)*
                $(GroupMessage::Bus(BusMessage::ToNode(ToNode::$to_node { .. })) => stringify!($to_node),)*
                $(GroupMessage::$other(_) => stringify!($other),)*
                GroupMessage::RosterSeen(_) | GroupMessage::Moved(_) | GroupMessage::HasHistory(_) => "Roster",
                GroupMessage::CatchingUp => "CatchingUp",
            }
        }
    };
}

kinds! {
    raft: PreVote PreVoteReply Vote VoteReply Append Appended Rejected SnapshotReply TimeoutNow Piece
        PieceReply SnapshotNeeded Removed;
    to_home: Register Renew BusRd BusRdX WriteBack Release SnoopAck Leave FillLease FillReturn Audit Report;
    to_node: NotHome Registered Renewed Lapsed Filled Owned ReadFailed WriteFailed WrittenBack Released SnoopRd SnoopInv
        FillAnswered Audited Modified;
    others: Forward Answer OutOfOrder Roster Probe Room Uses NodeReport BodyWanted BodyCopy;
}

/// Distinguishes a message from others of its kind, for the hash of the trace.
pub(crate) fn detail(message: &GroupMessage) -> u64 {
    match message {
        GroupMessage::Raft(raft) => raft.term,
        GroupMessage::Bus(_) | GroupMessage::Moved(_) | GroupMessage::Room(_) | GroupMessage::Uses(_) => 0,
        GroupMessage::NodeReport(_) | GroupMessage::CatchingUp | GroupMessage::HasHistory(_) => 0,
        GroupMessage::Forward(forward) => forward.id,
        GroupMessage::BodyWanted(id) => *id,
        GroupMessage::BodyCopy(copy) => copy.id,
        GroupMessage::Answer(answer) => answer.id,
        GroupMessage::OutOfOrder(number) | GroupMessage::Probe(number) => *number,
        GroupMessage::Roster(roster) => roster.version,
        GroupMessage::RosterSeen(version) => *version,
    }
}
