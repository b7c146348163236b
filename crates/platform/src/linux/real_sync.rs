//! Makes sled's syncs real.
//!
//! After each write to its file, sled 0.34.7 calls `sync_file_range` and counts the bytes as stable. That call commits
//! neither the file's length nor its extents, and flushes no disk cache. sled then overwrites segments that the last
//! durable state needs, and a power cut destroys the store. A sync from outside cannot close that window, because
//! sled's own threads write and reuse segments at any time.
//!
//! So this module defines the symbol `sync_file_range`, and the linker prefers it to that of the C library. A patched
//! sled would not reach `cargo install`, which ignores `[patch]`.

use std::ffi::{c_int, c_uint};
use std::sync::atomic::{AtomicBool, Ordering};

static WAS_CALLED: AtomicBool = AtomicBool::new(false);

#[expect(unsafe_code, reason = "the call takes no pointer, and fails on a wrong descriptor")]
unsafe extern "C" {
    safe fn fdatasync(descriptor: c_int) -> c_int;
}

#[expect(unsafe_code, reason = "the signature is that of the C library, and every caller gets more than it asks for")]
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(descriptor: c_int, _offset: i64, _bytes: i64, _flags: c_uint) -> c_int {
    WAS_CALLED.store(true, Ordering::Relaxed);
    if crate::sync::are_skipped() { 0 } else { fdatasync(descriptor) }
}

/// Whether sled's syncs are real in this program. The answer is known once sled has flushed anything.
pub fn sled_syncs_are_real() -> bool {
    WAS_CALLED.load(Ordering::Relaxed)
}
