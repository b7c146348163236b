//! The id of one restore, from which the new cluster gets its own id and the beginning of its log.
//!
//! The same file may be restored twice, and clients may still hold what the first of the two clusters gave them. So the
//! second one has another id, and its log begins at a later index.
//!
//! ```text
//!   seconds since 2020 | random | the part of the second        32, 17 and 15 bits
//!   '-------------------------------------------------'         without the random bits: the first index
//! ```
//!
//! The Helm chart and versions before 0.3.0 draw the part of the second at random.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use trine_primitives::ids::Index;
use trine_replica::{TOKEN_FLOOR_BITS, position_of};

/// The bits of an index below the seconds.
const PART: u64 = (1 << TOKEN_FLOOR_BITS) - 1;

/// The id of one restore. All nodes of the new cluster are restored under the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreId(u64);

impl RestoreId {
    /// The id of a restore that begins at this time, in milliseconds since 1970.
    pub fn new(now_ms: u64, random: u32) -> Self {
        let position = position_of(now_ms);
        Self(position >> TOKEN_FLOOR_BITS << 32 | u64::from(random) & !PART | position & PART)
    }

    /// The time of the restore, as [`position_of`] gives it.
    pub(super) fn position(self) -> Index {
        self.0 >> 32 << TOKEN_FLOOR_BITS | self.0 & PART
    }
}

impl FromStr for RestoreId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let id = u64::from_str_radix(text, 16).ok().filter(|_| text.len() == 16);
        id.map(Self)
            .ok_or_else(|| format!("'{text}' is not the id of a restore: expected 16 hexadecimal digits or 'new'"))
    }
}

impl fmt::Display for RestoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_read_as_it_is_printed() {
        let id = RestoreId::new(1_790_000_000_000, 7);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.position(), position_of(1_790_000_000_000));
        for text in ["", "7", "new", "00000000000000zz"] {
            assert!(text.parse::<RestoreId>().is_err(), "{text}");
        }
    }
}
