//! Decides whether a `muster run` in a Slurm job uses the job's own daemons.
//!
//! Secrets, data sets, models and claims are stored in the default data directory, so a run that
//! names one has to run there.

use std::sync::Arc;

use muster_kinds::parse_documents;
use muster_launch::attachments::Attachments;
use muster_launch::options::Program;
use muster_model::Dependency;
use muster_slurm::{Allocation, JobDirectory};
use serde_json::Value;

use super::default_daemon;
use super::ledger::Ledger;
use super::session::Session;
use crate::args::Global;
use crate::connect::{active_login, data_dir, default_data_dir};
use crate::daemon::{Endpoint, host};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::print_message;
use crate::target::job_kind;

/// The fields by which a manifest refers to another object.
const REFERENCES: [&str; 10] = [
    "claimName",
    "configMap",
    "configMapKeyRef",
    "configMapRef",
    "imagePullSecrets",
    "priorityClassName",
    "runtimeRef",
    "secret",
    "secretKeyRef",
    "secretRef",
];
/// The annotations and labels that do.
const REFERRING_KEYS: [&str; 4] = [
    muster_model::annotations::AFTER,
    muster_model::annotations::MOUNTS,
    muster_model::annotations::NOTIFY,
    "kueue.x-k8s.io/queue-name",
];

/// What a command submits.
#[derive(Clone, Copy)]
pub(crate) enum Work<'a> {
    Program(&'a Program),
    /// The repetition of the run with this name.
    Repetition(&'a str),
    Manifests(&'a [Manifest]),
}

/// Returns the options with which a command reaches the daemons for its work.
pub(crate) fn select(global: &Global, work: Work<'_>) -> Result<Global, Failure> {
    let Some((allocation, directory)) = allocation(global)? else { return Ok(global.clone()) };
    let reason = if has_run_up(global, &allocation)? {
        Some("this job has run `muster up`")
    } else {
        work.need_for_default(&Ledger::read(&directory)?)
    };

    let Some(reason) = reason else {
        let data_dir = Some(directory.path.clone());
        let slurm = Some(Arc::new(Session::new(allocation, directory)));
        return Ok(Global { data_dir, slurm, ..global.clone() });
    };
    print_message(format!(
        "warning: {reason}, so the run uses the default data directory: it runs only on this \
         machine, does not inherit the script's variables, and is neither saved before Slurm's \
         time limit nor continued after a requeue"
    ));
    default_daemon::start_for_work(global)?;
    Ok(global.clone())
}

/// Returns the runs of the job's own daemons, if a command may use those.
pub(crate) fn own_runs(global: &Global) -> Result<Option<Ledger>, Failure> {
    match allocation(global)? {
        Some((allocation, directory)) if !has_run_up(global, &allocation)? => {
            Ok(Some(Ledger::read(&directory)?))
        }
        _ => Ok(None),
    }
}

/// Returns the allocation of this process, unless the user has chosen a coordinator.
fn allocation(global: &Global) -> Result<Option<(Allocation, JobDirectory)>, Failure> {
    if global.data_dir.is_some() || global.server.is_some() {
        return Ok(None);
    }
    let allocation = Allocation::of_process();
    if matches!(allocation, Ok(None)) || active_login(global)?.is_some() {
        return Ok(None);
    }
    let allocation = allocation.map_err(|error| Failure::usage(error.to_string()))?;
    let Some(allocation) = allocation else { return Ok(None) };
    let directory = JobDirectory::of(&JobDirectory::root(&default_data_dir()?), &allocation);
    Ok(Some((allocation, directory)))
}

fn has_run_up(global: &Global, allocation: &Allocation) -> Result<bool, Failure> {
    let data = data_dir(global)?;
    let daemon = host::require_local(&data).ok().and_then(|()| Endpoint::find_running(&data));
    Ok(daemon.is_some_and(|it| it.slurm_job == Some(allocation.key.job) && !it.is_implicit()))
}

impl Work<'_> {
    /// Says why the work needs the default data directory, if it does.
    pub(crate) fn need_for_default(self, ledger: &Ledger) -> Option<&'static str> {
        let is_own = |run: &str| ledger.has_run(run);
        match self {
            Self::Program(flags) if !flags.search.parameters.is_empty() => Some("this is a search"),
            Self::Program(flags) => {
                let is_own_dependency = |text: &String| {
                    text.parse::<Dependency>().is_ok_and(|it| is_own(it.name.as_str()))
                };
                let names_stored = Attachments::names_stored(flags, is_own)
                    || !flags.after.iter().all(is_own_dependency)
                    || !flags.notify.is_empty()
                    || flags.queue.is_some()
                    || flags.priority.is_some();
                names_stored
                    .then_some("the command names something that is stored outside this job")
            }
            Self::Repetition(run) => {
                (!is_own(run)).then_some("the repeated run is not of this job")
            }
            Self::Manifests(manifests) => (!manifests.iter().all(has_only_plain_jobs))
                .then_some("the manifests have or name other objects than jobs"),
        }
    }
}

/// A manifest that cannot be read counts as plain, because any coordinator explains its error.
fn has_only_plain_jobs(manifest: &Manifest) -> bool {
    let Ok(documents) = parse_documents(&manifest.bytes) else { return true };
    documents
        .iter()
        .all(|document| job_kind(&document.value).is_some() && !has_reference(&document.value))
}

fn has_reference(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_reference),
        Value::Object(fields) => fields.iter().any(|(name, value)| {
            let name = name.as_str();
            REFERENCES.contains(&name) || REFERRING_KEYS.contains(&name) || has_reference(value)
        }),
        _ => false,
    }
}
