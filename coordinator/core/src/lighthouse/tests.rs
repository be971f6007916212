use muster_model::{Fence, JobId, Rank, ReplicaId};

use super::*;

/// Groups are letters, each in a job of its own.
#[derive(Default)]
struct World {
    lighthouse: Lighthouse,
    committed: Option<Quorum>,
    now: Millis,
    step: u64,
    min_replicas: usize,
    shrink_only: bool,
    has_failed: bool,
    dead: &'static str,
}

fn host(group: char) -> GroupHost {
    GroupHost { id: ReplicaId { job: JobId(group.into()), rank: Rank(0) }, fence: Fence::default() }
}

impl World {
    /// Creates a world in which these groups have taken steps as quorum 1 for a minute.
    fn of(groups: &str) -> Self {
        let mut world = Self::default();
        for second in 0..60 {
            world.now = Millis::from_secs(second);
            assert_eq!(world.receive(groups), Ok(format!("1 {groups}")));
        }
        world
    }

    fn report(&self, group: char) -> Report {
        let call = group.is_uppercase().then(|| Call {
            id: CallId(1000 * u64::from(group) + self.step),
            shrink_only: self.shrink_only,
            has_failed: self.has_failed,
            member: group.to_string().into(),
        });
        let settings = LighthouseSettings {
            min_replicas: self.min_replicas,
            join_timeout: Millis(2000),
            heartbeat_timeout: Millis(5000),
        };
        let groups = [(group.to_uppercase().to_string(), call)].into();
        Report { number: self.step, settings, groups }
    }

    /// Reports the groups: upper case has a call, lower case is only alive. Returns the quorum's id
    /// and groups.
    fn receive(&mut self, groups: &str) -> Result<String, Wait> {
        for group in groups.chars() {
            self.lighthouse.report(self.now, host(group.to_ascii_uppercase()), self.report(group));
        }
        let can_step = |candidate| self.dead.chars().all(|dead| host(dead) != candidate);
        let ready = self.lighthouse.next(self.now, self.committed.as_ref(), can_step)?;
        let mut id = self.committed.as_ref().map(|quorum| quorum.id).unwrap_or_default();
        if let Membership::New(groups) = ready.membership {
            id = id.next();
            self.committed = Some(Quorum { id, groups });
        }
        let calls = ready.calls.iter().map(|call| call.id).collect();
        assert!(self.record_round(&Round { quorum: id, calls, reply: Bytes::new() }));
        self.step += 1;
        let names: String = ready.calls.iter().map(|call| char::from(call.member[0])).collect();
        Ok(format!("{id} {names}"))
    }

    fn record_round(&mut self, round: &Round) -> bool {
        self.lighthouse.record_round(round, self.committed.as_ref())
    }

    fn after(&mut self, millis: u64) -> &mut Self {
        self.now.0 += millis;
        self
    }
}

#[test]
fn a_first_quorum_needs_the_minimum_a_majority_and_all_or_the_join_timeout() {
    let mut world = World { min_replicas: 2, ..World::default() };
    assert_eq!(world.receive("abcd"), Err(Wait::Idle));
    assert_eq!(world.receive("C"), Err(Wait::TooFew(2)));
    assert_eq!(world.receive("B"), Err(Wait::Minority(4)));
    assert_eq!(world.after(1999).receive("A"), Err(Wait::Stragglers(1)));
    assert_eq!(world.after(1).receive("").unwrap(), "1 ABC");
}

#[test]
fn a_complete_quorum_waits_for_no_newcomer_and_takes_one_that_asks() {
    let mut world = World::of("BC");
    assert_eq!(world.receive("aBC").unwrap(), "1 BC");
    assert_eq!(world.receive("AB"), Err(Wait::Stragglers(1)));
    assert_eq!(world.receive("C").unwrap(), "2 ABC");
}

#[test]
fn the_dead_are_left_out_at_once_and_the_silent_after_the_heartbeat_timeout() {
    let mut world = World { dead: "C", ..World::of("ABC") };
    assert_eq!(world.receive("ABC").unwrap(), "2 AB");
    assert_eq!(world.after(4999).receive("A"), Err(Wait::Minority(2)));
    assert_eq!(world.after(1).receive("A").unwrap(), "3 A");
}

#[test]
fn a_newcomer_waits_while_the_quorum_may_only_shrink() {
    let mut world = World { shrink_only: true, dead: "B", ..World::of("AB") };
    assert_eq!(world.receive("AC").unwrap(), "2 A");
    world.shrink_only = false;
    assert_eq!(world.receive("AC").unwrap(), "3 AC");
    // A later training run with the same name has no quorum to shrink.
    let mut world = World { shrink_only: true, dead: "AC", ..world };
    assert_eq!(world.receive("D").unwrap(), "4 D");
}

#[test]
fn a_failed_step_and_a_restart_under_the_same_name_change_the_id() {
    let mut world = World { has_failed: true, ..World::of("AB") };
    assert_eq!(world.receive("AB").unwrap(), "2 AB");
    let mut world = World { has_failed: false, dead: "B", ..world };
    world.lighthouse.report(world.now, host('X'), world.report('B'));
    assert_eq!(world.receive("A").unwrap(), "3 AB");
}

#[test]
fn a_leader_that_is_new_or_was_stalled_does_not_split_the_quorum() {
    let mut world = World { lighthouse: Lighthouse::default(), ..World::of("AB") };
    assert_eq!(world.receive("A"), Err(Wait::Reconnecting));
    assert_eq!(world.receive("B").unwrap(), "1 AB");
    for millis in [60_000, 4000, 4000] {
        assert_eq!(world.after(millis).receive("A"), Err(Wait::Reconnecting));
    }
    assert_eq!(world.after(2000).receive("A").unwrap(), "2 A");
}

#[test]
fn a_round_that_reached_only_some_is_finished_by_the_next_leader() {
    for repeats_first in [true, false] {
        let mut world = World::of("AB");
        let older = world.lighthouse.latest.clone();
        let repeated = world.report('B');
        world.receive("AB").unwrap();
        let round = std::mem::take(&mut world.lighthouse).latest;
        if repeats_first {
            world.record_round(&older);
            world.lighthouse.report(world.now, host('B'), repeated);
            assert!(world.record_round(&round));
        } else {
            assert!(world.record_round(&round) && !world.record_round(&older));
            world.lighthouse.report(world.now, host('B'), repeated);
        }
        assert_eq!(world.receive("A"), Err(Wait::Minority(2)), "a call is answered once");
        assert_eq!(world.receive("B").unwrap(), "1 AB");
    }
}

#[test]
fn overtaken_reports_and_rounds_of_other_quorums_are_ignored() {
    let mut world = World::of("AB");
    let old = Report { number: 0, ..world.report('B') };
    world.lighthouse.report(world.now, host('B'), old);
    assert_eq!(world.receive("A"), Err(Wait::Minority(2)));
    assert!(!world.record_round(&Round { quorum: QuorumId(2), ..Round::default() }));
}
