//! Jobs that run several trainings in turn.

use muster_model::sequence::{TrainingClaim, TrainingIdentity};
use muster_model::{
    Ack, CheckpointId, EnvSource, EnvVar, Generation, JobId, Millis, Rank, ReplicaId, Restore,
    Shards, TrainingReport, TrainingStep,
};
use muster_state::{Reported, Training};

use crate::checkpoints::{report_from, running};
use crate::owners::announce;
use crate::world::{Shape, World};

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
    let (mut world, job) = running("0.4.0", 2);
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
    let (mut world, job) = running("0.4.0", 2);
    for round in 0..70 {
        let waiting = TrainingReport { next: claim(round + 1), ..saved(round, 1) };
        report(&mut world, job, &[0, 1], waiting);
    }
    let others = training(&world, job).others();
    assert_eq!(others.len(), 64);
    assert_eq!(others[63].command(), "train 69");
}

#[test]
fn claims_are_not_stored_while_a_member_is_too_old() {
    let (mut world, job) = running("0.3.0", 2);
    report(&mut world, job, &[0, 1], TrainingReport { next: claim(1), ..saved(0, 9) });
    assert_eq!(latest_step(&world, job), Some(9));
}

/// The agents of a [`World`] have the version 0.
#[track_caller]
fn assert_refused_for_its_agent(world: &mut World, job: JobId) {
    world.plan();
    world.settle();
    let (_, order) = world.state.order(ReplicaId { job, rank: Rank(0) }).expect("it is placed");
    let restore = order.training.expect("it runs").restore;
    assert!(
        matches!(&restore, Restore::Impossible(why) if why.contains("needs 0.4")),
        "{restore:?}"
    );
}

#[test]
fn a_job_from_the_checkpoint_of_another_does_not_train_on_an_old_agent() {
    let mut world = World::with_nodes(&[1]);
    announce(&mut world, "0.4.0").unwrap();
    let mut create = world.new_job("ddp", &Shape::ddp(0));
    let source = EnvSource::Value(r#"["/shared/step-00000004-g1"]"#.into());
    let variable = EnvVar { name: "MUSTER_RESUME_FROM".into(), source };
    create.gang.roles[0].pod.containers[0].env.push(variable);
    let job = world.submit_job(create).unwrap();

    assert_refused_for_its_agent(&mut world, job);
}

#[test]
fn a_job_with_several_trainings_does_not_resume_on_an_old_agent() {
    let (mut world, job) = running("0.4.0", 2);
    report(&mut world, job, &[0, 1], TrainingReport { next: claim(1), ..saved(0, 9) });
    world.suspend("ddp", true).unwrap();
    world.settle();
    world.advance(Millis(1000));
    world.suspend("ddp", false).unwrap();

    assert_refused_for_its_agent(&mut world, job);
}
