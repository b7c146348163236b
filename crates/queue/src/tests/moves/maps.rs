//! Maps: the order of their outcomes, their limit, and their end.

use serde_json::{Value, json};
use trine_protocol::limits::{STEPS_BYTES_MAX, VALUE_BYTES_MAX};

use super::steps::running;
use super::*;

/// A map of the job in `q` over the queue `items`, whose requests a test makes as a node would.
struct Map {
    parent: Receipt,
    open: OpenMap,
    id: u64,
}

impl Group {
    fn begin_map(&mut self, parent: Receipt, items: u32, change: impl FnOnce(&mut OpenMap)) -> Map {
        let begin = BeginCall::of_map(&MapJobs::new("q", parent, "all", "items", items));
        let Ok(Response::BeginCall(begun)) = self.call(begin) else { panic!() };
        let mut open = OpenMap::new("items", begun.step.unique, items);
        change(&mut open);
        Map { parent, id: self.open(&open).unwrap().id, open }
    }

    fn open(&mut self, open: &OpenMap) -> Result<MapOpened, ErrorCode> {
        let Response::OpenMap(opened) = self.call(open.clone()).map_err(|error| error.code)? else { panic!() };
        Ok(opened)
    }

    fn send_items(&mut self, map: &Map, places: impl IntoIterator<Item = u32>) -> EnqueuedBatch {
        let item = |place: u32| {
            let member = Some(Member { queue: "items".into(), id: map.id, place });
            BatchMessage {
                headers: Vec::from_iter(map.open.is_detached.then(|| Header::new(Header::DETACHED, "1"))),
                job: Some(BatchJob { member, ..BatchJob::default() }.into()),
                ..BatchMessage::new(place.to_string())
            }
        };
        let sent = self.call(EnqueueBatch::new("items", places.into_iter().map(item)));
        let Ok(Response::EnqueueBatch(sent)) = sent else { panic!() };
        sent
    }

    /// Sends all items, and suspends the parent.
    fn run_map(&mut self, parent: Receipt, items: u32, change: impl FnOnce(&mut OpenMap)) -> Map {
        let map = self.begin_map(parent, items, change);
        self.send_items(&map, 0..items);
        self.step(map.parent, "all", StepAction::Call(JobPlace { queue: "items".into(), id: map.id }));
        self.suspend(map.parent);
        map
    }

    fn finish_item(&mut self, receipt: Receipt, result: &str) {
        let finished = self.execute(FinishItems::new("items", [(receipt, result.to_owned())]).into());
        assert_eq!(finished, Ok(Response::FinishItems(ItemsFinished::default())));
    }

    /// The outcomes as the parent's next delivery gets them, and the number of their pages.
    fn outcomes(&mut self) -> (Vec<Value>, usize) {
        let receipt = self.take("q");
        let (steps, ..) = self.resume_all("q", receipt, "");
        let value_of = |name: &str| {
            serde_json::from_str::<Value>(&steps.iter().find(|step| step.name == name).unwrap().value).unwrap()
        };
        let result = value_of("all");
        let pages = result["pages"].as_array().unwrap().iter().map(|name| value_of(name.as_str().unwrap()));
        let lists = Vec::from_iter(pages.chain([result["outcomes"].clone()]));
        (lists.iter().flat_map(|list| list.as_array().unwrap().clone()).collect(), lists.len())
    }

    fn has_nothing_of_maps(&self) -> bool {
        self.state.engine.jobs.joins.len() == 0 && self.state.due_work().is_empty()
    }
}

