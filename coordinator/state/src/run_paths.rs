//! Decides whether a path that was asked of a run can be read as that run's.
//!
//! The node with the run's list of outputs decides that ([`State::list_decides`]). The other checks
//! are for runs without a list, which are active, older or not recorded, and for readers that
//! cannot ask that node.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

use muster_model::annotations::JobOptions;
use muster_model::observation::Output;
use muster_model::{JobId, JobName, NodeId, Rank, RunNumber, Timestamp, UnreadableManifest};

use crate::record::Job;
use crate::state::State;

/// Why a path of a run is not read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SharedDirectory {
    #[error(
        "{0} had this path in a shared directory, where later runs may have replaced its files; \
         read them there, or use checkpoint://{0}. `muster describe {0}` lists the files that it \
         is known to have written; `muster cp` and `muster model add` take those by these names"
    )]
    MayBeReplaced(JobName),
    #[error(
        "a later run has overwritten {path:?} in the folder of {run}; if `muster describe {run}` \
         lists a copy, `muster model add NAME job://{run}/{path}` makes it a model that can be \
         mounted and served"
    )]
    Overwritten { run: JobName, path: String },
    #[error(
        "another run was in the folder of {run} at the same time, and may have written {path:?}; \
         until a later run takes the name, `muster cp {}:{path} .` copies it anyway",
        .run.without_run()
    )]
    UnknownWriter { run: JobName, path: String },
    #[error(transparent)]
    Unreadable(#[from] UnreadableManifest),
}

/// The paths of a run that later runs have written, each with the time in nanoseconds.
pub(crate) type Overwritten = BTreeMap<String, i64>;

/// A run that has ended, and whose node knows what it has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EndedRun {
    pub ended: Timestamp,
    pub has_unseen_rival: bool,
}

impl Job {
    /// Returns the user's folder, if the job runs in it.
    pub fn folder_in_place(&self) -> Option<&Path> {
        let is_in_place = !self.has_private_workspace() && !self.gang.is_service();
        if is_in_place { self.submit_dir.as_deref().map(Path::new) } else { None }
    }

    /// Checks that a path outside a private workspace cannot have been written by a later run.
    ///
    /// # Errors
    /// If an earlier run has shared the path with them. Its `/tmp` is its own, and so is its
    /// checkpoint folder, whose name has the start of its uid.
    pub fn check_shared_path(&self, path: &str) -> Result<(), SharedDirectory> {
        if self.key.is_earlier_run() && !self.always_owns(path) {
            return Err(SharedDirectory::MayBeReplaced(self.key.name.clone()));
        }
        Ok(())
    }

    fn always_owns(&self, path: &str) -> bool {
        let short_uid = self.uid.0.split('-').next().unwrap_or_default();
        let is_kept = ["/tmp", "private-tmp"].iter().any(|top| Path::new(path).starts_with(top));
        is_kept || path.contains(short_uid)
    }

    /// The name that the jobs of one program of `muster run` share, if it runs in place.
    fn program_in_place(&self) -> Result<Option<String>, UnreadableManifest> {
        if self.has_private_workspace() {
            return Ok(None);
        }
        Ok(JobOptions::of(&self.manifest()?).run.map(str::to_owned))
    }
}

/// Returns the name that the list of a run's outputs has for a path in its working directory: one
/// that is relative to its folder, or else absolute.
fn in_folder(job: &Job, path: &str) -> PathBuf {
    let container = job.gang.main_gang().roles[0].pod.main_container();
    let start = container.working_dir.as_deref().filter(|start| !start.starts_with('/'));
    let folder = Path::new(job.submit_dir.as_deref().unwrap_or("/folder"));
    let path = Output::name_at(Path::new(path));
    let mut absolute = PathBuf::new();
    for part in folder.join(start.unwrap_or_default()).join(path).components() {
        match part {
            Component::ParentDir => drop(absolute.pop()),
            _ => absolute.push(part),
        }
    }
    absolute.strip_prefix(folder).map_or_else(|_| absolute.clone(), Path::to_owned)
}

impl State {
    /// Returns the node that has the list of a run's outputs, and their copies, if there is any.
    pub fn node_with_list(&self, job: &Job) -> Option<NodeId> {
        let record = self.ended_run(job.id).and(self.tables().provenances.get(&job.id));
        let first_holder = || {
            let first = self.holders_of_outputs(job.id)?.nodes.into_iter().next()?;
            (first.rank == Rank(0)).then_some(first.node)
        };
        let node = record.and_then(|record| record.observer).or_else(first_holder)?;
        Some(self.node_with_logs(job, node))
    }

    /// Whether the node with a run's list delivers only the run's own files for a path, or warns.
    /// `name` is how the run was named.
    pub fn list_decides(&self, job: &Job, name: &str, path: &str) -> bool {
        let written = self.outputs_at(job, path);
        let node = self.ended_run(job.id).and_then(|_| self.node(self.node_with_list(job)?));
        // For a plain name, the node warns of an unknown writer.
        let is_plain = RunNumber::split(name).1.is_none();
        (node.is_some() || !written.is_empty())
            && (is_plain || written.iter().all(|it| it.writer.is_own()))
    }

