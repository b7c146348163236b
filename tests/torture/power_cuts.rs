//! Power cuts at any moment, and on a disk that ignores syncs.

use crate::torture::disk::{Cut, Manner};
use crate::torture::life::Life;
use crate::torture::random::Random;
use crate::torture::report::Report;

/// Cuts of one data directory; then everything is checked, and the next one begins.
const CUTS_PER_LIFE: u64 = 12;
/// Kills during a start, in percent.
const START_PERCENT: u64 = 25;
/// The same before the first cut of a directory.
const FIRST_START_PERCENT: u64 = 50;
/// Kills that no power cut follows, in percent: the next start reads data that may be in the page cache only.
const KILL_ONLY_PERCENT: u64 = 30;

/// Starts the node and cuts the power, `cuts` times. Then checks everything.
async fn live(life: &mut Life, cuts: u64, manner: &Manner, random: &Random) -> Result<(), String> {
    for cut in 0..cuts {
        let mut random = random.part(cut);
        let mut again = true;
        while again {
            match random.chance(if cut == 0 { FIRST_START_PERCENT } else { START_PERCENT }) {
                true => life.kill_at_start(manner, &mut random).await?,
                false => life.kill_under_load(manner, &mut random).await?,
            }
            again = random.chance(KILL_ONLY_PERCENT);
        }
        life.cut(Cut::Some, &mut random);
    }
    life.check().await
}

/// Cuts the power `cuts` times. An error says which promise was broken.
pub(crate) async fn run(cuts: u64, random: &Random) -> Result<Report, String> {
    let mut total = Report::default();
    let mut number = 0;
    while total.cuts < cuts {
        // A single group has its checkpoints three times as often.
        let mut life = Life::new(if number % 3 == 2 { 1 } else { 3 });
        let left = cuts - total.cuts;
        let lived = live(&mut life, left.min(CUTS_PER_LIFE), &Manner::Good, &random.part(number)).await;
        let lived = lived.map_err(|broken| format!("life {number}, after {} cuts: {broken}", life.report.cuts));
        total.add(life.end(lived)?);
        number += 1;
    }
    Ok(total)
}

/// Kills a node at each step of its first start, or at every `stride`th one. The next node on that directory, with and
/// without a power cut in between, acknowledges operations; then a cut takes everything that was not synced.
pub(crate) async fn run_first_starts(stride: u64, random: &Random) -> Result<Report, String> {
    let mut total = Report::default();
    let mut random = random.part(0);
    let mut step = 1 + random.below(stride);
    loop {
        let mut dies = false;
        for cut_in_between in [false, true] {
            let mut life = Life::new(3);
            let lived = end_a_first_start(&mut life, step, cut_in_between, &mut random).await;
            let case = format!("a first start that ended at step {step}, cut in between: {cut_in_between}");
            dies = matches!(lived, Ok(true));
            let lived = lived.map(drop).map_err(|broken| format!("{case}: {broken}"));
            total.add(life.end(lived)?);
        }
        if !dies {
            return Ok(total);
        }
        step += stride;
    }
}

/// False if the start has no such step.
async fn end_a_first_start(
    life: &mut Life,
    step: u64,
    cut_in_between: bool,
    random: &mut Random,
) -> Result<bool, String> {
    if !life.die_at_start(step).await? {
        return Ok(false);
    }
    if cut_in_between {
        life.cut(Cut::Some, random);
    }
    life.kill_under_load(&Manner::Good, random).await?;
    life.cut(Cut::All, random);
    life.check().await?;
    Ok(true)
}

/// Runs nodes on a disk that ignores `fdatasync` until an acknowledged operation is lost. Returns what was lost.
pub(crate) async fn run_deaf(lives: u64, random: &Random) -> Option<String> {
    for number in 0..lives {
        let mut life = Life::new(3);
        // The disk is good during the first start: a node refuses a directory that was never complete, and nothing
        // would be lost.
        assert_eq!(life.check().await, Ok(()), "a start on a good disk");
        let deaf = Manner::Deaf("fdatasync");
        // On this disk a node may also notice the loss, and refuse to start.
        if let Err(broken) = live(&mut life, CUTS_PER_LIFE, &deaf, &random.part(number)).await
            && !broken.contains("ended by itself")
        {
            return Some(broken);
        }
    }
    None
}
