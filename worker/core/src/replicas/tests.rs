use muster_model::{Attempt, Generation, JobId, Rank, Timestamp};
use proptest::prelude::*;

use super::*;

const ID: ReplicaId = ReplicaId { job: JobId(1), rank: Rank(0) };

fn fence(generation: u32) -> Fence {
    Fence { attempt: Attempt(1), generation: Generation(generation) }
}

fn spec(id: ReplicaId, fence: Fence) -> Box<LaunchSpec> {
    let mut spec = LaunchSpec { id, fence, ..crate::launch::test_spec() };
    spec.role.pod.termination_grace = Millis(30_000);
    Box::new(spec)
}

fn context(generation: u32) -> GenerationContext {
    GenerationContext {
        generation: Generation(generation),
        leader_address: "127.0.0.1".into(),
        store_port: Some(1),
        free_port: Some(2),
        peers: Vec::new(),
    }
}

fn prepare(generation: u32) -> (ReplicaId, Fence, Order) {
    (ID, fence(generation), Order::Prepare(spec(ID, fence(generation))))
}

fn exit(status: ExitStatus, after_stop: bool) -> Observation {
    Observation::Exited(Exit { status, after_stop, message: None })
}

const READY: Observation = Observation::Ready { store_port: Some(1), free_port: Some(2) };

fn running() -> Replicas {
    let mut replicas = Replicas::new();
    assert_eq!(replicas.apply_orders(true, [prepare(1)]), [Action::Prepare(spec(ID, fence(1)))]);
    assert_eq!(
        replicas.apply_observation(ID, fence(1), READY),
        [Action::Report(ID, fence(1), READY)]
    );
    let run = || (ID, fence(1), Order::Run(context(1)));
    assert_eq!(replicas.apply_orders(true, [run()]), [Action::Start(ID, fence(1), context(1))]);
    assert_eq!(replicas.apply_orders(true, [run()]), [], "the same order twice is one action");
    let seen = replicas.apply_observation(ID, fence(1), Observation::Running);
    assert_eq!(seen, [Action::Report(ID, fence(1), Observation::Running)]);
    replicas
}

#[test]
fn a_replica_is_prepared_started_reported_and_removed() {
    let mut replicas = running();
    let end = exit(ExitStatus::Code(0), false);
    assert_eq!(
        replicas.apply_observation(ID, fence(1), end.clone()),
        [Action::Report(ID, fence(1), end.clone())]
    );
    assert_eq!(replicas.reports(), [Action::Report(ID, fence(1), end)]);
    assert_eq!(
        replicas.apply_orders(false, [(ID, fence(1), Order::Clear)]),
        [Action::Remove(ID, fence(1))]
    );
    assert_eq!(replicas, Replicas::new());
}

#[test]
fn an_end_is_reported_again_until_it_is_cleared() {
    let mut replicas = running();
    let end = exit(ExitStatus::Signal(9), false);
    replicas.apply_observation(ID, fence(1), end.clone());
    let repeated = [Action::Report(ID, fence(1), end)];
    assert_eq!(replicas.apply_orders(true, [(ID, fence(1), Order::Run(context(1)))]), repeated);
    assert_eq!(replicas.apply_orders(true, [(ID, fence(1), Order::Stop(Millis(1)))]), repeated);
}

#[test]
fn what_a_full_list_does_not_name_is_stopped_and_removed() {
    let mut replicas = running();
    assert_eq!(replicas.apply_orders(false, []), []);
    let stop = [Action::Stop(ID, fence(1), Millis(30_000))];
    assert_eq!(replicas.apply_orders(true, []), stop);
    assert_eq!(replicas.apply_orders(true, []), [], "it is being stopped already");
    let end = exit(ExitStatus::Signal(15), true);
    assert_eq!(
        replicas.apply_observation(ID, fence(1), end.clone()),
        [Action::Report(ID, fence(1), end), Action::Remove(ID, fence(1))]
    );
}

#[test]
fn a_running_order_for_an_unknown_replica_reports_it_lost() {
    let mut replicas = Replicas::new();
    assert_eq!(
        replicas.apply_orders(true, [(ID, fence(3), Order::Run(context(3)))]),
        [Action::Report(ID, fence(3), exit(ExitStatus::Lost, false))]
    );
    assert_eq!(
        replicas.apply_orders(true, [(ID, fence(3), Order::Stop(Millis(5)))]),
        [Action::Report(ID, fence(3), exit(ExitStatus::Lost, true))]
    );
}

#[test]
fn an_order_that_cannot_be_read_fails_the_start_and_leaves_what_runs_alone() {
    let unreadable = || (ID, fence(1), Order::Unreadable("a newer version".into()));
    let status =
        ExitStatus::StartFailed { reason: "a newer version".into(), permanent: true, cause: None };
    let mut replicas = Replicas::new();
    let reported = [Action::Report(ID, fence(1), exit(status, false))];
    assert_eq!(replicas.apply_orders(true, [unreadable()]), reported);
    assert_eq!(running().apply_orders(true, [unreadable()]), []);
}

#[test]
fn a_newer_fence_waits_until_the_older_one_is_gone() {
    let mut replicas = running();
    assert_eq!(
        replicas.apply_orders(false, [prepare(2)]),
        [Action::Stop(ID, fence(1), Millis(30_000))]
    );
    let end = exit(ExitStatus::Signal(15), true);
    assert_eq!(
        replicas.apply_observation(ID, fence(1), end.clone()),
        [
            Action::Report(ID, fence(1), end),
            Action::Remove(ID, fence(1)),
            Action::Prepare(spec(ID, fence(2))),
        ]
    );
    assert_eq!(replicas.apply_orders(false, [prepare(1)]), [], "an overtaken order does nothing");
}

