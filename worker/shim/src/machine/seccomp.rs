//! Intercepts system calls with seccomp's user notifications; see seccomp_unotify(2).
#![allow(unsafe_code, reason = "system calls that have no safe wrapper, see the SAFETY comments")]

use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::sync::{Arc, mpsc};
use std::thread;

use nix::libc::{self, c_long, sock_filter, sock_fprog};
use rustix::event::{PollFd, PollFlags, poll};

/// `AUDIT_ARCH_*` of `linux/audit.h`.
#[cfg(target_arch = "x86_64")]
const NATIVE_AUDIT_ARCH: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const NATIVE_AUDIT_ARCH: u32 = 0xc000_00b7;

/// Instructions of classic BPF.
const LOAD_WORD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
pub(crate) const RETURN_CONSTANT: u16 = 0x06;

/// A system call whose thread waits for the result. It is answered when it is dropped.
#[derive(Debug)]
pub(crate) struct SystemCall {
    pub(crate) number: c_long,
    pub(crate) arguments: [u64; 6],
    pub(crate) thread: u32,
    /// The call's error number, or 0. With `None`, the kernel performs the call.
    pub(crate) errno: Option<i32>,
    listener: Arc<OwnedFd>,
    id: u64,
}

/// Passes the `calls` of this thread and of its future descendants to `handle`, on another thread.
/// Without `CAP_SYS_ADMIN`, they can then no longer gain privileges.
pub(crate) fn intercept(
    calls: &[c_long],
    handle: impl Fn(SystemCall) + Send + 'static,
) -> io::Result<()> {
    let (sender, receiver) = mpsc::channel();
    // The thread must exist before the filter, or it would inherit it and wait for itself.
    thread::Builder::new().name("intercept".into()).spawn(move || {
        if let Ok(listener) = receiver.recv() {
            serve(&Arc::new(listener), handle);
        }
    })?;
    let listener = install_filter(calls).or_else(|error| {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return Err(error);
        }
        rustix::thread::set_no_new_privs(true)?;
        install_filter(calls)
    })?;
    sender.send(listener).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

pub(crate) fn instruction(code: u16, k: u32) -> sock_filter {
    sock_filter { code, jt: 0, jf: 0, k }
}

/// Skips `if_equal` or `otherwise` instructions.
pub(crate) fn jump(k: u32, if_equal: u8, otherwise: u8) -> sock_filter {
    sock_filter { code: JUMP_IF_EQUAL, jt: if_equal, jf: otherwise, k }
}

fn install_filter(calls: &[c_long]) -> io::Result<OwnedFd> {
    let count = u8::try_from(calls.len()).expect("only a few calls are intercepted");
    let mut filter = vec![
        instruction(LOAD_WORD, std::mem::offset_of!(libc::seccomp_data, arch) as u32),
        jump(NATIVE_AUDIT_ARCH, 0, count + 1),
        instruction(LOAD_WORD, std::mem::offset_of!(libc::seccomp_data, nr) as u32),
    ];
    filter.extend(
        calls.iter().zip((1..=count).rev()).map(|(call, rest)| jump(*call as u32, rest, 0)),
    );
    filter.push(instruction(RETURN_CONSTANT, libc::SECCOMP_RET_ALLOW));
    filter.push(instruction(RETURN_CONSTANT, libc::SECCOMP_RET_USER_NOTIF));

    let program = sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let install = |flags: libc::c_ulong| {
        // SAFETY: the kernel reads the program, which outlives the call.
        let descriptor = unsafe {
            libc::syscall(
                libc::SYS_seccomp,
                libc::SECCOMP_SET_MODE_FILTER,
                flags,
                &raw const program,
            )
        };
        if descriptor < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the call has returned a new descriptor, which nothing else owns.
        Ok(unsafe { OwnedFd::from_raw_fd(descriptor as RawFd) })
    };

    // Without `SPEC_ALLOW`, older kernels would slow the replica down with mitigations.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // From Linux 5.19 on, signals can be kept from interrupting a call that is being performed.
    install(flags | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV).or_else(|_| install(flags))
}

fn serve(listener: &Arc<OwnedFd>, handle: impl Fn(SystemCall)) {
    loop {
        let mut watched = [PollFd::new(&**listener, PollFlags::IN)];
        let _ = poll(&mut watched, None);
        if watched[0].revents().contains(PollFlags::HUP) {
            return;
        }

        // SAFETY: the structure has only numbers, and the kernel requires it to be zeroed.
        let mut notification: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the request writes one `seccomp_notif`.
        let result = unsafe {
            libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut notification)
        };

        // It fails if the caller was killed meanwhile.
        if result == 0 {
            handle(SystemCall {
                number: notification.data.nr.into(),
                arguments: notification.data.args,
                thread: notification.pid,
                errno: None,
                listener: Arc::clone(listener),
                id: notification.id,
            });
        }
    }
}

impl SystemCall {
    /// Whether the caller still waits, so that its thread id and its arguments are still valid.
    pub(crate) fn is_waiting(&self) -> bool {
        let listener = self.listener.as_raw_fd();
        // SAFETY: the request reads one `u64`.
        unsafe {
            libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_ID_VALID, &raw const self.id) == 0
        }
    }

    /// Gives the caller a copy of `source` as its descriptor `target`. `flags` is `O_CLOEXEC` or 0.
    pub(crate) fn replace_descriptor(
        &self,
        target: RawFd,
        source: BorrowedFd<'_>,
        flags: i32,
    ) -> io::Result<()> {
        let request = libc::seccomp_notif_addfd {
            id: self.id,
            flags: libc::SECCOMP_ADDFD_FLAG_SETFD as u32,
            srcfd: source.as_raw_fd().cast_unsigned(),
            newfd: target.cast_unsigned(),
            newfd_flags: flags.cast_unsigned(),
        };
        let listener = self.listener.as_raw_fd();
        // SAFETY: the request reads one `seccomp_notif_addfd`.
        let result =
            unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_ADDFD, &raw const request) };
        if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
    }

    /// Returns whether the kernel has accepted the answer.
    fn answer(&self, errno: i32, flags: u32) -> bool {
        let mut response = libc::seccomp_notif_resp { id: self.id, val: 0, error: -errno, flags };
        let listener = self.listener.as_raw_fd();
        // SAFETY: the request reads one `seccomp_notif_resp`.
        unsafe { libc::ioctl(listener, libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) == 0 }
    }
}

impl Drop for SystemCall {
    fn drop(&mut self) {
        if let Some(errno) = self.errno {
            self.answer(errno, 0);
        } else if !self.answer(0, libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32) {
            // Linux before 5.5 cannot continue a call, and the caller would wait forever.
            self.answer(libc::ENOSYS, 0);
        }
    }
}
