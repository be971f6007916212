//! Replicas of several processes, and a coordinator that is away. The simulator has whole gangs.

use muster_model::sequence::{CurrentTraining, TrainingIdentity};
use muster_model::{Gathering, SaveId, SaveRequest, TrainingSettings};

use super::*;

const NOW: Millis = Millis(0);
const ONE_SHARD: Shards = Shards { count: 1, bytes: 10, digest: 7 };

fn join(trainers: &mut Trainers, rank: u32) {
    let hello = Hello {
        found: None,
        version: 1,
        rank: ProcessRank(rank),
        local_size: 2,
        settings: TrainingSettings::default(),
    };
    trainers.hello(hello, NOW).unwrap();
    assert!(matches!(replies(trainers, NOW)[..], [Reply::Resume { .. }]));
}

fn two_processes() -> Trainers {
    let mut trainers = Trainers::new(Rank(0), Generation(1));
    trainers.apply_order(TrainingOrder::default());
    (0..2).for_each(|rank| join(&mut trainers, rank));
    trainers
}

fn replies(trainers: &mut Trainers, now: Millis) -> Vec<Reply> {
    trainers.replies(now).into_iter().map(|(_, reply)| reply).collect()
}

fn save(trainers: &mut Trainers, rank: u32) {
    trainers.call(ProcessRank(rank), Call::Begin(TrainingStep(5)), NOW);
    trainers.call(ProcessRank(rank), Call::Done(ONE_SHARD.into()), NOW);
}

fn acknowledged(trainers: &Trainers) -> Option<Result<Shards, String>> {
    Some(trainers.report.saved.clone()?.shards)
}

#[test]
fn a_replica_acknowledges_for_all_its_processes_and_goes_on_without_a_coordinator() {
    let mut trainers = two_processes();
    save(&mut trainers, 0);
    assert_eq!(acknowledged(&trainers), None);
    save(&mut trainers, 1);
    assert_eq!(acknowledged(&trainers), Some(Ok(ONE_SHARD.plus(ONE_SHARD))));
    assert_eq!(replies(&mut trainers, NOW), []);
    assert_eq!(trainers.deadline(NOW), Some(Millis(15_000)));
    assert_eq!(replies(&mut trainers, Millis(15_000)), [Reply::Undecided, Reply::Undecided]);
}

#[test]
fn the_last_step_before_a_hang_is_reported_after_the_interval() {
    let mut trainers = two_processes();
    for step in [1, 2] {
        let call = Call::Step { step: TrainingStep(step), values: BTreeMap::new() };
        trainers.call(ProcessRank(0), call, NOW);
        trainers.replies(NOW);
    }
    assert_eq!(trainers.report.step, Some(TrainingStep(1)));
    assert_eq!(trainers.deadline(NOW), Some(STEP_REPORT_INTERVAL));

    trainers.replies(STEP_REPORT_INTERVAL);
    assert_eq!(trainers.report.step, Some(TrainingStep(2)));
    assert_eq!(trainers.report_deadline(), None);
}

#[test]
fn a_process_that_never_saves_fails_the_checkpoint() {
    let mut trainers = two_processes();
    save(&mut trainers, 0);
    trainers.replies(trainers.deadline(NOW).unwrap());
    assert!(acknowledged(&trainers).unwrap().unwrap_err().contains("only 1 of its 2"));
}

#[test]
fn a_process_that_exits_without_saving_fails_the_checkpoint_at_once() {
    for exits_first in [true, false] {
        let mut trainers = two_processes();
        if exits_first {
            trainers.disconnect(ProcessRank(1), NOW);
        }
        save(&mut trainers, 0);
        if !exits_first {
            trainers.replies(NOW);
            assert_eq!(acknowledged(&trainers), None);
            trainers.disconnect(ProcessRank(1), NOW);
        }
        trainers.replies(NOW);
        assert!(acknowledged(&trainers).unwrap().unwrap_err().contains("rank 1 has ended"));
    }
}

#[test]
fn a_process_that_exits_after_saving_does_not_fail_the_checkpoint() {
    let mut trainers = two_processes();
    save(&mut trainers, 0);
    trainers.disconnect(ProcessRank(0), NOW);
    trainers.replies(NOW);
    save(&mut trainers, 1);
    assert_eq!(acknowledged(&trainers), Some(Ok(ONE_SHARD.plus(ONE_SHARD))));
}

