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
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

static WAS_CALLED: AtomicBool = AtomicBool::new(false);

#[expect(unsafe_code, reason = "the call takes no pointer, and fails on a wrong descriptor")]
unsafe extern "C" {
    safe fn fdatasync(descriptor: c_int) -> c_int;
}

#[expect(unsafe_code, reason = "the signature is that of the C library, and every caller gets more than it asks for")]
#[unsafe(no_mangle)]
extern "C" fn sync_file_range(descriptor: c_int, _offset: i64, _bytes: i64, _flags: c_uint) -> c_int {
    WAS_CALLED.store(true, Ordering::Relaxed);
    while !crate::sync::are_skipped() && fdatasync(descriptor) != 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            exit_after(&error);
        }
    }
    // This is our only code on sled's seven threads. Each would keep 4 MiB of freed memory for as long as it is idle.
    crate::release_free_memory();
    0
}

/// After a failed sync, sled wakes none of the threads that wait for it, so the store would hang for good. Nor can the
/// sync be repeated: the kernel may have dropped the pages. A restart recovers them from the log.
fn exit_after(error: &io::Error) -> ! {
    let line = format!("trine: a sync of the state store failed, so this process stops: {error}\n");
    // Standard error may be a full pipe, which must not keep the process alive.
    let (written, is_written) = mpsc::channel();
    drop(thread::Builder::new().spawn(move || written.send(io::stderr().write_all(line.as_bytes()))));
    drop(is_written.recv_timeout(Duration::from_secs(1)));
    std::process::exit(1)
}

/// Whether sled's syncs are real in this program. The answer is known once sled has flushed anything.
pub fn sled_syncs_are_real() -> bool {
    WAS_CALLED.load(Ordering::Relaxed)
}
