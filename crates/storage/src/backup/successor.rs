//! The cluster that a restore makes of a backup: its id, its history, and where its log and its tokens begin.
//!
//! A restore does not know which other clusters came from the same file, or from later ones. A counter in the backup
//! therefore cannot keep tokens growing, and the clock does:
//!
//! ```text
//!   token:   GENERATION_MIN | floor + index          the index begins at the time of the restore,
//!              16 bits           48 bits             and the floor adds the time until the first start
//! ```
//!
//! # Invariants
//! - All but the refusal of a clock depends on the backup and the [`Wishes`] alone, so nodes that are restored one by
//!   one agree. If they would not, their cluster ids differ too.
//! - Every token is greater than those in the backup, whatever the clock says.
//!
//! # Caveats
//! - Tokens are above those of another restored cluster if the clocks are right, and if that cluster wrote under 32,000
//!   entries a second to a group on average.
//! - A batch uses an id for each of its messages, so ids may repeat if the other cluster took more messages than that.
//!   A receipt does not, because it has a token too. Neither does an id of SQS, which has a seed.

use sha2::{Digest, Sha256};
use trine_primitives::ids::Index;
use trine_primitives::record::{self, Change};
use trine_raft::SnapshotMeta;
use trine_replica::ancestry::{Ancestor, Ancestry};
use trine_replica::machine::ROSTER_KEY;
use trine_replica::{Roster, position_of};

use super::cleanse::{self, Survey};
use super::{GroupEnd, RestoreId, Verified};

/// The top bits of a restored cluster's tokens. Versions before 0.3.0 counted their restores there, so this is above
/// fifteen of those in a row. Tokens stay below 2^53, which every JSON reader takes exactly.
const GENERATION_MIN: u64 = 16;
/// The bits of a token below the generation.
const NUMBER_BITS: u32 = 48;
/// The highest index at which a log begins, which leaves half of the numbers to the cluster.
const FIRST_INDEX_MAX: Index = 1 << 47;
/// By how much the clocks of two machines may differ before one of them counts as wrong.
const SKEW_MS_MAX: u64 = 300_000;

/// What the operator has said about a restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct Wishes {
    /// None if several nodes are restored without an id.
    pub id: Option<RestoreId>,
    /// The highest token that any earlier cluster has granted.
    pub above_token: Option<u64>,
}

/// The new cluster, without its nodes.
#[derive(Clone, Debug)]
pub struct Successor {
    /// Its id.
    pub cluster_id: u64,
    /// Its past.
    pub history: Ancestry,
    /// The level at which the old cluster was created, which decides what its history of jobs keeps by default.
    pub founded_at: Option<u32>,
    generation: u16,
    first_index: Index,
}

impl Successor {
    /// Plans the cluster that follows the one with the list of nodes `old`. With `now_ms`, this machine's clock is
    /// checked, unless the operator has named a token.
    ///
    /// # Errors
    /// One line with the way out, if the new tokens might be lower than earlier ones.
    pub fn new(
        (backup, surveys): (&Verified, &[Survey]),
        old: &Roster,
        Wishes { id, above_token }: Wishes,
        now_ms: Option<u64>,
    ) -> Result<Self, String> {
        let groups = || backup.groups.iter().zip(surveys);
        let last_token = |(end, survey): (&GroupEnd, &Survey)| {
            (u64::from(survey.generation) << NUMBER_BITS).saturating_add(survey.token_floor).saturating_add(end.index)
        };
        let last_token = groups().map(last_token).max().unwrap_or(0);
        let lowest = last_token.max(above_token.unwrap_or(0)).max(GENERATION_MIN << NUMBER_BITS);
        let (generation, number) = match (lowest >> NUMBER_BITS, lowest & ((1 << NUMBER_BITS) - 1)) {
            (generation, FIRST_INDEX_MAX..) => (generation + 1, 0),
            parts => parts,
        };
        let generation = u16::try_from(generation).map_err(|_| format!("no tokens are left above {lowest}"))?;
        let position = id.map_or_else(|| position_of(backup.header.begun_ms), RestoreId::position);
        let used = groups().map(|(end, _)| end.index).fold(number, u64::max);
        if let Some(now_ms) = now_ms.filter(|_| above_token.is_none()) {
            check_clock(now_ms, backup.header.begun_ms, position, used).map_err(|what| {
                format!(
                    "the clock of this machine is behind {what}, so fencing tokens could fall. Set the clock. If it is \
                     right, add --above-token with the highest token that clients may hold; the last in the backup is \
                     {last_token}"
                )
            })?;
        }
        let first_index = position.max(used);

        let cluster_id = backup.header.cluster_id;
        let restores = if old.is_restored() { old.history.restores } else { backup.summary.generation };
        let mut history = Ancestry {
            wants_replicas: old.wants_replicas(),
            restores: restores.saturating_add(1),
            ancestors: old.history.ancestors.clone(),
        };
        let last_ids = surveys.iter().map(|survey| first_index.saturating_add(survey.id_offset)).collect();
        history.add(Ancestor { cluster_id, seed: old.seed(cluster_id), last_ids });

        let choices = record::encode(&(id, generation, first_index));
        let hash = Sha256::new().chain_update(b"trine restore\0").chain_update(backup.digest).chain_update(choices);
        let cluster_id = hash.finalize().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)).max(1);
        let founded_at = old.raised.as_ref().and_then(|raised| raised.founded_at);
        Ok(Self { cluster_id, history, founded_at, generation, first_index })
    }

    /// Where the log of a group begins. Its founders are the voters.
    pub fn meta(&self, end: &GroupEnd) -> SnapshotMeta {
        let GroupEnd { term, stamp_ms: log_ms, wall_ms, .. } = *end;
        SnapshotMeta { index: self.first_index, term, log_ms, elapsed_ms: wall_ms, membership: None }
    }

    /// The records that a group gets besides those of the backup. With the first list of nodes among them, a backup of
    /// nodes that never ran has the history too.
    pub fn records(&self, group: u32, roster: &Roster) -> Vec<Change> {
        let roster = (group == 0).then(|| Change { key: ROSTER_KEY.to_vec(), value: Some(record::encode(roster)) });
        [cleanse::generation(self.generation)].into_iter().chain(roster).collect()
    }
}

