use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;
use trine_primitives::ledger::Identity;
use trine_protocol::queue::{JobRecord, JobState};
use trine_queue::history::*;

use super::HistoryFiles;

const HOUR_MS: u64 = 3_600_000;
/// Job N is sent in entry N, at this time plus N / 3.
const START_MS: u64 = 1_000 * HOUR_MS;

struct Node {
    directory: TempDir,
    history: HistoryFiles,
    now_ms: u64,
}

fn point(id: u64) -> Point {
    Point { index: id, at_ms: START_MS + id / 3 }
}

fn event(queue: &str, id: u64, what: What) -> Event {
    Event { queue: queue.into(), id, at_ms: point(id).at_ms, what }
}

/// A job that fails once, and is then done. The first letter of its queue is its sender.
fn job(queue: &str, id: u64) -> Vec<Event> {
    let body = format!(r#"{{"task":"ship","args":["Order <{id}>","M\u00dcLLER"]}}"#);
    let sender = Identity::named(&queue[..1]);
    let sent = Sent { has_values: true, unique: format!("key-{id}"), sender, ..Sent::new(body.into(), &[]) };
    let life = [
        What::Sent(sent.into()),
        What::Delivered { token: 1, worker: "w".into() },
        What::Failed { token: 1, reason: "no carrier".into() },
        What::Delivered { token: 2, worker: "w".into() },
        What::Ended { state: JobState::Done, attempts: 2, ending: None },
    ];
    life.map(|what| event(queue, id, what)).into()
}

fn batch(events: Vec<Event>, through: u64) -> Batch {
    Batch { events, through: point(through), retentions: Some(Default::default()), ..Batch::default() }
}

fn erasure(index: u64, queue: &str, first: u64, last: u64) -> Erasure {
    Erasure { index, queue: queue.into(), first, last, is_prefix: false }
}

fn query(text: &str) -> Query {
    let mut query = Query { scope: Scope::all(), count_max: 100, is_whole: true, ..Query::default() };
    query.filter.text = text.into();
    query
}

fn ids(jobs: &[JobRecord]) -> Vec<u64> {
    jobs.iter().map(|job| job.id).collect()
}

impl Node {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self { history: HistoryFiles::open(directory.path(), 1, 7), directory, now_ms: START_MS }
    }

    fn write(&mut self, batch: Batch) {
        self.history.groups[0].write(batch, true);
    }

    fn run(&mut self, queue: &str, ids: std::ops::RangeInclusive<u64>) {
        self.write(batch(ids.clone().flat_map(|id| job(queue, id)).collect(), *ids.end()));
    }

    fn restart(&mut self, after: u64, erasures: Vec<Erasure>) {
        self.history = HistoryFiles::open(self.directory.path(), 1, 7);
        let start = Some(Start { after: point(after), forgotten_index: 0 });
        self.write(Batch { start, erasures, ..batch(Vec::new(), after) });
    }

    fn remove_erased(&mut self) {
        while self.history.groups[0].remove_erased() {}
    }

    fn page(&self, query: &Query, has_time: bool) -> Merged {
        merge(vec![self.history.groups[0].search(0, query, self.now_ms).run(query, &|| has_time)], query.count_max)
    }

    fn find(&self, text: &str) -> Merged {
        self.page(&query(text), true)
    }

    fn files(&self) -> Vec<PathBuf> {
        fs::read_dir(self.directory.path().join("history/0")).unwrap().map(|entry| entry.unwrap().path()).collect()
    }

    fn has_bytes(&self, text: &str) -> bool {
        self.files().iter().any(|path| memchr::memmem::find(&fs::read(path).unwrap(), text.as_bytes()).is_some())
    }
}