#[test]
fn a_restored_coordinator_learns_that_the_generation_of_its_backup_is_gone() {
    let mut replicas = Replicas::new();
    replicas.adopt(*spec(ID, fence(5)), Some(Observation::Running), Vec::new());
    let lost = |generation| Action::Report(ID, fence(generation), exit(ExitStatus::Lost, false));
    assert_eq!(
        replicas.apply_orders(true, [(ID, fence(1), Order::Run(context(1)))]),
        [lost(1), Action::Stop(ID, fence(5), Millis(30_000))]
    );
    assert_eq!(replicas.apply_orders(false, [prepare(2)]), [lost(2)]);
}

#[test]
fn a_job_that_is_created_again_waits_until_its_earlier_replica_is_gone() {
    let mut replicas = running();
    let id = ReplicaId { job: JobId(2), ..ID };
    assert_eq!(replicas.apply_orders(true, []), [Action::Stop(ID, fence(1), Millis(30_000))]);
    assert_eq!(
        replicas.apply_orders(false, [(id, fence(1), Order::Prepare(spec(id, fence(1))))]),
        []
    );
    let actions = replicas.apply_observation(ID, fence(1), exit(ExitStatus::Signal(15), true));
    assert_eq!(actions.last(), Some(&Action::Prepare(spec(id, fence(1)))));
}

#[test]
fn an_ended_older_generation_makes_room_at_once() {
    let mut replicas = running();
    replicas.apply_observation(ID, fence(1), exit(ExitStatus::Signal(9), false));
    assert_eq!(
        replicas.apply_orders(false, [prepare(2)]),
        [Action::Remove(ID, fence(1)), Action::Prepare(spec(ID, fence(2)))]
    );
}

#[test]
fn a_held_replica_that_is_stopped_never_starts() {
    let mut replicas = running();
    replicas.apply_orders(false, [prepare(2)]);
    assert_eq!(
        replicas.apply_orders(false, [(ID, fence(2), Order::Stop(Millis(1)))]),
        [Action::Report(ID, fence(2), exit(ExitStatus::NeverStarted, true))]
    );
}

#[test]
fn adopted_replicas_are_reported_as_the_runtime_found_them() {
    let mut replicas = Replicas::new();
    replicas.adopt(*spec(ID, fence(1)), Some(Observation::Running), Vec::new());
    assert_eq!(replicas.reports(), [Action::Report(ID, fence(1), Observation::Running)]);
    assert_eq!(replicas.apply_orders(true, [(ID, fence(1), Order::Run(context(1)))]), []);
}

#[test]
fn what_changes_while_a_replica_runs_is_told_again_where_it_counts() {
    let mut replicas = running();
    let progress = |at| Update::Progress(Progress { at: Timestamp(at), json: "{}".into() });
    for update in [Update::Serving(true), progress(1), progress(2)] {
        let reported = replicas.apply_update(ID, fence(1), update.clone());
        assert_eq!(reported, Some(Action::Update(ID, fence(1), update)));
    }
    let reported = |update| Action::Update(ID, fence(1), update);
    let running = Action::Report(ID, fence(1), Observation::Running);
    assert_eq!(
        replicas.reports(),
        [running, reported(Update::Serving(true)), reported(progress(2))]
    );
    let end = exit(ExitStatus::Code(0), false);
    replicas.apply_observation(ID, fence(1), end.clone());
    assert_eq!(replicas.reports().last(), Some(&Action::Report(ID, fence(1), end)));
    assert_eq!(replicas.apply_update(ID, fence(1), progress(3)), None);
}

proptest! {
    /// For any sequence of inputs, no replica is prepared while an older one with the same id may
    /// be alive, none is removed before its exit was observed, and every exit is reported.
    #[test]
    fn older_generations_are_gone_before_newer_ones_are_prepared(
        steps in proptest::collection::vec((0u8..7, 1u32..4), 1..60)
    ) {
        let mut replicas = Replicas::new();
        let mut live: Vec<Fence> = Vec::new();
        let mut ended: Vec<Fence> = Vec::new();
        for (step, generation) in steps {
            let fence = fence(generation);
            let actions = match step {
                0 => replicas.apply_orders(false, [prepare(generation)]),
                1 => replicas.apply_orders(true, [prepare(generation)]),
                2 => replicas.apply_orders(false, [(ID, fence, Order::Run(context(generation)))]),
                3 => replicas.apply_orders(false, [(ID, fence, Order::Stop(Millis(5)))]),
                4 => replicas.apply_orders(false, [(ID, fence, Order::Clear)]),
                5 if live.contains(&fence) => replicas.apply_observation(ID, fence, READY),
                6 if live.contains(&fence) => {
                    live.retain(|known| *known != fence);
                    ended.push(fence);
                    let end = exit(ExitStatus::Code(1), false);
                    let actions = replicas.apply_observation(ID, fence, end.clone());
                    prop_assert!(actions.contains(&Action::Report(ID, fence, end)));
                    actions
                }
                _ => Vec::new(),
            };
            for action in actions {
                match action {
                    Action::Prepare(spec) => {
                        prop_assert!(live.is_empty(), "{live:?} still live, {} prepared", spec.fence);
                        live.push(spec.fence);
                    }
                    Action::Remove(_, fence) => {
                        prop_assert!(ended.contains(&fence));
                        ended.retain(|known| *known != fence);
                    }
                    Action::Start(_, fence, _) | Action::Stop(_, fence, _) => {
                        prop_assert!(live.contains(&fence));
                    }
                    Action::Report(..) | Action::Update(..) => {}
                }
            }
        }
    }
}
