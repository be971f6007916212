//! Outages that last much longer than the random faults, and hit all machines at once.

use muster_model::JobKey;

use crate::client::Operation;
use crate::plan::Plan;
use crate::time::{SimTime, Span};
use crate::world::{Event, World};

const SEEDS: u64 = 2;

fn advance(world: &mut World, span: Span) {
    let seed = world.plan.seed;
    world.run_until(world.now + span).unwrap_or_else(|violation| {
        panic!("seed {seed}: {violation}\n{}", world.trace.tail());
    });
}

/// Runs until `problem` finds none, for at most 20 simulated minutes.
fn advance_until(world: &mut World, problem: impl Fn(&World) -> Option<String>) {
    let end = world.now + Span::seconds(20 * 60);
    while let Some(problem) = problem(world) {
        assert!(world.now < end, "seed {}: {problem}\n{}", world.plan.seed, world.trace.tail());
        advance(world, Span::seconds(1));
    }
}

/// Returns the jobs of clients. A controller would replace its own after a deletion.
fn jobs(world: &World) -> Vec<JobKey> {
    let all = world.history.state.tables().jobs.iter().map(|(_, job)| job);
    let unowned = all.filter(|job| !job.manifest.contains("ownerReferences"));
    unowned.map(|job| job.key.clone()).collect()
}

/// Returns a cluster that has jobs.
fn busy_cluster(seed: u64, members: u64) -> World {
    let fault_phase = Span::seconds(3600);
    let mut world = World::new(Plan { members, fault_phase, ..Plan::quiet(seed) }, false);
    advance(&mut world, Span::seconds(10));
    advance_until(&mut world, |world| jobs(world).is_empty().then(|| "there is no job".into()));
    world
}

#[test]
#[ignore = "verify: simulates a long time"]
fn jobs_are_deleted_while_the_disks_of_all_members_are_full() {
    for (seed, members) in (0..SEEDS).zip([1, 3]) {
        let mut world = busy_cluster(seed, members);
        for member in world.members.values_mut() {
            // With this end, the log has all of its preallocated space.
            member.machine.disk.full_until = SimTime::default() + Span::millis(3_600_002);
        }

        advance(&mut world, Span::seconds(1));
        let existing = jobs(&world);
        assert!(!existing.is_empty());
        world.operator_queue.extend(existing.into_iter().map(Operation::Delete));
        advance_until(&mut world, |world| jobs(world).first().map(|job| format!("{job} exists")));

        world.calm();
        advance_until(&mut world, World::unsettled);
    }
}

#[test]
#[ignore = "long: simulates an hour"]
fn a_cluster_settles_after_all_its_machines_were_off_for_an_hour() {
    let outage = Span::seconds(3600);
    for seed in 0..SEEDS {
        let mut world = busy_cluster(seed, 3);
        for id in world.known_members() {
            world.crash_member(id, outage);
        }
        for index in 0..world.agents.len() {
            world.agents[index].processes.reboot();
            world.agents[index].crash();
            world.after(outage, Event::StartAgent(index));
        }

        let applied = world.history.state.applied();
        advance(&mut world, Span::seconds(3599));
        assert_eq!(world.history.state.applied(), applied);

        world.calm();
        advance_until(&mut world, World::unsettled);
    }
}
