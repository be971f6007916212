//! Gangs that download what they mount, with the real scheduler.

use muster_model::{
    Exit, ExitStatus, GangPhase, HUB_WEIGHTS, JobId, JobPhase, Millis, ModelMount, ModelPin,
    ModelSource, NodeId, Rank, ReplicaId, ResourceName, StartFailure,
};
use muster_state::Reported;

use crate::world::{Shape, World};

fn source() -> ModelSource {
    ModelSource::of_address("s3://sets/a", HUB_WEIGHTS).unwrap()
}

/// Places a gang of two replicas with a mount on two of three nodes that have one GPU each.
fn placed() -> (World, JobId) {
    let mut world = World::with_scheduler(&[]);
    for name in ["n0", "n1", "n2"] {
        world.register_with_gpus(name, 1, Default::default());
    }
    let mut create = world.new_job("job", &Shape::ddp(1));
    for role in &mut create.gang.roles {
        role.pod.containers[0].requests.set(ResourceName::nvidia_gpu(), 1);
        role.pod.add_model(&ModelMount { source: source(), path: "/data".into(), node: None });
    }
    let id = world.submit_job(create).unwrap();
    world.cordon(NodeId(0), true).unwrap();
    world.plan();
    world.cordon(NodeId(0), false).unwrap();
    (world, id)
}

pub(crate) fn report(world: &mut World, job: JobId, rank: u32, change: Reported) {
    let id = ReplicaId { job, rank: Rank(rank) };
    let replica = world.state.replica(id).unwrap().clone();
    world.report(replica.node, id, replica.fence, change);
}

fn failed_start(cause: Option<StartFailure>) -> Reported {
    let status = ExitStatus::StartFailed { reason: "slow".into(), permanent: false, cause };
    Reported::Exited(Exit { status, after_stop: false, message: None })
}

fn downloading() -> (World, JobId) {
    let (mut world, job) = placed();
    for rank in 0..2 {
        report(&mut world, job, rank, failed_start(Some(StartFailure::NeedsDownload)));
    }
    assert_eq!(world.gang_phase(job), GangPhase::Preparing);
    assert!(world.state.replicas_of(job).all(|(_, replica)| !replica.holds_resources));
    (world, job)
}

#[test]
fn a_gang_returns_to_the_nodes_that_have_downloaded_without_a_restart() {
    let (mut world, job) = downloading();
    world.settle();

    assert_eq!(world.gang_phase(job), GangPhase::Running);
    assert_eq!(world.state.status(job).unwrap().restarts, 0);
    assert!(world.state.replicas_of(job).all(|(_, it)| it.holds_resources && it.node != NodeId(0)));
}

#[test]
fn a_gang_whose_download_fails_is_placed_again() {
    let (mut world, job) = downloading();
    report(&mut world, job, 1, failed_start(None));
    world.settle();

    assert_eq!(world.gang_phase(job), GangPhase::Running);
    assert!(world.state.replicas_of(job).all(|(_, replica)| replica.holds_resources));
}

#[test]
fn a_gang_does_not_start_if_its_nodes_have_different_content() {
    let (mut world, job) = placed();
    let key = source().pin_key().unwrap();
    for (rank, digest) in [(0, "old"), (1, "new")] {
        let pins =
            [(key.clone(), ModelPin { digest: digest.into(), ..ModelPin::default() })].into();
        report(
            &mut world,
            job,
            rank,
            Reported::ReadyWithDownloads { store_port: None, free_port: None, pins },
        );
    }

    assert!(matches!(world.gang_phase(job), GangPhase::Stopping { .. }));
    assert_eq!(world.state.gang(job).unwrap().downloads.pins[&key].digest, "old");
}

#[test]
fn a_gang_that_is_suspended_during_a_download_starts_with_its_resources() {
    let (mut world, job) = downloading();
    world.suspend("job", true).unwrap();
    world.suspend("job", false).unwrap();
    world.settle();

    assert_eq!(world.gang_phase(job), GangPhase::Running);
    assert!(world.state.replicas_of(job).all(|(_, replica)| replica.holds_resources));
}

#[test]
fn a_gang_that_has_left_a_failing_node_avoids_only_that() {
    let (mut world, job) = downloading();
    world.settle();
    for _ in 0..2 {
        world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Code(1));
        world.settle();
        world.advance(Millis(5_000));
        world.settle();
    }
    world.suspend("job", true).unwrap();
    world.settle();
    world.suspend("job", false).unwrap();

    let left = &world.state.gang(job).unwrap().health.avoided_nodes;
    assert_eq!(left.len(), 1);
    assert_eq!(&world.state.job_view(job).unwrap().roles[0].rules.avoided_nodes, left);
}

#[test]
fn a_gang_waits_for_a_login_for_twelve_hours_in_a_row() {
    let (mut world, job) = placed();
    let mut refuse_after = |minutes: u64| {
        world.advance(Millis::from_secs(minutes * 60));
        let cause = Some(StartFailure::LoginRefused);
        let status = ExitStatus::StartFailed { reason: "expired".into(), permanent: true, cause };
        let exit = Exit { status, after_stop: false, message: None };
        for rank in 0..2 {
            report(&mut world, job, rank, Reported::Exited(exit.clone()));
        }
        world.plan();
        world.phase(job)
    };

    for minutes in [5, 24 * 60].into_iter().chain([20; 35]) {
        assert_ne!(refuse_after(minutes), Some(JobPhase::Failed));
    }
    assert_eq!(refuse_after(20), Some(JobPhase::Failed));
    assert_eq!(world.state.gang(job).unwrap().downloads.spent_generations, 37);
}
