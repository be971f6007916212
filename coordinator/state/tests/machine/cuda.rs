//! Gangs on nodes with different NVIDIA drivers, with the real scheduler.

use muster_model::package_pins::PackagePin;
use muster_model::{
    CudaVersion, Exit, ExitStatus, GangPhase, JobId, JobPhase, Millis, NodeId, Rank, ReplicaId,
    ResourceName, StartFailure,
};
use muster_state::Reported;

use crate::downloads::report;
use crate::world::{Shape, World};

/// Places a gang of two on the first two nodes. Each node has one GPU and a driver for this version
/// of CUDA, or an agent that does not publish it.
fn placed(drivers: &[Option<u32>]) -> (World, JobId) {
    let mut world = World::with_scheduler(&[]);
    for (index, driver) in drivers.iter().enumerate() {
        let name = format!("n{index}");
        let version = driver.map(|major| CudaVersion { major, minor: 0 });
        let labels = version.into_iter().flat_map(CudaVersion::labels).collect();
        let id = world.register_with_gpus(&name, 1, labels);
        world.cordon(id, index >= 2).unwrap();
    }

    let mut create = world.new_job("job", &Shape::ddp(1));
    for role in &mut create.gang.roles {
        role.pod.containers[0].requests.set(ResourceName::nvidia_gpu(), 1);
    }
    let id = world.submit_job(create).unwrap();
    world.plan();
    let nodes: Vec<NodeId> = world.agents.keys().copied().collect();
    for node in nodes {
        world.cordon(node, false).unwrap();
    }
    (world, id)
}

fn nodes_of(world: &World, job: JobId) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = world.state.replicas_of(job).map(|(_, it)| it.node).collect();
    nodes.sort_unstable();
    nodes
}

fn packages(torch: &str, cuda: u32) -> Reported {
    let versions = [("torch".to_owned(), torch.to_owned())].into();
    let pin = PackagePin { versions, cuda: Some(cuda), is_final: true, ..PackagePin::default() };
    Reported::Packages([("environment".to_owned(), pin)].into())
}

fn refusal() -> Reported {
    let cause = Some(StartFailure::NeedsCuda(13));
    let status = ExitStatus::StartFailed { reason: "too new".into(), permanent: true, cause };
    Reported::Exited(Exit { status, after_stop: false, message: None })
}

fn refuse(world: &mut World, job: JobId) {
    for rank in 0..2 {
        report(world, job, rank, refusal());
    }
    world.settle();
}

/// Runs the gang with a torch for CUDA 13, until it is preparing on a replacement for node 1.
fn replace_node(drivers: &[Option<u32>]) -> (World, JobId) {
    let (mut world, job) = placed(drivers);
    report(&mut world, job, 0, packages("2.16.0", 13));
    world.settle();
    world.cordon(NodeId(1), true).unwrap();
    world.end(ReplicaId { job, rank: Rank(1) }, ExitStatus::Signal(9));
    world.end_stopped(ReplicaId { job, rank: Rank(0) }, ExitStatus::Signal(15));
    world.advance(Millis(1_000));
    world.plan();
    assert_eq!(world.gang_phase(job), GangPhase::Preparing);
    (world, job)
}

#[test]
fn a_refused_gang_moves_to_newer_drivers_without_a_restart() {
    let (mut world, job) = placed(&[12, 12, 12, 13, 13].map(Some));
    refuse(&mut world, job);
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    assert_eq!(nodes_of(&world, job), [NodeId(3), NodeId(4)]);
    assert_eq!(world.state.status(job).unwrap().restarts, 0);
}

#[test]
fn a_new_gang_that_is_refused_fails_if_it_could_only_wait() {
    for others in [[Some(12), Some(13)], [None, None]] {
        let (mut world, job) = placed(&[[Some(12); 2], others].concat());
        refuse(&mut world, job);
        assert_eq!(world.phase(job), Some(JobPhase::Failed), "{others:?}");
    }
}

#[test]
fn a_replacement_runs_the_gangs_torch_if_it_can() {
    for suitable in [Some(13), None] {
        let (world, job) = replace_node(&[Some(13), Some(13), Some(12), suitable, Some(12)]);
        assert_eq!(nodes_of(&world, job), [NodeId(0), NodeId(3)]);
    }
}

#[test]
fn all_ranks_take_an_older_torch_if_only_an_older_driver_has_room() {
    let (mut world, job) = replace_node(&[13, 13, 12].map(Some));
    let (older, _) = world.state.replicas_of(job).find(|(_, it)| it.node == NodeId(2)).unwrap();
    let generation = world.state.gang(job).unwrap().generation;
    report(&mut world, job, older.rank.0, packages("2.10.0", 12));
    world.settle();

    let gang = world.state.gang(job).unwrap();
    assert_eq!((gang.generation, gang.phase), (generation.next(), GangPhase::Running));
    assert_eq!(gang.health.cuda, Some(muster_model::CudaNeed::Preferred(12)));
}

#[test]
fn a_gang_that_its_replacement_refuses_waits_for_its_own_node() {
    let (mut world, job) = replace_node(&[13, 13, 12].map(Some));
    let (older, _) = world.state.replicas_of(job).find(|(_, it)| it.node == NodeId(2)).unwrap();
    report(&mut world, job, older.rank.0, refusal());
    world.settle();
    assert_eq!(world.gang_phase(job), GangPhase::Waiting);

    world.cordon(NodeId(1), false).unwrap();
    world.settle();
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    assert_eq!(nodes_of(&world, job), [NodeId(0), NodeId(1)]);
}
