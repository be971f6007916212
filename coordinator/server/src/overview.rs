//! What a coordinator runs, for the process that has started it.

use std::collections::BTreeSet;
use std::sync::Arc;

use muster_apiserver::Caller;
use muster_model::run_summary::RunSummary;
use muster_model::{GangPhase, Namespace};
use muster_state::State;
use tokio::sync::watch;

use crate::grpc::selection;

/// Follows the committed state. It keeps the last one after the coordinator has stopped.
#[derive(Debug, Clone)]
pub struct Overview(pub(crate) watch::Receiver<Arc<State>>);

impl Overview {
    /// Waits for a state that this has not waited for yet, and forever once there can be none.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }

    fn state(&self) -> Arc<State> {
        Arc::clone(&self.0.borrow())
    }

    /// Returns the runs of all namespaces, without their settings.
    ///
    /// # Errors
    /// If the manifest of a job is unreadable.
    pub fn runs(&self) -> serde_json::Result<Vec<(Namespace, RunSummary)>> {
        let state = self.state();
        let tables = state.tables();
        let current = tables.jobs.iter().map(|(_, job)| &job.key.namespace);
        let archived = tables.archive.iter().map(|(_, job)| &job.key.namespace);
        let mut all = Vec::new();
        for namespace in BTreeSet::from_iter(current.chain(archived)) {
            let jobs = selection::runs(&state, namespace, "", None).ids;
            let runs = muster_run_records::list(&state, &Caller::Owner, &jobs, None)?;
            all.extend(runs.into_iter().map(|run| (namespace.clone(), run)));
        }
        Ok(all)
    }

    /// Whether the ranks of a job are starting, running or stopping.
    pub fn has_ranks(&self) -> bool {
        self.state().tables().gangs.iter().any(|(_, gang)| {
            !matches!(
                gang.phase,
                GangPhase::Waiting | GangPhase::Backoff { .. } | GangPhase::Released
            )
        })
    }
}