/// Names what the clock is behind of, if anything.
fn check_clock(now_ms: u64, begun_ms: u64, of_restore: Index, of_tokens: Index) -> Result<(), &'static str> {
    let latest_ms = now_ms.saturating_add(SKEW_MS_MAX);
    if begun_ms > latest_ms {
        Err("the time of the backup")
    } else if of_restore > position_of(latest_ms) {
        Err("the time in --restore-id")
    } else if of_tokens >= position_of(now_ms) {
        Err("the tokens of the old cluster")
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use trine_replica::roster::Raised;

    use super::super::{Header, Summary};
    use super::*;

    const NOW_MS: u64 = 1_790_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    /// The last token before those of a restore at `now_ms`, from a backup at [`NOW_MS`] of this one group.
    fn restore(source: (u16, u64, Index), now_ms: u64, above_token: Option<u64>) -> Result<u64, String> {
        let (generation, token_floor, index) = source;
        let (voters, learners) = (Vec::new(), Vec::new());
        let groups = vec![GroupEnd {
            group: 0,
            index,
            term: 1,
            stamp_ms: 0,
            wall_ms: 0,
            voters,
            learners,
            records: 0,
            bytes: 0,
        }];
        let mut survey = Survey::default();
        (survey.generation, survey.token_floor, survey.id_offset) = (generation, token_floor, 7);
        let surveys = [survey];
        let summary = Summary::of(&groups, &surveys, Vec::new(), Vec::new());
        let header = Header::new(1, 1, NOW_MS, Raised { level: 3, version: String::new(), founded_at: None });
        let backup = Verified { header, groups, summary, bytes: 0, digest: [0; 32] };
        let wishes = Wishes { id: Some(RestoreId::new(now_ms, 5)), above_token };
        let new = Successor::new((&backup, &surveys), &Roster::default(), wishes, Some(now_ms))?;
        assert_eq!(new.history.ancestors, [Ancestor { cluster_id: 1, seed: 1, last_ids: vec![new.first_index + 7] }]);
        assert_eq!(new.history.restores, generation + 1);
        Ok((u64::from(new.generation) << NUMBER_BITS) + new.first_index)
    }

    #[test]
    fn a_later_restore_has_greater_tokens_whichever_backup_it_reads() {
        let position = position_of(NOW_MS - HOUR_MS);
        let sources = [(16, 9, position), (0, 0, 5), (15, position, position), (0, position, 5), (1, 0, position)];
        let tokens = sources.iter().zip(1..).map(|(source, ms)| restore(*source, NOW_MS + ms, None).unwrap());
        let tokens = Vec::from_iter(tokens);
        assert!(tokens.is_sorted_by(|one, next| one < next) && tokens[4] < 1 << 53, "{tokens:?}");
    }

    #[test]
    fn a_clock_that_is_behind_is_refused_unless_a_token_is_named() {
        assert!(restore((0, 0, 5), NOW_MS - HOUR_MS, None).unwrap_err().contains("the time of the backup"));
        let ahead = position_of(NOW_MS + HOUR_MS);
        assert!(restore((16, ahead, 5), NOW_MS, None).unwrap_err().contains("the tokens of the old cluster"));
        assert!(restore((1, 0, ahead), NOW_MS, None).unwrap_err().contains("the tokens of the old cluster"));
        assert_eq!(restore((16, ahead, 5), NOW_MS, Some(0)), Ok((16 << 48) + ahead + 5));
        for token in [(20 << 48) + ahead, (21 << 48) - 1] {
            assert!(restore((0, 0, 5), 0, Some(token)).unwrap() >= token);
        }
        assert!(restore((0, 0, 5), NOW_MS, Some(u64::MAX)).unwrap_err().contains("no tokens are left"));
    }
}
