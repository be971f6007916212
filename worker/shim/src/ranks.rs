//! The ranks that the main container's command starts itself, and which of them failed first.
//!
//! A launcher exits with its own code, whatever happened to its ranks, so the shim watches them
//! too. It needs no list of launchers. A process is a rank if its parent gave it a position in its
//! variables, or if it has joined a process group of torch. The parent of a rank is its launcher.

mod schedule;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use muster_model::{ExitStatus, Millis};

use crate::machine::clock;
use crate::machine::exit_watch::{Ended, ExitWatch};
use crate::machine::inspection::{self, StartVariables};
use crate::machine::processes::{self, Process};
pub(super) use schedule::ScanSchedule;

pub(super) const KILLED: ExitStatus = ExitStatus::Signal(9);

/// The variables that hold the number of a rank, the most specific first.
const NUMBER_VARIABLES: [&str; 3] = ["OMPI_COMM_WORLD_RANK", "PMI_RANK", "RANK"];

/// Further variables that launchers set. A first or only rank differs from its launcher in these
/// alone, because the launcher has inherited `RANK=0`.
const LAUNCH_VARIABLES: [&str; 4] =
    ["LOCAL_RANK", "WORLD_SIZE", "TORCHELASTIC_ERROR_FILE", "ACCELERATE_DYNAMO_USE_FULLGRAPH"];

/// Limits the descriptors for processes that are neither ranks nor launchers.
const MAX_WATCHED_OTHERS: usize = 64;

/// How much earlier than the shim a launcher may notice a failure and start new ranks.
const OBSERVATION_DELAY: Millis = Millis(100);

/// What is known about a process below the main container's command.
#[derive(Debug, Clone)]
struct Member {
    process: Process,
    /// When it was first seen, since boot.
    found_at: Millis,
    /// The position that its launcher gave it.
    position: Option<Position>,
    is_in_torch_group: bool,
    is_launcher: bool,
    /// Whether it may be a worker of a library, such as an inference engine, and not a program that
    /// the command runs.
    may_be_worker: bool,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Position {
    number: Option<u32>,
    /// Whether it is the first rank of its machine. If no child is, the launcher itself is.
    pub(super) is_first: bool,
}

impl Member {
    fn new(process: Process) -> Self {
        Self {
            process,
            found_at: clock::since_boot(),
            position: None,
            is_in_torch_group: false,
            is_launcher: false,
            may_be_worker: true,
        }
    }

    fn is_rank(&self) -> bool {
        self.position.is_some() || self.is_in_torch_group
    }
}

/// The first rank or launcher that did not succeed.
#[derive(Debug, Clone)]
pub(super) struct FirstFailure {
    member: Member,
    /// `None` if it could not be read.
    status: Option<ExitStatus>,
    /// When it was noticed, since boot.
    at: Millis,
    /// Whether another rank of its launcher has since ended without SIGKILL.
    has_survivor: bool,
}

impl FirstFailure {
    /// Whether the process was killed from outside. A launcher kills only after a failure. But a
    /// library may kill all of its workers whenever its program exits, so a worker counts only if
    /// another one was spared.
    pub(super) fn is_kill(&self) -> bool {
        self.status == Some(KILLED) && (!self.member.may_be_worker || self.has_survivor)
    }

    /// Returns the exit code of a rank that has failed by itself.
    pub(super) fn exit_code(&self) -> Option<u8> {
        match self.status {
            Some(ExitStatus::Code(code)) if self.member.position.is_some() => Some(code),
            _ => None,
        }
    }

    /// Whether it is a rank, and not a launcher.
    pub(super) fn is_rank(&self) -> bool {
        self.member.is_rank()
    }

    pub(super) fn process(&self) -> &Process {
        &self.member.process
    }

    pub(super) fn status(&self) -> Option<&ExitStatus> {
        self.status.as_ref()
    }

