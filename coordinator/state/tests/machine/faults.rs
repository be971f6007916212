//! Faults of nodes, and the gangs that fail on them.

use muster_model::{
    ArrayPolicy, ConditionType, Exit, ExitStatus, JobId, JobPhase, NodeFault, NodeFaultKind,
    NodeId, Rank, ReplicaId, ResourceName, RestartPolicy, RunPolicy,
};
use muster_state::{Body, NodeFaults, Reported};

use crate::world::{Local, Shape, World};

const XID: &str = "GPU 0 has reported XID 48";

fn register(world: &mut World, name: &str, gpus: u64) -> NodeId {
    world.register_with_gpus(name, gpus, Default::default())
}

/// Starts a job with one GPU for each replica on nodes `n0`, `n1` and so on.
fn start(gpus: &[u64], shape: &Shape) -> (World, JobId) {
    let mut world = World::with_scheduler(&[]);
    for (index, gpus) in gpus.iter().enumerate() {
        register(&mut world, &format!("n{index}"), *gpus);
    }
    let mut create = world.new_job("job", shape);
    for role in &mut create.gang.roles {
        role.pod.containers[0].requests.set(ResourceName::nvidia_gpu(), 1);
    }
    let id = world.submit_job(create).unwrap();
    world.settle();
    (world, id)
}

fn without_restarts(workers: u32) -> Shape {
    let run_policy = RunPolicy { backoff_limit: Some(0), ..RunPolicy::default() };
    Shape { restart: RestartPolicy::ExitCode, run_policy, ..Shape::ddp(workers) }
}

fn rank(job: JobId, rank: u32) -> ReplicaId {
    ReplicaId { job, rank: Rank(rank) }
}

fn node_of(world: &World, id: ReplicaId) -> NodeId {
    world.state.replica(id).unwrap().node
}

fn set_fault(world: &mut World, node: NodeId, kind: Option<NodeFaultKind>) {
    let fault = |kind| NodeFault { kind, message: "It is broken".into(), remedy: "Fix it.".into() };
    let faults = kind.map(fault).into_iter().collect();
    world.command(Body::NodeFaults(NodeFaults { node, faults })).into_result().unwrap();
}

fn exit_with_xid(world: &mut World, id: ReplicaId, after_stop: bool) {
    let replica = world.state.replica(id).unwrap().clone();
    let exit = Exit { status: ExitStatus::Code(1), after_stop, message: None };
    let agent = world.agents.get_mut(&replica.node).unwrap();
    agent.replicas.insert(id, (replica.fence, Local::Exited(exit.clone())));
    let report = Reported::ExitedWithFault { exit, fault: XID.into() };
    world.report(replica.node, id, replica.fence, report);
    world.settle();
}

/// Lets a rank raise an exception, and waits for the end of the backoff.
fn fail(world: &mut World, id: ReplicaId) {
    world.raise(id, "RuntimeError: no");
    world.settle();
    world.advance(muster_model::Millis::from_secs(10));
    world.settle();
}

#[track_caller]
fn assert_runs_uncounted(world: &World, job: JobId, generation: u32) {
    let status = world.state.status(job).unwrap();
    assert_eq!((status.phase, status.restarts), (JobPhase::Running, 0), "{status:#?}");
    assert_eq!(world.state.gang(job).unwrap().generation.0, generation);
}

#[test]
fn only_five_restarts_in_a_row_are_excused_by_faults() {
    let (mut world, job) = start(&[2], &without_restarts(1));
    for generation in 2..=6 {
        exit_with_xid(&mut world, rank(job, 1), false);
        assert_runs_uncounted(&world, job, generation);
    }

    world.advance(world.policy.restarts.stable_after);
    for generation in 7..=11 {
        exit_with_xid(&mut world, rank(job, 1), false);
        assert_runs_uncounted(&world, job, generation);
    }
    exit_with_xid(&mut world, rank(job, 1), false);
    let message = world.message(job, ConditionType::Failed);
    assert!(message.starts_with(&format!("node n0 has a fault ({XID})")), "{message}");
}

#[test]
fn a_stable_run_that_ends_for_another_reason_renews_the_restarts_for_faults() {
    let (mut world, job) = start(&[1], &Shape::ddp(0));
    for _ in 0..5 {
        exit_with_xid(&mut world, rank(job, 0), false);
    }
    world.advance(world.policy.restarts.stable_after);
    fail(&mut world, rank(job, 0));

    exit_with_xid(&mut world, rank(job, 0), false);
    let status = world.state.status(job).unwrap();
    assert_eq!((status.phase, status.restarts), (JobPhase::Running, 1));
}

#[test]
fn a_peer_that_fails_before_the_broken_rank_is_not_blamed() {
    let (mut world, job) = start(&[1, 1], &without_restarts(1));
    world.raise(rank(job, 0), "ncclRemoteError");
    exit_with_xid(&mut world, rank(job, 1), true);
    assert_runs_uncounted(&world, job, 2);

    fail(&mut world, rank(job, 0));
    let message = world.message(job, ConditionType::Failed);
    assert!(message.starts_with("master-0 ended"), "{message}");
}

#[test]
fn a_gang_that_must_not_restart_fails_with_the_fault_and_is_not_drained() {
    let shape = Shape { restart: RestartPolicy::Never, ..Shape::ddp(0) };
    let (mut world, job) = start(&[2], &shape);
    let replica = world.state.replica(rank(job, 0)).unwrap().clone();
    world.report(replica.node, rank(job, 0), replica.fence, Reported::Drain("worn".into()));
    world.settle();
    assert_runs_uncounted(&world, job, 1);

    exit_with_xid(&mut world, rank(job, 0), false);
    assert!(world.message(job, ConditionType::Failed).contains(XID));
}

