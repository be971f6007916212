//! Jobs that run several gangs in order, with the real scheduler.

use muster_model::steps::{Step, StepRules};
use muster_model::{
    ConditionType, ExitStatus, GangPhase, GangSpec, JobId, JobPhase, Millis, NodeId, Rank, Reason,
    ReplicaId, RoleIndex, RunPolicy, Volume, VolumeMount, VolumeSource,
};
use muster_state::{Accepted, Apply, Body, DataRole, Order, Place};
use proptest::prelude::*;

use crate::claims::{list, listed_world};
use crate::world::{Shape, World};

const CLAIM: &str = "files";

/// A step whose master and workers have this many cores each, and which may restart once.
fn step(workers: u32, cores: u64) -> Step {
    let run_policy = RunPolicy { backoff_limit: Some(1), ..RunPolicy::default() };
    let shape = Shape { cpu: cores * 1000, run_policy, ..Shape::ddp(workers) };
    Step::new(shape.gang(), StepRules::default())
}

fn with_claim(mut step: Step) -> Step {
    for role in &mut step.gang.roles {
        let source = VolumeSource::Claim { name: CLAIM.into(), read_only: false, of_job: true };
        role.pod.volumes.push(Volume { name: CLAIM.into(), source });
        let mount =
            VolumeMount { volume: CLAIM.into(), path: "/files".into(), ..Default::default() };
        role.pod.containers[0].mounts.push(mount);
    }
    step
}

/// Submits a job whose second step trains.
fn submit(world: &mut World, steps: Vec<Step>) -> Result<JobId, Reason> {
    let mut body = world.create("job", &Shape::ddp(0));
    let Body::Apply(manifests) = &mut body else { panic!("a job is applied") };
    let Apply::Create(job) = &mut manifests[0] else { panic!("a job is created") };
    job.gang = GangSpec::from_steps(steps, 1, RunPolicy::default(), Default::default());
    match world.command(body).into_result()? {
        Accepted::Applied(ids) => Ok(ids[0]),
        other => panic!("{other:?}"),
    }
}

fn start(world: &mut World, steps: Vec<Step>) -> JobId {
    let job = submit(world, steps).unwrap();
    world.settle();
    job
}

fn end_master(world: &mut World, job: JobId, code: u8) {
    world.end(ReplicaId { job, rank: Rank(0) }, ExitStatus::Code(code));
}

fn fail_and_restart(world: &mut World, job: JobId) {
    end_master(world, job, 1);
    world.settle();
    world.advance(Millis::from_secs(60));
    world.settle();
}

fn position(world: &World, job: JobId) -> usize {
    world.state.job(job).unwrap().gang.step()
}

fn reserved_cores(world: &World) -> u64 {
    let nodes = world.agents.keys().map(|node| world.state.reserved(*node));
    nodes.map(|reserved| reserved.get(&muster_model::ResourceName::cpu())).sum::<u64>() / 1000
}

#[test]
fn each_step_holds_only_its_own_resources_and_has_its_own_restarts() {
    let (mut world, _) = listed_world(&[8]);
    let job = start(&mut world, vec![step(0, 1), step(2, 2), step(0, 3)]);

    for (index, cores) in [1, 6, 3].into_iter().enumerate() {
        fail_and_restart(&mut world, job);
        assert_eq!((position(&world, job), reserved_cores(&world)), (index, cores));
        assert_eq!(world.phase(job), Some(JobPhase::Running));
        end_master(&mut world, job, 0);
        world.settle();
    }

    assert_eq!(world.phase(job), Some(JobPhase::Succeeded));
    assert_eq!(world.state.status(job).unwrap().restarts, 3);
    assert_eq!(world.state.job(job).unwrap().finished_ranks().count(), 4);
}

#[test]
fn a_step_that_fails_for_good_ends_the_job_before_the_next() {
    let (mut world, _) = listed_world(&[8]);
    let job = start(&mut world, vec![step(0, 1), step(2, 2)]);
    fail_and_restart(&mut world, job);
    fail_and_restart(&mut world, job);
    assert_eq!((world.phase(job), position(&world, job)), (Some(JobPhase::Failed), 0));
}

