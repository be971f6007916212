//! The standbys of a node: which job each belongs to, which other jobs may use it, and when it
//! stops.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_environments::User;
use muster_model::{JobId, Namespace};
use muster_shim::record::Launch;

use super::directory::{self, DataDirectory};
use super::warm::{Server, account_groups, main_index, servers_folder};

/// How long a standby waits for its command to be run again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The number of standbys that may outlive their jobs. No job's limit covers their memory.
const MAX_IDLE: usize = 4;
const MAX_RECENT_PROGRAMS: usize = 64;
/// The delay before short jobs try again to get a standby for a program whose standby has exited.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// What jobs must have in common to use the same standby.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Program {
    namespace: Namespace,
    /// The folder of the server, which is different for each account.
    folder: PathBuf,
    groups: Vec<u32>,
    /// The folders that the main container's environment adds to `PATH`, except those of the
    /// replica itself. Replicas for which they are equal run the same Python.
    search_path: Vec<String>,
    submit_dir: Option<String>,
    /// The command with all arguments, because a package may read them when it is imported.
    command: Vec<String>,
}

impl Program {
    pub(super) fn of(launch: &Launch, data: &DataDirectory) -> Self {
        let replica = directory::name(&launch.spec);
        let folders = &launch.containers[main_index(launch)].toolbox.path_prefix;
        let container = launch.spec.role.pod.main_container();
        Self {
            namespace: launch.spec.job.namespace.clone(),
            folder: servers_folder(launch, data),
            groups: account_groups(launch),
            search_path: folders.iter().filter(|path| !path.contains(&replica)).cloned().collect(),
            submit_dir: launch.spec.submit_dir.clone(),
            command: [container.command.as_slice(), &container.args].concat(),
        }
    }
}

/// A fork server with the leading imports of one program.
#[derive(Debug)]
pub(super) struct Standby {
    pub(super) server: Server,
    pub(super) program: Program,
    /// The name by which the job calls Python, such as `python3`.
    pub(super) name: String,
    /// The folder whose `bin` has that Python, unless each replica has its own layer.
    pub(super) prefix: Option<PathBuf>,
    /// The minor numbers of the GPU cards that it can open, if it is confined.
    pub(super) cards: Vec<u32>,
    pub(super) last_used: Instant,
    pub(super) _users: Vec<User>,
}

impl Standby {
    fn is_ready(&self) -> bool {
        self.server.folder.join(Server::ready_file(&self.server.socket)).exists()
    }
}

#[derive(Debug)]
struct RecentProgram {
    program: Program,
    last_job: JobId,
    last_started: Instant,
    /// Whether another job ran the program before `last_job`.
    is_repeated: bool,
    /// When the program's standby last exited, for example because the imports are fast.
    last_exit: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct StandbyPool {
    pub(super) by_job: BTreeMap<JobId, Standby>,
    /// The most recently started program comes first.
    recent: VecDeque<RecentProgram>,
}

impl StandbyPool {
    /// Records that a job starts a replica, and returns the ready standby that the replica can use.
    pub(super) fn use_for(&mut self, job: JobId, program: &Program) -> Option<&Standby> {
        let now = Instant::now();
        self.recent.retain(|recent| now < recent.last_started + IDLE_TIMEOUT);
        let index = self.recent.iter().position(|recent| recent.program == *program);
        let earlier = index.and_then(|index| self.recent.remove(index));
        let has_standby =
            self.by_job.iter().any(|(owner, standby)| *owner != job && standby.program == *program);
        self.recent.truncate(MAX_RECENT_PROGRAMS - 1);
        self.recent.push_front(RecentProgram {
            program: program.clone(),
            last_job: job,
            last_started: now,
            is_repeated: has_standby
                || earlier.as_ref().is_some_and(|run| run.is_repeated || run.last_job != job),
            last_exit: earlier.and_then(|earlier| earlier.last_exit),
        });

        let usable = self.by_job.iter_mut().filter(|(owner, standby)| {
            // The roles of one job may differ in their arguments, but not in their account or
            // Python.
            let is_match = if **owner == job {
                standby.program.folder == program.folder
                    && standby.program.search_path == program.search_path
            } else {
                standby.program == *program
            };
            is_match && standby.is_ready()
        });
        let (_, standby) = usable.max_by_key(|(owner, _)| **owner == job)?;
        standby.last_used = now;
        Some(standby)
    }

