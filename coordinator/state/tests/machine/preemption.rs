//! Preemption: what decide() checks, what happens to the victims, and how long room is held.

use muster_model::annotations::SIGNAL;
use muster_model::{
    Action, Admission, AfterStop, ConditionType, ExitStatus, GangPhase, JobId, JobPhase, Millis,
    Namespace, NodeId, Nomination, PreemptionCause, Rank, Reason, ReplicaId, RestartPolicy,
    RunPolicy, Victim,
};
use muster_state::{Accepted, CreateJob, Order};

use crate::world::{Shape, World};

fn start(world: &mut World, name: &str, shape: &Shape) -> JobId {
    let job = world.submit(name, shape);
    world.settle();
    job
}

fn start_changed(world: &mut World, name: &str, change: impl FnOnce(&mut CreateJob)) -> JobId {
    let mut create = world.new_job(name, &Shape::ddp(0));
    change(&mut create);
    let id = world.submit_job(create).unwrap();
    world.settle();
    id
}

fn victim(world: &World, job: JobId, ranks: &[u32]) -> Victim {
    let attempt = world.state.gang(job).unwrap().attempt;
    let ranks = ranks.iter().copied().map(Rank).collect();
    Victim { job, attempt, ranks, cause: PreemptionCause::Priority }
}

fn preempt(
    world: &mut World,
    job: JobId,
    nodes: &[u32],
    victims: Vec<Victim>,
) -> Result<Accepted, Reason> {
    let slots = nodes.iter().map(|node| NodeId(*node).into()).collect();
    let nomination = Nomination { slots, admission: Admission::default(), since: world.now };
    let attempt = world.state.gang(job).unwrap().attempt;
    world.schedule(Action::Preempt { job, attempt, victims, nomination })
}

/// Preempts whole jobs.
fn preempt_all(world: &mut World, job: JobId, nodes: &[u32], victims: &[JobId]) -> bool {
    let victims = victims.iter().map(|job| victim(world, *job, &[])).collect();
    preempt(world, job, nodes, victims).is_ok()
}

fn is_nominated(world: &World, job: JobId) -> bool {
    world.state.gang(job).is_some_and(|gang| gang.nomination.is_some())
}

fn obey(world: &mut World, nodes: &[u32]) {
    for node in nodes {
        world.obey(NodeId(*node), |_| None);
    }
}

fn nodes_of(world: &World, job: JobId) -> Vec<u32> {
    world.state.replicas_of(job).map(|(_, replica)| replica.node.0).collect()
}

#[test]
fn a_victim_does_not_fail_whatever_its_policy_and_keeps_its_place() {
    let mut world = World::with_nodes(&[1, 1]);
    let run_policy = RunPolicy { backoff_limit: Some(0), ..RunPolicy::default() };
    let shape = Shape { restart: RestartPolicy::Never, run_policy, ..Shape::ddp(1) };
    let low = start(&mut world, "low", &shape);
    let submitted = world.state.job_view(low).unwrap().submitted;
    world.advance(Millis(5000));
    let high = start(&mut world, "high", &Shape::ddp(0));
    assert!(preempt_all(&mut world, high, &[0], &[low]));
    assert!(world.state.job_view(low).unwrap().is_releasing);
    // The second rank loses its peer before its own stop order arrives.
    world.end(ReplicaId { job: low, rank: Rank(1) }, ExitStatus::Code(1));
    obey(&mut world, &[0]);
    assert_eq!(world.phase(low), Some(JobPhase::Queued));
    assert_eq!(world.state.status(low).unwrap().restarts, 0);
    assert_eq!(world.state.job_view(low).unwrap().submitted, submitted);
    let message = world.message(low, ConditionType::Restarting);
    assert!(message.contains("default/high has a higher priority"), "{message}");
    assert!(is_nominated(&world, high));

    world.delete("high").unwrap();
    world.settle();
    assert_eq!(world.phase(low), Some(JobPhase::Running));
    assert_eq!(world.state.gang(low).unwrap().preemption, None);
}

#[test]
fn a_job_counts_as_preempted_until_it_starts_again_or_is_suspended() {
    let mut world = World::with_nodes(&[1]);
    let low = start(&mut world, "low", &Shape::ddp(0));
    let high = start(&mut world, "high", &Shape::ddp(0));
    let was_preempted = |world: &World| world.state.job_view(low).unwrap().was_preempted;
    assert!(!was_preempted(&world));

    assert!(preempt_all(&mut world, high, &[0], &[low]));
    obey(&mut world, &[0]);
    assert_eq!(world.gang_phase(low), GangPhase::Waiting);
    assert!(was_preempted(&world));

    world.suspend("low", true).unwrap();
    world.suspend("low", false).unwrap();
    assert_eq!(world.gang_phase(low), GangPhase::Waiting);
    assert!(!was_preempted(&world));
}