#[test]
fn a_process_that_has_exited_fails_a_checkpoint_that_another_replica_begins() {
    let mut trainers = two_processes();
    trainers.disconnect(ProcessRank(1), NOW);
    let checkpoint = CheckpointId::new(Generation(1), TrainingStep(5));
    trainers.apply_order(TrainingOrder { open: Some(checkpoint), ..TrainingOrder::default() });
    trainers.replies(NOW);
    let ack = trainers.report.saved.unwrap();
    assert_eq!((ack.checkpoint, ack.shards.is_err()), (checkpoint, true));
}

#[test]
fn a_process_that_its_launcher_starts_again_never_writes_into_the_same_checkpoint() {
    let mut trainers = two_processes();
    save(&mut trainers, 0);
    trainers.disconnect(ProcessRank(1), NOW);
    join(&mut trainers, 1);
    assert!(acknowledged(&trainers).unwrap().is_err());
    let reply = trainers.call(ProcessRank(1), Call::Begin(TrainingStep(5)), NOW);
    assert_eq!(reply, Some(Reply::Write { checkpoint: None }));
}

#[test]
fn only_processes_at_the_offered_step_wait_for_the_agreement() {
    let mut trainers = two_processes();
    let step = |trainers: &mut Trainers, rank, step| {
        trainers.call(
            ProcessRank(rank),
            Call::Step { step: TrainingStep(step), values: BTreeMap::new() },
            NOW,
        );
        replies(trainers, NOW)
    };
    let save_request = |step| TrainingOrder {
        request: Some(SaveRequest { id: SaveId(1), step, gathering: Gathering::Complete }),
        ..TrainingOrder::default()
    };
    step(&mut trainers, 0, 10);
    trainers.apply_order(save_request(None));
    assert_eq!(step(&mut trainers, 1, 10), [Reply::Continue { save: false, stop: false }]);
    assert_eq!(step(&mut trainers, 0, 20), []);
    trainers.apply_order(save_request(Some(TrainingStep(11))));
    assert_eq!(replies(&mut trainers, NOW), [Reply::Continue { save: true, stop: false }]);
}

#[test]
fn steps_that_a_launchers_restart_loses_are_no_time_of_training() {
    let mut trainers = two_processes();
    let paused_at = |trainers: &mut Trainers, step, now| {
        trainers.call(
            ProcessRank(0),
            Call::Step { step: TrainingStep(step), values: BTreeMap::new() },
            Millis(now),
        );
        trainers.replies(Millis(now));
        trainers.report.paused.0
    };
    assert_eq!(paused_at(&mut trainers, 1, 1000), 0);
    assert_eq!(paused_at(&mut trainers, 2, 20_000), 0);
    trainers.disconnect(ProcessRank(0), Millis(21_000));
    join(&mut trainers, 0);
    assert_eq!(paused_at(&mut trainers, 1, 41_000), 40_000);
    assert_eq!(paused_at(&mut trainers, 2, 60_000), 40_000);
}

#[test]
fn a_process_that_stops_making_steps_fails_a_request_before_any_other_saves() {
    let mut trainers = two_processes();
    let step = |trainers: &mut Trainers, rank, step| {
        let call = Call::Step { step: TrainingStep(step), values: BTreeMap::new() };
        trainers.call(ProcessRank(rank), call, NOW);
        replies(trainers, NOW)
    };
    let request = |id, gathering| TrainingOrder {
        request: Some(SaveRequest { id: SaveId(id), step: Some(TrainingStep(2)), gathering }),
        ..TrainingOrder::default()
    };
    let arrival = |trainers: &mut Trainers, now| {
        assert_eq!(replies(trainers, Millis(now)), []);
        trainers.report.offer.unwrap().arrival.unwrap()
    };
    step(&mut trainers, 0, 1);
    step(&mut trainers, 1, 1);
    trainers.apply_order(request(1, Gathering::NotBegun));
    assert_eq!(step(&mut trainers, 0, 2), []);
    // The time before any process waits, such as an evaluation, does not count.
    assert_eq!(arrival(&mut trainers, 20_000), Arrival::Partial);
    trainers.apply_order(request(1, Gathering::Begun));
    assert_eq!(arrival(&mut trainers, 20_000), Arrival::Partial);
    assert_eq!(trainers.deadline(Millis(20_000)), Some(Millis(30_000)));
    assert_eq!(arrival(&mut trainers, 30_000), Arrival::Stalled);
    // Later requests fail at once, until it makes a step.
    trainers.apply_order(request(2, Gathering::Begun));
    assert_eq!(arrival(&mut trainers, 30_001), Arrival::Stalled);
}

