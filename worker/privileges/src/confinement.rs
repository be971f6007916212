//! Runs work and programs with the rights of an account.
#![allow(
    unsafe_code,
    reason = "a hook between fork and exec; it only makes system calls on prepared memory"
)]

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;

use serde::{Deserialize, Serialize};

use crate::account::{Account, TEMPORARY_IDS, drop_capabilities};
use crate::{devices, view};

/// An account, and what it may reach beyond its own rights.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Confinement {
    pub account: Account,
    /// Paths that it reaches although it may not enter their parents. They contain no links.
    pub paths: Vec<PathBuf>,
    /// The minor numbers of the only GPU cards that its programs can open.
    pub cards: Vec<u32>,
}

impl Confinement {
    /// Confines an account to its own rights and `paths`, without GPUs.
    pub fn new(account: Account, paths: Vec<PathBuf>) -> Self {
        Self { account, paths, cards: Vec::new() }
    }

    /// Runs `work` on a new thread that has only the account's access to files. The thread can
    /// become root again, so `work` must not start a program.
    ///
    /// # Errors
    /// When the thread cannot be confined. `work` has not run then.
    pub fn access_files<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        in_thread(|| {
            view::enter(&self.account, &self.paths)?;
            view::hide_processes()?;
            self.account.access_files(work)
        })
    }

    /// Moves this thread to the account's mount namespace, and returns the cards that are closed
    /// there. The thread stays root.
    ///
    /// # Errors
    /// When a mount fails.
    pub fn enter_namespace(&self) -> io::Result<Vec<u32>> {
        self.enter_namespace_with_all_cards()?;
        devices::close_all_but(&self.cards)
    }

    /// Like [`Self::enter_namespace`], but closes no cards.
    ///
    /// # Errors
    /// When a mount fails.
    pub fn enter_namespace_with_all_cards(&self) -> io::Result<()> {
        view::enter(&self.account, &self.paths)
    }

    /// Makes `command` run as the account, in a new session. It must be spawned with
    /// [`Self::in_namespace`].
    pub fn apply_to(&self, command: &mut Command) {
        let credentials = self.account.credentials();
        let switch = move || {
            // This also takes root's terminal away.
            rustix::process::setsid()?;
            credentials.switch()?;
            drop_capabilities()
        };
        // SAFETY: the hook makes system calls on memory that was prepared before the fork. It
        // allocates nothing and takes no lock.
        unsafe { command.pre_exec(switch) };
    }

    /// Runs `spawn` on a new thread in the account's mount namespace, which its children inherit.
    ///
    /// # Errors
    /// When a mount fails, or `spawn` does.
    pub fn in_namespace<T: Send>(
        &self,
        spawn: impl FnOnce() -> io::Result<T> + Send,
    ) -> io::Result<T> {
        in_thread(|| {
            self.enter_namespace()?;
            spawn()
        })
    }

    /// Kills all processes of an account from [`Account::of_this_thread`].
    ///
    /// # Errors
    /// When it is another kind of account, or processes may be left.
    pub fn kill_processes(&self) -> io::Result<()> {
        if !TEMPORARY_IDS.contains(&self.account.uid) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        // Unlike a search in /proc, this cannot miss a process that keeps forking.
        let mut command = Command::new("/bin/sh");
        command.args(["-c", "kill -9 -1"]).env_clear().current_dir("/");
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        self.apply_to(&mut command);
        match command.status()?.code() {
            Some(_) => Ok(()),
            None => Err(io::Error::other("a process of the installer could not be stopped")),
        }
    }
}

/// Runs `work` as [`Confinement::access_files`] does, or directly if there is no confinement.
///
/// # Errors
/// When the thread cannot be confined.
pub fn access_files<T: Send>(
    confinement: Option<&Confinement>,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    match confinement {
        Some(confinement) => confinement.access_files(work),
        None => Ok(work()),
    }
}

/// Starts a command as the leader of a new process group, confined if `confinement` is given.
///
/// # Errors
/// When the command cannot be confined or started.
pub fn spawn_group(command: &mut Command, confinement: Option<&Confinement>) -> io::Result<Child> {
    let Some(confinement) = confinement else { return command.process_group(0).spawn() };
    confinement.apply_to(command);
    confinement.in_namespace(|| command.spawn())
}

fn in_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let joined = thread::Builder::new().spawn_scoped(scope, work)?.join();
        joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
