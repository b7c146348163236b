//! The part of a step that no client sees. Records store it, and it travels with a job that moves.

use serde::{Deserialize, Serialize, Serializer};
use trine_protocol::queue::{JobPlace, LargeValue};

/// What a step has from feature level 5.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub(crate) struct StepDetails {
    /// How often its function has failed, and the token of the last delivery in which it has.
    pub(crate) failures: u32,
    pub(crate) failed_by: u64,
    pub(crate) failure: Failure,
    /// The job has gone on without this step, or has yet to reach it, so its deliveries do not wait for it.
    pub(crate) is_ignored: bool,
    /// See [`trine_protocol::queue::StepEntry::abandoned`].
    pub(crate) is_abandoned: bool,
    /// The called job has failed after a worker last took this step.
    pub(crate) is_failure_unseen: bool,
    /// The unique key of the called job, while the cluster watches that job.
    pub(crate) watched_key: String,
    /// The last generation of the cluster in which that job is known to have existed. A restore begins a new one.
    pub(crate) seen_in: u16,
    /// Several deliveries have set out to send that job. One whose worker has stalled may still do so, at any time.
    pub(crate) may_be_resent: bool,
    /// Its result, if that is on disk. From feature level 7.
    #[serde(default)]
    pub(crate) large: Option<LargeValue>,
    #[serde(default)]
    pub(crate) call: CallDetails,
}

/// Leaves out the last fields while they have their defaults, so that an older replica writes the same record.
impl Serialize for StepDetails {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeTuple;

        let has_call = self.call != CallDetails::default();
        let has_large = has_call || self.large.is_some();
        let mut fields = serializer.serialize_tuple(9 + usize::from(has_large) + usize::from(has_call))?;
        fields.serialize_element(&self.failures)?;
        fields.serialize_element(&self.failed_by)?;
        fields.serialize_element(&self.failure)?;
        fields.serialize_element(&self.is_ignored)?;
        fields.serialize_element(&self.is_abandoned)?;
        fields.serialize_element(&self.is_failure_unseen)?;
        fields.serialize_element(&self.watched_key)?;
        fields.serialize_element(&self.seen_in)?;
        fields.serialize_element(&self.may_be_resent)?;
        if has_large {
            fields.serialize_element(&self.large)?;
        }
        if has_call {
            fields.serialize_element(&self.call)?;
        }
        fields.end()
    }
}

/// What a call has from feature level 7.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallDetails {
    /// The queue to which a node may be sending its job; empty once the step has that job.
    pub(crate) target: String,
    /// It waits for a map instead of a job.
    pub(crate) is_map: bool,
    /// The position of the first outcome of that map which the caller does not have yet.
    pub(crate) next_place: u32,
    /// That map, while it waits for room for its jobs.
    pub(crate) opened: Option<JobPlace>,
}

/// What becomes of a step's failure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    /// There is none, or a redrive undoes it.
    #[default]
    Open,
    /// The function has no limit on its attempts, so the next delivery undoes it.
    Unlimited,
    /// The called job is gone, so a redrive sends it again.
    Lost,
    /// The job wants to go on, and waits until the called job is marked as given up.
    GivingUp,
    /// The job has gone on, so nothing undoes it.
    Handled,
    /// The called job is done, but its result cannot be stored. The task must not take that for a failure of that job.
    TooLarge,
}

impl StepDetails {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