#[test]
fn a_rank_that_fails_on_a_closed_node_moves_uncounted() {
    let permanent =
        ExitStatus::StartFailed { reason: "no CUDA".into(), permanent: true, cause: None };
    for status in [ExitStatus::Code(1), permanent] {
        let (mut world, job) = start(&[2], &without_restarts(0));
        let healthy = register(&mut world, "healthy", 2);
        let broken = register(&mut world, "n0", 0);
        set_fault(&mut world, broken, Some(NodeFaultKind::Cuda));

        world.end(rank(job, 0), status);
        world.settle();
        assert_runs_uncounted(&world, job, 2);
        assert_eq!(node_of(&world, rank(job, 0)), healthy);
    }
}

#[test]
fn an_old_fault_of_another_card_excuses_nothing() {
    let (mut world, job) = start(&[2], &without_restarts(0));
    let node = register(&mut world, "n0", 1);
    set_fault(&mut world, node, Some(NodeFaultKind::Gpu));
    fail(&mut world, rank(job, 0));
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
}

#[test]
fn a_gang_leaves_a_node_whose_port_has_died() {
    let (mut world, job) = start(&[1, 1], &without_restarts(1));
    let healthy = register(&mut world, "healthy", 1);
    let [kept, broken] = [0, 1].map(|index| node_of(&world, rank(job, index)));
    set_fault(&mut world, broken, Some(NodeFaultKind::Port));

    fail(&mut world, rank(job, 0));
    assert_runs_uncounted(&world, job, 2);
    assert_eq!([0, 1].map(|index| node_of(&world, rank(job, index))), [kept, healthy]);
}

#[test]
fn a_gang_that_fails_twice_on_a_node_tries_one_other_and_closes_none() {
    let (mut world, job) = start(&[1, 1, 1], &Shape::ddp(0));
    let first = node_of(&world, rank(job, 0));
    fail(&mut world, rank(job, 0));
    assert_eq!(node_of(&world, rank(job, 0)), first);
    fail(&mut world, rank(job, 0));
    assert_ne!(node_of(&world, rank(job, 0)), first);
    assert_eq!(world.state.status(job).unwrap().restarts, 2);

    fail(&mut world, rank(job, 0));
    assert_eq!(world.phase(job), Some(JobPhase::Failed));
    for (_, node) in world.state.tables().nodes.iter() {
        assert!(node.cordoned.is_none() && node.taints.is_empty() && node.faults.is_empty());
    }
}

#[test]
fn a_gang_that_twice_cannot_start_on_a_node_tries_another() {
    let (mut world, job) = start(&[1, 1], &Shape::ddp(0));
    let first = node_of(&world, rank(job, 0));
    for _ in 0..2 {
        let reason = "CUDA does not start".into();
        world.end(rank(job, 0), ExitStatus::StartFailed { reason, permanent: false, cause: None });
    }
    let message = world.message(job, ConditionType::Restarting);
    assert!(message.contains("starts again as generation 3"), "{message}");

    world.advance(muster_model::Millis::from_secs(10));
    world.settle();
    assert_ne!(node_of(&world, rank(job, 0)), first);
}

#[test]
fn a_gang_without_another_node_stays_where_it_fails() {
    let run_policy = RunPolicy { backoff_limit: Some(9), ..RunPolicy::default() };
    let (mut world, job) = start(&[1], &Shape { run_policy, ..Shape::ddp(0) });
    for _ in 0..3 {
        fail(&mut world, rank(job, 0));
    }
    assert_eq!(world.phase(job), Some(JobPhase::Running));
    assert_eq!(world.state.gang(job).unwrap().attempt.0, 1);
}

#[test]
fn an_index_on_a_broken_card_runs_again_uncounted() {
    let array = Some(ArrayPolicy { backoff_limit: Some(0), ..ArrayPolicy::default() });
    let (mut world, job) = start(&[2], &Shape { array, ..Shape::array(2, 2) });
    exit_with_xid(&mut world, rank(job, 1), false);
    let status = world.state.status(job).unwrap();
    assert_eq!((status.restarts, status.failed_indexes), (0, 0));
    assert!(!world.state.replica(rank(job, 1)).unwrap().phase.is_exited());
}

#[test]
fn a_failed_health_check_taints_its_node_until_it_passes() {
    let mut world = World::with_scheduler(&[]);
    let node = register(&mut world, "n0", 1);
    set_fault(&mut world, node, Some(NodeFaultKind::HealthCheck));
    register(&mut world, "n0", 1);
    let tainted = world.state.node(node).unwrap();
    assert_eq!(tainted.taints[0].taint.to_string(), "muster.dev/health-check-failed:NoSchedule");
    assert_eq!(tainted.faults.len(), 1);

    set_fault(&mut world, node, None);
    assert!(world.state.node(node).unwrap().taints.is_empty());
    let events = world.state.tables().object_events.iter();
    let reasons: Vec<&str> = events.map(|(_, event)| event.reason.0.as_str()).collect();
    assert_eq!(reasons, ["HealthCheckFailed", "FaultCleared"]);

    world.lose(node);
    world.remove_node(node);
    assert!(world.state.tables().object_events.is_empty());
}
