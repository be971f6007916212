//! The outlook of waiting jobs, and its description for a reader who may not see every job.

use std::collections::BTreeMap;

use muster_controllers::WaitReasons;
use muster_kinds::{Resource, rfc3339};
use muster_model::{GpuVendor, JobId, Namespace, Pending, Timestamp, Wait};
use muster_state::{Job, Node, State};
use parking_lot::Mutex;

use crate::access::{AccessRequest, Caller};
use crate::objects::disk_pressure;

/// Positions beyond this one are described approximately and without the jobs ahead. Otherwise each
/// start of a job would change the pods of all jobs behind it, and wake their watchers.
const MAX_EXACT_POSITION: u32 = 20;

/// The outlook of each waiting job, as of the last scheduling round. Only the leader has this; a
/// new leader recomputes it.
#[derive(Debug, Default)]
pub struct PendingReasons {
    by_job: Mutex<BTreeMap<JobId, Pending>>,
}

impl PendingReasons {
    /// Returns the outlook of a waiting job.
    pub fn get(&self, job: JobId) -> Option<Pending> {
        self.by_job.lock().get(&job).cloned()
    }

    /// Reads the outlook of all waiting jobs. The scheduler cannot publish a new one meanwhile.
    pub fn read<T>(&self, read: impl FnOnce(&BTreeMap<JobId, Pending>) -> T) -> T {
        read(&self.by_job.lock())
    }

    /// Stores the outlook of a scheduling round, and returns the jobs whose description changed
    /// or disappeared.
    pub fn replace(&self, new: BTreeMap<JobId, Pending>) -> Vec<JobId> {
        let mut by_job = self.by_job.lock();
        let changed = new
            .iter()
            .filter(|(job, new)| by_job.get(job).is_none_or(|old| !is_described_alike(old, new)))
            .map(|(job, _)| *job)
            .chain(by_job.keys().filter(|job| !new.contains_key(job)).copied())
            .collect();
        *by_job = new;
        changed
    }
}

impl WaitReasons for PendingReasons {
    fn of_job(&self, state: &State, job: JobId) -> Option<String> {
        let pending = self.get(job).filter(|pending| pending.cause != Wait::NotTriedYet)?;
        Some(wait_text(state, &pending.cause, Reader::Namespace(&state.job(job)?.key.namespace)))
    }
}

fn is_described_alike(old: &Pending, new: &Pending) -> bool {
    // A message may round what its cause holds exactly.
    let description = |cause: &Wait| (cause.other_job(), cause.to_string());
    (old.cause == new.cause || description(&old.cause) == description(&new.cause))
        && (&old.queue, old.priority) == (&new.queue, new.priority)
        && Place::of(old) == Place::of(new)
        && estimate(old) == estimate(new)
}

/// A job's place in line, as precisely as it is described.
#[derive(Debug, PartialEq, Eq)]
enum Place<'p> {
    Exact {
        position: u32,
        ahead: &'p [JobId],
    },
    /// At least this many jobs are ahead.
    Behind(u32),
}

impl<'p> Place<'p> {
    fn of(pending: &'p Pending) -> Option<Self> {
        Some(match pending.position? {
            position @ ..=MAX_EXACT_POSITION => Self::Exact { position, ahead: &pending.ahead },
            position => {
                let ahead = position - 1;
                Self::Behind(ahead - ahead % 10_u32.pow(ahead.ilog10()))
            }
        })
    }
}

/// The estimated start, rounded up to a minute.
fn estimate(pending: &Pending) -> Option<Timestamp> {
    pending.estimated_start.map(|at| Timestamp(at.0.div_ceil(60_000).saturating_mul(60_000)))
}

/// Who reads a description. It determines which other jobs the description may name.
#[derive(Debug, Clone, Copy)]
pub enum Reader<'r> {
    Caller(&'r Caller),
    /// Everybody who can read this namespace, as for a pod or an event, which is rendered once for
    /// all readers.
    Namespace(&'r Namespace),
}

impl Reader<'_> {
    /// Returns whether the reader may learn the name of a job.
    pub fn may_list(self, job: &Job) -> bool {
        let namespace = &job.key.namespace;
        match self {
            Self::Namespace(own) => own == namespace,
            Self::Caller(Caller::Owner) => true,
            Self::Caller(caller) => {
                let resource = Resource::all().find(|known| known.info().kind == job.key.kind.0);
                resource.is_some_and(|resource| {
                    let name = "";
                    let subresource = "";
                    let namespace = Some(namespace);
                    AccessRequest { resource, name, subresource, verb: "list", namespace }
                        .is_allowed(caller)
                })
            }
        }
    }
}

/// Describes why a job is waiting.
pub fn wait_text(state: &State, wait: &Wait, reader: Reader<'_>) -> String {
    if let Some(full_disk) = disk_pressure::explain_wait(state, wait) {
        return format!("{wait}; {full_disk}");
    }
    match wait.other_job().and_then(|id| state.job(id)) {
        None => format!("{wait}{}{}", gpu_faults(state, wait), amd_alternative(state, wait)),
        Some(job) if reader.may_list(job) => format!("{wait} ({})", job.key),
        Some(_) => format!("{wait} (a job of another team)"),
    }
}

