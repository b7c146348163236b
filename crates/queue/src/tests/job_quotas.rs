//! Each side table of jobs has a quota for each identity.

use trine_primitives::ids::At;
use trine_primitives::ledger::{Identity, Payer, Table, Terms};
use trine_protocol::queue::*;
use trine_protocol::{Error, ErrorCode};

use super::SwitchRules;
use super::disk::Disk;
use crate::{Answer, Command, Instants, Permissions, State, Waiters};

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
        self.state = self.disk.restore(self.state.engine.store.capacity);
        self.state.set_wall_offset(1);
        self.state.expire(now_ms, now_ms);
        self.index += 1;
        At { index: self.index, log_ms: now_ms, elapsed_ms: now_ms, generation: 0, token_floor: 0 }
    }

    /// Applies a command of an identity that has a quota of 1 in a table.
    fn by(&mut self, identity: &str, table: Table, command: Command) -> Result<Answer, Error> {
        let at = self.next(0);
        let terms = Terms { identity: Identity::named(identity), shares: vec![(table as u8, 1)], ..Terms::default() };
        self.state.ledger().set_payer(Some(Payer::from(terms)));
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
        (Table::RateLimiters, ErrorCode::Overloaded, &hold),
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

/// An access file that gives every identity these terms.
#[derive(Debug)]
struct File(Option<Payer>);

impl Permissions for File {
    fn sender(&self, _: &Identity, _: &str) -> Option<Payer> {
        self.0.clone()
    }
}

impl Group {
    fn fire(&mut self, now_ms: u64, file: &File) -> Runs {
        let (at, key) = (self.next(now_ms), ("0".to_owned(), "q".to_owned()));
        let mut firing = self.state.plan_firing(&key, now_ms + 1, 0).unwrap();
        self.state.authorize(&mut firing, file);
        let bytes = trine_primitives::record::encode(&firing);
        self.state.fire(at, &trine_primitives::record::decode(&[], &bytes).unwrap());
        self.state.show_schedule(&key, now_ms + 1).unwrap().line.runs
    }
}

#[test]
fn a_schedule_fires_under_the_present_grants_and_quotas() {
    let quota = |messages| {
        let shares = vec![(Table::Messages as u8, messages)];
        File(Some(Terms { identity: Identity::named("a"), shares, ..Terms::default() }.into()))
    };
    let mut group = Group::default();
    group.by("a", Table::Messages, put(0)).unwrap();
    assert_eq!(group.fire(0, &File(None)).trouble, "", "it only learns its fire time");
    let runs = group.fire(1_000, &File(None));
    assert!(runs.sent == 0 && runs.trouble.contains("'a' has put it, and may no longer send"), "{runs:?}");
    let now = Instants { log_ms: 1_000, elapsed_ms: 1_000 };
    let explained = group.state.explain(now, "q", &About::Queue, Waiters::default());
    assert!(explained.further[0].sentence.ends_with(&runs.trouble), "{explained:?}");

    assert!(group.fire(1_200, &quota(0)).trouble.contains("its quota of messages is 0"));
    assert_eq!([1_500, 2_000, 3_000].map(|now_ms| group.fire(now_ms, &quota(2)).sent), [1, 2, 2]);
    assert_eq!(group.fire(3_500, &File(Some(Payer::default()))).sent, 3, "without a file there is no quota");

    group.state.set_below_level_4(true);
    let mut firing = group.state.plan_firing(&("0".to_owned(), "q".to_owned()), 4_001, 0).unwrap();
    group.state.authorize(&mut firing, &quota(9));
    assert!(firing.job.is_some() && firing.payer.is_none(), "an older node could not read it");
}

#[test]
fn identities_take_turns_for_the_schedules_that_are_due() {
    let mut group = Group::default();
    for (number, identity) in (0..).zip(["a", "a", "a", "b", "c", "c"]) {
        group.by(identity, Table::Messages, put(number)).unwrap();
    }
    let due = |group: &Group, after: &str| {
        String::from_iter(group.state.schedules_in_turns(9, &Identity::named(after)).map(|(_, key)| key.0.as_str()))
    };
    assert_eq!(["", "a", "c"].map(|after| due(&group, after)), ["034152", "340512", "034152"]);
    group.fire(0, &File(None));
    assert_eq!(due(&group, ""), "13425");
}

#[test]
fn a_list_tells_the_schedules_of_other_identities() {
    let mut group = Group::default();
    let at = group.next(0);
    group.state.apply(at, &put(0)).unwrap();
    group.by("a", Table::Messages, put(1)).unwrap();
    let foreign = |asker: Option<&Payer>| {
        let lines = group.state.list_schedules(&ListSchedules::default(), asker, 1).schedules;
        [lines[0].foreign, lines[1].foreign]
    };
    let operator = Payer::from(Terms { identity: Identity::named("operator"), administers: true, ..Terms::default() });
    assert_eq!(foreign(Some(&Payer::named("a"))), [false, false]);
    assert_eq!(foreign(Some(&Payer::named("b"))), [false, true]);
    assert_eq!(foreign(Some(&operator)), [true, true]);
    assert_eq!(foreign(Some(Payer::NOBODY)), [false, true]);
    assert_eq!(foreign(None), [false, false]);
}

#[test]
fn a_list_has_the_next_fire_time_before_the_first_firing() {
    let mut group = Group::default();
    group.by("a", Table::Messages, put(0)).unwrap();
    let listed = group.state.list_schedules(&ListSchedules::default(), None, 1).schedules.remove(0);
    let shown = group.state.show_schedule(&(listed.schedule, listed.queue), 1).unwrap();
    assert_eq!(listed.next_ms, shown.upcoming_ms[0]);
}

#[test]
fn an_expression_that_means_other_days_in_quartz_is_refused_unless_it_is_stored() {
    let put = |cron: &str| {
        let timing = Timing { cron: cron.into(), ..Timing::default() };
        let definition = Box::new(Schedule { timing, ..Schedule::default() });
        PutSchedule { queue: "q".into(), schedule: "s".into(), definition }
    };
    let mut group = Group::default();
    for cron in ["0 0 12 ? * 2-6", "TZ=UTC 0 0 12 ? * 6L", "0 0 12 ? * MON,6#3", "0 12 * * ? *"] {
        assert_eq!(group.state.check_timing(&put(cron)).unwrap_err().code, ErrorCode::InvalidArgument, "{cron}");
    }
    for cron in ["0 0 12 * * 2-6", "0 0 12 ? * MON#2", "0 0 12 ? * */2", "0 0 12 1 * ?", "0 12 ? * 1-5"] {
        assert_eq!(group.state.check_timing(&put(cron)), Ok(()), "{cron}");
    }
    let stored = put("0 0 12 ? * 2-6");
    group.by("a", Table::Messages, Command::PutSchedule(stored.clone())).unwrap();
    assert_eq!(group.state.check_timing(&stored), Ok(()));
    // 1970 began on a Thursday, and 6 is still Saturday.
    let upcoming_ms = group.state.show_schedule(&("s".into(), "q".into()), 1).unwrap().upcoming_ms;
    assert_eq!(Vec::from_iter(upcoming_ms.iter().map(|ms| ms / 86_400_000)), [0, 1, 2, 5, 6]);
}

#[test]
fn a_group_keeps_the_quota_of_an_identity_only_while_it_has_messages() {
    let mut group = Group::default();
    group.by("a", Table::RateLimiters, Command::Submit(job())).unwrap();
    let at = group.next(100_000_000);
    group.state.apply(at, &Command::Purge(Purge { queue: "q".into(), state: None })).unwrap();
    assert!(group.state.has_jobs());
    group.next(200_000_000);
    assert!(!group.state.has_jobs());
}
