//! Jobs that run several trainings in turn.

use muster_model::sequence::{TrainingClaim, TrainingIdentity};
use muster_model::{Ack, CheckpointId, Generation, JobId, Shards, TrainingReport, TrainingStep};
use muster_state::{Reported, Training};

use crate::checkpoints::{report_from, running};
use crate::world::World;

fn claim(round: u32) -> Option<TrainingClaim> {
    let command = format!("train {round}");
    let identity =
        TrainingIdentity { command_digest: command.clone(), command, ..Default::default() };
    Some(TrainingClaim { round, identity, has_finished: false })
}

fn saved(round: u32, step: u64) -> TrainingReport {
    let checkpoint = CheckpointId::new(Generation(1), TrainingStep(step));
    let ack = Ack { checkpoint, shards: Ok(Shards { count: 1, bytes: 1, digest: 1 }) };
    TrainingReport { claim: claim(round), saved: Some(ack), ..TrainingReport::default() }
}

fn report(world: &mut World, job: JobId, ranks: &[u32], report: TrainingReport) {
    report_from(world, job, ranks.iter().copied(), &Reported::Training(Box::new(report)));
}

fn training(world: &World, job: JobId) -> &Training {
    world.state.tables().trainings.get(&job).expect("it has reported")
}

fn latest_step(world: &World, job: JobId) -> Option<u64> {
    training(world, job).latest().map(|latest| latest.id.step.0)
}

#[test]
fn the_next_training_begins_when_all_replicas_wait_and_ignores_reports_on_the_first() {
    let (mut world, job) = running(2);
    let waiting = || TrainingReport { next: claim(1), ..saved(0, 9) };
    report(&mut world, job, &[0], waiting());
    assert!(training(&world, job).others().is_empty());

    // This report completes the last checkpoint, too.
    report(&mut world, job, &[1], waiting());
    assert_eq!(training(&world, job).others()[0].kept[0].id.step, TrainingStep(9));
    report(&mut world, job, &[0, 1], waiting());
    assert_eq!(latest_step(&world, job), None);

    report(&mut world, job, &[0, 1], saved(1, 3));
    assert_eq!(latest_step(&world, job), Some(3));
}

#[test]
fn the_earlier_trainings_that_a_job_remembers_are_limited() {
    let (mut world, job) = running(2);
    for round in 0..70 {
        let waiting = TrainingReport { next: claim(round + 1), ..saved(round, 1) };
        report(&mut world, job, &[0, 1], waiting);
    }
    let others = training(&world, job).others();
    assert_eq!(others.len(), 64);
    assert_eq!(others[63].command(), "train 69");
}