    /// Whether a path is in a private workspace, and not behind one of its links.
    ///
    /// # Errors
    /// If the record of the job's links cannot be read.
    pub fn is_private_path(&self, job: &Job, path: &str) -> Result<bool, UnreadableManifest> {
        let inside = in_folder(job, path);
        let is_linked = self.links_out(job.id)?.iter().any(|link| inside.starts_with(link));
        Ok(job.has_private_workspace() && !is_linked)
    }

    /// Returns what a run that has ended is known to have written at a path outside any private
    /// workspace. Its node decides whether that is read from the folder or from a copy.
    pub fn outputs_at(&self, job: &Job, path: &str) -> Vec<Output> {
        let is_shared = path.starts_with('/') || self.is_private_path(job, path) == Ok(false);
        let outputs = self.ended_run(job.id).and_then(|_| self.observation(job.id)?.outputs);
        let wanted = in_folder(job, path);
        outputs.into_iter().flatten().filter(|it| is_shared && it.overlaps(&wanted)).collect()
    }

    /// Checks a path that is read from a job's folder as it is now, without the run's list. `name`
    /// is how the run was named.
    ///
    /// # Errors
    /// If it is an earlier run, a later one has written the path, or `name` has a number and the
    /// same program has run in that folder beside the run or after it.
    pub fn check_without_list(
        &self,
        job: &Job,
        name: &str,
        path: &str,
    ) -> Result<(), SharedDirectory> {
        if job.always_owns(path) || self.is_private_path(job, path)? {
            return Ok(());
        }
        let is_replaced = job.key.is_earlier_run() || self.is_rerun(job, name)?;
        let is_overwritten = self.is_overwritten(job, path)?;
        if !is_replaced && !is_overwritten {
            return Ok(());
        }

        let run = job.key.name.with_run(job.run_number());
        Err(if self.outputs_at(job, path).iter().any(|it| !it.writer.is_own()) {
            SharedDirectory::UnknownWriter { run, path: path.to_owned() }
        } else if is_overwritten {
            SharedDirectory::Overwritten { run, path: path.to_owned() }
        } else {
            SharedDirectory::MayBeReplaced(run)
        })
    }

    /// Whether `name` has a number, and the run's program has run in its folder beside or after it.
    fn is_rerun(&self, job: &Job, name: &str) -> Result<bool, UnreadableManifest> {
        if RunNumber::split(name).1.is_none() {
            return Ok(false);
        }
        let Some(program) = job.program_in_place()? else { return Ok(false) };

        for (id, other) in self.tables().jobs.iter() {
            let ended = self.status(*id).and_then(|status| status.completed);
            if *id != job.id
                && other.key.namespace == job.key.namespace
                && other.submit_dir == job.submit_dir
                && ended.is_none_or(|ended| ended > job.created)
                && other.program_in_place()?.as_ref() == Some(&program)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether later runs have written a path. A directory does not count while it has most of the
    /// run's bytes, because an evaluation often rewrites a small file beside a model.
    fn is_overwritten(&self, job: &Job, path: &str) -> Result<bool, UnreadableManifest> {
        let key = self.tables().provenances.get(&job.id).and_then(|it| it.overwritten.as_ref());
        let marks: Overwritten = self.shared_value(job.id, key)?.unwrap_or_default();
        let wanted = in_folder(job, path);

        let is_overwritten = match self.observation(job.id).and_then(|it| it.outputs) {
            None => marks.keys().any(|it| Path::new(it) == wanted),
            Some(outputs) => {
                let written = outputs.iter().filter(|it| it.overlaps(&wanted));
                let (lost, intact): (Vec<&Output>, Vec<&Output>) =
                    written.partition(|it| marks.get(&it.path) > Some(&it.modified_ns));
                let bytes = |outputs: &[&Output]| outputs.iter().map(|it| it.size).sum::<u64>();
                !lost.is_empty() && bytes(&lost) >= bytes(&intact)
            }
        };
        Ok(is_overwritten && !self.has_live_replicas(job.id))
    }

    /// Returns a run that has ended, if its node has listed its outputs.
    pub fn ended_run(&self, job: JobId) -> Option<EndedRun> {
        let record = self.tables().provenances.get(&job)?;
        let observation = self.observation(job)?;
        let is_latest = record.last_trained.is_none_or(|last| last <= observation.generation);
        let has_ended = is_latest && observation.outputs.is_some() && !self.has_live_replicas(job);
        let has_unseen_rival = record.has_unseen_rival;
        has_ended.then_some(EndedRun { ended: record.last_exit?, has_unseen_rival })
    }

    /// Whether any replica of a job has not exited.
    pub fn has_live_replicas(&self, job: JobId) -> bool {
        self.replicas_of(job).any(|(_, replica)| !replica.phase.is_exited())
    }
}
