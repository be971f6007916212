//! Answers `muster stacks`: finds the ranks among a replica's Python processes, and reads them.

use std::collections::BTreeMap;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use muster_disk::ProcessStat;
use muster_model::{ProcessRank, RankStacks, Stack, WorkerStack};

use crate::machine::inspection::{self, StartVariables};
use crate::machine::processes::{self, Process};
use crate::python_stack::{self, Error, Frame, StackReader};
use crate::ranks::{self, Position};

/// Together with the wait for the module's answers, this is less than the agent's timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_FRAMES: usize = 64;
const MAX_WORKER_STACKS: usize = 8;
/// A process that runs only these files is a helper of `multiprocessing`.
const HELPER_FILES: [&str; 4] =
    ["<string>", "forkserver.py", "resource_tracker.py", "selectors.py"];

/// A Python process that is a rank, or a program without ranks.
#[derive(Debug)]
pub(crate) struct Program {
    pub(crate) process: Process,
    number: Option<ProcessRank>,
    workers: Vec<i32>,
}

/// What a process has, or inherits through shells and other wrappers.
#[derive(Debug, Clone, Copy, Default)]
struct Lineage {
    /// The index of the nearest Python process above it.
    python: Option<usize>,
    position: Option<Position>,
    number: Option<ProcessRank>,
}

#[derive(Debug)]
struct Python {
    process: Process,
    lineage: Lineage,
    is_training: bool,
    is_launcher: bool,
}

/// Returns the programs among `all`, which lists parents first, without their launchers. `known`
/// has the ranks of the processes that have connected to the shim.
pub(crate) fn programs(all: &[Process], known: &BTreeMap<i32, ProcessRank>) -> Vec<Program> {
    let pythons = pythons(all, known);
    let mut programs: Vec<Program> = Vec::new();
    // For each of `pythons`, the index of the program that it is or works for.
    let mut owners: Vec<Option<usize>> = Vec::new();
    for Python { process, lineage, is_training, is_launcher } in pythons {
        let is_rank = is_training || lineage.position.is_some();
        let owner = match lineage.python {
            _ if is_launcher => None,
            Some(parent) if !is_rank => owners[parent]
                .inspect(|owner| programs[*owner].workers.push(process.pid.as_raw_pid())),
            _ => {
                programs.push(Program { process, number: lineage.number, workers: Vec::new() });
                Some(programs.len() - 1)
            }
        };
        owners.push(owner);
    }
    programs
}

fn pythons(all: &[Process], known: &BTreeMap<i32, ProcessRank>) -> Vec<Python> {
    let mut pythons: Vec<Python> = Vec::new();
    let mut inherited: BTreeMap<i32, (&Process, Lineage)> = BTreeMap::new();
    for process in all {
        let pid = process.pid.as_raw_pid();
        let parent = inherited.get(&process.parent);
        let mut lineage = parent.map(|(_, lineage)| *lineage).unwrap_or_default();
        let variable = || StartVariables::of(process).as_ref().and_then(ranks::number);
        let number = known.get(&pid).copied().or_else(|| variable().map(ProcessRank));
        lineage.number = number.or(lineage.number);
        // A rank's helpers inherit the variables that it has set for itself.
        let is_helper = lineage.python.is_some_and(|index| pythons[index].is_training)
            || processes::is_data_loader_worker(process);
        if let Some((parent, _)) = parent
            && !is_helper
        {
            lineage.position = ranks::position(process, parent).or(lineage.position);
        }

        if known.contains_key(&pid) || inspection::is_python(process) {
            let is_training = known.contains_key(&pid) || inspection::is_in_torch_group(process);
            // If no child is the first rank, their parent is.
            let has_launcher = is_training || lineage.position.is_some_and(|it| it.is_first);
            let mut above = if has_launcher { lineage.python } else { None };
            while let Some(ancestor) = above.map(|index| &mut pythons[index]) {
                ancestor.is_launcher = !ancestor.is_training;
                above = ancestor.lineage.python;
            }
            pythons.push(Python { process: *process, lineage, is_training, is_launcher: false });
            lineage = Lineage { python: Some(pythons.len() - 1), position: None, ..lineage };
        }
        // The variables of a fork are those of its client, but `/proc` shows the server's.
        let source = match parent {
            Some((client, _)) if processes::is_warm_fork(process) => *client,
            _ => process,
        };
        inherited.insert(pid, (source, lineage));
    }
    pythons
}

/// Returns the stacks of `programs`, and blocks for a limited time. A rank's own answer in
/// `answers` is preferred, because it is from the thread that trains.
pub(crate) fn read(
    reader: StackReader,
    programs: &[Program],
    mut answers: Vec<Stack>,
    default_rank: ProcessRank,
) -> Vec<RankStacks> {
    let pid = |program: &Program| program.process.pid.as_raw_pid();
    let workers = programs.iter().flat_map(|program| program.workers.iter().copied());
    let mut found = read_all(reader, programs.iter().map(pid).chain(workers).collect());

    let mut stacks = Vec::new();
    for program in programs {
        let process = program.number.unwrap_or(default_rank);
        let answer = answers.extract_if(.., |answer| answer.process == process).next();
        let mut rank = RankStacks::from(answer.unwrap_or(Stack { process, frames: Vec::new() }));
        rank.is_stopped =
            ProcessStat::read(pid(program)).is_some_and(|stat| matches!(stat.state, 'T' | 't'));
        match found.remove(&pid(program)) {
            _ if !rank.stack.frames.is_empty() => {}
            Some(Ok(frames)) => rank.stack.frames = format(&frames),
            Some(Err(error)) => rank.error = Some(error.to_string()),
            None => {}
        }

        let workers = program.workers.iter().filter_map(|pid| found.remove(pid)?.ok());
        let mut counts: BTreeMap<Vec<String>, u32> = BTreeMap::new();
        for frames in workers {
            if !frames.iter().all(|frame| HELPER_FILES.contains(&frame.file())) {
                *counts.entry(format(&frames)).or_default() += 1;
            }
        }
        rank.workers
            .extend(counts.into_iter().map(|(frames, count)| WorkerStack { frames, count }));
        rank.workers.sort_by_key(|workers| workers.count);
        rank.workers.truncate(MAX_WORKER_STACKS);
        stacks.push(rank);
    }
    stacks.extend(answers.into_iter().map(RankStacks::from));
    stacks
}

/// Reads processes in order, until [`READ_TIMEOUT`] has passed.
fn read_all(reader: StackReader, pids: Vec<i32>) -> BTreeMap<i32, Result<Vec<Frame>, Error>> {
    let (sender, results) = channel();
    let read = move || {
        pids.into_iter().try_for_each(|pid| sender.send((pid, python_stack::read(reader, pid))))
    };
    // If there is no thread, the channel is closed.
    let _ = thread::Builder::new().spawn(read);
    let until = Instant::now() + READ_TIMEOUT;
    std::iter::from_fn(|| results.recv_timeout(until.duration_since(Instant::now())).ok()).collect()
}

/// Leaves out the frames that a forked process has from its parent, and those of a warm start.
fn format(frames: &[Frame]) -> Vec<String> {
    let is_fork = |frame: &Frame| frame.function == "_bootstrap" && frame.file() == "process.py";
    let own = frames.iter().take_while(|frame| !is_fork(frame) && !frame.is_starter());
    own.take(MAX_FRAMES).map(Frame::to_string).collect()
}
