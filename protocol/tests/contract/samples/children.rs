//! Samples of the commands for the children of a job, and for the publishing of its end.

use trine_protocol::queue::*;
use trine_protocol::{Request, Response};

use super::answers;

const RECEIPT: Receipt = Receipt { id: 41, token: 45 };

fn map() -> MapJobs {
    let mut map = MapJobs::new("mail", RECEIPT, "all", "pages", 300);
    (map.from, map.messages, map.at_once) = (256, vec![BatchMessage::new("{}")], 8);
    map
}

fn search(lineage: Lineage) -> SearchJobs {
    let mut filter = JobFilter::default();
    filter.lineage = Some(lineage);
    SearchJobs::new(filter, 20)
}

fn children() -> ChildrenShown {
    let mut child = Child::default();
    (child.queue, child.id, child.step, child.is_map) = ("pages".into(), 44, "all".into(), true);
    (child.state, child.children) =
        (JobState::Running, JoinLine { members: 3, sent: 3, unfinished: 2, dead: 1, done: 0 });
    let mut parent = Child::default();
    (parent.queue, parent.id, parent.task, parent.age_ms) = ("mail".into(), 41, "report".into(), 1_500);
    let mut shown = ChildrenShown::default();
    (shown.jobs, shown.children, shown.stops) = (vec![parent], vec![child], 3);
    shown.uncounted = vec![JobPlace { queue: "print".into(), id: 9 }];
    shown
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let mut show = ShowChildren::new("mail", vec![41]);
    (show.lists, show.counts) = (true, true);
    let events = vec![Setting::EventsTo("ends".into()), Setting::Events(vec![JobEnd::Dead])];
    vec![
        ("map jobs", map().into()),
        ("begin call, of a map", BeginCall::of_map(&map()).into()),
        ("open map", OpenMap::new("pages", "step:watched:9f", 300).into()),
        ("finish items", FinishItems::new("pages", [(RECEIPT, "49".to_owned())]).into()),
        ("show children", show.into()),
        ("search jobs, the roots", search(Lineage::Roots).into()),
        ("search jobs, of a parent", search(Lineage::ChildrenOf(JobPlace { queue: "mail".into(), id: 41 })).into()),
        ("amend, with events", Amend::new("mail", events).into()),
    ]
}

answers! {
    let step = StepLine { name: "all".into(), kind: StepKind::Call, unique: "step:watched:9f".into(), ..StepLine::default() };
    [
        ("answer to map jobs", Response::MapJobs(JobsMapped::new(step, Some(257)))),
        ("answer to open map", Response::OpenMap(MapOpened { id: 44, next: 256, idle_ms: 30 })),
        ("answer to finish items", Response::FinishItems(ItemsFinished::default())),
        ("answer to show children", Response::ShowChildren(children())),
    ]
}