#[test]
fn a_step_waits_for_all_of_its_awaited_roles() {
    let (mut world, _) = listed_world(&[8]);
    let mut first = step(1, 1);
    first.rules.awaited = vec![RoleIndex(0), RoleIndex(1)];
    let job = start(&mut world, vec![first, step(0, 1)]);

    end_master(&mut world, job, 0);
    world.settle();
    assert_eq!(position(&world, job), 0);
    world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Code(0));
    assert_eq!(position(&world, job), 1);
}

#[test]
fn a_step_that_succeeds_while_its_job_is_being_suspended_does_not_run_again() {
    let (mut world, _) = listed_world(&[8]);
    let job = start(&mut world, vec![step(1, 1), step(2, 2)]);
    world.suspend("job", true).unwrap();
    end_master(&mut world, job, 0);
    world.settle();
    assert_eq!((world.gang_phase(job), position(&world, job)), (GangPhase::Released, 1));

    world.suspend("job", false).unwrap();
    world.settle();
    assert_eq!((position(&world, job), reserved_cores(&world)), (1, 6));
}

#[test]
fn the_time_limit_of_a_step_counts_only_that_step() {
    let (mut world, _) = listed_world(&[8]);
    let mut steps = vec![step(0, 1), step(0, 1)];
    steps[0].rules.time_limit = Some(Millis::from_secs(100));
    steps[1].rules.time_limit = Some(Millis::from_secs(200));
    let job = start(&mut world, steps);
    assert!(world.state.time_left(job, None).unwrap().is_of_early_step);
    world.advance(Millis::from_secs(90));
    end_master(&mut world, job, 0);
    world.settle();
    assert!(!world.state.time_left(job, None).unwrap().is_of_early_step);

    world.advance(Millis::from_secs(190));
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    world.advance(Millis::from_secs(20));
    assert!(world.message(job, ConditionType::Failed).ends_with(", in step master."));
}

#[test]
fn a_step_that_creates_a_claim_starts_when_another_node_begins_to_suit_the_training() {
    let (mut world, nodes) = listed_world(&[4, 4]);
    world.label(nodes[0], &["pool=training"]).unwrap();
    let selector = [("pool".to_owned(), "training".to_owned())].into();
    let training = Shape { selector, cpu: 4000, ..Shape::ddp(0) };
    let other = world.create("other", &training);
    world.command(other).into_result().unwrap();
    world.settle();

    let resource = "persistentvolumeclaims".to_owned();
    let claim = muster_state::PutObject::new(
        muster_model::ObjectKey { resource, namespace: "default".into(), name: CLAIM.into() },
        muster_model::Uid("claim".into()),
        "{}".into(),
    );
    world.command(Body::PutObject(claim)).into_result().unwrap();
    let mut steps = vec![step(0, 1), Step::new(training.gang(), StepRules::default())];
    for role in steps.iter_mut().flat_map(|step| &mut step.gang.roles) {
        let source = VolumeSource::Claim { name: CLAIM.into(), read_only: false, of_job: false };
        role.pod.volumes.push(Volume { name: CLAIM.into(), source });
    }
    let job = start(&mut world, steps);
    assert!(world.state.is_pending(job));

    world.label(nodes[1], &["pool=training"]).unwrap();
    world.settle();
    assert_eq!(node_of_master(&world, job), nodes[1]);
}

fn primary(world: &World) -> Place {
    let mut copies = world.state.copies_of_claim("default", CLAIM);
    copies.find(|(_, record)| record.role == DataRole::Primary).unwrap().0.place
}

fn node_of_master(world: &World, job: JobId) -> NodeId {
    world.state.replica(ReplicaId { job, rank: Rank(0) }).unwrap().node
}

