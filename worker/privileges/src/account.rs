//! Unix accounts, and the system calls that switch to one.
//!
//! The calls affect only the calling thread, unlike their wrappers in the C library.

use std::io;
use std::ops::Range;
use std::path::PathBuf;

use rustix::fs::{Gid, Mode, Uid};
use rustix::process::{getegid, geteuid, getgroups, umask};
use rustix::thread::{
    CapabilitySet, CapabilitySets, gettid, set_capabilities, set_keep_capabilities,
    set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use serde::{Deserialize, Serialize};

/// The ids of processes that belong to no job, such as installers. There is one for each possible
/// thread id.
pub const TEMPORARY_IDS: Range<u32> = 2_090_000_000..2_095_000_000;

/// Ids that agents once derived for namespaces. They stay reserved, because they may own files.
pub const FALLBACK_NAMESPACE_IDS: Range<u32> = 2_095_000_000..2_100_000_000;

/// A Unix account.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Account {
    pub name: String,
    pub uid: u32,
    pub gid: u32,
    /// All of its groups.
    pub groups: Vec<u32>,
    pub home: PathBuf,
}

/// An account's ids, prepared so that switching to them does not allocate.
pub(crate) struct Credentials {
    uid: Uid,
    gid: Gid,
    groups: Vec<Gid>,
    umask: Mode,
}

impl Account {
    /// Returns an account that is in no user database, with a group of the same id.
    pub fn numeric(name: String, id: u32, home: PathBuf) -> Self {
        Self { name, uid: id, gid: id, groups: vec![id], home }
    }

    /// Returns an account that no other thread of the machine uses.
    pub fn of_this_thread() -> Self {
        let id = TEMPORARY_IDS.start + gettid().as_raw_pid().cast_unsigned();
        Self::numeric("muster-installer".into(), id, "/nonexistent".into())
    }

    /// Returns an account that owns no files.
    pub fn anonymous() -> Self {
        Self::numeric("muster-anonymous".into(), TEMPORARY_IDS.start, "/nonexistent".into())
    }

    /// Permanently switches a process with one thread to this account. The process keeps only the
    /// right to mount, until it calls [`drop_capabilities`] or enters a user namespace.
    ///
    /// # Errors
    /// When the process is not root, or the account's ids do not exist in its user namespace.
    pub fn switch_keeping_mounts(&self) -> io::Result<()> {
        set_keep_capabilities(true)?;
        self.credentials().switch()?;
        set_keep_capabilities(false)?;
        keep_only(CapabilitySet::SYS_ADMIN)
    }

    /// Runs `work` with this account's access to files. The real uid stays root, so that the
    /// account's processes cannot signal the thread.
    pub(crate) fn access_files<T>(&self, work: impl FnOnce() -> T) -> io::Result<T> {
        let uid = geteuid();
        let gid = getegid();
        let groups = getgroups()?;
        let credentials = self.credentials();
        set_thread_groups(&credentials.groups)?;
        set_thread_res_gid(None::<Gid>, credentials.gid, None::<Gid>)?;
        set_thread_res_uid(None::<Uid>, credentials.uid, None::<Uid>)?;
        let result = work();
        set_thread_res_uid(None::<Uid>, uid, None::<Uid>)?;
        set_thread_res_gid(None::<Gid>, gid, None::<Gid>)?;
        set_thread_groups(&groups)?;
        Ok(result)
    }

    pub(crate) fn credentials(&self) -> Credentials {
        // A primary group with another id may be shared by all users, as `users` is.
        let has_private_group = self.uid == self.gid;
        Credentials {
            uid: Uid::from_raw(self.uid),
            gid: Gid::from_raw(self.gid),
            groups: self.groups.iter().copied().map(Gid::from_raw).collect(),
            umask: Mode::from_raw_mode(if has_private_group { 0o007 } else { 0o077 }),
        }
    }
}

impl Credentials {
    /// Switches permanently. Setuid programs have no effect afterwards.
    pub(crate) fn switch(&self) -> io::Result<()> {
        if self.uid.is_root() || self.gid.is_root() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        set_no_new_privs(true)?;
        set_thread_groups(&self.groups)?;
        set_thread_res_gid(self.gid, self.gid, self.gid)?;
        set_thread_res_uid(self.uid, self.uid, self.uid)?;
        umask(self.umask);
        Ok(())
    }
}

/// Drops all capabilities of this thread.
///
/// # Errors
/// As for capset(2).
pub fn drop_capabilities() -> io::Result<()> {
    keep_only(CapabilitySet::empty())
}

/// Emptying the inheritable set also empties the ambient one, which would survive an exec.
pub(crate) fn keep_only(kept: CapabilitySet) -> io::Result<()> {
    let sets =
        CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    Ok(set_capabilities(None, sets)?)
}