    /// Whether a job repeats a program for which no other job on the node maintains a standby.
    pub(super) fn needs_early_standby(
        &self,
        job: JobId,
        is_present: impl Fn(&JobId) -> bool,
    ) -> bool {
        self.recent.iter().filter(|recent| recent.last_job == job).any(|recent| {
            let is_maintained = self.by_job.iter().any(|(owner, standby)| {
                *owner != job && is_present(owner) && standby.program == recent.program
            });
            let may_retry = recent.last_exit.is_none_or(|exit| exit.elapsed() > RETRY_INTERVAL);
            recent.is_repeated && may_retry && !is_maintained
        })
    }

    /// Gives a job without a standby the one that an earlier job has left for the same program.
    pub(super) fn inherit(
        &mut self,
        job: JobId,
        program: &Program,
        is_present: impl Fn(&JobId) -> bool,
    ) {
        if self.by_job.contains_key(&job) {
            return;
        }
        let mut left = self.by_job.iter().filter(|(owner, _)| !is_present(owner));
        let owner = left.find(|(_, standby)| standby.program == *program).map(|(owner, _)| *owner);
        if let Some(standby) = owner.and_then(|owner| self.by_job.remove(&owner)) {
            self.by_job.insert(job, standby);
        }
    }

    /// Stops the standbys that can open one of a new replica's GPUs, unless it could use them.
    pub(super) fn stop_on_gpus_of(&mut self, launch: &Launch, data: &DataDirectory) {
        let cards = launch.minors(&launch.gpus());
        let program = Program::of(launch, data);
        self.by_job.retain(|job, standby| {
            *job == launch.spec.id.job
                || standby.program == program
                || !standby.cards.iter().any(|card| cards.contains(card))
        });
    }

    /// Removes the standbys that have exited, and stops those that are no longer worth their
    /// memory.
    pub(super) fn prune(&mut self, is_needed: impl Fn(&JobId) -> bool) {
        let now = Instant::now();
        self.by_job.retain(|job, standby| {
            if is_needed(job) {
                standby.last_used = now;
            }
            let is_running = standby.server.is_running();
            if !is_running {
                let recent = self.recent.iter_mut().find(|run| run.program == standby.program);
                if let Some(recent) = recent {
                    recent.last_exit = Some(now);
                }
            }
            is_running
        });
        let idle = self.by_job.iter().filter(|(job, _)| !is_needed(job));
        let idle_times = idle.map(|(job, standby)| (now - standby.last_used, *job)).collect();
        for job in expired(idle_times) {
            self.by_job.remove(&job);
        }
    }
}

/// Returns the jobs whose standbys must stop, given how long each has been idle.
fn expired(mut idle_times: Vec<(Duration, JobId)>) -> Vec<JobId> {
    idle_times.sort_unstable();
    let kept = idle_times.iter().take(MAX_IDLE).filter(|(idle, _)| *idle < IDLE_TIMEOUT).count();
    idle_times[kept..].iter().map(|(_, job)| *job).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expired_jobs(idle_seconds: &[u64]) -> Vec<u64> {
        let times = idle_seconds.iter().map(|&seconds| Duration::from_secs(seconds));
        expired(times.zip((0..).map(JobId)).collect()).iter().map(|job| job.0).collect()
    }

    #[test]
    fn idle_standbys_are_limited_in_time_and_number() {
        assert_eq!(expired_jobs(&[299, 300, 1]), [1]);
        assert_eq!(expired_jobs(&[5, 60, 1, 50, 2, 3]), [3, 1]);
    }

    #[test]
    fn only_the_second_job_of_a_program_needs_an_early_standby() {
        let program = |script: &str| Program {
            namespace: Namespace::default_namespace(),
            folder: PathBuf::new(),
            groups: Vec::new(),
            search_path: Vec::new(),
            submit_dir: None,
            command: vec!["python".into(), script.into()],
        };
        let mut pool = StandbyPool::default();
        let mut start = |job, script| {
            assert!(pool.use_for(JobId(job), &program(script)).is_none());
            pool.needs_early_standby(JobId(job), |_| true)
        };
        // The second start is another rank of the same job.
        assert!(!start(1, "a.py") && !start(1, "a.py") && !start(2, "b.py"));
        assert!(start(3, "a.py") && start(3, "a.py"));
    }
}
