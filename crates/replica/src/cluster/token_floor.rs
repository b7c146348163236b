//! The number at which the tokens of a cluster begin, if an earlier cluster may have given out tokens. It grows with the
//! wall clock, so that new tokens are higher. `membership::bootstrap` tells when a cluster gets one.

/// 2020-01-01 in milliseconds since 1970.
pub(crate) const EPOCH_MS: u64 = 1_577_836_800_000;

/// The floor is the seconds since 2020, shifted left by this many bits.
pub const TOKEN_FLOOR_BITS: u32 = 15;

/// The highest floor, which leaves half of a token's 48 bits to the index.
pub(crate) const TOKEN_FLOOR_MAX: u64 = 1 << 47;

/// The number that the tokens of restored clusters have reached at a time, in milliseconds since 1970. It grows faster
/// than a log: by 32 in a millisecond.
pub fn position_of(wall_ms: u64) -> u64 {
    let since_ms = wall_ms.saturating_sub(EPOCH_MS);
    let seconds = (since_ms / 1_000).min((TOKEN_FLOOR_MAX >> TOKEN_FLOOR_BITS) - 1);
    (seconds << TOKEN_FLOOR_BITS) + since_ms % 1_000 * 32
}