/// Points to AMD's resource if a job waits for NVIDIA GPUs in a cluster that has only AMD's.
fn amd_alternative(state: &State, wait: &Wait) -> &'static str {
    let Wait::NeverFits { shortage, .. } = wait else { return "" };
    if shortage.resource.is_nvidia_device() && has_only_amd_gpus(state) {
        return "; the nodes have AMD GPUs, which a manifest requests as amd.com/gpu";
    }
    ""
}

/// Whether the nodes assign AMD GPUs, and have no NVIDIA GPUs.
pub fn has_only_amd_gpus(state: &State) -> bool {
    let nodes = || state.tables().nodes.iter().map(|(_, node)| node);
    let has_nvidia = |node: &Node| {
        node.capacity.iter().any(|(name, amount)| amount > 0 && name.is_nvidia_device())
    };
    nodes().any(assigns_amd_gpus) && !nodes().any(has_nvidia)
}

/// Whether a node's agent has found AMD cards, and assigns them. Otherwise, as on all agents before
/// 0.4, an `amd.com/gpu` in its `--capacity` is only counted.
pub(crate) fn assigns_amd_gpus(node: &Node) -> bool {
    GpuVendor::of(&node.capacity) == GpuVendor::Amd
        && node.labels.contains_key(GpuVendor::Amd.model_label())
}

/// Names the faults that may be the reason why no node has enough GPUs.
fn gpu_faults(state: &State, wait: &Wait) -> String {
    if !matches!(wait, Wait::NeverFits { shortage, .. } if shortage.resource.is_nvidia_device()) {
        return String::new();
    }
    let mut faults = state.tables().nodes.iter().filter_map(|(_, node)| {
        let active = node.faults.iter().find(|active| active.fault.kind.affects_gpus())?;
        Some((&node.name, &active.fault.message))
    });
    let Some((node, message)) = faults.next() else { return String::new() };
    let others = if faults.next().is_some() { " or another that `muster nodes` marks" } else { "" };
    format!(", or repair node {node} ({message}){others}")
}

/// Describes a job's place in line, the jobs ahead of it and its estimated start, as far as they
/// are known.
pub fn outlook_text(state: &State, pending: &Pending, reader: Reader<'_>) -> String {
    let place = Place::of(pending).map(|place| match place {
        Place::Exact { position: 1, .. } => "first in line".to_owned(),
        Place::Exact { position, ahead } => match job_names(state, ahead, reader) {
            names if names.is_empty() => format!("number {position} in line"),
            names => format!("number {position} in line, behind {}", names.join(", ")),
        },
        Place::Behind(ahead) => format!("at least {ahead} jobs are ahead"),
    });
    let start = estimate(pending).map(|at| format!("expected to start by {}", rfc3339(at)));
    place.into_iter().chain(start).collect::<Vec<_>>().join("; ")
}

/// Describes the cause and the outlook of a waiting job for the readers of its namespace.
pub(crate) fn pending_message(state: &State, job: &Job, pending: &Pending) -> String {
    let reader = Reader::Namespace(&job.key.namespace);
    let cause = wait_text(state, &pending.cause, reader);
    match outlook_text(state, pending, reader) {
        outlook if outlook.is_empty() => cause,
        outlook => format!("{cause}; {outlook}"),
    }
}

/// Names the jobs that the reader may list, and counts the others.
fn job_names(state: &State, ids: &[JobId], reader: Reader<'_>) -> Vec<String> {
    let jobs = ids.iter().filter_map(|id| state.job(*id));
    let (visible, hidden): (Vec<&Job>, Vec<&Job>) = jobs.partition(|job| reader.may_list(job));
    let others = match hidden.len() {
        0 => None,
        1 => Some("a job of another team".to_owned()),
        count => Some(format!("{count} jobs of other teams")),
    };
    visible.iter().map(|job| job.key.to_string()).chain(others).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at_position(position: u32) -> Pending {
        Pending {
            cause: Wait::NotTriedYet,
            position: Some(position),
            ahead: Vec::new(),
            estimated_start: None,
            queue: None,
            priority: 0,
        }
    }

    #[test]
    fn the_outlook_is_exact_at_the_head_of_the_line() {
        let describe = |pending: &Pending| {
            outlook_text(&State::new(), pending, Reader::Caller(&Caller::Owner))
        };
        assert_eq!(describe(&at_position(20)), "number 20 in line");
        assert_eq!(describe(&at_position(21)), "at least 20 jobs are ahead");
        assert_eq!(describe(&at_position(488)), "at least 400 jobs are ahead");
        let first = Pending { estimated_start: Some(Timestamp(61_000)), ..at_position(1) };
        assert_eq!(describe(&first), "first in line; expected to start by 1970-01-01T00:02:00Z");
    }

    #[test]
    fn a_start_changes_the_description_of_few_jobs_behind_it() {
        let line = |first: u32| {
            (first..10_000).map(|id| (JobId(id.into()), at_position(id - first + 1))).collect()
        };
        let reasons = PendingReasons::default();
        assert_eq!(reasons.replace(line(0)).len(), 10_000);
        assert!(reasons.replace(line(1)).len() < 50);
        assert_eq!(reasons.get(JobId(5000)), Some(at_position(5000)));
    }
}
