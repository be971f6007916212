//! Fast failover after true and false reports of a leader's death.

use muster_consensus::{Leadership, MemberId, Role};

use crate::elections::converged_cluster;
use crate::world::World;

/// Well below the shortest election timeout of 11 ticks. Delivering a message takes one tick.
const FAILOVER_TICKS: u64 = 8;

fn others(world: &World, leader: MemberId) -> Vec<MemberId> {
    world.members.keys().copied().filter(|id| *id != leader).collect()
}

fn leadership(world: &World, id: MemberId) -> Leadership {
    world.members[&id].node.as_ref().expect("up").leadership()
}

fn another_leads(world: &World, first: MemberId) -> bool {
    world.leader().is_some_and(|leader| leader != first)
}

#[test]
fn a_leader_whose_process_died_is_replaced_before_its_silence_would_tell() {
    for (seed, members) in (0..20).flat_map(|seed| [(seed, 3), (seed, 5)]) {
        let mut world = converged_cluster(seed, members);
        let first = world.leader().expect("agreed");
        world.kill(first, 200);
        let replaced = world.run_until(FAILOVER_TICKS, |world| another_leads(world, first));
        assert_eq!(replaced, Ok(true), "seed {seed}, {members} members");
    }
}

#[test]
fn it_does_not_matter_who_hears_of_it_first() {
    for (seed, first_to_hear) in (0..10).flat_map(|seed| [(seed, 0), (seed, 1)]) {
        let mut world = converged_cluster(seed, 3);
        let leader = world.leader().expect("agreed");
        let others = others(&world, leader);
        world.power_cut(leader, 200);
        world.report_dead(others[first_to_hear], leader);
        world.run(4).expect("nothing breaks");
        assert_eq!(world.leader(), None, "the other one still counts on the leader");
        world.report_dead(others[1 - first_to_hear], leader);
        let replaced = world.run_until(FAILOVER_TICKS, |world| world.leader().is_some());
        assert_eq!(replaced, Ok(true), "seed {seed}");
    }
}

#[test]
fn the_one_with_the_longer_log_takes_over_also_when_it_is_not_its_turn() {
    for seed in 0..10 {
        let mut world = converged_cluster(seed, 3);
        let leader = world.leader().expect("agreed");
        let others = others(&world, leader);
        let behind = others[seed as usize % 2];
        let ahead = others[1 - seed as usize % 2];
        world.isolate(behind, 4);
        let node = world.member(leader.0).node.as_mut().expect("up");
        node.propose(b"data"[..].into(), b""[..].into()).expect("the leader proposes");
        world.drain(leader).expect("nothing breaks");
        world.run(4).expect("nothing breaks");
        world.kill(leader, 200);
        assert_eq!(
            world.run_until(FAILOVER_TICKS, |world| world.leader() == Some(ahead)),
            Ok(true)
        );
    }
}

#[test]
fn a_false_report_to_one_member_deposes_nobody() {
    let mut world = converged_cluster(1, 3);
    let leader = world.leader().expect("agreed");
    let before = leadership(&world, leader);
    let other = others(&world, leader)[0];
    for _ in 0..200 {
        world.report_dead(other, leader);
        world.run(1).expect("nothing breaks");
    }
    assert_eq!(leadership(&world, leader), before);
    assert_eq!(leadership(&world, other).leader, Some(leader));
}

#[test]
fn false_reports_to_everybody_bring_no_series_of_elections() {
    let elections = |seed| {
        let mut world = converged_cluster(seed, 3);
        let before = world.ledger.elections();
        for _ in 0..500 {
            if let Some(leader) = world.leader() {
                for other in others(&world, leader) {
                    world.report_dead(other, leader);
                }
            }
            world.run(1).expect("nothing breaks");
        }
        world.ledger.elections() - before
    };
    let found: Vec<usize> = (0..10).map(elections).collect();
    assert!(found.iter().all(|count| *count <= 3), "{found:?}");
}

#[test]
fn reports_about_others_than_the_leader_change_nothing() {
    let mut world = converged_cluster(3, 3);
    let leader = world.leader().expect("agreed");
    let others = others(&world, leader);
    world.report_dead(leader, others[0]);
    world.report_dead(leader, leader);
    world.report_dead(others[0], others[1]);
    world.report_dead(others[0], MemberId(9));
    let before = leadership(&world, leader);
    world.run(50).expect("nothing breaks");
    assert_eq!(before.role, Role::Leader);
    assert!([leader, others[0], others[1]].iter().all(|id| {
        let now = leadership(&world, *id);
        (now.leader, now.term) == (Some(leader), before.term)
    }));
}
