//! Decides what the runs of the test have proven. A step passes only on evidence from the ranks.

use std::collections::BTreeSet;

use serde::Serialize;

use super::job::{Ending, Run};
use super::layout::Layout;
use super::records::{Record, Start};
use crate::commands::doctor::args::Backend;

/// The name of the step that restarts the gang.
pub(super) const RESTART: &str = "restart";

/// The worst comes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Status {
    Passed,
    /// The machine or its settings did not allow the step, or an earlier one has failed.
    NotProven,
    Failed,
}

#[derive(Debug, Serialize)]
pub(super) struct Step {
    #[serde(rename = "step")]
    pub(super) name: &'static str,
    #[serde(flatten)]
    pub(super) verdict: Verdict,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Verdict {
    pub(super) status: Status,
    pub(super) message: String,
}

fn passed(message: impl Into<String>) -> Verdict {
    Verdict { status: Status::Passed, message: message.into() }
}

fn not_proven(message: impl Into<String>) -> Verdict {
    Verdict { status: Status::NotProven, message: message.into() }
}

fn failed(message: impl Into<String>) -> Verdict {
    Verdict { status: Status::Failed, message: message.into() }
}

/// `disturbed` is `None` if the reference has not succeeded.
pub(super) fn judge(layout: &Layout, reference: &Run, disturbed: Option<&Run>) -> Vec<Step> {
    let after = |run: Option<&Run>, judge: &dyn Fn(&Run) -> Verdict| match run {
        Some(run) if run.ending == Ending::Succeeded => judge(run),
        _ => not_proven("an earlier step has not finished"),
    };
    let restart = match disturbed {
        Some(run) => restart(layout, run),
        None => not_proven("an earlier step has not finished"),
    };

    let verdicts = [
        ("training", training(layout, reference)),
        ("transport", after(Some(reference), &|run| transport(layout, run))),
        ("isolation", after(Some(reference), &|run| isolation(layout, run, disturbed))),
        (RESTART, restart),
        ("warm-start", after(disturbed, &|run| warm_start(layout, run))),
        ("checkpoint", after(disturbed, &|run| checkpoint(layout, run))),
        ("weights", after(disturbed, &|run| weights(layout, reference, run))),
    ];
    verdicts.into_iter().map(|(name, verdict)| Step { name, verdict }).collect()
}

/// Returns the verdict on a run that has not succeeded.
fn unfinished(run: &Run) -> Option<Verdict> {
    match &run.ending {
        Ending::Succeeded => None,
        Ending::Failed(reason) => Some(failed(reason)),
        Ending::Stuck => Some(failed("the job has hung")),
        Ending::Interrupted => Some(not_proven("the test was interrupted")),
    }
}

/// Returns the digest of the weights if all ranks have reported the same.
fn common_weights<'a>(layout: &Layout, run: &'a Run) -> Result<&'a str, String> {
    let all = run.output.weights();
    if all.len() != layout.ranks() {
        return Err(format!("{} of {} ranks have reported weights", all.len(), layout.ranks()));
    }
    if all.iter().any(|weights| *weights != all[0]) {
        return Err("the ranks have different weights".to_owned());
    }
    Ok(all[0])
}

fn training(layout: &Layout, run: &Run) -> Verdict {
    if let Some(verdict) = unfinished(run) {
        return verdict;
    }
    if let Err(problem) = common_weights(layout, run) {
        return failed(problem);
    }

    let nodes: BTreeSet<&str> = run.output.starts().map(|start| start.node.as_str()).collect();
    let node_count = nodes.len();
    let nodes = Vec::from_iter(nodes).join(" and ");
    // Replicas are spread only over nodes that have room for them.
    if node_count < layout.nodes as usize {
        return not_proven(format!("both ranks ran on {nodes}, because no other node had room"));
    }

    match layout.backend {
        Backend::Gloo => passed(format!("2 ranks trained with gloo on the cores of {nodes}")),
        Backend::Nccl if layout.ranks() == 1 => {
            not_proven(format!("{nodes} has only one GPU, so a single rank trained"))
        }
        Backend::Nccl => passed(format!("2 ranks trained with NCCL on 2 GPUs of {nodes}")),
    }
}

