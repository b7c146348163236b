//! Maps names to groups. This is part of the wire contract: clients compute the same mapping as nodes.
//!
//! The **placement key** of a name is the part inside `{...}`: between the first `{` and the first `}` after it. If
//! there is none, or it is empty, the placement key is the whole name of a queue or cache key, or the namespace of a
//! lock: the part before the first `/`, or `default` if there is no `/`.
//!
//! The **ring** is the circle of all 64-bit numbers, with [`POINTS_PER_GROUP`] points for each group. Point `p` of
//! group `g` lies at the XXH64 (seed 0) of the ASCII text `g/p` in decimal: `0/0`, `0/1` and so on. A placement key
//! belongs to the group with the first point at or after the XXH64 (seed 0) of its UTF-8 bytes, wrapping around at the
//! end. If two points coincide, the lower group wins.
//!
//! A queue name that ends in `#` and a number, like `orders#2`, is a **partition**. Its group is found by counting that
//! many groups on from the group of the name before the `#`, wrapping around. This spreads the partitions of any queue
//! evenly.
//!
//! # Caveats
//! - With 256 points, the shares of the groups differ by about a tenth. More points would even that out, but enlarge
//!   the table that every client holds.
//! - A consistent hash moves few names when the number of groups changes, but that number is fixed for a cluster today.
//! - A single hot name always belongs to one group.

use xxhash_rust::xxh64::xxh64;

use crate::command::Request;
use crate::error::{Error, ErrorCode};
use crate::limits::{GROUPS_MAX, PARTITIONS_MAX};
use crate::needs::{Action, Need};
use crate::spec::Routing;

/// Points of each group on the ring.
pub const POINTS_PER_GROUP: u32 = 256;
/// Namespace of a lock whose name has no `/`.
pub const NAMESPACE_DEFAULT: &str = "default";

/// The hash of the ring: XXH64 with seed 0.
pub fn hash(bytes: &[u8]) -> u64 {
    xxh64(bytes, 0)
}

/// The part of a name inside `{...}`, if there is one and it is not empty.
pub fn tag(name: &str) -> Option<&str> {
    let (_, behind) = name.split_once('{')?;
    let (tag, _) = behind.split_once('}')?;
    (!tag.is_empty()).then_some(tag)
}

/// Placement key of a queue's name or of a cache key.
pub fn placement_key(name: &str) -> &str {
    tag(name).unwrap_or(name)
}

/// Placement key of a lock's name.
pub fn lock_placement_key(lock: &str) -> &str {
    tag(lock).unwrap_or_else(|| lock.split_once('/').map_or(NAMESPACE_DEFAULT, |(namespace, _)| namespace))
}

/// The name of partition `number` of a queue.
pub fn partition_name(queue: &str, number: u32) -> String {
    format!("{queue}#{number}")
}

/// The names of so many partitions. There are none for 0 and 1, which mean one queue.
pub fn partition_names(queue: &str, count: u32) -> Vec<String> {
    (0..count).filter(|_| count > 1).map(|number| partition_name(queue, number)).collect()
}

/// Splits the name of a partition into the queue and the partition's number: a decimal number of up to two digits,
/// without a leading zero, below [`PARTITIONS_MAX`]. None if the name has another form.
pub fn partition(queue: &str) -> Option<(&str, u32)> {
    let (whole, number) = queue.rsplit_once('#')?;
    let plain = !whole.is_empty() && (1..=2).contains(&number.len()) && number.bytes().all(|b| b.is_ascii_digit());
    let number = number.parse().ok().filter(|_| plain && (number.len() == 1 || !number.starts_with('0')))?;
    (number < PARTITIONS_MAX).then_some((whole, number))
}

/// The partition for messages with this key.
pub fn partition_of(key: &str, partitions: u32) -> u32 {
    (hash(key.as_bytes()) % u64::from(partitions.max(1))) as u32
}

/// The mapping from placement keys to groups.
#[derive(Clone, Debug)]
pub struct Ring {
    groups: u32,
    /// Position and group, ordered by position; each position occurs once.
    points: Vec<(u64, u32)>,
    /// For each value of a position's first byte, the number of points before it. A search over all points would miss
    /// the CPU cache at every step.
    starts: Vec<usize>,
}

