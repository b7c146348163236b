//! Shows a client's troubles before they stop its work: permissions that it lacks, and a certificate that ends soon.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use trine_gateway::vitals::ClientTroubles;
use trine_protocol::cluster::{CheckPermissions, PermissionsChecked};
use trine_protocol::placement::{Ring, partition};
use trine_protocol::tls::date;
use trine_protocol::{Error, ErrorCode};
use trine_runtime::clock;

use super::caller::Caller;
use super::file::Mode;
use super::{Access, Permission};

/// Missing needs of one check that are recorded. More would only push the identity's other refusals out of the list.
const RECORDED_MAX: usize = 16;
/// Time between two searches of the connections for certificates that end soon.
const SEARCH_SECONDS: u64 = 5;
const DAY_SECONDS: u64 = 86_400;

impl Access {
    /// The clients that need attention.
    pub fn client_troubles(&self) -> ClientTroubles {
        ClientTroubles { refused: self.refusals.recent(), certificates: self.listed().expiring(clock::wall_seconds()) }
    }
}

/// Answers a check. `client` is None if the node authenticates nobody.
pub(super) fn check_permissions(
    client: Option<(&Access, &Caller)>,
    check: &CheckPermissions,
    groups: u32,
) -> Result<PermissionsChecked, Error> {
    check.check()?;
    let (needs, wants) = (parsed(&check.needs, groups)?, parsed(&check.wants, groups)?);
    let Some((access, caller)) = client else { return Ok(PermissionsChecked::default()) };
    let identity = caller.name();
    let is_enforced = access.rules().mode == Mode::Enforce;
    let is_missing = |(_, permission): &&(&str, Permission)| !access.allows(caller, &permission.needs());
    for (_, permission) in needs.iter().filter(is_missing).take(RECORDED_MAX) {
        access.refusals.note(identity, permission.to_string(), is_enforced);
    }
    let missing = needs.iter().chain(&wants).filter(|asked| is_enforced && is_missing(asked));
    let now = clock::wall_seconds();
    let ends = matches!(caller, Caller::Certified(_)).then(|| access.listed().expiring(now).remove(identity)).flatten();
    Ok(PermissionsChecked {
        identity: identity.to_owned(),
        missing: missing.map(|(line, _)| (*line).to_owned()).collect(),
        warnings: Vec::from_iter(ends.map(|ends| expiry(identity, ends, now))),
    })
}

fn parsed(lines: &[String], groups: u32) -> Result<Vec<(&str, Permission)>, Error> {
    let invalid = |why: String| Error::new(ErrorCode::InvalidArgument, why);
    let ring = LazyCell::new(|| Ring::new(groups).ok());
    let read = |line: &str| Permission::asked(narrowed(line, &ring).as_deref().unwrap_or(line));
    lines.iter().map(|line| Ok((line.as_str(), read(line).map_err(invalid)?))).collect()
}

/// Narrows `{mail#1.*` to the results of that partition. A client over HTTP does not know the rest of their tag.
fn narrowed(line: &str, ring: &LazyCell<Option<Ring>, impl FnOnce() -> Option<Ring>>) -> Option<String> {
    let queue = line.strip_circumfix("cache:write {", ".*")?;
    partition(queue).filter(|(_, number)| *number > 0)?;
    let key = ring.as_ref()?.record_key(queue, 0);
    Some(format!("cache:write {}*", key.strip_suffix('0')?))
}

/// The sentence on a client's certificate that ends soon.
pub fn expiry(identity: &str, ends: u64, now: u64) -> String {
    let verb = if ends < now { "ended" } else { "ends" };
    let advice = "renew it, and restart each process that has the old one";
    format!("'{identity}' has connected with a certificate that {verb} on {}: {advice}", date(ends))
}

/// Logs each client whose certificate ends soon, once a day.
#[derive(Default)]
pub(super) struct ExpiryLog {
    searched: u64,
    logged_today: BTreeSet<String>,
}

impl ExpiryLog {
    pub(super) fn tick(&mut self, access: &Access) {
        let now = clock::wall_seconds();
        if now.abs_diff(self.searched) < SEARCH_SECONDS {
            return;
        }
        if now / DAY_SECONDS != self.searched / DAY_SECONDS {
            self.logged_today.clear();
        }
        self.searched = now;
        for (identity, ends) in access.listed().expiring(now) {
            if !self.logged_today.contains(&identity) {
                tracing::warn!(target: "trine::access::troubles", "{}", expiry(&identity, ends, now));
                self.logged_today.insert(identity);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exact_permission_for_a_partitions_results_is_enough() {
        let exact = format!("cache:write {}", Ring::new(3).unwrap().record_key("pay#1", 0).replace(":0", ":*"));
        let lines = ["cache:write {pay#1.*".to_owned(), "cache:write {pay.*".to_owned()];
        let asked = parsed(&lines, 3).unwrap();
        assert_eq!(asked[0], (lines[0].as_str(), exact.parse().unwrap()));
        assert_eq!(asked[1].1, lines[1].parse().unwrap());
    }
}
