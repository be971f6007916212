//! What a restored state holds, and what it lacks.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use muster_controllers::ended_at;
use muster_driver::Clock;
use muster_folders::Store;
use muster_kinds::experiments::EXPERIMENTS;
use muster_kinds::models::DATA_SETS;
use muster_kinds::pipelines::RUNS;
use muster_model::{Timestamp, TokenId};
use muster_state::{DataKey, DataPhase, DataRecord, Owned, State, Token, TokenPurpose};

use super::format::Header;
use crate::caches::FOLDERS_DIRECTORY;
use crate::folders::{self, FolderUsers};

/// A summary of a restored backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The path or the URL of the backup, unless the state is the member's own.
    pub source: Option<PathBuf>,
    /// The cluster's uid.
    pub cluster: String,
    /// The epoch with which the cluster continues.
    pub epoch: u64,
    /// The index of the last log entry that the backup includes.
    pub index: u64,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
    /// The number of jobs.
    pub jobs: usize,
    /// The number of nodes.
    pub nodes: usize,
    /// The jobs that had not finished, as `KIND NAMESPACE/NAME`. They run again, even if they have
    /// finished since the backup.
    pub unfinished: Vec<String>,
    /// The experiments that had not finished, as `NAMESPACE/NAME`. They repeat the trials that
    /// began after the backup.
    pub unfinished_experiments: Vec<String>,
    /// The same for pipeline runs and their steps.
    pub unfinished_runs: Vec<String>,
    /// The id of the cluster's only member.
    pub member: u64,
    /// The tokens that are valid, even if they have been removed or used up since the backup.
    pub tokens: Vec<String>,
    /// The number of model versions whose files the data directory has.
    pub model_versions: usize,
    /// The model versions that the backup holds and that cannot be read, each with its error.
    pub unreadable_versions: Vec<String>,
    /// The data sets, whose files are only on the nodes, as `NAMESPACE/NAME`.
    pub data_sets: Vec<String>,
    /// The runs whose recorded code the data directory lacks, as `KIND NAMESPACE/NAME`.
    pub runs_without_code: Vec<String>,
    /// What needs a sent model or folder that the data directory lacks.
    pub missing_folders: FolderUsers,
    /// The claims, homes, outputs and artifacts that were already lost in the restored state.
    pub lost_data: Vec<String>,
    /// The Secrets whose key was missing when the backup was taken, as `NAMESPACE/NAME`.
    pub unreadable_secrets: Vec<String>,
    /// The nodes that have the remaining claims, homes, outputs and artifacts, which are in no
    /// backup.
    pub nodes_with_data: Vec<String>,
    /// Whether the data directory has the cluster's certificate authority or token.
    pub has_credentials: bool,
    /// The members of the backup that have responded, as `member ID at ADDRESS`.
    pub running_members: Vec<String>,
}

impl Restored {
    /// Describes a state that has been restored into the data directory `data`.
    pub(super) fn new(header: Header, state: &State, member: u64, data: &Path) -> Self {
        let statuses = state.tables().statuses.iter();
        let unfinished = statuses.filter(|(_, status)| !status.phase.is_final());
        let unfinished = unfinished.filter_map(|(id, _)| Some(state.job(*id)?.key.to_string()));

        let tokens = state.tables().tokens.iter().filter(|(_, token)| is_valid(token, Clock.now()));
        let store = Store::open(&data.join(FOLDERS_DIRECTORY)).ok();
        let missing = match &store {
            Some(store) => folders::missing(state, store),
            None => folders::in_use(state),
        };
        let missing_folders = FolderUsers::of(state, &missing);
        let versions: usize = crate::models::all(state).map(|it| it.spec.versions.len()).sum();
        let data_sets = state.objects_of(DATA_SETS).map(|(key, _)| key);

        let mut lost_data = Vec::new();
        let mut nodes_with_data = BTreeSet::new();
        for (key, record) in originals(state) {
            if record.phase == DataPhase::Missing || state.is_on_removed_node(key) {
                lost_data.push(state.describe_data(key));
            } else if !record.node.is_empty() {
                nodes_with_data.insert(record.node.clone());
            }
        }

        Self {
            source: None,
            cluster: header.cluster,
            epoch: state.epoch(),
            index: header.index,
            taken_ms: header.taken_ms,
            jobs: state.job_count(),
            nodes: state.tables().nodes.len(),
            unfinished: unfinished.collect(),
            unfinished_experiments: unfinished_objects(state, EXPERIMENTS),
            unfinished_runs: unfinished_objects(state, RUNS),
            member,
            tokens: tokens.map(|(id, token)| describe_token(state, id, token)).collect(),
            model_versions: versions - missing_folders.versions.len(),
            unreadable_versions: Vec::new(),
            data_sets: data_sets.map(|key| format!("{}/{}", key.namespace, key.name)).collect(),
            runs_without_code: runs_without_code(state, store.as_ref()),
            missing_folders,
            lost_data,
            unreadable_secrets: Vec::new(),
            nodes_with_data: nodes_with_data.into_iter().collect(),
            has_credentials: muster_trust::paths::https_authority_path(data, true).exists()
                || muster_trust::paths::token_path(data).exists(),
            running_members: Vec::new(),
        }
    }
}

/// Returns the newest first.
fn runs_without_code(state: &State, store: Option<&Store>) -> Vec<String> {
    let mut runs = Vec::new();
    let mut is_complete = HashMap::new();
    for (job, _) in state.tables().provenances.iter().rev() {
        let has =
            |code| store.is_some_and(|store| store.missing(code).is_ok_and(|it| it.is_empty()));
        if state.owners_of(&Owned::Job(*job)).is_empty()
            && let Some(code) = folders::kept_code::of_run(state, *job)
            && !*is_complete.entry(code).or_insert_with(|| has(code))
        {
            runs.extend(state.job_key(*job).map(ToString::to_string));
        }
    }
    runs
}

/// Returns the records of the files that users' programs have written.
fn originals(state: &State) -> impl Iterator<Item = (&DataKey, &DataRecord)> {
    let records = state.tables().data.iter();
    records.filter(|(key, record)| key.kind.is_original() && record.has_files())
}

/// Returns a token's id, and its holder unless the id names them.
fn describe_token(state: &State, id: &TokenId, token: &Token) -> String {
    let holder = token.holder.as_ref().and_then(|holder| state.tables().people.get(&holder.person));
    match holder {
        Some(person) if id.user_token_name() != Some(person.name.as_str()) => {
            format!("{id} ({})", person.name)
        }
        _ => id.to_string(),
    }
}

fn is_valid(token: &Token, now: Timestamp) -> bool {
    let is_used_up = match &token.purpose {
        TokenPurpose::Join { uses, used_by, .. } => used_by.len() >= *uses as usize,
        TokenPurpose::User { .. } => false,
    };
    !is_used_up && token.expires.is_none_or(|expires| expires > now)
}

fn unfinished_objects(state: &State, resource: &str) -> Vec<String> {
    let objects = state.objects_of(resource);
    let unfinished = objects.filter(|(key, object)| ended_at(state, key, object).is_none());
    unfinished.map(|(key, _)| format!("{}/{}", key.namespace, key.name)).collect()
}
