//! Power cuts at the steps of `trine backup`, `trine restore` and `trine recover`, and after each has succeeded.

use std::path::Path;

use trine_testkit::ports::CLIENT;
use trine_testkit::turn::Turn;

use crate::torture::disk::{Cut, Disk, Machine as _, Manner};
use crate::torture::ledger::Broken;
use crate::torture::life::Life;
use crate::torture::node::Node;
use crate::torture::random::Random;
use crate::torture::seed;

/// The quick tests cut a command that opens a data directory at one of so many steps.
const STRIDE: u64 = 23;

/// Runs a command on the disk, lets it die at a step, and cuts the power. Returns whether the command has succeeded
/// before that step; then the cut takes everything that is not synced. Step 0 never comes.
async fn cut_at(step: u64, arguments: &[String], disk: &mut Disk, random: &mut Random) -> bool {
    let ended = Node::start(arguments, &disk.environment(&Manner::DeadlyAt(step))).ends().await;
    assert!(ended.is_success() || ended.is_kill(), "{arguments:?}, step {step}: {ended}");
    disk.cut(if ended.is_success() { Cut::All } else { Cut::Some }, random);
    ended.is_success()
}

fn command(words: &[&str], path: &Path) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).chain([path.display().to_string()]).collect()
}

async fn succeeds(arguments: &[String]) -> Result<(), Broken> {
    let ended = Node::start(arguments, &[]).ends().await;
    if ended.is_success() { Ok(()) } else { Err(format!("{arguments:?}: {ended}")) }
}

/// A node whose power was cut after it had acknowledged operations.
async fn used(random: &mut Random) -> Life {
    let mut life = Life::new(3);
    while life.ledger.lock().messages.waiting() == 0 {
        life.kill_under_load(&Manner::Good, random).await.unwrap();
    }
    life.cut(Cut::Some, random);
    life
}

/// The command that backs up the stopped node.
fn backup_of(life: &Life, file: &Path) -> Vec<String> {
    command(&["backup", &format!("--data-dir={}", life.disk.data().display())], file)
}

fn holds(life: Life, step: u64, checked: Result<(), Broken>) {
    if let Err(broken) = life.end(checked) {
        panic!("after a cut at step {step}: {broken}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_in_a_backup_leaves_a_whole_file_or_the_one_before() {
    let _turn = Turn::busy();
    let mut random = seed();
    let mut life = used(&mut random).await;
    let mut node = life.node(&Manner::Good);
    node.listens().await.unwrap();
    let endpoints = format!("--endpoints={}", life.setup.address(CLIENT, 0));
    for (flag, name) in [("--compress", "new.bak"), ("--force", "replaced.bak"), ("--keep=1", "series")] {
        for step in 1.. {
            let mut disk = Disk::new();
            let target = disk.root().join(name);
            let backup = command(&["backup", &endpoints, "--deadline=60s", flag], &target);
            let has_one_before = flag != "--compress";
            assert!(!has_one_before || cut_at(0, &backup, &mut disk, &mut random).await);
            let is_done = cut_at(step, &backup, &mut disk, &mut random).await;
            if is_done || has_one_before || target.exists() {
                assert_eq!(succeeds(&command(&["backup", "--verify"], &target)).await, Ok(()), "step {step}");
            }
            if is_done {
                assert!(step > 3, "{flag}: a backup creates, syncs and renames a file");
                break;
            }
        }
    }
}

async fn cut_backups_of_a_stopped_node(stride: u64) {
    let mut random = seed();
    let mut life = used(&mut random).await;
    let mut step = 1;
    loop {
        let backup = backup_of(&life, &life.disk.root().join(format!("{step}.bak")));
        if cut_at(step, &backup, &mut life.disk, &mut random).await {
            break;
        }
        step += stride;
    }
    assert!(step > 1, "no cut fell into the backup");
    let checked = life.check().await;
    holds(life, step, checked);
}

async fn cut_restores(stride: u64) {
    let mut random = seed();
    let mut source = used(&mut random).await;
    let file = source.disk.root().join("source.bak");
    assert!(cut_at(0, &backup_of(&source, &file), &mut source.disk, &mut random).await);
    let mut refusals = 0;
    for step in (1 + random.below(stride)..).step_by(usize::try_from(stride).expect("a short stride")) {
        let mut life = Life::new(3);
        life.setup.bootstraps = false;
        life.ledger = source.ledger.copy();
        let restore = [command(&["restore"], &file), life.setup.naming(0, &life.disk.data())].concat();
        let is_done = cut_at(step, &restore, &mut life.disk, &mut random).await;
        let mut node = life.node(&Manner::Good);
        match node.listens().await {
            Err(ended) if ended.is_refusal() && !is_done => refusals += 1,
            _ => {
                let _ = node.kill().await;
                let checked = life.check().await;
                holds(life, step, checked);
            }
        }
        if is_done {
            break;
        }
    }
    assert!(refusals > 0, "no cut fell into the restore");
}

async fn cut_recoveries(stride: u64) {
    let mut random = seed();
    let mut unfinished = 0;
    for step in (1 + random.below(stride)..).step_by(usize::try_from(stride).expect("a short stride")) {
        let mut life = used(&mut random).await;
        life.setup.bootstraps = false;
        let recover = command(&["recover", "--accept-loss", "--data-dir"], &life.disk.data());
        let is_done = cut_at(step, &recover, &mut life.disk, &mut random).await;
        // Otherwise the node has the old data or the new, and starts.
        if !is_done && life.disk.data().join("recovering").exists() {
            unfinished += 1;
            assert!(cut_at(0, &recover, &mut life.disk, &mut random).await);
        }
        let checked = life.check().await;
        holds(life, step, checked);
        if is_done {
            break;
        }
    }
    assert!(unfinished > 0, "no cut fell into the recovery");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_in_the_backup_of_a_stopped_node_takes_nothing_from_it() {
    let _turn = Turn::busy();
    cut_backups_of_a_stopped_node(STRIDE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_cut_in_a_restore_a_node_has_everything_or_does_not_start() {
    let _turn = Turn::busy();
    cut_restores(STRIDE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_goes_on_after_a_cut() {
    let _turn = Turn::busy();
    cut_recoveries(STRIDE).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: cuts at each step"]
async fn a_backup_a_restore_and_a_recovery_may_be_cut_at_each_step() {
    let _turn = Turn::busy();
    cut_backups_of_a_stopped_node(1).await;
    cut_restores(1).await;
    cut_recoveries(1).await;
}