#[test]
fn nobody_is_stopped_unless_all_victims_are_and_the_preemptor_then_fits() {
    let mut world = World::with_nodes(&[1, 1]);
    let [first, second] = ["a", "b"].map(|name| start(&mut world, name, &Shape::ddp(0)));
    let high = start(&mut world, "high", &Shape::ddp(1));
    assert!(!preempt_all(&mut world, high, &[0, 1], &[first]), "it would not fit");
    assert!(!preempt_all(&mut world, high, &[0], &[first]), "that is half of the gang");
    assert!(!preempt_all(&mut world, first, &[1], &[second]), "it does not wait");
    let outdated = victim(&world, second, &[]);
    let outdated = Victim { attempt: outdated.attempt.next(), ..outdated };
    let victims = vec![victim(&world, first, &[]), outdated];
    assert!(matches!(preempt(&mut world, high, &[0, 1], victims), Err(Reason::StalePlan { .. })));
    assert_eq!([first, second].map(|job| world.gang_phase(job)), [GangPhase::Running; 2]);

    world.delete("a").unwrap();
    assert!(preempt_all(&mut world, high, &[0, 1], &[second]), "a stopping gang counts as gone");
}

#[test]
fn a_nomination_ends_when_its_job_is_bound_suspended_or_changed() {
    let ends: [fn(&mut World); 3] = [
        |world| {
            world.delete("low").unwrap();
            world.settle();
        },
        |world| drop(world.suspend("high", true).unwrap()),
        |world| drop(world.change("high", |gang| gang.run_policy.backoff_limit = Some(1)).unwrap()),
    ];
    for end in ends {
        let mut world = World::with_nodes(&[1]);
        let [low, high] = ["low", "high"].map(|name| start(&mut world, name, &Shape::ddp(0)));
        assert!(preempt_all(&mut world, high, &[0], &[low]));
        end(&mut world);
        assert!(!is_nominated(&world, high));
    }
}

#[test]
fn an_elastic_victim_shrinks_and_stops_only_below_its_minimum() {
    let mut world = World::with_scheduler(&[1, 1, 1]);
    let low =
        start(&mut world, "low", &Shape { masters: 0, min_workers: Some(2), ..Shape::ddp(3) });
    let [first, given_up, last] = nodes_of(&world, low)[..] else { panic!("not three replicas") };
    let high = world.submit("high", &Shape::ddp(0));
    let victims = vec![victim(&world, low, &[1])];
    preempt(&mut world, high, &[given_up], victims).unwrap();
    let placed = world.state.job_view(low).unwrap().placed;
    assert!(placed.iter().map(|replica| replica.is_releasing).eq([false, true, false]));
    world.settle();
    assert_eq!(nodes_of(&world, low), [first, last]);
    assert_eq!(nodes_of(&world, high), [given_up]);
    assert_eq!(world.state.status(low).unwrap().restarts, 0);

    let next = world.submit("next", &Shape::ddp(0));
    let victims = vec![victim(&world, low, &[1])];
    preempt(&mut world, next, &[last], victims).unwrap();
    assert_eq!(world.gang_phase(low), GangPhase::Stopping { next: AfterStop::Requeue });
}

#[test]
fn a_victim_that_was_failing_already_leaves_instead_of_restarting() {
    let mut world = World::with_nodes(&[1, 1]);
    let low = start(&mut world, "low", &Shape::ddp(1));
    let high = start(&mut world, "high", &Shape::ddp(0));
    world.end(ReplicaId { job: low, rank: Rank(0) }, ExitStatus::Signal(9));
    assert!(preempt_all(&mut world, high, &[0], &[low]));
    obey(&mut world, &[1]);
    assert_eq!(world.gang_phase(low), GangPhase::Waiting);
    assert_eq!(world.state.status(low).unwrap().restarts, 1);
}

#[test]
fn a_victim_gets_time_for_its_signal_and_learns_no_name_of_another_namespace() {
    let mut world = World::with_nodes(&[1]);
    let low = start_changed(&mut world, "low", |create| {
        create.gang.roles[0].pod.annotations.insert(SIGNAL.into(), "USR1@45".into());
    });
    let high = start_changed(&mut world, "secret", |create| {
        create.key.namespace = Namespace::new("other").unwrap();
    });
    assert!(preempt_all(&mut world, high, &[0], &[low]));
    let order = world.state.orders_for(NodeId(0)).remove(0);
    assert_eq!(order.order, Order::Stop { grace: Millis::from_secs(75) });
    assert_eq!(order.training.unwrap().signal_lead, Some(Millis::from_secs(45)));
    let message = world.message(low, ConditionType::Restarting);
    assert!(message.contains("another namespace") && !message.contains("secret"), "{message}");
}
