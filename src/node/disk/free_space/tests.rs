use trine_replica::effect::Input;

use super::*;

fn shortage(free: u64) -> Shortage {
    Shortage { what: "the disk of /data".into(), size: 1_000, free, reserve: 100 }
}

fn space() -> (FreeSpace, Arc<Inbox>) {
    let inbox = Arc::new(Inbox::default());
    (FreeSpace::new(NodeId::numbered(1), vec![Arc::clone(&inbox)]), inbox)
}

/// The nodes that were reported to the replica as short since the last call.
fn told(inbox: &Inbox) -> Option<Vec<String>> {
    let mut inputs = Vec::new();
    inbox.take(1, &mut inputs);
    match inputs.pop()? {
        Input::Shortages(short) => Some(short.keys().map(ToString::to_string).collect()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn room_is_short_below_the_reserve_until_a_quarter_more_is_free() {
    let lasts =
        |free, lasts| Measured { what: String::new(), size: 1_000, free, reserve: 100 }.shortage(lasts).is_some();
    assert_eq!([99, 100, 124, 125].map(|free| lasts(free, false)), [true, false, false, false]);
    assert_eq!([99, 100, 124, 125].map(|free| lasts(free, true)), [true, true, true, false]);
}

#[test]
fn replicas_hear_of_each_change_and_a_silent_node_is_forgotten() {
    let (space, inbox) = space();
    let other = NodeId::numbered(2);
    space.hear(other, &[]);
    assert_eq!(told(&inbox), None, "nothing has changed");
    space.hear(other, &record::encode(&shortage(5)));
    assert_eq!(told(&inbox), Some(vec!["node2".to_owned()]));
    space.measured(Some(shortage(7)));
    assert_eq!(told(&inbox), Some(vec!["node1".to_owned(), "node2".to_owned()]));
    assert_eq!(record::decode::<Shortage>(&[], &space.news().borrow()), Ok(shortage(7)));
    space.expire(clock::mono_us() + REPORT_US_MAX + 1);
    assert_eq!(told(&inbox), Some(vec!["node1".to_owned()]), "a node knows its own room");
    space.measured(None);
    assert_eq!((told(&inbox), space.news().borrow().len()), (Some(Vec::new()), 0));
    space.hear(other, b"no shortage at all");
    space.hear(other, &vec![0xc1; NEWS_BYTES_MAX + 1]);
    assert_eq!(told(&inbox), None, "what cannot be read says nothing");
}

#[test]
fn a_directory_has_a_disk_and_one_that_is_missing_has_none() {
    let folder = tempfile::tempdir().unwrap();
    let measured = disk(folder.path(), 7).expect("it is on a disk");
    assert!(measured.size >= measured.free && measured.reserve == 7);
    assert_eq!(disk(&folder.path().join("missing"), 7), None);
}