#[test]
fn pages_have_each_job_once_however_little_time_there_is() {
    let mut node = Node::new();
    (1..=60).for_each(|id| node.run(&format!("q{}-{}", id / 20, id % 4), id..=id));
    for (count_max, has_time) in [(1, true), (7, true), (7, false), (100, false)] {
        let mut query = Query { count_max, ..query("müller") };
        let mut found = Vec::new();
        loop {
            let page = node.page(&query, has_time);
            found.extend(page.jobs.iter().map(Position::of));
            query.before = page.next;
            if query.before.is_none() {
                break;
            }
        }
        assert_eq!(found.len(), 60);
        assert!(found.is_sorted_by(|newer, older| newer > older));
    }
}

#[test]
fn a_key_is_found_in_a_full_segment_with_or_without_its_index() {
    let mut node = Node::new();
    node.run("q", 1..=4_100);
    node.history.groups[0].upkeep(START_MS, 0);
    let mut by_key = query("");
    by_key.filter.unique = "key-17".into();
    assert_eq!(ids(&node.page(&by_key, true).jobs), [17]);
    let index = node.files().into_iter().find(|path| path.ends_with("1.keys")).unwrap();
    fs::write(index, "damage").unwrap();
    assert_eq!(ids(&node.page(&by_key, true).jobs), [17]);
}

#[test]
fn entries_that_are_applied_again_change_no_record() {
    let mut node = Node::new();
    node.run("q", 1..=9);
    let before = node.find("");
    node.history.groups[0].close();
    node.restart(4, Vec::new());
    node.run("q", 5..=9);
    let after = node.find("");
    assert_eq!((after.jobs, after.complete_since_ms), (before.jobs, before.complete_since_ms));
}

#[test]
fn a_crash_leaves_a_gap_up_to_the_checkpoint() {
    let mut node = Node::new();
    node.run("q", 1..=9);
    node.restart(30, Vec::new());
    assert_eq!((node.find("").jobs.len(), node.find("").complete_since_ms), (9, point(30).at_ms));
}

#[test]
fn damage_anywhere_costs_only_jobs_that_the_answer_does_not_vouch_for() {
    let mut node = Node::new();
    (1..=3).for_each(|id| node.run("q", id * 9..=id * 9));
    node.history.groups[0].close();
    let intact = node.find("").jobs;
    let files = Vec::from_iter(node.files().into_iter().map(|path| (fs::read(&path).unwrap(), path)));
    for (bytes, path) in &files {
        for at in 0..bytes.len() {
            files.iter().for_each(|(bytes, path)| fs::write(path, bytes).unwrap());
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x55;
            fs::write(path, damaged).unwrap();
            node.restart(27, Vec::new());
            node.run("q", 40..=40);
            let found = node.find("");
            assert_eq!(found.jobs[0].id, 40);
            assert!(found.jobs[1..].iter().all(|job| intact.contains(job)));
            assert!(intact.iter().all(|job| found.jobs.contains(job) || job.sent_ms <= found.complete_since_ms));
            node.files().iter().for_each(|path| fs::remove_file(path).unwrap());
        }
    }
}

#[test]
fn an_erasure_deletes_the_bytes_also_on_a_replica_that_was_away() {
    let mut node = Node::new();
    node.run("q#1", 1..=3);
    node.run("other", 4..=4);
    let erasures = |index, queue: &str, first, last| vec![erasure(index, queue, first, last)];
    node.write(Batch { erasures: erasures(5, "q#1", 2, 2), ..batch(Vec::new(), 5) });
    assert_eq!(ids(&node.find("").jobs), [3, 4, 1]);
    node.remove_erased();
    assert!(!node.has_bytes("<2>") && node.has_bytes("<1>") && node.has_bytes("<3>"));
    node.restart(20, erasures(9, "q", 0, 9));
    assert_eq!(ids(&node.find("").jobs), [4]);
    node.remove_erased();
    assert!(!node.has_bytes("<1>"));
    node.write(Batch { start: Some(Start { after: point(90), forgotten_index: 50 }), ..batch(Vec::new(), 90) });
    assert_eq!((node.history.bytes(), node.find("").complete_since_ms), (0, point(90).at_ms));
}

