//! Stores the code that a node has seen a run in place execute, before its report is committed.

use std::collections::{BTreeMap, BTreeSet};

use muster_driver::Driver;
use muster_folders::{Store, StoredCode};
use muster_model::NodeId;
use muster_model::observation::{MAX_LISTED, Observation};
use muster_proto::v1 as wire;
use muster_run_records::record::some_paths;
use muster_state::{ObservedRun, ReplicaReport, Reported, State};
use tokio::task::spawn_blocking;
use tracing::warn;

/// The part of a report that does not enter the log.
pub(crate) struct SentCode {
    list: Vec<u8>,
    texts: Vec<Vec<u8>>,
}

/// Takes the code out of the report of a run.
pub(crate) fn take(report: &mut wire::Report) -> Option<SentCode> {
    let Some(wire::report::What::Run(run)) = &mut report.what else { return None };
    Some(SentCode { list: std::mem::take(&mut run.list), texts: std::mem::take(&mut run.texts) })
}

impl SentCode {
    /// Completes the report. Without stored code, it says that the code is not known. Returns a
    /// notice if the run has newly turned out to execute edits.
    pub(crate) async fn store(
        self,
        driver: &Driver,
        store: &Store,
        node: NodeId,
        report: &mut ReplicaReport,
    ) -> Option<ReplicaReport> {
        let ReplicaReport { id, fence, change: Reported::Run(run) } = report else { return None };
        let id = *id;
        let state = driver.applied();
        let sent = ObservedRun::clone(run);
        // What is known of the code stays, unless this report has code.
        let known = state.observation(id.job).unwrap_or_default();
        run.observation = Observation {
            generation: sent.observation.generation,
            is_code_final: false,
            // The run may have opened more files since.
            settings_read: BTreeSet::new(),
            inputs: BTreeMap::new(),
            outputs: run.observation.outputs.take(),
            ..known.clone()
        };
        if self.list.is_empty() || state.replica(id)?.node != node {
            return None;
        }

        let store = store.clone();
        let stored =
            spawn_blocking(move || self.add_to(sent, &state, id.job, &store)).await.ok()?;
        **run =
            stored.inspect_err(|error| warn!(%error, "cannot store the code of a run")).ok()??;

        let paths = some_paths(&(&run.observation.edited - &known.edited))?;
        let text = format!(
            "the job runs the edits that were made to {paths} after its submission, and its record \
             has them; `--workspace private` runs what was submitted"
        );
        Some(ReplicaReport { id, fence: *fence, change: Reported::Notice(text) })
    }

    /// Returns `None` if the job's client has recorded no code, as with `--no-record`. Blocks.
    fn add_to(
        &self,
        mut run: ObservedRun,
        state: &State,
        job: muster_model::JobId,
        store: &Store,
    ) -> Result<Option<ObservedRun>, muster_folders::Error> {
        let Some(record) = state.tables().provenances.get(&job).filter(|it| it.code.is_some())
        else {
            return Ok(None);
        };
        // The node may not have the user's global ignore file.
        let left_out = state.left_out(job).unwrap_or_default().paths;
        let code = StoredCode::new(store, &self.list, &self.texts, &left_out)?;
        let differences = |other: &Option<String>| {
            let list = other.as_ref().and_then(|it| it.parse().ok()).map(|it| store.list(it));
            list.transpose()
                .map(|it| it.flatten().map(|it| code.differences(&it)).unwrap_or_default())
        };

        let observation = &mut run.observation;
        observation.edited = differences(&record.code)?.into_iter().take(MAX_LISTED).collect();
        if record.observed_code.is_some()
            && let Some(earlier) = state.observation(job)
        {
            let mut paths = earlier.restarted_with;
            if earlier.generation < observation.generation {
                paths.extend(earlier.uncertain);
                paths.extend(differences(&record.observed_code)?);
            }
            observation.restarted_with = paths.into_iter().take(MAX_LISTED).collect();
        }

        let mut uncertain = std::mem::take(&mut observation.uncertain);
        uncertain.extend(code.lacking.iter().chain(&observation.restarted_with).cloned());
        observation.is_code_final &= uncertain.len() <= MAX_LISTED;
        observation.uncertain = uncertain.into_iter().take(MAX_LISTED).collect();
        run.code = Some(code.digest.to_string());
        Ok(Some(run))
    }
}