#[test]
fn a_process_without_a_background_connection_waits_for_a_deferred_checkpoint() {
    let mut trainers = two_processes();
    assert_eq!(trainers.connect_background(ProcessRank(0)), Reply::Ready);
    trainers.call(ProcessRank(0), Call::Begin(TrainingStep(5)), NOW);
    let reply = trainers.call(ProcessRank(0), Call::Defer {}, NOW);
    assert_eq!(reply, Some(Reply::Pending { stop: false }));
    save(&mut trainers, 1);
    assert_eq!((replies(&mut trainers, NOW), acknowledged(&trainers)), (vec![], None));
    trainers.background_call(ProcessRank(0), Call::Done(ONE_SHARD.into()), NOW);
    assert_eq!(acknowledged(&trainers), Some(Ok(ONE_SHARD.plus(ONE_SHARD))));
}

fn select(trainers: &mut Trainers, local_rank: u32, command: &str) -> Vec<Reply> {
    let select = Select {
        rank: ProcessRank(local_rank),
        local_rank,
        local_size: 2,
        timeout: Millis(1000),
        restarts: 0,
        needs_folder: false,
        may_read: false,
        identity: TrainingIdentity { command_digest: command.into(), ..Default::default() },
    };
    if let Err(reply) = trainers.select(select, NOW) {
        return vec![reply];
    }
    trainers.selection_replies(NOW).into_iter().map(|(_, reply)| reply).collect()
}

/// Returns a replica whose two processes have run the command `first`, and have gone.
fn after_first_training(current: Option<CurrentTraining>) -> Trainers {
    let mut trainers = Trainers::new(Rank(0), Generation(1));
    trainers.apply_order(TrainingOrder { current, ..TrainingOrder::default() });
    for rank in 0..2 {
        assert!(matches!(select(&mut trainers, rank, "first")[..], [Reply::Selected { .. }]));
        join(&mut trainers, rank);
    }
    assert!(matches!(select(&mut trainers, 0, "concurrent")[..], [Reply::Refused { .. }]));
    for rank in 0..2 {
        trainers.disconnect(ProcessRank(rank), NOW);
        trainers.leave(rank);
    }
    trainers
}

#[test]
fn a_coordinator_with_one_training_for_each_job_allows_a_restart_and_no_second_training() {
    let mut trainers = after_first_training(None);
    assert!(matches!(select(&mut trainers, 0, "second")[..], [Reply::Refused { .. }]));
    assert!(matches!(select(&mut trainers, 0, "first")[..], [Reply::Selected { .. }]));
}

#[test]
fn a_second_training_waits_for_all_processes_and_for_the_coordinator() {
    let first = CurrentTraining { number: 1, is_presumed: true, ..CurrentTraining::default() };
    let mut trainers = after_first_training(Some(first));
    assert_eq!(select(&mut trainers, 0, "second"), []);
    assert_eq!(trainers.report.next, None);
    assert_eq!(trainers.deadline(NOW), Some(Millis(1000)));
    assert_eq!(select(&mut trainers, 1, "second"), []);
    assert_eq!(trainers.report.next.as_ref().map(|claim| claim.round), Some(1));

    let second =
        CurrentTraining { number: 2, generation: Generation(1), round: 1, ..Default::default() };
    trainers.apply_order(TrainingOrder { current: Some(second), ..TrainingOrder::default() });
    let replies = trainers.selection_replies(NOW);
    assert!(matches!(replies[..], [(0, Reply::Selected { number: 2, .. }), (1, _)]));
}

#[test]
fn a_training_that_exits_after_a_stop_order_has_not_finished() {
    for is_stopped in [false, true] {
        let current =
            CurrentTraining { number: 1, is_presumed: true, ..CurrentTraining::default() };
        let mut trainers = Trainers::new(Rank(0), Generation(1));
        trainers.apply_order(TrainingOrder { current: Some(current), ..TrainingOrder::default() });
        select(&mut trainers, 0, "first");
        join(&mut trainers, 0);
        if is_stopped {
            trainers.stop();
        }

        trainers.finish(0);
        assert_eq!(trainers.report.claim.map(|claim| claim.has_finished), Some(!is_stopped));
    }
}