#[test]
fn a_job_expires_a_day_after_its_end_however_long_it_has_waited() {
    let mut node = Node::new();
    node.run("q", 1..=1);
    node.write(batch(job("q", 2)[..1].to_vec(), 2));
    node.now_ms += 25 * HOUR_MS;
    assert_eq!(ids(&node.find("").jobs), [2]);
    assert_eq!(node.history.groups[0].upkeep(node.now_ms, 0), [("q".into(), 2)]);
    assert!(!node.has_bytes("<1>") && node.has_bytes("<2>"));
    node.write(batch(vec![event("q", 2, What::Missing)], 3));
    node.history.groups[0].upkeep(node.now_ms + 2 * HOUR_MS, 0);
    assert_eq!(node.history.bytes(), 0);
}

#[test]
fn a_flood_in_many_queues_pushes_out_only_its_own_history() {
    let mut node = Node::new();
    node.run("shop", 1..=200);
    (201..=300).for_each(|id| node.run(&format!("flood{id}"), id..=id));
    node.history.evict(256 * 1024, true);
    let of_shop = node.page(&Query { scope: Scope::one("shop"), ..query("<1>") }, true);
    assert!(ids(&of_shop.jobs) == [1] && of_shop.complete_since_ms < START_MS);
    assert!(node.files().len() <= 256 / 4 && node.find("").complete_since_ms > START_MS);
}

#[test]
fn a_file_that_was_deleted_while_the_node_was_stopped_leaves_a_gap() {
    let mut node = Node::new();
    node.run("q", 1..=9);
    node.history.groups[0].close();
    fs::remove_file(node.directory.path().join("history/0/1.jobs")).unwrap();
    node.restart(9, Vec::new());
    assert_eq!(node.find("").complete_since_ms, point(9).at_ms);
    assert!(node.history.groups[0].losses[0].what.contains("damaged or missing"));
}

#[test]
fn an_old_gap_still_counts_because_a_job_from_then_may_have_only_just_ended() {
    let mut node = Node::new();
    node.restart(30, Vec::new());
    node.now_ms += 100 * HOUR_MS;
    let part = node.history.groups[0].search(0, &query("4711"), node.now_ms).run(&query("4711"), &|| true);
    assert_eq!(part.gaps.len(), 1);
}

#[test]
fn a_replay_that_is_interrupted_before_an_erasure_does_not_bring_the_job_back() {
    let mut node = Node::new();
    let erasures = vec![erasure(5, "q", 2, 2)];
    node.run("q", 1..=3);
    node.write(Batch { erasures: erasures.clone(), ..batch(Vec::new(), 5) });
    node.history.groups[0].close();
    node.restart(1, Vec::new());
    node.run("q", 2..=3);
    node.write(Batch { start: Some(Start { after: point(9), forgotten_index: 0 }), erasures, ..batch(Vec::new(), 9) });
    assert_eq!(ids(&node.find("").jobs), [3, 1]);
    node.remove_erased();
    assert!(!node.has_bytes("<2>") && node.has_bytes("<3>"));
}

#[test]
fn an_erasure_that_no_file_has_yet_outlasts_a_restart() {
    let mut node = Node::new();
    node.run("q", 1..=3);
    node.write(Batch { erasures: vec![erasure(5, "q", 2, 2)], ..batch(Vec::new(), 5) });
    node.history.groups[0].close();
    node.restart(5, vec![erasure(5, "q", 2, 2)]);
    assert_eq!(ids(&node.find("").jobs), [3, 1]);
    node.remove_erased();
    assert!(!node.has_bytes("<2>"));
}