#[test]
fn outcomes_keep_the_order_of_their_items_and_a_failure_keeps_its_place() {
    let (mut group, parent) = running();
    let map = group.run_map(parent, 4, |_| {});
    let [first, dead, cancelled, last] = [(); 4].map(|()| group.take("items"));
    group.finish_item(last, r#"{"n": 3}"#);
    group.cancel("items", cancelled.id);
    let reject = Nack { queue: "items".into(), receipt: dead, reason: "bad".into(), reject: true, ..Nack::default() };
    group.call(reject).unwrap();
    group.quiesce();
    assert_eq!(group.job("q", parent.id).state, JobState::Delayed);
    group
        .call(Ack {
            queue: "items".into(),
            which: AckWhich::Receipt { id: first.id, token: first.token },
            if_token: None,
        })
        .unwrap();

    // The outcomes are fixed before the parent has them.
    group.call(Redrive { queue: "items".into(), ..Redrive::default() }).unwrap();
    group.quiesce();
    let (outcomes, pages) = group.outcomes();
    assert_eq!((&outcomes[0], &outcomes[3], pages), (&json!([null]), &json!([{"n": 3}]), 1));
    assert!(outcomes[1].as_str().unwrap().contains("bad") && outcomes[2].as_str().unwrap().contains("cancelled"));
    assert!(group.has_nothing_of_maps() && group.state.engine.store.is_given_up(dead.id));
    assert_eq!(group.job("items", dead.id).state, JobState::Dead);
    assert_eq!(group.open(&map.open), Err(ErrorCode::NoSuchJob));
}

#[test]
fn a_later_delivery_sends_only_the_missing_items_and_may_not_change_their_number() {
    let (mut group, parent) = running();
    let map = group.begin_map(parent, 5, |_| {});
    group.send_items(&map, [0, 1, 3]);
    group.ack("items");
    assert_eq!(group.open(&map.open).map(|opened| (opened.id, opened.next)), Ok((map.id, 2)));
    assert_eq!(group.send_items(&map, 0..5).matched.len(), 3);
    assert_eq!(group.letters(["items"]), ["1324"]);
    assert_eq!(group.open(&OpenMap::new("items", &map.open.key, 6)), Err(ErrorCode::InvalidArgument));
}

#[test]
fn a_limit_holds_through_cancels_and_redrives() {
    let (mut group, parent) = running();
    group.run_map(parent, 6, |open| open.at_once = 2);
    assert_eq!(group.letters(["items"]), ["01"]);
    group.cancel("items", group.in_state("items", MessageState::Delayed)[0].id);
    group.quiesce();
    assert_eq!(group.letters(["items"]), ["01"]);
    group.nack("items", true);
    group.quiesce();
    group.call(Redrive { queue: "items".into(), ..Redrive::default() }).unwrap();
    group.quiesce();
    assert_eq!(group.letters(["items"]), ["13"]);
    for ready in ["03", "34", "45", "5", ""] {
        group.ack("items");
        group.quiesce();
        assert_eq!(group.letters(["items"]), [ready]);
    }
    assert_eq!(group.outcomes().0.iter().filter(|outcome| outcome.is_array()).count(), 5);
}

#[test]
fn large_outcomes_come_in_pages() {
    let (mut group, parent) = running();
    group.run_map(parent, 5, |_| {});
    let results = [100_000, 100_000, VALUE_BYTES_MAX - 2, 1, 200_000].map(|bytes| "x".repeat(bytes));
    for result in &results {
        let receipt = group.take("items");
        group.finish_item(receipt, &format!("\"{result}\""));
    }
    group.quiesce();
    assert!(group.outcomes() == (results.map(|result| json!([result])).to_vec(), 3));
    assert!(group.has_nothing_of_maps());
}

#[test]
fn outcomes_that_no_step_can_hold_end_the_parent_and_take_no_more_memory() {
    let large = format!("\"{}\"", "x".repeat(VALUE_BYTES_MAX - 2));
    for (items, result) in [(STEPS_BYTES_MAX / VALUE_BYTES_MAX + 2, large.as_str()), (1, "no JSON")] {
        let (mut group, parent) = running();
        group.run_map(parent, items as u32, |_| {});
        for _ in 0..items {
            let receipt = group.take("items");
            group.finish_item(receipt, result);
        }
        group.quiesce();
        let receipt = group.take("q");
        assert_eq!(group.try_step(receipt, "all", StepAction::Calling), Err(ErrorCode::TooLarge));
        assert!(group.has_nothing_of_maps());
    }
}

#[test]
fn a_cancel_ends_a_map_that_is_whole_or_half_sent() {
    for is_whole in [true, false] {
        let (mut group, parent) = running();
        let limit = |open: &mut OpenMap| open.at_once = 2;
        let map = if is_whole { group.run_map(parent, 4, limit) } else { group.begin_map(parent, 4, limit) };
        group.send_items(&map, 0..3);
        group.nack("items", true);
        group.cancel("q", parent.id);
        group.quiesce();
        assert!(group.state.is_empty() && group.has_nothing_of_maps(), "whole: {is_whole}");
        assert_eq!(group.send_items(&map, [3]).refused[0].error.code, ErrorCode::NoSuchJob);
        assert_eq!(group.open(&map.open), Err(ErrorCode::NoSuchJob));
    }
}

#[test]
fn a_detached_map_keeps_its_limit_after_the_cancel_of_its_parent() {
    let (mut group, parent) = running();
    group.run_map(parent, 3, |open| (open.at_once, open.is_detached) = (1, true));
    assert_eq!(group.stops("q", parent.id), 0);
    group.cancel("q", parent.id);
    for ready in ["0", "1", "2"] {
        group.quiesce();
        assert_eq!(group.letters(["items"]), [ready]);
        group.ack("items");
    }
    group.quiesce();
    assert!(group.has_nothing_of_maps());
}

#[test]
fn the_list_of_a_wide_map_has_the_failed_and_the_running_jobs_first() {
    let (mut group, parent) = running();
    let map = group.run_map(parent, 200, |_| {});
    group.ack("items");
    group.take("items");
    group.nack("items", true);
    let list = |queue, id| {
        let mut show = ShowChildren::new(queue, vec![id]);
        show.lists = true;
        group.state.show_children(group.now(), &show).unwrap().children
    };
    let [of_parent] = &list("q", parent.id)[..] else { panic!() };
    let counts = JoinLine { members: 200, sent: 200, unfinished: 198, dead: 1, done: 1 };
    assert_eq!((&*of_parent.step, of_parent.is_map, of_parent.children), ("all", true, counts));
    let items = Vec::from_iter(list("items", map.id).into_iter().map(|child| (child.place.unwrap(), child.state)));
    assert_eq!(items[..3], [(2, JobState::Dead), (1, JobState::Running), (3, JobState::Waiting)]);
    assert_eq!((items.len(), group.stops("q", parent.id)), (100, 199));
}

#[test]
fn a_late_acknowledgement_finishes_an_item_that_is_dead_or_waits_for_its_turn_again() {
    for is_redriven in [false, true] {
        let (mut group, parent) = running();
        group.run_map(parent, 3, |open| open.at_once = 1);
        let dead = group.take("items");
        group.call(Nack { queue: "items".into(), receipt: dead, reject: true, ..Nack::default() }).unwrap();
        group.quiesce();
        if is_redriven {
            group.call(Redrive { queue: "items".into(), ..Redrive::default() }).unwrap();
        }
        let which = AckWhich::Receipt { id: dead.id, token: Receipt::ANY_TOKEN };
        group.call(Ack { queue: "items".into(), which, if_token: None }).unwrap();
        for _ in 0..2 {
            group.ack("items");
            group.quiesce();
        }
        assert_eq!(group.outcomes().0, vec![json!([null]); 3]);
    }
}

#[test]
fn a_dead_item_leaves_its_map_for_the_dead_letter_queue() {
    let (mut group, parent) = running();
    group.declare("dead", Policy::default());
    group.declare("items", Policy { messages_max: 1, ..Policy::default() });
    group.call(Amend::new("items", vec![Setting::DeadTo("dead".into())])).unwrap();
    let map = group.begin_map(parent, 2, |_| {});
    assert_eq!(group.send_items(&map, 0..2).refused.len(), 1);
    group.nack("items", true);
    group.quiesce();
    assert_eq!(group.letters(["items", "dead"]), ["", "0"]);

    assert_eq!(group.send_items(&map, [1]).refused, []);
    group.step(parent, "all", StepAction::Call(JobPlace { queue: "items".into(), id: map.id }));
    group.suspend(parent);
    group.ack("items");
    group.quiesce();
    let (outcomes, _) = group.outcomes();
    assert!(outcomes[0].as_str().unwrap().contains("declined") && outcomes[1] == json!([null]), "{outcomes:?}");
}

#[test]
fn a_map_opens_only_if_all_its_items_have_room_and_leaves_some_for_theirs() {
    let (mut group, parent) = running();
    let first = group.begin_map(parent, 100_000, |_| {});
    let other = |number: u32, items| OpenMap::new("items", format!("step:watched:{number:032}"), items);
    let opened = Vec::from_iter((0..9).map(|number| group.open(&other(number, 100_000)).is_ok()));
    assert_eq!(opened, [true, true, true, true, true, true, true, true, false]);
    assert!(group.open(&other(10, 50_000)).is_ok());
    assert_eq!(group.send_items(&first, 0..2).refused, []);

    group.cancel("q", parent.id);
    group.quiesce();
    assert!(group.open(&other(11, 75_000)).is_ok());
}

#[test]
fn an_item_has_the_keys_that_follow_from_its_map() {
    let keys_of_items = |earlier_jobs: &str, prefix: &str| {
        let mut group = Group::default();
        group.send("other", earlier_jobs);
        let open = OpenMap::new("items", format!("{prefix}watched:{:032}", 7), 2);
        let map = Map { parent: Receipt::default(), id: group.open(&open).unwrap().id, open };
        group.send_items(&map, 0..2);
        [(); 2].map(|()| {
            let job = Submit::new(Enqueue { queue: "other".into(), ..Enqueue::default() });
            let call = CallJob::new("items", group.take("items"), "call", job);
            let Ok(Response::BeginCall(begun)) = group.call(BeginCall::new(&call, false)) else { panic!() };
            begun.step.unique
        })
    };
    let hash = |key: &String| key.rsplit('/').next().unwrap().to_owned();
    let (first, again) = (keys_of_items("a", "step:"), keys_of_items("ab", "step:under-key:"));
    assert!(hash(&first[0]) == hash(&again[0]) && hash(&first[0]) != hash(&first[1]), "{first:?} {again:?}");
    assert!(!first[0].starts_with("step:under-key:") && again[0].starts_with("step:under-key:"));
}

#[test]
fn a_map_goes_on_although_its_dead_items_fill_their_queue() {
    let (mut group, parent) = running();
    group.declare("items", Policy { messages_max: 2, ..Policy::default() });
    let map = group.begin_map(parent, 9, |_| {});
    for sent in ["01", "0123", "012345"] {
        group.send_items(&map, 0..9);
        assert_eq!(group.letters(["items"]), [sent]);
        group.nack("items", true);
        group.nack("items", true);
    }
}