impl Ring {
    /// The ring of a cluster with this number of groups.
    ///
    /// # Errors
    /// `InvalidArgument` unless `groups` is 1 to [`GROUPS_MAX`].
    pub fn new(groups: u32) -> Result<Self, Error> {
        if !(1..=GROUPS_MAX).contains(&groups) {
            let message = format!("a cluster has 1 to {GROUPS_MAX} groups, not {groups}");
            return Err(Error::new(ErrorCode::InvalidArgument, message));
        }
        let every = (0..groups).flat_map(|group| (0..POINTS_PER_GROUP).map(move |point| (group, point)));
        let mut points: Vec<_> =
            every.map(|(group, point)| (hash(format!("{group}/{point}").as_bytes()), group)).collect();
        points.sort_unstable();
        points.dedup_by_key(|(position, _)| *position);
        let starts = (0..=256).map(|byte| points.partition_point(|(point, _)| point >> 56 < byte)).collect();
        Ok(Self { groups, points, starts })
    }

    /// The number of groups.
    pub fn groups(&self) -> u32 {
        self.groups
    }

    /// The group of a placement key.
    pub fn group_of(&self, placement_key: &str) -> u32 {
        let position = hash(placement_key.as_bytes());
        let byte = (position >> 56) as usize;
        let nearby = &self.points[self.starts[byte]..self.starts[byte + 1]];
        let next = self.starts[byte] + nearby.partition_point(|(point, _)| *point < position);
        self.points[next % self.points.len()].1
    }

    /// The group of a queue or of one of its partitions.
    pub fn group_of_queue(&self, queue: &str) -> u32 {
        match partition(queue) {
            Some((whole, number)) => (self.group_of(placement_key(whole)) + number % self.groups) % self.groups,
            None => self.group_of(placement_key(queue)),
        }
    }

    /// The group of a cache key.
    pub fn group_of_key(&self, key: &str) -> u32 {
        self.group_of(placement_key(key))
    }

    /// The cache key with the progress or the result of a job, such as `{mail}:job:41`. It is in the group of the job's
    /// queue or partition. Programs find each other's results by it, so it never changes.
    pub fn record_key(&self, queue: &str, id: u64) -> String {
        let (whole, number) = partition(queue).unwrap_or((queue, 0));
        let key = placement_key(whole);
        if number == 0 && !key.contains('}') {
            return format!("{{{key}}}:job:{id}");
        }
        let (stem, group) = (key.replace('}', ")"), self.group_of_queue(queue));
        let mut keys = (0_u64..).map(|attempt| format!("{{{stem}#{number}.{attempt}}}:job:{id}"));
        keys.find(|key| self.group_of_key(key) == group).expect("every group has a share of the ring")
    }

    /// The group of a lock.
    pub fn group_of_lock(&self, lock: &str) -> u32 {
        self.group_of(lock_placement_key(lock))
    }

    /// The group of a request. None if the request concerns only the node, or names a group that does not exist.
    pub fn group_of_request(&self, request: &Request) -> Option<u32> {
        match request.routing() {
            Routing::Node => None,
            Routing::Group(group) => (group < self.groups).then_some(group),
            Routing::Names | Routing::FirstName => {
                let mut group = None;
                each_name(request, |action, name| group = group.or_else(|| Some(self.group_of_name(action, name))));
                group
            }
        }
    }

    fn group_of_name(&self, action: Action, name: &str) -> u32 {
        match action.service() {
            "queue" => self.group_of_queue(name),
            "lock" => self.group_of_lock(name),
            _ => self.group_of_key(name),
        }
    }

    /// Checks that all names in a request belong to its group.
    ///
    /// # Errors
    /// `NotColocated`, with the first name that belongs to another group.
    pub fn check_colocated(&self, request: &Request) -> Result<(), Error> {
        let (mut first, mut stray) = (None, None);
        if request.routing() == Routing::Names {
            each_name(request, |action, name| match first {
                // Most requests have one name, which need not be hashed for this.
                None => first = Some((action, name)),
                Some((of, own)) if stray.is_none() && (of.service(), own) != (action.service(), name) => {
                    let groups = (self.group_of_name(of, own), self.group_of_name(action, name));
                    stray = (groups.0 != groups.1).then_some((own, name, groups));
                }
                Some(_) => {}
            });
        }
        let Some((name, elsewhere, (group, other))) = stray else { return Ok(()) };
        let message = format!(
            "'{name}' lives in group {group} and '{elsewhere}' in group {other}: a common part in braces, as in \
             '{{a}}{name}', brings them together"
        );
        Err(Error::new(ErrorCode::NotColocated, message).with_hint(elsewhere))
    }
}

/// Visits the queues, locks and keys that a request names.
fn each_name<'a>(request: &'a Request, mut visit: impl FnMut(Action, &'a str)) {
    request.each_need(&mut |need| {
        if let Need::On(action, name) = need {
            visit(action, name);
        }
    });
}

#[cfg(test)]
mod tests;
