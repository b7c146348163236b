//! Lists and removes the fences of all groups, and ends grants by force.

use super::{Call, ask};
use crate::error::Error;
use crate::lock::{FenceView, ForceRelease, ForceReleaseSeen, ForceReleased, ListFences, SeenReleased, UnfencePrefix};
use crate::small_code::SharedSort;

/// Lists the fences whose resources begin with a prefix, ordered by resource.
///
/// # Errors
/// Those of `ListFences`.
pub async fn list_fences(node: &dyn Call, groups: u32, prefix: &str) -> Result<Vec<FenceView>, Error> {
    let mut fences: Vec<FenceView> = Vec::new();
    for group in 0..groups {
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = ask(node, ListFences { group, prefix: prefix.to_owned(), after }).await?;
            next = page.fences.last().filter(|_| page.more).map(|fence| fence.resource.clone());
            fences.extend(page.fences);
        }
    }
    fences.shared_sort_by(|one, other| one.resource.cmp(&other.resource));
    Ok(fences)
}

/// Removes the fences whose resources begin with a prefix, and returns how many there were.
///
/// # Errors
/// Those of `UnfencePrefix`. Some fences may be gone then.
pub async fn unfence_prefix(node: &dyn Call, groups: u32, prefix: &str) -> Result<u64, Error> {
    let mut removed = 0;
    for group in 0..groups {
        let mut more = true;
        while more {
            let part = ask(node, UnfencePrefix { group, prefix: prefix.to_owned() }).await?;
            removed += u64::from(part.removed);
            more = part.more;
        }
    }
    Ok(removed)
}

/// Ends the grants of a lock: all, or those up to a token.
///
/// # Errors
/// Those of `ForceRelease`.
pub async fn force_release(node: &dyn Call, lock: String, through_token: Option<u64>) -> Result<SeenReleased, Error> {
    if let Some(token) = through_token {
        return ask(node, ForceReleaseSeen::new(lock, token)).await;
    }
    let ForceReleased { holders, token } = ask(node, ForceRelease { lock }).await?;
    Ok(SeenReleased { holders, token, spared: 0 })
}
