//! Decides where the GPUs behave differently from the simulation on which Muster is tested.
//!
//! A difference is no fault of the machine, so it changes neither the status nor the exit code.

use muster_model::finding::{Evidence, FindingKind};
use serde::Serialize;

use super::job::{Ending, Run};
use super::layout::Layout;
use super::records::Record;
use super::steps::Status;
use super::training::{COMPARISON, Script};
use crate::commands::doctor::args::Backend;

/// The checks of the script in its order, each with what the simulation does.
const SCRIPT_CHECKS: [(&str, &str); 9] = [
    ("workers", "a training whose DataLoader forks workers succeeds"),
    ("contexts", "a rank has a context only on its own GPU"),
    ("device-file", "a process that uses CUDA holds /dev/nvidiactl"),
    ("launch", "a launch returns before its kernel ends"),
    ("pinned-copy", "a copy into pinned memory does not wait for the GPU"),
    ("pageable-copy", "a copy into pageable memory waits for the GPU"),
    ("waiting", "a thread that waits for the GPU uses CPU time"),
    ("fork", "a call of CUDA in a forked process returns an error"),
    (COLLECTIVE, "a collective returns at once, and a later read waits for it"),
];
/// The only check of the script that needs two ranks.
const COLLECTIVE: &str = "collective";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(super) enum Agreement {
    Same,
    Different,
    NotTested,
}

/// One behavior of the simulation. Its texts are constants, so they name nothing of the cluster.
#[derive(Debug, Serialize)]
pub(super) struct Comparison {
    pub(super) check: &'static str,
    pub(super) simulation: &'static str,
    pub(super) result: Agreement,
    /// What happened instead, or why there is no result.
    pub(super) remark: Option<&'static str>,
}

type Outcome = (Agreement, Option<&'static str>);

const SAME: Outcome = (Agreement::Same, None);
const NOT_REACHED: Outcome = not_tested("the test did not get that far");
const SINGLE_RANK: Outcome = not_tested("it needs two GPUs");

const fn not_tested(reason: &'static str) -> Outcome {
    (Agreement::NotTested, Some(reason))
}

const fn different(remark: &'static str) -> Outcome {
    (Agreement::Different, Some(remark))
}

/// Compares the results with the simulation. `restart` is the status of the step of that name, and
/// `run` is `None` if the comparing job was not started.
pub(super) fn compare(layout: &Layout, restart: Status, run: Option<&Run>) -> Vec<Comparison> {
    if layout.backend == Backend::Gloo {
        return Vec::new();
    }

    let restart = match restart {
        Status::Passed => SAME,
        Status::NotProven => NOT_REACHED,
        Status::Failed => different("the step of this name has failed"),
    };
    let mut rows = vec![("restart", "a gang restarts once after a rank is killed", restart)];
    let mut reached = run;
    for (check, simulation) in SCRIPT_CHECKS {
        let outcome = match reached {
            _ if check == COLLECTIVE && layout.ranks() == 1 => SINGLE_RANK,
            None => NOT_REACHED,
            Some(run) => reported(layout, run, check).unwrap_or_else(|| {
                reached = None;
                unreported(run)
            }),
        };
        rows.push((check, simulation, outcome));
    }
    let deadlock = match reached {
        _ if layout.ranks() == 1 => SINGLE_RANK,
        None => NOT_REACHED,
        Some(run) => deadlock(run),
    };
    rows.push(("deadlock", "a deadlock gets one finding, with the line of each rank", deadlock));

    let row =
        |(check, simulation, (result, remark))| Comparison { check, simulation, result, remark };
    rows.into_iter().map(row).collect()
}

/// Returns the outcome of a check of the script, if every rank has reported it.
fn reported(layout: &Layout, run: &Run, name: &str) -> Option<Outcome> {
    let answers = run.output.records.iter().filter_map(|record| match record {
        Record::Checked { check, holds, .. } if check == name => Some(*holds),
        _ => None,
    });
    let answers: Vec<bool> = answers.collect();
    let outcome = if answers.contains(&false) { different("it does not hold here") } else { SAME };
    (answers.len() == layout.ranks()).then_some(outcome)
}

/// Returns the outcome of the check during which the job has ended.
fn unreported(run: &Run) -> Outcome {
    if run.ending == Ending::Interrupted || run.output.records.is_empty() {
        NOT_REACHED
    } else {
        different("the job failed or hung here; the report has its output")
    }
}

fn deadlock(run: &Run) -> Outcome {
    match (&run.findings[..], &run.ending) {
        ([], Ending::Interrupted) => NOT_REACHED,
        ([], Ending::Succeeded) => different("NCCL completed collectives that a rank never called"),
        ([], Ending::Failed(_)) => different("the job failed instead; the report has its output"),
        ([], Ending::Stuck) => different("there was no finding"),
        ([only], _) if only.kind == FindingKind::Deadlock => {
            let is_shown = |rank| only.evidence.iter().any(|row| shows_line_of(row, rank));
            if (0..2).all(is_shown) { SAME } else { different("the finding names other lines") }
        }
        _ => different("there were other findings, which the report has"),
    }
}

/// Whether a row of a finding shows a rank at the line that the script has marked for it.
fn shows_line_of(row: &Evidence, rank: usize) -> bool {
    let Script { name, text } = COMPARISON;
    let mark = format!("# rank {rank} waits here");
    let index = text.lines().position(|line| line.ends_with(&mark));
    let place = index.zip(row.place.as_ref());
    row.ranks.starts_with(&format!("rank {rank} "))
        && place.is_some_and(|(index, place)| place.starts_with(&format!("{name}:{} ", index + 1)))
}

#[cfg(test)]
mod tests {
    use super::Agreement::{Different, NotTested};
    use super::*;

    /// Returns the checks that do not agree, after a job that has reported its first checks.
    fn exceptions(ranks: u32, checks: usize, ending: Ending) -> Vec<(&'static str, Agreement)> {
        let layout = Layout {
            backend: Backend::Nccl,
            nodes: 1,
            ranks_per_node: ranks,
            gpus_per_node: ranks,
            node_selector: Vec::new(),
        };
        let mut run = Run::new(ending);
        for rank in 0..layout.ranks() {
            run.output.records.push(Record::Connected { rank });
            for (check, _) in &SCRIPT_CHECKS[..checks] {
                let check = (*check).to_owned();
                run.output.records.push(Record::Checked { rank, check, holds: true });
            }
        }
        let all = compare(&layout, Status::Passed, Some(&run)).into_iter();
        all.filter(|it| it.result != Agreement::Same).map(|it| (it.check, it.result)).collect()
    }

    #[test]
    fn a_failure_is_a_difference_of_only_the_check_that_was_running() {
        let failed = exceptions(2, 7, Ending::Failed("exit code 1".into()));
        assert_eq!(failed, [("fork", Different), (COLLECTIVE, NotTested), ("deadlock", NotTested)]);
        let interrupted = exceptions(2, 8, Ending::Interrupted);
        assert_eq!(interrupted, [(COLLECTIVE, NotTested), ("deadlock", NotTested)]);
    }

    #[test]
    fn a_deadlock_without_a_finding_is_a_difference() {
        for ending in [Ending::Stuck, Ending::Succeeded, Ending::Failed("signal 6".into())] {
            assert_eq!(exceptions(2, 9, ending), [("deadlock", Different)]);
        }
    }

    #[test]
    fn a_single_gpu_leaves_collectives_untested() {
        let single = exceptions(1, 8, Ending::Succeeded);
        assert_eq!(single, [(COLLECTIVE, NotTested), ("deadlock", NotTested)]);
    }
}
