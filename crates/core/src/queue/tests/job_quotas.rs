//! Each side table of jobs has a quota for each identity.

use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode};

use super::disk::Disk;
use crate::ids::At;
use crate::ledger::{Identity, Payer, Table, Terms};
use crate::queue::{Answer, Command, State};

#[derive(Default)]
struct Group {
    state: State,
    disk: Disk,
    index: u64,
}

impl Group {
    /// Starts an entry, on a replica that was just restored.
    fn next(&mut self, now_ms: u64) -> At {
        self.disk.checkpoint(&mut self.state);
        self.state = self.disk.restore(self.state.limits);
        self.state.set_date_ahead(1);
        self.state.expire(now_ms, now_ms);
        self.index += 1;
        At { index: self.index, stamp_ms: now_ms, span_ms: now_ms, generation: 0, token_floor: 0 }
    }

    /// Applies a command of an identity that has a quota of 1 in a table.
    fn by(&mut self, identity: &str, table: Table, command: Command) -> Result<Answer, Error> {
        let at = self.next(0);
        let terms = Terms { identity: Identity::named(identity), shares: vec![(table as u8, 1)], ..Terms::default() };
        self.state.ledger.set_payer(Some(Payer::from(terms)));
        self.state.apply(at, &command)
    }
}

fn put(number: u32) -> Command {
    let timing = Timing { every_ms: 1_000, ..Timing::default() };
    let definition = Box::new(Schedule { timing, body: "x".into(), ..Schedule::default() });
    Command::PutSchedule(PutSchedule { queue: "q".into(), schedule: number.to_string(), definition })
}

fn job() -> Submit {
    Submit::new(Enqueue { queue: "q".into(), ..Enqueue::default() })
}

#[test]
fn an_identity_at_its_share_is_named_and_others_go_on() {
    let hold = |number: u32| {
        Command::Hold(Hold { queue: "q".into(), by: LimitBy::Key, subject: number.to_string(), for_ms: 9 })
    };
    let member = |place| Command::Submit(Submit { member: Some(Member { queue: "q".into(), id: 1, place }), ..job() });
    type Make<'a> = &'a dyn Fn(u32) -> Command;
    let tables: [(Table, ErrorCode, Make<'_>); 4] = [
        (Table::Schedules, ErrorCode::TooLarge, &put),
        (Table::ScheduleBytes, ErrorCode::TooLarge, &put),
        (Table::Gates, ErrorCode::Overloaded, &hold),
        (Table::JoinMembers, ErrorCode::QueueFull, &member),
    ];
    for (table, code, command) in tables {
        let mut group = Group::default();
        group
            .by("a", table, Command::Submit(Submit { join: Some(Join { members: 3, ..Join::default() }), ..job() }))
            .unwrap();
        group.by("a", table, command(0)).unwrap();
        group.by("a", table, command(0)).expect("the same row again takes no room");
        let refusal = group.by("a", table, command(1)).unwrap_err();
        assert_eq!(refusal.code, code, "{table}");
        assert!(refusal.message.contains("'a' has 1 ") && refusal.message.contains(table.name()), "{refusal}");
        group.by("b", table, command(2)).unwrap();
    }
}

#[test]
fn the_messages_of_a_schedule_count_for_its_identity() {
    let mut group = Group::default();
    group.by("a", Table::Messages, put(0)).unwrap();
    let key = ("0".to_owned(), "q".to_owned());
    for now_ms in [0, 1_000, 2_000] {
        let at = group.next(now_ms);
        let firing = group.state.plan_firing(&key, now_ms + 1, 0).unwrap();
        group.state.fire(at, &firing);
    }
    let runs = group.state.show_schedule(&key, 2_001).unwrap().line.runs;
    assert!(runs.sent == 1 && runs.trouble.contains("its quota of messages is 1"), "{runs:?}");
}
