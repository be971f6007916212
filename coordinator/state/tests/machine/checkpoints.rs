//! Barriers of large gangs, and what follows from checkpoints.

use muster_model::{
    Ack, CheckpointId, ExitStatus, Finiteness, GangPhase, JobDeadline, JobId, JobPhase, Millis,
    Offer, Rank, ReplicaId, Shards, TrainingReport, TrainingSettings, TrainingStep,
};
use muster_state::{Body, Goodput, ReplicaReport, ReportReplicas, Reported};

use crate::world::{Shape, World};

pub(crate) fn running(size: u32) -> (World, JobId) {
    let mut world = World::with_nodes(&[u64::from(size)]);
    let job = world.submit("ddp", &Shape::ddp(size - 1));
    world.plan();
    report_from(
        &mut world,
        job,
        0..size,
        &Reported::Ready { store_port: Some(1), free_port: Some(2) },
    );
    report_from(&mut world, job, 0..size, &Reported::Running);
    (world, job)
}

pub(crate) fn report_from(
    world: &mut World,
    job: JobId,
    ranks: impl Iterator<Item = u32>,
    change: &Reported,
) {
    let first = world.state.replicas_of(job).next().expect("it is placed").1.clone();
    let report = |rank| ReplicaReport {
        id: ReplicaId { job, rank: Rank(rank) },
        fence: first.fence,
        change: change.clone(),
    };
    world.command(Body::ReportReplicas(ReportReplicas {
        node: first.node,
        reports: ranks.map(report).collect(),
    }));
}

/// Each rank writes as many bytes as the step number. The size limit is 100 bytes.
fn save(world: &mut World, job: JobId, ranks: impl Iterator<Item = u32>, step: u64) {
    let generation = world.state.gang(job).expect("it is there").generation;
    let checkpoint = CheckpointId::new(generation, TrainingStep(step));
    let report = TrainingReport {
        settings: TrainingSettings { max_bytes: Some(100), ..TrainingSettings::default() },
        step: Some(checkpoint.step),
        saved: Some(Ack { checkpoint, shards: Ok(Shards { count: 1, bytes: step, digest: 1 }) }),
        ..TrainingReport::default()
    };
    report_from(world, job, ranks, &Reported::Training(Box::new(report)));
}

#[test]
fn a_save_that_outlasts_the_grace_period_is_reported_once() {
    let (mut world, job) = running(1);
    for (step, seconds, expected) in [(1, 30, 0), (2, 31, 1), (3, 90, 1)] {
        let checkpoint =
            CheckpointId::new(world.state.gang(job).unwrap().generation, TrainingStep(step));
        let report = TrainingReport {
            saved: Some(Ack { checkpoint, shards: Ok(Shards { count: 1, bytes: 1, digest: 1 }) }),
            save_time: Some(Millis::from_secs(seconds)),
            ..TrainingReport::default()
        };
        report_from(&mut world, job, 0..1, &Reported::Training(Box::new(report)));
        let warnings = world.state.events_of(job).filter(|event| event.reason.0 == "SaveTooSlow");
        assert_eq!(warnings.count(), expected, "{step}");
    }
}

/// Each rank saves with its element of `weights`.
pub(crate) fn save_weights(world: &mut World, job: JobId, step: u64, weights: &[Finiteness]) {
    let generation = world.state.gang(job).expect("it is there").generation;
    let checkpoint = CheckpointId::new(generation, TrainingStep(step));
    for (&saved_weights, rank) in weights.iter().zip(0..) {
        let saved = Some(Ack { checkpoint, shards: Ok(Shards::unknown(1)) });
        let report = TrainingReport { saved, saved_weights, ..TrainingReport::default() };
        report_from(world, job, rank..=rank, &Reported::Training(Box::new(report)));
    }
}

fn kept(world: &World, job: JobId) -> Vec<u64> {
    let training = world.state.tables().trainings.get(&job);
    training
        .iter()
        .flat_map(|training| &training.kept)
        .map(|checkpoint| checkpoint.id.step.0)
        .collect()
}

