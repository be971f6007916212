use super::*;

const LEASE: Millis = Millis(10_000);
const CUT_OFF: Millis = Millis(60_000);
/// The self-fencing timeout, plus 1% for clock drift, plus the margin.
const STOPPED_AFTER: u64 = 60_000 + 600 + 2000;
const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

fn contacts() -> Contacts {
    let mut contacts = Contacts::new(LEASE);
    contacts.attached(A);
    contacts.attached(B);
    contacts
}

/// Simulates B's heartbeats and their acknowledgements, every two seconds.
fn send_heartbeats(contacts: &mut Contacts, from: u64, to: u64, lapses: u64) {
    for second in (from..=to).step_by(2) {
        let now = Millis(second * 1000);
        let heard = second.checked_sub(2);
        contacts.heartbeat_received(
            B,
            Heartbeat { number: second, hearing: true, lapses, heard },
            now,
        );
        contacts.heartbeat_acknowledged(B, second, now);
    }
}

#[test]
fn a_lease_ends_once_when_its_time_is_over() {
    let mut contacts = contacts();
    assert!(!contacts.any_absent());
    contacts.detached(A, Millis(1000));
    assert!(contacts.take_expired(Millis(10_999)).is_empty());
    assert_eq!(contacts.take_expired(Millis(11_000)), [A]);
    assert!(contacts.take_expired(Millis(12_000)).is_empty());
    contacts.declaration_failed(A);
    assert_eq!(contacts.take_expired(Millis(13_000)), [A]);
    contacts.attached(A);
    assert!(!contacts.any_absent() && contacts.stopped_at(A, CUT_OFF, &[]).is_none());
}

#[test]
fn a_node_that_was_registered_for_nobody_has_a_lease_too() {
    let mut contacts = contacts();
    // A was declared unreachable, `new` is unknown, and B has another session.
    contacts.detached(A, Millis(0));
    assert_eq!(contacts.take_expired(Millis(10_000)), [A]);
    let new = NodeId(3);
    for node in [A, new, B] {
        contacts.registered(node, Millis(15_000));
    }
    assert!(contacts.is_present(B));
    assert!(contacts.take_expired(Millis(18_000)).is_empty());
    assert!(contacts.take_expired(Millis(24_000)).is_empty());
    assert_eq!(contacts.take_expired(Millis(25_000)), [A, new]);
}

#[test]
fn a_leader_that_begins_gives_everybody_the_whole_time() {
    let mut contacts = contacts();
    contacts.detached(A, Millis(0));
    let gone = NodeId(3);
    contacts.start_leading([(A, true), (B, true), (gone, false)], Millis(500_000));
    assert!(contacts.is_present(B));
    assert!(contacts.take_expired(Millis(505_000)).is_empty());
    assert_eq!(contacts.take_expired(Millis(510_000)), [A], "the other one was declared before");
    assert_eq!(contacts.declared().collect::<Vec<_>>(), [A, gone]);
    let stopped_at = Some(Millis(500_000 + STOPPED_AFTER));
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[]), stopped_at);
    assert_eq!(contacts.stopped_at(gone, CUT_OFF, &[]), stopped_at);
}

#[test]
fn who_was_there_and_is_gone_before_a_leader_has_begun_has_a_lease() {
    let mut contacts = Contacts::new(LEASE);
    contacts.registered(A, Millis(1000));
    contacts.registered(B, Millis(1000));
    contacts.start_leading([(A, false)], Millis(2000));
    assert_eq!(contacts.take_expired(Millis(12_000)), [A, B]);
}

#[test]
fn a_leader_that_stood_still_starts_over() {
    let mut contacts = contacts();
    contacts.detached(A, Millis(0));
    assert!(contacts.take_expired(Millis(1000)).is_empty());
    assert!(contacts.take_expired(Millis(100_000)).is_empty(), "its beats may wait to be read");
    assert_eq!(contacts.take_expired(Millis(110_000)), [A]);
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[]), Some(Millis(100_000 + STOPPED_AFTER)));
}

#[test]
fn an_agent_with_a_witness_has_stopped_only_if_the_witness_heard_the_leader_all_the_while() {
    let mut contacts = contacts();
    contacts.detached(A, Millis(10_000));
    send_heartbeats(&mut contacts, 0, 70, 0);
    assert_eq!(
        contacts.stopped_at(A, CUT_OFF, &[B]),
        None,
        "the answer of 70 s is not known to have come"
    );
    send_heartbeats(&mut contacts, 72, 72, 0);
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[B]), Some(Millis(10_000 + STOPPED_AFTER)));
    assert_eq!(
        contacts.stopped_at(A, CUT_OFF, &[NodeId(7), B]),
        Some(Millis(10_000 + STOPPED_AFTER))
    );
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[NodeId(7)]), None, "nothing is known of it");
}

#[test]
fn a_witness_that_lost_its_lease_in_between_counts_from_then_on() {
    let mut contacts = contacts();
    contacts.detached(A, Millis(10_000));
    send_heartbeats(&mut contacts, 0, 50, 0);
    send_heartbeats(&mut contacts, 52, 100, 1);
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[B]), None);
    send_heartbeats(&mut contacts, 102, 114, 1);
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[B]), Some(Millis(52_000 + STOPPED_AFTER)));
    let silent = Heartbeat { number: 116, hearing: false, lapses: 2, heard: Some(114) };
    contacts.heartbeat_received(B, silent, Millis(116_000));
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[B]), None);
}

#[test]
fn a_new_session_of_a_witness_starts_over() {
    let mut contacts = contacts();
    contacts.detached(A, Millis(10_000));
    send_heartbeats(&mut contacts, 0, 74, 0);
    contacts.attached(B);
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[B]), None);
    send_heartbeats(&mut contacts, 76, 140, 0);
    assert_eq!(contacts.stopped_at(A, CUT_OFF, &[B]), Some(Millis(76_000 + STOPPED_AFTER)));
}
