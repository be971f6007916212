use muster_health::{
    BlockingTransfer, Collective, Direction, Group, Membership, NotFiniteWeights, Place,
    ProcessHealth, ProcessState, ReplicaGroup, Sample, Signals, Transfer, Waiting,
};
use muster_model::ProcessRank;
use muster_model::finding::FindingKind::{self, *};

use super::*;

/// A healthy data-parallel training with one process in each replica.
fn training(size: u32) -> Vec<ProcessHealth> {
    let process = |rank: u32| {
        let sample = |step: u64| Sample {
            step,
            collectives: step,
            weights: Some(7),
            input: Some(rank * 100 + step as u32),
            gradient: Some(rank * 100 + step as u32),
        };
        let signals = Signals {
            rank: ProcessRank(rank),
            membership: Membership::Group(size),
            steps: 100,
            longest_gap: Millis(500),
            samples: (1..=4).map(sample).collect(),
            replica_group: Some(ReplicaGroup { first: ProcessRank(0), size }),
            ..Signals::default()
        };
        ProcessHealth { signals, ..ProcessHealth::default() }
    };
    (0..size).map(process).collect()
}

/// A training whose processes have all been idle for this long.
fn idle(size: u32, seconds: u64) -> Vec<ProcessHealth> {
    let mut processes = training(size);
    for process in &mut processes {
        process.signals.since_step = Millis::from_secs(seconds);
        process.signals.still_for = Millis::from_secs(seconds);
        process.idle_for = Millis::from_secs(seconds.saturating_sub(15));
    }
    processes
}

fn group(name: &str, begun: u64, operation: Option<&str>) -> Group {
    let unfinished = operation.map(|operation| Collective {
        sequence: begun,
        operation: operation.into(),
        elements: None,
        is_on_device: false,
        is_queued: false,
        place: None,
    });
    Group { name: name.into(), begun: Some(begun), unfinished }
}