#[test]
fn one_late_rank_of_a_thousand_aborts_the_checkpoint_for_good_and_is_named() {
    let (mut world, job) = running(1000);
    save(&mut world, job, (0..1000).filter(|rank| *rank != 777).chain(0..5), 1);
    world.advance(Millis::from_secs(600));
    save(&mut world, job, 0..1000, 1);
    assert_eq!(kept(&world, job), [0; 0]);
    let (_, event) = world.state.tables().events.iter().next_back().expect("an event");
    assert!(event.message.contains("aborted: worker-776 on n0 did not"), "{event:?}");
    save(&mut world, job, 0..1000, 2);
    assert_eq!(kept(&world, job), [2]);
}

#[test]
fn checkpoints_are_kept_by_number_and_size_and_the_latest_always() {
    let (mut world, job) = running(1);
    for (steps, left) in [(1..=4, &[2, 3, 4][..]), (49..=50, &[49, 50]), (200..=200, &[200])] {
        steps.for_each(|step| save(&mut world, job, 0..1, step));
        assert_eq!(kept(&world, job), left);
    }
}

#[test]
fn steps_since_the_latest_checkpoint_count_until_they_are_lost() {
    let (mut world, job) = running(1);
    let goodput = |world: &World| {
        world.state.tables().timelines.get(&job).expect("it steps").goodput(world.now)
    };
    for (step, takes) in [(1, 1000), (2, 6000)] {
        world.advance(Millis(takes));
        save(&mut world, job, 0..1, step);
    }
    world.advance(Millis(3000));
    assert_eq!(goodput(&world), Goodput { productive: Millis(9000), held: Millis(10_000) });
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Signal(9));
    assert_eq!(goodput(&world), Goodput { productive: Millis(6000), held: Millis(10_000) });
}

#[test]
fn the_time_of_a_step_counts_only_once_the_step_has_ended() {
    let (mut world, job) = running(1);
    let productive = |world: &World| {
        world.state.tables().timelines.get(&job).expect("it steps").goodput(world.now).productive
    };
    save(&mut world, job, 0..1, 1);
    world.advance(Millis::from_secs(300));
    assert_eq!(productive(&world), Millis::from_secs(10));
    save(&mut world, job, 0..1, 2);
    assert_eq!(productive(&world), Millis::from_secs(300));

    // A slow checkpoint of that step takes nothing away.
    world.advance(Millis::from_secs(60));
    let paused = Millis::from_secs(60);
    let report = TrainingReport { step: Some(TrainingStep(2)), paused, ..Default::default() };
    report_from(&mut world, job, 0..1, &Reported::Training(Box::new(report)));
    assert_eq!(productive(&world), Millis::from_secs(300));
}

#[test]
fn a_gang_that_commits_between_its_failures_restarts_without_delay() {
    let (mut world, job) = running(1);
    for step in 1..40 {
        save(&mut world, job, 0..1, step);
        world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Signal(9));
        assert_eq!(world.gang_phase(job), GangPhase::Preparing);
        world.settle();
    }
}

/// Starts a job with a time limit of 100 s and the signal USR1 after 40 s.
fn running_with_signal() -> (World, JobId) {
    let mut world = World::with_nodes(&[1]);
    let mut create = world.new_job("ddp", &Shape::ddp(0));
    create.gang.run_policy.active_deadline = Some(Millis::from_secs(100));
    create.gang.roles[0].pod.annotations.insert("muster.dev/signal".into(), "USR1@60".into());
    let job = world.submit_job(create).unwrap();
    world.settle();
    save(&mut world, job, 0..1, 1);
    (world, job)
}

#[test]
fn the_early_signal_and_the_time_limit_each_request_a_checkpoint() {
    let (mut world, job) = running_with_signal();
    let requests =
        |world: &World| world.state.tables().trainings.get(&job).expect("it steps").requested.0;
    for (seconds, expected) in [(39, 0), (2, 1), (30, 1), (30, 2)] {
        world.advance(Millis::from_secs(seconds));
        assert_eq!(requests(&world), expected);
    }
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
    save(&mut world, job, 0..1, 2);
    assert_eq!(kept(&world, job), [1, 2]);
}