#[test]
fn a_claim_of_the_job_follows_a_training_that_does_not_fit_on_the_node_of_its_initializer() {
    let (mut world, nodes) = listed_world(&[1, 8]);
    world.cordon(nodes[1], true).unwrap();
    let job = start(&mut world, vec![with_claim(step(0, 1)), with_claim(step(0, 8))]);
    world.cordon(nodes[1], false).unwrap();
    end_master(&mut world, job, 0);
    world.plan();

    let (node, order) = world.state.order(ReplicaId { job, rank: Rank(0) }).unwrap();
    let Order::Prepare(launch) = order.order else { panic!("{order:?}") };
    let sources = &launch.claims[CLAIM].inputs.as_ref().unwrap().sources;
    let first_name = world.state.node(nodes[0]).unwrap().name.to_string();
    assert_eq!((node, sources.keys().collect()), (nodes[1], vec![&first_name]));
    assert_eq!(primary(&world), Place::Node(nodes[0]));

    world.settle();
    assert_eq!(primary(&world), Place::Node(node_of_master(&world, job)));
}

#[test]
fn initializers_run_in_every_replica_while_a_node_cannot_copy_their_files() {
    let (mut world, nodes) = listed_world(&[8, 8]);
    let node = world.state.node(nodes[1]).unwrap().clone();
    let without_peer_address =
        muster_state::RegisterNode::new(node.name, node.address, node.capacity);
    let register = muster_state::RegisterNode { agent: node.agent, ..without_peer_address };
    world.command(muster_state::Body::RegisterNode(register)).into_result().unwrap();
    let steps = vec![with_claim(step(0, 1)), with_claim(step(1, 8))];
    let job = start(&mut world, steps.clone());
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    assert_eq!(world.state.job(job).unwrap().gang.steps, None);

    world.suspend("job", true).unwrap();
    world.settle();
    let admit_again = |gang: &mut GangSpec| {
        *gang = GangSpec::from_steps(steps, 1, gang.run_policy.clone(), Default::default());
    };
    world.change("job", admit_again).unwrap();
    assert_eq!(world.state.job(job).unwrap().gang.steps, None);
}

#[test]
fn a_step_waits_if_the_files_of_the_earlier_one_are_gone() {
    let (mut world, nodes) = listed_world(&[8]);
    let job = start(&mut world, vec![with_claim(step(0, 1)), with_claim(step(0, 1))]);
    end_master(&mut world, job, 0);
    list(&mut world, nodes[0], None);
    world.settle();
    let demand = world.state.job_view(job).unwrap().demand;
    assert!(format!("{demand:?}").contains("InputsLost"), "{demand:?}");
}

#[test]
fn a_finished_step_runs_again_only_if_its_program_is_changed() {
    let (mut world, _) = listed_world(&[8]);
    let job = start(&mut world, vec![step(0, 1), step(2, 2)]);
    end_master(&mut world, job, 0);
    world.suspend("job", true).unwrap();
    world.settle();

    world.change("job", |gang| gang.roles[0].pod.containers[0].args.push("new".into())).unwrap();
    assert_eq!(position(&world, job), 1);
    let change_first_step = |gang: &mut GangSpec| {
        let first = &mut gang.steps.as_mut().unwrap().before[0].gang;
        first.roles[0].pod.containers[0].args.push("new".into());
    };
    world.change("job", change_first_step).unwrap();
    assert_eq!(position(&world, job), 0);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    /// The world checks the invariants after each command.
    #[test]
    fn steps_never_go_back_whatever_happens(events in prop::collection::vec(0..9u8, 0..40)) {
        let (mut world, nodes) = listed_world(&[4, 4]);
        world.tolerates_stale_plans = true;
        let job = start(&mut world, vec![step(1, 1), step(2, 2), step(0, 3)]);
        let mut reached = 0;
        for event in events {
            let master = world.state.replica(ReplicaId { job, rank: Rank(0) });
            let runs = master.is_some_and(|master| {
                matches!(master.phase, muster_model::ReplicaPhase::Running { .. })
            });
            match event {
                0 | 1 if runs => end_master(&mut world, job, event),
                2 | 3 => drop(world.suspend("job", event == 2)),
                4 => world.advance(Millis::from_secs(60)),
                5 => drop(world.cordon(nodes[0], true)),
                6 => drop(world.cordon(nodes[0], false)),
                _ => world.settle(),
            }

            let record = world.state.job(job).unwrap();
            prop_assert!(record.gang.step() >= reached);
            prop_assert_eq!(record.finished_steps.len(), record.gang.step());
            reached = record.gang.step();
        }
    }
}
