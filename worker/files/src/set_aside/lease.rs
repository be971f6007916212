//! Read leases, with which a file can be copied while its program already runs: the kernel delays
//! whoever opens the file for writing until the lease ends, for at most `fs.lease-break-time`.
#![allow(unsafe_code, reason = "no dependency wraps these commands of fcntl")]

use std::ffi::c_int;
use std::fs::File;
use std::os::fd::AsRawFd as _;

use rustix::process::Signal;

const F_SETSIG: c_int = 10;
const F_SETLEASE: c_int = 1024;
const F_RDLCK: c_int = 0;

unsafe extern "C" {
    fn fcntl(descriptor: c_int, command: c_int, ...) -> c_int;
}

/// Holds back writers until the file is closed. Returns `false` if the file is open for writing,
/// belongs to somebody else, or is on a file system without leases.
pub(super) fn hold_back_writers(file: &File) -> bool {
    // The kernel announces a writer with SIGIO by default, which would end the agent.
    let ignored_signal = Signal::URG.as_raw();
    // SAFETY: the descriptor is open, and both commands take an integer.
    unsafe {
        fcntl(file.as_raw_fd(), F_SETSIG, ignored_signal) == 0
            && fcntl(file.as_raw_fd(), F_SETLEASE, F_RDLCK) == 0
    }
}