    /// Names the process. `launcher` is its name if it is not a rank.
    pub(super) fn describe(&self, launcher: &str) -> String {
        let pid = self.member.process.pid.as_raw_pid();
        match self.member.position.and_then(|position| position.number) {
            Some(number) => format!("rank {number} (process {pid})"),
            None if self.member.is_rank() => format!("a rank (process {pid})"),
            None => format!("{launcher} (process {pid})"),
        }
    }

    pub(super) fn age(&self) -> Millis {
        Millis(clock::since_boot().0.saturating_sub(self.at.0))
    }
}

impl fmt::Display for FirstFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe("the launcher"))
    }
}

#[derive(Debug, Default)]
pub(super) struct Ranks {
    /// The living processes, by pid.
    members: BTreeMap<i32, Member>,
    /// Created with the first member.
    watch: Option<ExitWatch>,
    first_failure: Option<FirstFailure>,
    /// Whether any watched process has ended with SIGKILL.
    has_seen_kill: bool,
}

impl Ranks {
    /// Returns a descriptor that is readable when [`collect`](Self::collect) has work.
    pub(super) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.watch.as_ref().map(ExitWatch::descriptor)
    }

    /// Returns when [`collect`](Self::collect) must be called at the latest.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.watch.as_ref()?.deadline()
    }

    pub(super) fn first_failure(&self) -> Option<&FirstFailure> {
        self.first_failure.as_ref()
    }

    pub(super) fn has_seen_kill(&self) -> bool {
        self.has_seen_kill
    }

    fn member(&self, process: &Process) -> Option<&Member> {
        self.members.get(&process.pid.as_raw_pid())
    }

    pub(super) fn is_rank(&self, process: &Process) -> bool {
        self.member(process).is_some_and(Member::is_rank)
    }

    /// Whether a process has started ranks, and takes no part in their work.
    pub(super) fn is_pure_launcher(&self, process: &Process) -> bool {
        self.member(process).is_some_and(|member| member.is_launcher && !member.is_in_torch_group)
    }

    /// Whether the launcher of a process has made it the first rank of its machine.
    pub(super) fn is_first_rank(&self, process: &Process) -> bool {
        let position = self.member(process).and_then(|member| member.position);
        position.is_some_and(|position| position.is_first)
    }

    /// Looks for ranks among the processes of the replica, which are listed parents first. `roots`
    /// are the pids of the main container's commands. Returns whether a process is new.
    pub(super) fn update(&mut self, all: &[Process], roots: &BTreeSet<i32>) -> bool {
        self.collect();
        let watch = self.watch.as_ref();
        self.members.retain(|pid, member| {
            watch.is_some_and(|watch| watch.contains(*pid)) || member.process.is_alive()
        });

        let mut has_new = false;
        for process in all {
            let pid = process.pid.as_raw_pid();
            let is_known = self.members.contains_key(&pid);
            let is_below = roots.contains(&pid) || self.members.contains_key(&process.parent);
            if is_known || (is_below && !processes::is_data_loader_worker(process)) {
                has_new |= !is_known;
                self.examine(*process);
            }
        }
        has_new
    }

    /// Updates what is known about a process. It may have executed another program, or joined a
    /// process group, since the last time.
    fn examine(&mut self, process: Process) {
        let known = self.member(&process).cloned();
        let is_new = known.is_none();
        let mut member = known.unwrap_or_else(|| Member::new(process));
        let was_rank = member.is_rank();
        let parent = self.members.get(&process.parent);
        // The helpers of a rank inherit variables that it has set for itself.
        let launcher = parent.filter(|parent| !parent.is_in_torch_group);
        if let (None, Some(launcher)) = (member.position, launcher) {
            member.position = position(&process, &launcher.process);
        }
        if !member.is_in_torch_group {
            member.is_in_torch_group = inspection::is_in_torch_group(&process);
        }

        let is_rank = member.is_rank();
        if is_rank && !was_rank {
            let is_wrapped = parent.is_some_and(|parent| {
                inspection::is_shell(&parent.process) || inspection::is_uv(&parent.process)
            });
            member.may_be_worker &= member.position.is_none() && !is_wrapped;
        }

        // Between its fork and its exec, a rank still has the variables of its launcher. So only
        // the next scan can tell that a new child of a program is not a rank.
        let is_undecided = is_new && launcher.is_some_and(|it| !inspection::is_shell(&it.process));
        let has_room = self.watch.as_ref().map_or(0, ExitWatch::count) < MAX_WATCHED_OTHERS;
        self.members.insert(process.pid.as_raw_pid(), member.clone());
        if is_rank || (has_room && !is_undecided) {
            self.watch(process);
        }
        if is_rank && !was_rank {
            self.add_rank(&member);
        }
    }

    fn add_rank(&mut self, member: &Member) {
        let rank = &member.process;
        // The launcher has recovered by itself, or a script has gone on to its next training. A
        // process that was known before the failure shows neither, however young it is.
        let started = processes::ticks_to_duration(rank.started).as_millis();
        self.first_failure.take_if(|failure| {
            member.found_at >= failure.at
                && started + u128::from(OBSERVATION_DELAY.0) >= failure.at.0.into()
        });

        if let Some(parent) = self.members.get_mut(&rank.parent)
            && !inspection::is_shell(&parent.process)
        {
            parent.is_launcher = true;
            parent.may_be_worker &= member.position.is_none();
            let launcher = parent.process;
            self.watch(launcher);
            if let Some(watch) = &mut self.watch {
                watch.sample(rank.pid.as_raw_pid());
            }
        }
    }

    /// If this fails, the process has just ended or the kernel has no pidfds. The command's own
    /// exit status then decides.
    fn watch(&mut self, process: Process) {
        if self.watch.is_none() {
            self.watch = ExitWatch::new().ok();
        }
        if let Some(watch) = &mut self.watch {
            let _ = watch.add(process);
        }
    }

    /// Records the processes that have ended.
    pub(super) fn collect(&mut self) {
        let ended = self.watch.as_mut().map(ExitWatch::take_ended).unwrap_or_default();
        for Ended { pid, status } in ended {
            let Some(member) = self.members.remove(&pid) else { continue };
            let is_killed = status == Some(KILLED);
            self.has_seen_kill |= is_killed;
            if !member.is_rank() && !member.is_launcher {
                continue;
            }

            if let Some(failure) = &mut self.first_failure {
                let is_sibling = member.process.parent == failure.member.process.parent;
                failure.has_survivor |= is_sibling && status.is_some() && !is_killed;
            } else if !status.as_ref().is_some_and(ExitStatus::is_success) {
                let at = clock::since_boot();
                self.first_failure = Some(FirstFailure { member, status, at, has_survivor: false });
            }
        }
    }
}

/// Returns the position that `parent` has given a process, if it has.
pub(super) fn position(process: &Process, parent: &Process) -> Option<Position> {
    // The variables that a script exports reach every command in it.
    if inspection::is_shell(parent) {
        return None;
    }

    let own = StartVariables::of(process)?;
    let inherited = StartVariables::of(parent)?;
    let is_assigned = |name: &&str| own.get(name).is_some() && own.get(name) != inherited.get(name);
    if !NUMBER_VARIABLES.iter().chain(&LAUNCH_VARIABLES).any(is_assigned) {
        return None;
    }

    let local_rank = own.number("LOCAL_RANK").unwrap_or(0);
    let inherits_number = !NUMBER_VARIABLES.iter().any(is_assigned);
    Some(Position {
        // Lightning sets only the local rank, so the inherited number is not this process's.
        number: if inherits_number && local_rank > 0 { None } else { number(&own) },
        is_first: local_rank == 0,
    })
}

/// Returns the rank that a process's variables name.
pub(super) fn number(variables: &StartVariables) -> Option<u32> {
    NUMBER_VARIABLES.into_iter().find_map(|name| variables.number(name))
}
