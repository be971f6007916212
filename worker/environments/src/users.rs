//! Registration of processes as users of an environment.
//!
//! The process that hands out an environment holds it (see [`crate::Environment`]) until the
//! receiving process has registered. From then on, the registration protects the environment from
//! pruning, however the first process ends. The record of a dead process is ignored.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::marker::Marker;
use crate::process::ProcessId;
use crate::usage::EnvironmentState;

/// The registry of an environment's users. It can be serialized and passed to the process that
/// needs to register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Users {
    environment: PathBuf,
    state: PathBuf,
}

/// The registration of a process as a user. Dropping it removes the registration.
#[derive(Debug)]
pub struct User(Option<PathBuf>);

impl Users {
    pub(crate) fn of(environment: &Path, state: &EnvironmentState) -> Self {
        Self { environment: environment.to_owned(), state: state.folder().to_owned() }
    }

    /// Registers a process. Does nothing if the process is not alive.
    ///
    /// # Errors
    /// Returns [`Error::Gone`] if the environment has been removed, or an I/O error if the record
    /// cannot be written.
    pub fn register(&self, pid: u32) -> Result<User, Error> {
        let state = EnvironmentState::at(&self.state);
        // The lease excludes a concurrent removal, which checks for users under the exclusive lock.
        let _lease = state.lease().map_err(|error| self.or_gone(error))?;
        if !Marker::exists(&self.environment)? {
            return Err(Error::Gone { path: self.environment.clone() });
        }
        let record = ProcessId::of(pid).map(|user| state.add_user(user)).transpose()?;
        Ok(User(record))
    }

    /// Maps an error to [`Error::Gone`] if the environment is missing, as when the whole store
    /// was removed.
    fn or_gone(&self, error: Error) -> Error {
        if self.environment.exists() {
            error
        } else {
            Error::Gone { path: self.environment.clone() }
        }
    }
}

impl Drop for User {
    fn drop(&mut self) {
        if let Some(record) = &self.0 {
            // A leftover record is ignored once its process is dead.
            let _ = fs::remove_file(record);
        }
    }
}
