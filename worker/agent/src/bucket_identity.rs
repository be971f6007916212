//! Lends the node's credentials for buckets to the namespaces that its owner has named.
//!
//! Each has a folder with one file, which the agent keeps current. Only the agent can enter the
//! parent of these folders, so a confined job reaches one only if it is mounted for it.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use muster_buckets::{ALL_NAMESPACES, Identity, IdentityError, LENT_VARIABLE};
use muster_disk::{Durability, write_atomic_readable};
use muster_model::LaunchSpec;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use tokio::time::Instant;
use tracing::warn;

const ROOT: &str = "bucket-identity";
const FILE: &str = "credentials";
const RENEWAL: TaskKind =
    TaskKind { name: "bucket-identity", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// The provider sends a request only in the last five minutes of its credentials.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// How long the last credentials therefore stay in use while it fails.
const GRACE_PERIOD: Duration = Duration::from_secs(240);
/// How long the agent's start waits for the first credentials.
const START_TIMEOUT: Duration = Duration::from_secs(5);

/// Why the node's identity cannot be lent.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Settings(#[from] IdentityError),
    #[error("cannot prepare {ROOT} in the data directory: {0}")]
    Folder(#[from] io::Error),
}

fn folder(data: &Path, grant: &str) -> PathBuf {
    data.join(ROOT).join(if grant == ALL_NAMESPACES { "_all" } else { grant })
}

/// Returns the variable that leads a replica to the credentials, if its namespace may use them.
pub(crate) fn variable(data: &Path, spec: &LaunchSpec) -> Option<(String, String)> {
    // An agent with invalid settings does not start.
    let identity = Identity::chosen().ok()??;
    let file = folder(data, identity.grant(spec.job.namespace.as_str())?).join(FILE);
    Some((LENT_VARIABLE.to_owned(), file.display().to_string()))
}

/// Ends the loans that the owner has withdrawn, and starts to renew the others.
pub(crate) async fn start(data: &Path, tasks: &Tasks) -> Result<(), Error> {
    let identity = Identity::chosen()?;
    let grants = identity.iter().flat_map(Identity::namespaces);
    let folders: Vec<PathBuf> = grants.map(|grant| folder(data, grant)).collect();
    for entry in muster_disk::entries(&data.join(ROOT))? {
        if !folders.contains(&entry.path()) {
            fs::remove_dir_all(entry.path())?;
        }
    }

    let Some(identity) = identity else { return Ok(()) };
    if folders.is_empty() {
        warn!("no job uses MUSTER_BUCKET_IDENTITY, because MUSTER_BUCKET_NAMESPACES is not set");
        return Ok(());
    }
    for folder in &folders {
        fs::create_dir_all(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(0o755))?;
    }
    fs::set_permissions(data.join(ROOT), Permissions::from_mode(0o700))?;

    let mut lender = Lender { identity, folders, written: String::new(), renewed: None };
    // The task repeats an attempt that takes longer.
    let _ = tokio::time::timeout(START_TIMEOUT, lender.renew()).await;
    tasks.spawn(RENEWAL, lender.run());
    Ok(())
}

struct Lender {
    identity: Identity,
    folders: Vec<PathBuf>,
    written: String,
    renewed: Option<Instant>,
}

impl Lender {
    async fn run(mut self) -> Result<(), Infallible> {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            self.renew().await;
        }
    }

    async fn renew(&mut self) {
        let lent = self.identity.lend().await;
        let text = match &lent {
            Ok(text) => {
                self.renewed = Some(Instant::now());
                text.clone()
            }
            Err(_) if self.renewed.is_some_and(|at| at.elapsed() < GRACE_PERIOD) => return,
            Err(error) => error.to_lent(),
        };
        if text == self.written {
            return;
        }
        if let Err(error) = lent {
            warn!(%error, "jobs cannot use buckets with the node's identity");
        }

        let folders = self.folders.clone();
        let writing = tokio::task::spawn_blocking(move || write(&folders, &text).map(|()| text));
        match writing.await.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            Ok(text) => self.written = text,
            Err(error) => warn!(%error, "cannot write the credentials for buckets"),
        }
    }
}

fn write(folders: &[PathBuf], text: &str) -> io::Result<()> {
    for folder in folders {
        write_atomic_readable(&folder.join(FILE), text.as_bytes(), Durability::Buffered)?;
    }
    Ok(())
}