#[test]
fn a_later_deadline_reaches_the_replicas_and_moves_the_checkpoints_before_it() {
    let (mut world, job) = running_with_signal();
    let deadline = |world: &World| {
        let (_, ordered) = world.state.order(ReplicaId { job, rank: Rank(0) }).expect("it runs");
        ordered.training.expect("it may save").deadline
    };
    let Some(JobDeadline::At(old)) = deadline(&world) else { panic!("it has a time limit") };
    let limit = Some(Millis::from_secs(300));
    world.change("ddp", |gang| gang.run_policy.active_deadline = limit).expect("it may");
    assert_eq!(deadline(&world), Some(JobDeadline::At(old.plus(Millis::from_secs(200)))));

    // The request that was scheduled for the old limit is still made.
    for (seconds, expected) in [(50, 1), (180, 1), (20, 2)] {
        world.advance(Millis::from_secs(seconds));
        assert_eq!(world.state.tables().trainings.get(&job).unwrap().requested.0, expected);
    }

    world.change("ddp", |gang| gang.run_policy.active_deadline = None).expect("it may");
    assert_eq!(deadline(&world), Some(JobDeadline::Never));
}

#[test]
fn death_by_the_early_signal_is_no_reason_for_a_restart() {
    for (seconds, phase) in [(10, JobPhase::Restarting), (41, JobPhase::Failed)] {
        let (mut world, job) = running_with_signal();
        world.advance(Millis::from_secs(seconds));
        world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Signal(10));
        assert_eq!(world.phase(job), Some(phase));
    }
}

#[test]
fn the_last_checkpoint_that_is_finite_in_all_ranks_is_pinned_once_a_later_one_is_not() {
    use Finiteness::{Finite, NotFinite, Unknown};
    let (mut world, job) = running(2);
    for (step, weights) in [(1, [Finite; 2]), (2, [Finite; 2]), (3, [Finite, Unknown])] {
        save_weights(&mut world, job, step, &weights);
    }
    assert_eq!(world.state.tables().trainings.get(&job).unwrap().pinned(), []);

    for step in 4..=9 {
        save_weights(&mut world, job, step, &[Finite, NotFinite]);
    }
    assert_eq!(kept(&world, job), [2, 7, 8, 9]);
    save_weights(&mut world, job, 10, &[Finite; 2]);
    assert_eq!(kept(&world, job), [8, 9, 10], "the training has recovered");
}

#[test]
fn a_background_checkpoint_after_which_the_ranks_have_trained_on_does_not_answer_a_stop() {
    let training = |world: &World, job| world.state.tables().trainings.get(&job).unwrap().clone();
    for (is_requested, has_continued) in [(false, true), (true, true), (true, false)] {
        let (mut world, job) = running(1);
        save(&mut world, job, 0..1, 1);
        let step = TrainingStep(2);
        if is_requested {
            world.command(Body::RequestCheckpoint(job)).into_result().unwrap();
            let request = training(&world, job).requested;
            let offer = Some(Offer { request, step, arrival: None });
            let report = TrainingReport { offer, ..TrainingReport::default() };
            report_from(&mut world, job, 0..1, &Reported::Training(Box::new(report)));
        }
        world.suspend("ddp", true).expect("it may");

        let checkpoint = CheckpointId::new(world.state.gang(job).unwrap().generation, step);
        let report = TrainingReport {
            deferred: Some(checkpoint),
            continued_after: has_continued.then_some(checkpoint),
            saved: Some(Ack { checkpoint, shards: Ok(Shards::unknown(1)) }),
            ..TrainingReport::default()
        };
        report_from(&mut world, job, 0..1, &Reported::Training(Box::new(report)));
        assert_eq!(kept(&world, job), [1, 2]);
        assert_eq!(training(&world, job).order().request.is_some(), has_continued);
    }
}