#[test]
fn a_thousand_erasures_write_each_file_once() {
    let written = || {
        let counters = fs::read_to_string("/proc/thread-self/io").ok()?;
        counters.lines().find_map(|line| line.strip_prefix("wchar: ")?.parse::<u64>().ok())
    };
    let mut node = Node::new();
    node.run("q", 1..=20_000);
    let (stored, before) = (node.history.bytes(), written());
    for number in 1..=1_000 {
        let (index, id) = (20_000 + number, 20 * number);
        node.write(Batch { erasures: vec![erasure(index, "q", id, id)], ..batch(Vec::new(), index) });
        node.history.groups[0].upkeep(START_MS, 0);
    }
    node.remove_erased();
    assert!(!node.has_bytes("<19980>") && node.has_bytes("<19981>"));
    // Only Linux counts what a thread writes.
    assert!(written().zip(before).is_none_or(|(after, before)| after - before < stored + stored / 10));
}

#[test]
fn an_erasure_of_a_prefix_leaves_other_queues_and_later_jobs() {
    let mut node = Node::new();
    (1..).zip(["shop.pay", "shop.mail#1", "shopping"]).for_each(|(id, queue)| node.run(queue, id..=id));
    let erasures = vec![Erasure { is_prefix: true, ..erasure(4, "shop.", 0, 4) }];
    node.write(Batch { erasures, ..batch(Vec::new(), 4) });
    node.run("shop.pay", 5..=5);
    node.remove_erased();
    assert_eq!(ids(&node.find("").jobs), [3, 5]);
    assert!(!node.has_bytes("<1>") && !node.has_bytes("<2>"));
}

#[test]
fn small_queues_that_fit_push_nothing_out() {
    let mut node = Node::new();
    (1..=200).for_each(|id| node.run(&format!("q{id}"), id..=id));
    node.history.evict(1 << 20, true);
    assert_eq!(node.page(&Query { count_max: 500, ..query("") }, true).jobs.len(), 200);
    assert_eq!(node.history.groups[0].losses, []);
}

#[test]
fn events_that_were_dropped_leave_a_gap_only_for_their_queue() {
    let mut node = Node::new();
    let mut both = batch([job("flood", 30), job("shop", 31)].concat(), 31);
    both.drop_events(&|queue| queue == "flood");
    node.write(both);
    let of = |queue| node.page(&Query { scope: Scope::one(queue), ..query("") }, true);
    assert!(ids(&of("shop").jobs) == [31] && of("shop").complete_since_ms < START_MS);
    assert_eq!(of("flood").complete_since_ms, point(30).at_ms);
}

#[test]
fn a_new_replica_copies_all_jobs_in_pages_and_none_twice() {
    let (mut old, mut new) = (Node::new(), Node::new());
    old.run("q", 1..=9_000);
    (9_001..=9_300).for_each(|id| old.run(&format!("small{id}"), id..=id));
    old.write(Batch { erasures: vec![erasure(9_301, "q", 17, 17)], ..batch(Vec::new(), 9_301) });
    new.restart(9_301, Vec::new());
    [&mut old, &mut new].into_iter().for_each(|node| node.run("q", 9_302..=9_310));
    let gaps = new.history.groups[0].gaps().to_vec();
    let mut sizes = Vec::new();
    for _ in 0..2 {
        let mut from = Some(Default::default());
        while let Some(next) = from {
            let copied =
                old.history.groups[0].page(&Wanted { gaps: gaps.clone(), from: next, ..Wanted::default() }).read();
            new.history.groups[0].add_copied(&copied.jobs).sync().unwrap();
            from = copied.next;
        }
        sizes.push(new.history.bytes());
    }
    new.history.groups[0].fill_gaps(&Lacks::default());
    let all = Query { count_max: 10_000, ..query("") };
    let (copy, original) = (new.page(&all, true), old.page(&all, true));
    assert!(copy.jobs == original.jobs && copy.jobs.len() == 9_308);
    assert_eq!((copy.complete_since_ms, sizes[1]), (original.complete_since_ms, sizes[0]));
    assert!(!new.has_bytes("<17>"));
}