fn transport(layout: &Layout, run: &Run) -> Verdict {
    if layout.backend == Backend::Gloo {
        return not_proven("gloo ran in place of NCCL");
    }
    if layout.ranks() == 1 {
        return not_proven("a single rank needs no transport");
    }

    let names: Vec<&str> = run.output.transports.iter().map(String::as_str).collect();
    if names.is_empty() {
        return not_proven("NCCL's log names no transport");
    }
    let remark = if layout.nodes == 1 && names.iter().all(|name| name.starts_with("NET/")) {
        ", and neither P2P nor shared memory, although both ranks are on one node"
    } else if names.iter().any(|name| name.starts_with("NET/Socket")) {
        ", which is TCP without RDMA"
    } else {
        ""
    };
    passed(format!("NCCL uses {}{remark}", names.join(", ")))
}

/// Restarted ranks count too, because a standby gets its device rules separately.
fn isolation(layout: &Layout, reference: &Run, disturbed: Option<&Run>) -> Verdict {
    if layout.gpus_per_node == 0 {
        return not_proven("the ranks held no GPUs");
    }
    let first: Vec<&Start> = reference.output.starts().collect();
    if first.len() != layout.ranks() {
        return not_proven("not every rank has reported its start");
    }

    let mut gangs = vec![first];
    gangs.extend(disturbed.map(restarts).filter(|starts| starts.len() == layout.ranks()));
    let gpus_per_rank = layout.gpus_per_node / layout.ranks_per_node;
    let mut verdicts = Vec::new();
    for gang in &gangs {
        for start in gang {
            // A rank may open all cards that its gang has on the node.
            let neighbors = gang.iter().filter(|other| other.node == start.node);
            verdicts.push(isolation_of_rank(start, neighbors.map(|_| gpus_per_rank).sum()));
        }
    }
    let worst = verdicts.into_iter().max_by_key(|verdict| verdict.status);
    worst.unwrap_or_else(|| failed("no rank has reported its start"))
}

fn isolation_of_rank(start: &Start, held: u32) -> Verdict {
    let Start { ref node, open_cards, closed_cards, .. } = *start;
    let cards = open_cards + closed_cards;
    if open_cards == 0 {
        not_proven(format!("the ranks on {node} opened no /dev/nvidiaN"))
    } else if open_cards > held && closed_cards > 0 {
        failed(format!("a job with {held} of the cards of {node} can open {open_cards}"))
    } else if open_cards > held {
        not_proven(format!(
            "the ranks can open all {cards} cards of {node}; start its agent with \
             MUSTER_ISOLATE_GPUS=1"
        ))
    } else if closed_cards == 0 {
        not_proven(format!("the ranks on {node} see no cards but their own, so none is closed"))
    } else if open_cards < held {
        not_proven(format!("the ranks on {node} can open only {open_cards} of their {held} cards"))
    } else {
        passed(format!("the ranks can open only {open_cards} of the {cards} cards of {node}"))
    }
}

/// What the killed rank has reported last.
struct Kill {
    rank: usize,
    step: u64,
    checkpoint: u64,
    time: f64,
}

fn kill(run: &Run) -> Option<Kill> {
    run.output.records.iter().find_map(|record| match *record {
        Record::Killed { rank, step, checkpoint, time } => {
            Some(Kill { rank, step, checkpoint, time })
        }
        _ => None,
    })
}

fn restarts(run: &Run) -> Vec<&Start> {
    run.output.starts().filter(|start| start.restarted).collect()
}

fn restart(layout: &Layout, run: &Run) -> Verdict {
    if let Some(verdict) = unfinished(run) {
        return verdict;
    }
    let Some(Kill { rank, step, .. }) = kill(run) else {
        return failed("the job ended without the kill; the report has its events");
    };

    let starts = restarts(run).len();
    if starts != layout.ranks() {
        return failed(format!(
            "one kill led to {starts} starts of ranks instead of {}; the report has the job's \
             events",
            layout.ranks()
        ));
    }
    passed(format!("rank {rank} got SIGKILL after step {step}, and the gang restarted once"))
}