fn verdict(processes: &[ProcessHealth], change: impl FnOnce(&mut Gang<'_>)) -> Verdict {
    let report = |process: &ProcessHealth| ReplicaHealth {
        processes: vec![process.clone()],
        not_finite_loss: None,
    };
    let reports: Vec<_> = processes.iter().map(report).collect();
    let replicas = reports.iter().zip(0..);
    let replicas = replicas.map(|(health, rank)| Replica {
        rank: Rank(rank),
        node: "n",
        health,
        has_exited: false,
    });
    let mut gang = Gang {
        name: "job",
        replicas: replicas.collect(),
        has_rendezvous: true,
        has_terminal: false,
        hang_after: None,
    };
    change(&mut gang);
    judge(&gang)
}

fn found(processes: &[ProcessHealth]) -> Vec<(FindingKind, Option<u32>)> {
    let findings = verdict(processes, |_| {}).findings;
    findings.iter().map(|finding| (finding.kind, finding.replica.map(|rank| rank.0))).collect()
}

#[test]
fn different_calls_with_one_number_are_a_deadlock_with_the_odd_rank_first() {
    let waiting_for = |seconds| {
        let mut ranks = idle(16, seconds);
        for (index, rank) in ranks.iter_mut().enumerate() {
            let operation = if index == 5 { "barrier" } else { "all_reduce" };
            rank.signals.groups = vec![group("0", 9, Some(operation))];
        }
        ranks
    };
    assert_eq!(found(&waiting_for(19)), []);
    let mut nearly = waiting_for(21);
    nearly[5].signals.still_for = Millis(19_000);
    assert_eq!(verdict(&nearly, |gang| gang.hang_after = Some(Millis(20_000))), Verdict::default());
    let findings = verdict(&waiting_for(20), |_| {}).findings;
    let rows: Vec<_> = findings[0].evidence.iter().map(|row| row.ranks.as_str()).collect();
    assert_eq!(findings[0].kind, Deadlock);
    assert_eq!(rows, ["rank 5 (n)", "ranks 0-4, 6-15 (n)"]);
}

#[test]
fn waiting_in_different_groups_is_a_deadlock_only_in_a_cycle() {
    let mut ranks = idle(3, 30);
    ranks[0].signals.groups = vec![group("a", 4, Some("all_reduce")), group("b", 7, None)];
    ranks[1].signals.groups = vec![group("a", 3, None), group("b", 8, Some("all_reduce"))];
    ranks[2].signals.groups = ranks[0].signals.groups.clone();
    assert_eq!(found(&ranks), [(Deadlock, Some(1))]);

    // Rank 1 is still receiving a collective that the others have finished.
    for rank in [0, 2] {
        ranks[rank].signals.groups[1].begun = Some(8);
    }
    assert_eq!(found(&ranks), []);
}

#[test]
fn a_stall_needs_an_idle_rank_and_ten_times_the_longest_gap() {
    let mut ranks = idle(2, 61);
    ranks[0].signals.groups = vec![group("0", 9, Some("barrier"))];
    assert_eq!(found(&ranks), [(Stalled, Some(1))]);
    assert_eq!(verdict(&ranks, |gang| gang.has_terminal = true), Verdict::default());
    assert_eq!(found(&ranks[..1]), [], "a report is missing");

    let changes: [fn(&mut ProcessHealth); 3] = [
        |evaluating| evaluating.idle_for = Millis(0),
        |saved_before| saved_before.signals.longest_gap = Millis(7000),
        |debugged| debugged.state = ProcessState::Traced,
    ];
    for change in changes {
        let mut ranks = ranks.clone();
        change(&mut ranks[1]);
        assert_eq!(found(&ranks), []);
    }
}

#[test]
fn before_the_first_step_a_single_process_stalls_only_in_a_loader() {
    let mut ranks = idle(1, 600);
    ranks[0].signals.steps = 0;
    assert_eq!(found(&ranks), []);
    ranks[0].signals.place = Some(Place { is_loading: true, ..Place::default() });
    assert_eq!(found(&ranks), [(Stalled, Some(0))]);
}

#[test]
fn a_rank_that_waits_on_a_gpu_is_not_working() {
    let mut ranks = idle(2, 61);
    ranks[0].idle_for = Millis(0);
    ranks[0].signals.groups = vec![group("0", 9, Some("all_reduce"))];
    assert_eq!(found(&ranks), []);
    ranks[0].signals.groups[0].unfinished.as_mut().unwrap().is_on_device = true;
    assert_eq!(found(&ranks), [(Stalled, Some(1))]);
}

fn at(line: &str) -> Option<Place> {
    Some(Place { line: line.into(), ..Place::default() })
}

fn rows(processes: &[ProcessHealth]) -> Vec<String> {
    let evidence = verdict(processes, |_| {}).findings.remove(0).evidence.into_iter();
    evidence.map(|row| format!("{} {} {}", row.ranks, row.fact, row.place.unwrap())).collect()
}

/// A training whose ranks spin at a later line while their GPUs wait in an all-reduce.
fn waiting_on_gpus(seconds: u64, change: impl Fn(usize, &mut Collective)) -> Vec<ProcessHealth> {
    let mut ranks = idle(2, seconds);
    for (index, rank) in ranks.iter_mut().enumerate() {
        rank.idle_for = Millis(0);
        rank.signals.place = at("train.py:19");
        rank.signals.groups = vec![group("0", 9, Some("all_reduce"))];
        let collective = rank.signals.groups[0].unfinished.as_mut().unwrap();
        collective.is_on_device = true;
        collective.place = at("train.py:15");
        change(index, collective);
    }
    ranks
}

#[test]
fn a_deadlock_on_gpus_names_the_lines_that_have_issued_the_collectives() {
    let ranks = waiting_on_gpus(30, |rank, collective| {
        collective.elements = Some([1, 9][rank]);
        collective.place = at(["train.py:18", "train.py:15"][rank]);
    });
    assert_eq!(
        rows(&ranks),
        [
            "rank 0 (n) waits in all_reduce of 1 values train.py:18",
            "rank 1 (n) waits in all_reduce of 9 values train.py:15"
        ]
    );
    assert!(verdict(&ranks, |_| {}).findings[0].advice.contains("same order"));

    let ranks = waiting_on_gpus(30, |rank, collective| collective.elements = Some([1, 9][rank]));
    assert!(verdict(&ranks, |_| {}).findings[0].advice.contains("same size"));
}

#[test]
fn a_gpu_that_has_not_reached_a_collective_is_the_suspect() {
    assert_eq!(found(&waiting_on_gpus(61, |_, _| {})), [(Stalled, None)]);
    let ranks = waiting_on_gpus(61, |rank, collective| collective.is_queued = rank == 1);
    assert_eq!(found(&ranks), [(Stalled, Some(1))]);
}

#[test]
fn sends_and_receives_are_a_deadlock_only_if_no_rank_can_serve_them() {
    use Direction::{Recv, Send};
    let waiting_in = |transfers: &[Option<(Direction, u32)>]| {
        let mut ranks = idle(3, 30);
        for (rank, transfer) in ranks.iter_mut().zip(transfers) {
            let blocking = transfer
                .map(|(direction, peer)| BlockingTransfer { direction, peer: ProcessRank(peer) });
            rank.signals.groups = vec![group("0", 8, None)];
            rank.signals.transfer = Some(Transfer { blocking, place: at("train.py:18") });
        }
        ranks
    };
    assert_eq!(
        rows(&waiting_in(&[Some((Recv, 1)), Some((Recv, 0))])),
        [
            "rank 0 (n) waits in recv from rank 1 train.py:18",
            "rank 1 (n) waits in recv from rank 0 train.py:18"
        ]
    );
    let ring = waiting_in(&[Some((Send, 1)), Some((Send, 2)), Some((Send, 0))]);
    assert_eq!(found(&ring), [(Deadlock, Some(0))]);

    let mut with_collective = waiting_in(&[Some((Recv, 1))]);
    with_collective[1].signals.groups = vec![group("0", 9, Some("all_reduce"))];
    assert_eq!(found(&with_collective), [(Deadlock, Some(0))]);

    let slow_network = [Some((Send, 1)), Some((Recv, 0))];
    let slow_last_stage = [Some((Recv, 1)), Some((Recv, 2))];
    let batch = [Some((Recv, 1)), None];
    for transfers in [slow_network, slow_last_stage, batch] {
        assert_eq!(found(&waiting_in(&transfers)), [], "{transfers:?}");
    }
}

#[test]
fn a_pipeline_whose_stage_may_still_compute_is_reported_late_and_not_restarted() {
    let mut ranks = idle(2, 100);
    let restarts = |ranks: &[ProcessHealth]| {
        verdict(ranks, |gang| gang.hang_after = Some(Millis(30_000))).must_restart
    };
    ranks[0].signals.transfer = Some(Transfer { blocking: None, place: None });
    assert!(restarts(&ranks), "the other stage is idle");
    ranks[1].signals.transfer = ranks[0].signals.transfer.clone();
    assert_eq!(found(&ranks), []);

    for rank in &mut ranks {
        rank.signals.since_step = Millis::from_secs(300);
    }
    assert_eq!(found(&ranks), [(Stalled, None)]);
    assert!(!restarts(&ranks));
}

#[test]
fn a_start_that_waits_for_an_idle_rank_is_reported_but_never_restarted() {
    let start = |seconds| {
        let mut ranks = idle(2, seconds);
        for rank in &mut ranks {
            rank.signals.steps = 0;
        }
        ranks[1].signals.groups = vec![group("0", 1, Some("all_gather"))];
        ranks
    };
    let judged =
        |ranks: &[ProcessHealth]| verdict(ranks, |it| it.hang_after = Some(Millis(30_000)));
    assert_eq!(judged(&start(119)), Verdict::default());
    assert_eq!(found(&start(120)), [(Stalled, Some(0))]);
    assert!(!judged(&start(9000)).must_restart);

    let mut connecting = start(120);
    connecting[1].signals.groups.clear();
    connecting[1].idle_for = Millis(0);
    assert_eq!(found(&connecting), []);
    connecting[1].signals.is_in_distributed_call = true;
    assert_eq!(found(&connecting), [(Stalled, Some(0))]);

    let mut lone_call = start(120);
    lone_call[0].signals.is_in_distributed_call = true;
    assert_eq!(found(&lone_call), [(Stalled, Some(0))]);

    let mut compiling = start(9000);
    compiling[0].idle_for = Millis(0);
    assert_eq!(found(&compiling), []);
}

#[test]
fn only_hang_after_restarts_and_only_after_its_time() {
    let mut ranks = idle(2, 100);
    let restarts = |ranks: &[ProcessHealth], seconds: Option<u64>| {
        verdict(ranks, |gang| gang.hang_after = seconds.map(Millis::from_secs)).must_restart
    };
    // The ranks are known to have been idle for 85 s.
    assert!(!restarts(&ranks, None) && !restarts(&ranks, Some(86)));
    assert!(restarts(&ranks, Some(85)) && restarts(&idle(2, 45), Some(30)));

    // It has evaluated for most of that time.
    ranks[0].idle_for = Millis(50_000);
    assert!(!restarts(&ranks, Some(85)));
    ranks[1].state = ProcessState::Stopped(Millis(100_000));
    assert!(restarts(&ranks, Some(100)));
    assert_eq!(found(&ranks), [(RankStopped, Some(1))]);
}

#[test]
fn a_slow_rank_is_the_one_that_does_not_wait() {
    let with_waits = |seconds: [u64; 3], steps| {
        let mut ranks = training(3);
        for (rank, seconds) in ranks.iter_mut().zip(seconds) {
            let waited = Millis::from_secs(seconds);
            rank.signals.waiting = Some(Waiting { waited, steps, period: Millis(60_000) });
        }
        ranks
    };
    assert_eq!(found(&with_waits([14, 1, 15], 100)), [(SlowRank, Some(1))]);
    for (seconds, steps) in [([11, 1, 11], 100), ([45, 30, 45], 100), ([14, 1, 15], 10_000)] {
        assert_eq!(found(&with_waits(seconds, steps)), []);
    }

    let mut pipeline = with_waits([14, 1, 15], 100);
    pipeline[1].signals.replica_group = None;
    assert_eq!(found(&pipeline), []);
}

#[test]
fn replicas_diverge_only_beyond_rounding_and_at_the_same_point() {
    let with_weights = |weights, extra_collectives| {
        let mut ranks = training(2);
        for sample in &mut ranks[1].signals.samples {
            sample.weights = weights;
            sample.collectives += extra_collectives;
        }
        found(&ranks)
    };
    assert_eq!(with_weights(Some(5_000_000), 0), [(ReplicasDiverged, None)]);
    assert_eq!(with_weights(Some(5000), 0), []);
    assert_eq!(with_weights(None, 0), []);
    assert_eq!(with_weights(Some(5_000_000), 3), []);
}

#[test]
fn the_data_is_the_same_if_changing_inputs_or_else_gradients_are() {
    let with_samples = |change: fn(&mut Sample)| {
        let mut ranks = training(2);
        for sample in ranks.iter_mut().flat_map(|rank| &mut rank.signals.samples) {
            change(sample);
        }
        found(&ranks)
    };
    assert_eq!(with_samples(|it| it.input = Some(it.step as u32)), [(SameData, None)]);
    assert_eq!(with_samples(|it| it.input = Some(1)), []);
    assert_eq!(with_samples(|it| it.gradient = Some(1)), []);
    let same_gradient = |it: &mut Sample| *it = Sample { input: None, gradient: Some(1), ..*it };
    assert_eq!(with_samples(same_gradient), [(SameData, None)]);
}

#[test]
fn separate_groups_are_reported_and_not_compared() {
    let mut other = training(2);
    for sample in other.iter_mut().flat_map(|rank| &mut rank.signals.samples) {
        sample.weights = Some(5_000_000);
    }
    let both = [training(2), other].concat();
    assert_eq!(found(&both), [(SmallerGroup, None)]);
    assert_eq!(verdict(&both, |gang| gang.has_rendezvous = false), Verdict::default());

    for (membership, count) in [(Membership::Alone, 1), (Membership::Unknown, 0)] {
        let mut ranks = training(2);
        for rank in &mut ranks {
            rank.signals.membership = membership;
        }
        assert_eq!(found(&ranks).len(), count);
    }
}

#[test]
fn a_launcher_with_a_group_of_its_own_is_no_rank() {
    let signals = Signals { membership: Membership::Launcher, ..Signals::default() };
    let mut processes = idle(2, 61);
    processes.insert(0, ProcessHealth { signals, ..ProcessHealth::default() });
    let health = ReplicaHealth { processes, not_finite_loss: None };
    let replicas = vec![Replica { rank: Rank(0), node: "n", health: &health, has_exited: false }];
    let gang =
        Gang { name: "job", replicas, has_rendezvous: true, has_terminal: false, hang_after: None };
    assert_eq!(judge(&gang).findings[0].kind, Stalled);
}

#[test]
fn the_steps_at_which_weights_stop_being_finite_are_named() {
    for (samples, when) in [
        ([(Some(4), 8), (Some(4), 8)], "between optimizer steps 4 and 8"),
        ([(None, 0), (Some(0), 1)], "before the first optimizer step"),
        ([(None, 5), (Some(5), 6)], "by optimizer step 5"),
    ] {
        let mut ranks = training(2);
        for (rank, (finite_at, found_at)) in ranks.iter_mut().zip(samples) {
            rank.signals.not_finite = Some(NotFiniteWeights { finite_at, found_at });
        }
        let summary = verdict(&ranks, |_| {}).findings.remove(0).summary;
        assert_eq!(summary, format!("the weights became NaN or infinite {when}"));
    }
}

#[test]
fn wrong_results_are_found_after_the_processes_have_ended() {
    let mut ranks = idle(2, 100);
    ranks[1].signals.not_finite = Some(NotFiniteWeights { finite_at: Some(4), found_at: 8 });
    ranks[1].signals.unshared_folder = Some("out".into());
    for rank in &mut ranks {
        rank.state = ProcessState::Ended;
    }
    assert_eq!(found(&ranks), [(NotFinite, None), (SeparateFolders, Some(1))]);
}

#[test]
fn unchanged_weights_need_many_steps_without_a_gradient_in_all_ranks() {
    for (steps, is_found) in [([20, 25], true), ([19, 25], false), ([0, 100], false)] {
        let mut ranks = training(2);
        for (rank, steps) in ranks.iter_mut().zip(steps) {
            rank.signals.steps_without_gradient = steps;
        }
        assert_eq!(!found(&ranks).is_empty(), is_found, "{steps:?}");
    }
}
