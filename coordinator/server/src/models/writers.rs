//! Finds the other runs that have written the files at the address of a run.

use std::io;
use std::path::Path;

use muster_apiserver::RestContext;
use muster_controllers::{ModelOutput, OutputFiles};
use muster_folders::outputs::Listing;
use muster_kinds::models::Maker;
use muster_model::{JobId, Namespace};
use muster_state::State;

/// Who has written some files, according to their node.
#[derive(Debug, Default)]
pub(crate) struct Writers {
    other_runs: Vec<(Maker, Vec<String>)>,
    has_no_own_files: bool,
    /// When the run has written the largest file, in milliseconds.
    written_ms: Option<u64>,
}

impl Writers {
    pub(super) fn of(listing: &Listing) -> Self {
        let runs = listing.other_runs.iter().cloned();
        let other_runs =
            runs.map(|run| (Maker { name: run.name, uid: run.uid }, run.paths)).collect();
        let largest = listing.files().max_by_key(|file| (file.size(), file.modified));
        let written_ns = listing.written_ns.or(largest.map(|file| file.modified));
        let written_ms =
            written_ns.filter(|time| *time > 0).map(|time| time.unsigned_abs() / 1_000_000);
        Self { other_runs, has_no_own_files: listing.has_no_own_files, written_ms }
    }

    /// Asks the node about files that a client has read by itself.
    pub(crate) async fn ask(
        context: &RestContext,
        state: &State,
        files: &OutputFiles,
    ) -> io::Result<Self> {
        let OutputFiles::JobFile { job, other_runs, listed_path: Some(path), .. } = files else {
            return Ok(Self::default());
        };
        let nodes = context.calls.nodes_with_outputs(state, *job, None, *other_runs);
        let Some(nodes) = nodes else { return Ok(Self::default()) };
        Ok(Self::of(&nodes.list_path(Path::new(path)).await.map_err(io::Error::other)?))
    }

    /// Gives an output the metrics from when its files were written, if that is known. Otherwise it
    /// keeps the job's last values.
    pub(super) async fn date_metrics(
        &self,
        context: &RestContext,
        state: &State,
        job: JobId,
        output: &mut ModelOutput,
    ) {
        let Some((job, time_ms)) = state.job(job).zip(self.written_ms) else { return };
        // The metrics of a trial are those by which its experiment has ranked it.
        if state.tables().metrics.get(&state.metrics_owner(job)).is_none()
            && let Some(metrics) =
                super::metrics::reported_at(&context.calls, state, job, time_ms).await
        {
            output.set_metrics(metrics);
        }
    }

    /// Corrects the origin of an output with these files.
    pub(crate) fn credit(self, state: &State, namespace: &Namespace, output: &mut ModelOutput) {
        output.credit(state, namespace, self.other_runs, !self.has_no_own_files);
    }
}