fn warm_start(layout: &Layout, run: &Run) -> Verdict {
    let starts = restarts(run);
    if kill(run).is_none() || starts.len() != layout.ranks() {
        return not_proven("the gang has not restarted exactly once");
    }
    if starts.iter().all(|start| start.warm) {
        return passed("every rank came from a standby, which had imported torch before the kill");
    }
    let reason = run.cold_reason.as_deref().unwrap_or("the report has the job's events");
    not_proven(format!("the restart was cold: {reason}"))
}

fn checkpoint(layout: &Layout, run: &Run) -> Verdict {
    let Some(kill) = kill(run) else { return not_proven("no rank was killed") };
    let resumed_at = |own: usize| {
        run.output.records.iter().find_map(|record| match *record {
            Record::Resumed { rank, step, time } if rank == own && step == kill.checkpoint => {
                Some(time)
            }
            _ => None,
        })
    };

    let step = kill.checkpoint;
    match resumed_at(kill.rank) {
        Some(time) if (0..layout.ranks()).all(|rank| resumed_at(rank).is_some()) => {
            let seconds = time - kill.time;
            passed(format!("every rank resumed from step {step}, {seconds:.1}s after the kill"))
        }
        _ => failed(format!("not every rank resumed from the checkpoint of step {step}")),
    }
}

/// Returns the nodes and the GPU models on which each rank has run.
fn hardware(run: &Run) -> BTreeSet<(usize, &str)> {
    let found = run.output.records.iter().filter_map(|record| match record {
        Record::Started(start) => Some((start.rank, start.node.as_str())),
        Record::Device { rank, model, .. } => Some((*rank, model.as_str())),
        _ => None,
    });
    found.collect()
}

fn weights(layout: &Layout, reference: &Run, disturbed: &Run) -> Verdict {
    let Ok(expected) = common_weights(layout, reference) else {
        return not_proven("the undisturbed run has no weights to compare with");
    };
    match common_weights(layout, disturbed) {
        Err(problem) => failed(problem),
        Ok(found) if found != expected && hardware(reference) != hardware(disturbed) => not_proven(
            "they differ, but the runs had different nodes or GPU models, which may round \
             differently; choose equal ones with --node-selector",
        ),
        Ok(found) if found != expected => {
            failed(format!("they are {found:.12}, and {expected:.12} in the undisturbed run"))
        }
        Ok(_) if kill(disturbed).is_none() => not_proven("no rank was killed"),
        Ok(found) => passed(format!("equal to the undisturbed run's, bit for bit ({found:.12})")),
    }
}

#[cfg(test)]
mod tests {
    use super::Status::{Failed, NotProven};
    use super::*;

    struct Test {
        layout: Layout,
        reference: Run,
        disturbed: Run,
    }

    impl Test {
        /// Returns a test on 2 of 8 cards in which everything has worked.
        fn new() -> Self {
            let mut reference = Run::new(Ending::Succeeded);
            reference.output.transports.insert("P2P/CUMEM".into());
            let mut disturbed = Run::new(Ending::Succeeded);
            let killed = Record::Killed { rank: 1, step: 15, checkpoint: 10, time: 1.0 };
            disturbed.output.records.push(killed);

            for rank in 0..2 {
                let start = Start { rank, open_cards: 2, closed_cards: 6, ..Start::default() };
                let restart = Start { restarted: true, warm: true, ..start.clone() };
                let finished = Record::Finished { rank, weights: "a".into() };
                let resumed = Record::Resumed { rank, step: 10, time: 2.0 };
                reference.output.records.extend([Record::Started(start), finished.clone()]);
                disturbed.output.records.extend([Record::Started(restart), resumed, finished]);
            }

            let layout = Layout {
                backend: Backend::Nccl,
                nodes: 1,
                ranks_per_node: 2,
                gpus_per_node: 2,
                node_selector: Vec::new(),
            };
            Self { layout, reference, disturbed }
        }

