//! Locks for layers and images. They use flock(2), so the kernel releases them when their holder
//! dies.
//!
//! Creating or removing an object takes an exclusive lock, and using it takes a shared lock. Lock
//! files are never deleted: a second process could lock the new file while the first still holds
//! the old one.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;
use std::thread;

use tokio::sync::oneshot;

use crate::error::Error;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
}

fn open(path: &Path) -> Result<File, Error> {
    let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
    file.map_err(Error::io("open the lock file", path))
}

/// Takes a shared lock on an image. Blocks, but only briefly: the exclusive lock is held just to
/// delete a small file.
pub(crate) fn lock_shared(path: &Path) -> Result<File, Error> {
    let file = open(path)?;
    file.lock_shared().map_err(Error::io("lock", path))?;
    Ok(file)
}

/// Takes a lock if it is free.
pub(crate) fn try_lock(path: &Path, mode: LockMode) -> Result<Option<File>, Error> {
    let file = open(path)?;
    let locked = match mode {
        LockMode::Shared => file.try_lock_shared(),
        LockMode::Exclusive => file.try_lock(),
    };
    match locked {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(Error::io("lock", path)(error)),
    }
}

/// Takes a lock, waiting without a timeout.
pub(crate) async fn lock(path: &Path, mode: LockMode) -> Result<File, Error> {
    if let Some(file) = try_lock(path, mode)? {
        return Ok(file);
    }
    let file = open(path)?;
    let (sender, receiver) = oneshot::channel();
    // Use a plain thread, because the runtime waits for its blocking tasks at shutdown. If the
    // caller has cancelled, the lock is dropped with the unsent message.
    thread::spawn(move || {
        let locked = match mode {
            LockMode::Shared => file.lock_shared(),
            LockMode::Exclusive => file.lock(),
        };
        let _ = sender.send(locked.map(|()| file));
    });
    let locked = receiver.await.unwrap_or_else(|_| Err(io::Error::other("the thread has ended")));
    locked.map_err(Error::io("lock", path))
}
