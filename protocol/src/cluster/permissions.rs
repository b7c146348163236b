//! Lets a program find out at its start which permissions it lacks, before a job fails for one.

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::limits::{KEY_BYTES_MAX, LIST_MAX};
use crate::spec::specs;
use crate::validate::{at_most, count};

/// Bytes of a permission: the longest name, and its actions.
const LINE_BYTES_MAX: usize = KEY_BYTES_MAX + 64;

/// Compares permissions with those that the asked node's access file gives the client. Each is written as in that file,
/// such as `queue:take pay`, but a star before the end is a part of the name.
///
/// Errors: `InvalidArgument` for a line that is no permission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckPermissions {
    /// Permissions without which some work stays undone. Each missing one is recorded as a refusal.
    #[serde(default)]
    pub needs: Vec<String>,
    /// Permissions that the client can do without. These are not recorded.
    #[serde(default)]
    pub wants: Vec<String>,
}

/// Answer to [`CheckPermissions`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PermissionsChecked {
    /// The client's name in the access file; empty if the node authenticates nobody.
    pub identity: String,
    /// The lines of both lists for which the node would refuse a request.
    pub missing: Vec<String>,
    /// Sentences for the client's log, such as that a certificate of its identity ends soon.
    pub warnings: Vec<String>,
}

fn check_lines(field: &'static str, lines: &[String]) -> Result<(), Error> {
    count(field, lines, 0, LIST_MAX)?;
    lines.iter().try_for_each(|line| at_most(field, line.len(), LINE_BYTES_MAX))
}

specs! {
    CheckPermissions { needs, wants } {
        check: [check_lines("needs", needs), check_lines("wants", wants)],
        needs: [],
        routing: Node,
        class: { sends: Sends::Nothing, begins_work: false, frees_room: false, applies_to_topic: false },
        effect: Effect { payload_bytes: needs.iter().chain(wants).map(String::len).sum(), ..Effect::NONE },
    }
}