        fn not_passed(&self) -> Vec<(&'static str, Status)> {
            let steps = judge(&self.layout, &self.reference, Some(&self.disturbed));
            let statuses = steps.iter().map(|step| (step.name, step.verdict.status));
            statuses.filter(|(_, status)| *status != Status::Passed).collect()
        }
    }

    fn change_starts(run: &mut Run, change: impl Fn(&mut Start)) {
        for record in &mut run.output.records {
            if let Record::Started(start) = record {
                change(start);
            }
        }
    }

    #[test]
    fn every_step_passes_with_its_evidence() {
        assert_eq!(Test::new().not_passed(), []);
    }

    #[test]
    fn isolation_passes_only_if_other_cards_were_closed() {
        for (open, closed, status) in [
            (8, 0, NotProven),
            (2, 0, NotProven),
            (0, 0, NotProven),
            (1, 7, NotProven),
            (3, 5, Failed),
        ] {
            let mut test = Test::new();
            change_starts(&mut test.reference, |start| {
                start.open_cards = open;
                start.closed_cards = closed;
            });
            assert_eq!(test.not_passed(), [("isolation", status)], "{open} {closed}");
        }
    }

    #[test]
    fn isolation_does_not_pass_if_the_restart_opens_other_cards() {
        let mut test = Test::new();
        change_starts(&mut test.disturbed, |start| start.open_cards = 3);
        assert_eq!(test.not_passed(), [("isolation", Failed)]);
    }

    #[test]
    fn two_nodes_are_not_proven_by_replicas_that_share_one() {
        let mut test = Test::new();
        test.layout = Layout { nodes: 2, ranks_per_node: 1, gpus_per_node: 1, ..test.layout };
        assert_eq!(test.not_passed(), [("training", NotProven)]);

        for run in [&mut test.reference, &mut test.disturbed] {
            change_starts(run, |start| {
                start.node = format!("node-{}", start.rank);
                start.open_cards = 1;
            });
        }
        assert_eq!(test.not_passed(), []);
    }

    #[test]
    fn different_weights_from_another_node_are_not_a_failure() {
        let mut test = Test::new();
        change_starts(&mut test.disturbed, |start| start.node = "other".into());
        for record in &mut test.disturbed.output.records {
            if let Record::Finished { weights, .. } = record {
                *weights = "b".into();
            }
        }
        assert_eq!(test.not_passed(), [("weights", NotProven)]);
    }

    #[test]
    fn one_cold_rank_or_a_silent_nccl_is_not_proven() {
        let mut test = Test::new();
        change_starts(&mut test.disturbed, |start| start.warm = start.rank == 0);
        test.reference.output.transports.clear();
        assert_eq!(test.not_passed(), [("transport", NotProven), ("warm-start", NotProven)]);
    }

    #[test]
    fn a_single_card_proves_neither_training_nor_transport() {
        let mut test = Test::new();
        test.layout.ranks_per_node = 1;
        test.reference.output.records.truncate(2);
        assert_eq!(test.not_passed()[..2], [("training", NotProven), ("transport", NotProven)]);
    }

    #[test]
    fn a_training_that_started_over_or_ended_elsewhere_fails() {
        let mut test = Test::new();
        test.disturbed.output.records.retain(|record| !matches!(record, Record::Resumed { .. }));
        for record in &mut test.disturbed.output.records {
            if let Record::Finished { weights, .. } = record {
                *weights = "b".into();
            }
        }
        assert_eq!(test.not_passed(), [("checkpoint", Failed), ("weights", Failed)]);
    }

    #[test]
    fn a_second_restart_fails() {
        let mut test = Test::new();
        let again = Start { restarted: true, ..Start::default() };
        test.disturbed.output.records.push(Record::Started(again));
        assert_eq!(test.not_passed(), [("restart", Failed), ("warm-start", NotProven)]);
    }
}
