use super::*;

const LEASE: Millis = Millis(8000);
const NODE: NodeId = NodeId(1);

/// Returns a leader elected at time 0, with one connected node.
fn leader() -> LeaderServices<&'static str> {
    let mut leader = LeaderServices::new(LEASE);
    leader.start_leading([(NODE, true)], [NODE], Millis(0));
    assert!(matches!(&leader.due(Millis(0), 0)[..], [Task::Plan(nodes)] if nodes.contains(&NODE)));
    leader.planned(true, Millis(0));
    leader
}

fn beat(number: u64) -> Heartbeat {
    Heartbeat { number, hearing: true, lapses: 0, heard: None }
}

/// Advances time to the next due task.
fn next(leader: &mut LeaderServices<&'static str>) -> (Millis, Vec<Task<&'static str>>) {
    let at = leader.next_deadline().expect("something is to come");
    (at, leader.due(at, 0))
}

#[test]
fn heartbeats_are_answered_together_and_only_by_a_confirmed_leader() {
    let mut leader = leader();
    leader.heartbeat_received(NODE, beat(1), "first", Millis(10));
    leader.heartbeat_received(NODE, beat(2), "second", Millis(20));
    let (at, due) = next(&mut leader);
    assert!(matches!(due[..], [Task::ConfirmLeadership]), "{due:?}");
    leader.heartbeat_received(NODE, beat(3), "third", at);
    assert_eq!(leader.next_deadline(), None, "one question at a time");
    let answers = leader.confirmed(true, at);
    assert!(matches!(answers[..], [Task::Acknowledge("second", 2)]), "{answers:?}");

    let (at, due) = next(&mut leader);
    assert!(matches!(due[..], [Task::ConfirmLeadership]), "{due:?}");
    assert!(leader.confirmed(false, at).is_empty());
    assert_eq!(leader.next_deadline(), None);
}

#[test]
fn a_silent_node_is_declared_until_it_is_committed_and_renewed_if_it_came_back() {
    let mut leader = leader();
    leader.detached(NODE, Millis(100));
    let declared = |leader: &mut LeaderServices<_>| loop {
        let (at, due) = next(leader);
        if matches!(due.first(), Some(Task::DeclareUnreachable(NODE))) {
            return at;
        }
        assert!(due.is_empty(), "{due:?}");
    };
    assert!(declared(&mut leader) >= Millis(100 + LEASE.0));
    assert!(leader.declared(NODE, false).is_none());
    let at = declared(&mut leader);
    leader.attached(NODE, at);
    assert!(matches!(leader.declared(NODE, true), Some(Task::RenewSession(NODE))));
}

#[test]
fn planning_that_failed_is_done_again_and_a_second_one_waits_for_the_first() {
    let mut leader = leader();
    leader.request_plan(Millis(1000));
    assert!(matches!(leader.due(Millis(1000), 1)[..], [Task::Plan(_)]));
    leader.request_plan(Millis(1001));
    assert!(leader.due(Millis(1001), 2).is_empty());
    leader.planned(true, Millis(1100));
    assert!(matches!(leader.due(Millis(1100), 2)[..], [Task::Plan(_)]));
    leader.planned(false, Millis(1200));
    assert_eq!(leader.next_deadline(), Some(Millis(1200 + PLAN_RETRY_INTERVAL.0)));
    leader.stop_leading();
    assert_eq!(leader.next_deadline(), None);
    assert!(leader.due(Millis(5000), 2).is_empty());
}

#[test]
fn the_scheduler_gets_the_round_that_it_asks_for_and_changes_do_not_wait_for_it() {
    let mut leader = leader();
    leader.plan_after(Some(Millis(5000)), Millis(0));
    leader.request_plan(Millis(100));
    assert!(matches!(leader.due(Millis(100), 0)[..], [Task::Plan(_)]));
    leader.planned(true, Millis(100));
    let (at, due) = next(&mut leader);
    assert!(at == Millis(5000) && matches!(due[..], [Task::Plan(_)]), "{at}: {due:?}");
}
