//! Calls of the file system that only Linux has.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};

use rustix::fs::{
    Advice, IFlags, MemfdFlags, XattrFlags, fadvise, fremovexattr, fsetxattr, getxattr, ioctl_getflags, ioctl_setflags,
    memfd_create, statfs,
};
use rustix::io::Errno;

/// The extended attribute with a file's access control list.
const ACL: &str = "system.posix_acl_access";
/// The longest extended attribute that Linux has.
const ACL_BYTES_MAX: usize = 64 * 1024;

/// Swaps two names in one step. Returns whether the file system has done it.
///
/// The call goes through the C library, unlike that of `rustix`, so that the disk of the torture tests sees it.
#[expect(unsafe_code, reason = "both pointers are to C strings that outlive the call")]
pub fn exchange(one: &Path, other: &Path) -> bool {
    let [Ok(one), Ok(other)] = [one, other].map(|path| CString::new(path.as_os_str().as_encoded_bytes())) else {
        return false;
    };
    unsafe { libc::renameat2(libc::AT_FDCWD, one.as_ptr(), libc::AT_FDCWD, other.as_ptr(), libc::RENAME_EXCHANGE) == 0 }
}

/// Asks the file system to overwrite the files that are created in this directory in place. btrfs otherwise needs new
/// space for each write, also into a preallocated file, so a full disk would stop the log. File systems that have no
/// such flag refuse, which is ignored.
pub fn write_in_place(path: &Path) {
    let Ok(directory) = File::open(path) else { return };
    if let Ok(flags) = ioctl_getflags(&directory)
        && !flags.contains(IFlags::NOCOW)
    {
        let _ = ioctl_setflags(&directory, flags | IFlags::NOCOW);
    }
}

/// Gives a file the access control list of the file at `path`.
pub fn copy_access_list(path: &Path, new: &File) -> io::Result<()> {
    let mut acl = vec![0; ACL_BYTES_MAX];
    let copied = match getxattr(path, ACL, acl.as_mut_slice()) {
        Ok(length) => fsetxattr(new, ACL, &acl[..length], XattrFlags::empty()),
        // The new file may have inherited a list from its directory.
        Err(Errno::NODATA) => fremovexattr(new, ACL),
        Err(errno) => Err(errno),
    };
    match copied {
        Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Drops a synced file from the page cache, so that the next read comes from the disk.
pub fn drop_cached(file: &File) -> io::Result<()> {
    Ok(fadvise(file, 0, None, Advice::DontNeed)?)
}

/// The directory that is most likely to have room when the disks are full.
pub fn spare_directory() -> PathBuf {
    "/dev/shm".into()
}

/// A new file in memory, and a path that leads to it while it is open.
pub fn file_in_memory(name: &str) -> io::Result<(File, PathBuf)> {
    let file = File::from(memfd_create(name, MemfdFlags::CLOEXEC)?);
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    Ok((file, path.into()))
}

/// Whether a path stands for an open file of a process, as `/dev/stdout` does.
pub fn names_descriptor(path: &Path) -> bool {
    path.read_link().is_ok_and(|target| target.starts_with("/proc"))
}

/// The number that statfs(2) has for the file system of a path. Nodes report it to each other.
pub fn file_system(path: &Path) -> Option<u32> {
    statfs(path).ok().map(|disk| disk.f_type as u32)
}
