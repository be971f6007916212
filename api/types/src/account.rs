//! The Unix account that a job runs as on a node that isolates users.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::user::UserName;

/// The label, with the value `true`, of a node whose agent runs each job as the job's own account.
pub const ISOLATION_LABEL: &str = "muster.dev/isolates-users";

/// The ids that are reserved for namespaces. They lie above the default ranges of systemd's
/// containers, subordinate ids and SSSD, and below 2^31, which some programs read as negative.
pub const NAMESPACE_IDS: Range<u32> = 2_100_000_000..2_147_000_000;

/// What an agent needs to know to choose the account of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobAccount {
    /// The uid and gid that are reserved for the job's namespace: one of [`NAMESPACE_IDS`].
    pub namespace_id: u32,
    pub identity: Identity,
    #[serde(default)]
    pub run_as: RunAs,
    /// Whether an agent that does not isolate users must refuse the job.
    #[serde(default)]
    pub requires_isolation: bool,
}

/// Whose account a job runs as. The choice between a user and the namespace is made when the job is
/// submitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Identity {
    /// The account that is reserved for the namespace.
    Namespace,
    /// The account that an admin has mapped to the submitter. It must have this uid on every node.
    User { user: UserName, account: String, uid: u32 },
    /// The submitter's mapping was removed after the job was submitted. The job must not start as
    /// anybody else.
    Unmapped { user: UserName },
}

/// Which accounts an admin lets the jobs of a namespace ask for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RunAs {
    /// None: `runAsUser` and the user of an image do not choose the account on the node.
    #[default]
    OwnAccount,
    /// The user that the manifest or image names, unless that is root or the agent.
    ManifestUser,
    /// The user that the manifest or image names, including root.
    Root,
}

impl RunAs {
    /// All values, from the least to the most privileged.
    pub const ALL: [Self; 3] = [Self::OwnAccount, Self::ManifestUser, Self::Root];

    /// The value as manifests and commands spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::OwnAccount => "own-account",
            Self::ManifestUser => "manifest-user",
            Self::Root => "root",
        }
    }

    /// The value with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|value| value.name() == name)
    }
}
