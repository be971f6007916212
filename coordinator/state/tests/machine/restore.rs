//! A restored state is behind its agents, and no job fails because of that.

use muster_model::data::DataKind;
use muster_model::{ConditionType, JobPhase, Millis, Rank, ReplicaId, RestartPolicy, RunPolicy};
use muster_state::{
    Body, DataCommand, DataKey, DataPhase, DataRecord, DataRole, DataUpdate, Place, Reported,
    Restore,
};

use crate::world::{Shape, World};

const DAY: Millis = Millis(86_400_000);

fn restore_a_day_later(world: &mut World) {
    let taken = world.now;
    world.now = taken.plus(DAY);
    world.command(Body::Restore(Restore { taken, after_epoch: 0 })).into_result().unwrap();
    world.advance(Millis(1));
}

fn fragile() -> Shape {
    let active_deadline = Some(Millis::from_secs(60));
    let run_policy = RunPolicy { backoff_limit: Some(0), active_deadline, ..RunPolicy::default() };
    Shape { restart: RestartPolicy::Never, run_policy, ..Shape::ddp(1) }
}

#[test]
fn a_job_that_has_ended_since_the_backup_runs_again_at_no_cost_and_others_continue() {
    let mut world = World::with_scheduler(&[4]);
    let [ended, running] = ["ended", "running"].map(|name| world.submit(name, &fragile()));
    world.settle();
    let fence = world.state.gang(running).unwrap().fence();
    for agent in world.agents.values_mut() {
        agent.replicas.retain(|id, _| id.job != ended);
    }
    restore_a_day_later(&mut world);
    let node = *world.agents.keys().next().unwrap();
    world.obey(node, |_| None);
    let message = world.message(ended, ConditionType::Restarting);
    assert!(message.contains("restored from a backup"), "{message}");
    world.settle();
    assert_eq!([ended, running].map(|job| world.phase(job)), [Some(JobPhase::Running); 2]);
    assert_eq!(world.state.status(ended).unwrap().restarts, 0);
    assert_eq!(world.state.gang(running).unwrap().fence(), fence);

    // The new attempt gets no second chance.
    world.agents.get_mut(&node).unwrap().replicas.retain(|id, _| id.job != ended);
    world.settle();
    assert_eq!(world.phase(ended), Some(JobPhase::Failed));
}

#[test]
fn ids_and_attempts_that_agents_may_still_use_are_skipped() {
    let mut world = World::with_scheduler(&[8]);
    let preparing = world.submit("preparing", &fragile());
    world.plan();
    let waiting = world.submit("waiting", &fragile());
    restore_a_day_later(&mut world);

    let id = ReplicaId { job: preparing, rank: Rank(0) };
    let replica = world.state.replica(id).unwrap().clone();
    world.report(replica.node, id, replica.fence, Reported::Running);
    let new = world.submit("new", &fragile());
    world.settle();
    assert!(new.0 > DAY.0);
    let attempts = [preparing, waiting, new].map(|job| world.state.gang(job).unwrap().attempt.0);
    assert_eq!(attempts, [1000, 1000, 1]);
}

#[test]
fn a_restore_whose_clock_is_behind_a_known_epoch_gets_a_later_one() {
    let mut ahead = World::with_scheduler(&[4]);
    restore_a_day_later(&mut ahead);
    let last_job = ahead.submit("job", &fragile());

    let mut later = World::with_scheduler(&[4]);
    let restore = Restore { taken: later.now, after_epoch: ahead.state.epoch() };
    later.command(Body::Restore(restore)).into_result().unwrap();
    assert!(later.state.epoch() > ahead.state.epoch());
    assert!(later.submit("job", &fragile()) > last_job);
}

#[test]
fn a_state_counts_as_recently_restored_for_thirty_days() {
    let mut world = World::with_scheduler(&[4]);
    assert!(!world.state.is_recently_restored(world.now));

    restore_a_day_later(&mut world);
    assert!(world.state.is_recently_restored(world.now.plus(Millis(29 * DAY.0))));
    assert!(!world.state.is_recently_restored(world.now.plus(Millis(31 * DAY.0))));
}

#[test]
fn a_restore_does_not_repeat_a_deletion_or_a_move_of_data() {
    let mut world = World::with_scheduler(&[4]);
    let node = *world.agents.keys().next().unwrap();
    let claim = |name: &str, phase| DataUpdate {
        key: DataKey {
            kind: DataKind::Claim,
            namespace: "team".into(),
            name: name.into(),
            place: Place::Node(node),
        },
        before: None,
        after: Some(DataRecord {
            node: "node".into(),
            owner: None,
            bytes: Some(1),
            role: DataRole::Primary,
            phase,
            origin: None,
            further_origins: Vec::new(),
            last_error: None,
        }),
    };
    let moving = DataPhase::Moving { to: node, id: 1, copied: 0 };
    let updates = vec![claim("deleted", DataPhase::Discarded), claim("moved", moving)];
    world.command(Body::Data(Box::new(DataCommand::Update(updates)))).into_result().unwrap();
    assert_eq!(world.state.tables().data.len(), 2);

    restore_a_day_later(&mut world);
    let records = world.state.tables().data.iter();
    let phases: Vec<_> = records.map(|(key, record)| (key.name.as_str(), record.phase)).collect();
    assert_eq!(phases, [("moved", DataPhase::Present)]);
}
