//! Keeps faults across restarts of the agent. The driver reports an XID only once.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use muster_disk::{Durability, write_atomic};
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::warn;

use super::{Finding, Findings, Health, Source};

const FILE_NAME: &str = "faults.json";
const STORE_FAULTS: TaskKind =
    TaskKind { name: "store-faults", on_stop: OnStop::Abort, on_end: OnEnd::Log };

#[derive(Serialize, Deserialize)]
struct Stored {
    /// A reboot resets all devices, so the findings apply only to this boot.
    boot_id: String,
    findings: Vec<(Source, Finding)>,
}

#[derive(Debug, Clone)]
pub(super) struct FaultFile {
    path: PathBuf,
    boot_id: String,
}

impl FaultFile {
    pub(super) fn new(data: &Path, boot_id: &str) -> Self {
        Self { path: data.join(FILE_NAME), boot_id: boot_id.to_owned() }
    }

    pub(super) fn read(&self) -> Findings {
        let read =
            || Ok::<Stored, std::io::Error>(serde_json::from_slice(&std::fs::read(&self.path)?)?);
        match read() {
            Ok(stored) if stored.boot_id == self.boot_id => stored.findings.into_iter().collect(),
            Ok(_) => Findings::new(),
            Err(error) => {
                if error.kind() != ErrorKind::NotFound {
                    warn!(%error, path = %self.path.display(), "the node's past faults cannot be \
                        read; look for XIDs in `dmesg`");
                }
                Findings::new()
            }
        }
    }

    fn write(&self, findings: Findings) {
        let stored =
            Stored { boot_id: self.boot_id.clone(), findings: findings.into_iter().collect() };
        let json = serde_json::to_vec(&stored).expect("findings consist of strings and numbers");
        if let Err(error) = write_atomic(&self.path, &json, Durability::Synced) {
            warn!(%error, path = %self.path.display(), "the node's faults cannot be stored, so a \
                restart of the agent may forget them");
        }
    }

    /// Writes the file whenever the findings change.
    pub(super) fn keep_current(self, mut health: watch::Receiver<Health>, tasks: &Tasks) {
        let mut written = health.borrow_and_update().findings.clone();
        tasks.spawn(STORE_FAULTS, async move {
            while health.changed().await.is_ok() {
                let findings = health.borrow_and_update().findings.clone();
                if findings != written {
                    written.clone_from(&findings);
                    let file = self.clone();
                    let _ = tokio::task::spawn_blocking(move || file.write(findings)).await;
                }
            }
            Ok::<(), Infallible>(())
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_are_kept_until_the_next_boot() {
        let data = tempfile::tempdir().unwrap();
        let findings = Findings::from([(Source::Xid(0), Finding::of_xid(0, 48, [0].into()))]);
        FaultFile::new(data.path(), "first").write(findings.clone());

        assert_eq!(FaultFile::new(data.path(), "first").read(), findings);
        assert!(FaultFile::new(data.path(), "second").read().is_empty());
    }
}
