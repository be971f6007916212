//! The storage: every copier uploads its own shards, and the first one checks the whole and deletes what is not kept.

use std::time::Duration;

use muster_agent_core::training::CopierOrder;
use muster_model::copies::Committed;
use muster_model::{CheckpointId, Shards};
use tokio::time::Instant;

use super::shard::{Existing, copy_lacking, held, manifests};
use super::store::{Result, Source as _};
use super::{Copier, PAUSES};
use crate::output::say;

/// The first copier says so when it has waited this long for the shards of others.
const LONG: Duration = Duration::from_secs(600);

/// What the storage is to hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Retention {
    kept: Vec<CheckpointId>,
    uploaded: Option<CheckpointId>,
}

impl From<&CopierOrder> for Retention {
    fn from(order: &CopierOrder) -> Self {
        Self { kept: order.kept.clone(), uploaded: order.copies.uploaded }
    }
}

impl Copier {
    fn is_first(&self) -> bool {
        self.setup.ranks.start == 0
    }

    pub(super) async fn upload(&self, what: Committed) -> Result<Shards> {
        self.publish(what.id).await;
        let own = self.own_shards(what);
        let sum =
            copy_lacking(&self.local, &self.storage, what.id, &own, Existing::Overwrite).await?;
        // Nodes may see different folders under one path, and ranks may have overwritten each other's files.
        if self.is_first() {
            self.await_others(what).await?;
            manifests(&self.storage, what).await?;
        }
        Ok(sum)
    }

    async fn await_others(&self, what: Committed) -> Result<()> {
        let (since, mut has_warned) = (Instant::now(), false);
        while held(&self.storage, what.id).await?.len() < what.shards.count as usize {
            if since.elapsed() > LONG && !std::mem::replace(&mut has_warned, true) {
                let (upload, id) = (&self.setup.upload, what.id);
                say(format!("muster: {upload} still lacks shards of {id}; do all nodes share it?"));
            }
            tokio::time::sleep((since.elapsed() / 10).clamp(PAUSES.start, PAUSES.end)).await;
        }
        Ok(())
    }

    /// What fails here is done after the next checkpoint. At the start, it shows wrong keys before the first one.
    pub(super) async fn tidy(&self, retention: Retention) {
        if self.is_first()
            && let Err(error) = self.prune(&retention).await
        {
            say(format!("muster: cannot use {}: {error}", self.setup.upload));
        }
        self.report.send_modify(|report| report.tidied = retention.uploaded);
    }

    async fn prune(&self, Retention { kept, uploaded }: &Retention) -> Result<()> {
        let names = self.storage.list("").await?;
        // A file in an empty mount point would make it look like the storage.
        if let Some(latest) = uploaded.filter(|id| names.contains(&id.to_string())) {
            self.storage.write_bytes("latest.txt", format!("{latest}\n").into()).await?;
        }
        for id in names.iter().filter_map(|name| CheckpointId::of_folder(name)) {
            // The order may be old, but what was dropped before its newest checkpoint never comes back.
            if Some(&id) < kept.last() && !kept.contains(&id) {
                self.storage.delete(&id.to_string()).await?;
            }
        }
        Ok(())
    }
}
