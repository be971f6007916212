//! The name of the person or service account that submitted a job.

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// Separates a name from the number of its holder. No person's name contains it.
const NAMESAKE_SEPARATOR: char = '~';

/// A user, as the server authenticated it. The second person to have a name is `NAME~2`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Display)]
#[serde(transparent)]
pub struct UserName(pub String);

impl UserName {
    /// Stands for the submitter of jobs that were stored without one. No token can have this name.
    pub fn unknown() -> Self {
        Self("system:unknown".into())
    }

    /// Returns the user for a person whose name `earlier_holders` removed people have had.
    pub fn of_namesake(name: &str, earlier_holders: usize) -> Self {
        match earlier_holders {
            0 => Self(name.to_owned()),
            _ => Self(format!("{name}{NAMESAKE_SEPARATOR}{}", earlier_holders + 1)),
        }
    }

    /// Returns the name with which the user signs in, and by which admins refer to them.
    pub fn login_name(&self) -> &str {
        self.0.split_once(NAMESAKE_SEPARATOR).map_or(&self.0, |(name, _)| name)
    }
}
