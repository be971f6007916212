use super::*;

const LEASE_DURATION: Millis = Millis(10_000);
const FENCING_PROMISE: FencingPromise = FencingPromise::StopAfter(Millis(60_000));
const JOB: JobId = JobId(7);
const OTHER_JOB: JobId = JobId(8);

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// An agent that has a session since 1 s.
fn tracker() -> LeaseTracker {
    let mut tracker = LeaseTracker::new(LEASE_DURATION, FencingPromise::Unknown, Vec::new());
    tracker.open_session(LEASE_DURATION, FENCING_PROMISE, Millis(1000), Millis(1100));
    tracker.set_members(names(&["m1", "m2"]));
    tracker
}

fn at(seconds: u64) -> Deadline {
    Deadline::At(Millis(seconds * 1000))
}

fn poll_at(tracker: &mut LeaseTracker, second: u64, witnesses: &[String]) -> Option<LeaderQuery> {
    tracker.poll(Millis(second * 1000), [(JOB, witnesses), (OTHER_JOB, &[][..])])
}

#[test]
fn a_heartbeat_counts_from_when_it_was_sent() {
    let mut tracker = tracker();
    assert_eq!(tracker.deadline(JOB), at(61));
    let first = tracker.next_heartbeat(Millis(4000));
    let second = tracker.next_heartbeat(Millis(6000));
    assert_eq!((first.hearing, first.lapses, first.heard), (true, 0, None));
    tracker.record_heartbeat_reply(second.number, Millis(9000));
    assert_eq!(tracker.deadline(JOB), at(66));
    tracker.record_heartbeat_reply(first.number, Millis(9500));
    assert_eq!(tracker.deadline(JOB), at(66), "an older answer takes nothing back");
    assert_eq!(tracker.next_heartbeat(Millis(10_000)).heard, Some(second.number));
}

#[test]
fn a_lost_lease_is_counted_even_if_the_next_answer_comes_before_the_next_look() {
    let mut tracker = tracker();
    let beat = tracker.next_heartbeat(Millis(2000));
    assert_eq!(tracker.witness(Millis(10_999)), LeaderStatus::Leader);
    assert_eq!(tracker.witness(Millis(11_000)), LeaderStatus::NoLeader);
    tracker.record_heartbeat_reply(beat.number, Millis(11_500));
    let next = tracker.next_heartbeat(Millis(11_600));
    assert_eq!((next.hearing, next.lapses), (true, 1));
    assert!(
        !tracker.next_heartbeat(Millis(12_000)).hearing,
        "that answer was to a beat of long ago"
    );
}

#[test]
fn members_without_a_leader_prove_an_outage_when_all_of_them_say_so() {
    let mut tracker = tracker();
    assert_eq!(poll_at(&mut tracker, 9, &[]), None, "the lease holds");
    let questions = poll_at(&mut tracker, 12, &[]).unwrap();
    assert_eq!(questions.members, ["m1", "m2"]);
    assert_eq!(poll_at(&mut tracker, 13, &[]), None, "the answers are awaited");
    tracker.record_answer(questions.round, "m1", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 14, &[]);
    assert_eq!(
        tracker.deadline(JOB),
        at(61),
        "behind the silence of the other there may be a leader"
    );
    tracker.record_answer(questions.round, "m2", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 15, &[]);
    assert_eq!(tracker.deadline(JOB), at(72));
    assert_eq!(tracker.deadline(OTHER_JOB), at(72));
}

#[test]
fn a_leader_that_anybody_sees_is_no_outage() {
    let mut tracker = tracker();
    let witnesses = names(&["w"]);
    let questions = poll_at(&mut tracker, 12, &witnesses).unwrap();
    assert_eq!(questions.witnesses, ["w"]);
    for member in ["m1", "m2"] {
        tracker.record_answer(questions.round, member, LeaderStatus::NoLeader);
    }
    tracker.record_answer(questions.round, "w", LeaderStatus::Leader);
    poll_at(&mut tracker, 14, &witnesses);
    assert_eq!(tracker.deadline(JOB), at(61));
}

#[test]
fn witnesses_speak_for_their_own_gang_and_all_of_them_must() {
    let mut tracker = tracker();
    let witnesses = names(&["w1", "w2"]);
    let questions = poll_at(&mut tracker, 12, &witnesses).unwrap();
    tracker.record_answer(questions.round, "w1", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 13, &witnesses);
    assert_eq!(tracker.deadline(JOB), at(61));
    tracker.record_answer(questions.round, "w2", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 14, &witnesses);
    assert_eq!((tracker.deadline(JOB), tracker.deadline(OTHER_JOB)), (at(72), at(61)));
}

#[test]
fn a_witness_knows_no_leader_from_the_end_of_its_session_until_the_next_is_accepted() {
    let mut tracker = tracker();
    assert_eq!(tracker.witness(Millis(2000)), LeaderStatus::Leader);

    tracker.end_session();
    assert_eq!(tracker.witness(Millis(2000)), LeaderStatus::NoLeader);
    assert!(!tracker.next_heartbeat(Millis(2500)).hearing);
    assert_eq!(poll_at(&mut tracker, 3, &[]), None, "its own lease still holds");

    tracker.open_session(LEASE_DURATION, FENCING_PROMISE, Millis(3000), Millis(3100));
    assert_eq!(tracker.witness(Millis(3100)), LeaderStatus::Leader);
    assert!(tracker.next_heartbeat(Millis(3200)).hearing);
}

#[test]
fn a_witness_that_cannot_be_asked_never_agrees() {
    let mut tracker = tracker();
    let witnesses = names(&["w1", ""]);
    let questions = poll_at(&mut tracker, 12, &witnesses).unwrap();
    assert_eq!(questions.witnesses, ["w1"]);
    tracker.record_answer(questions.round, "w1", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 13, &witnesses);
    assert_eq!(tracker.deadline(JOB), at(61));
}

#[test]
fn answers_to_an_earlier_round_and_of_earlier_members_count_for_nothing() {
    let mut tracker = tracker();
    let first = poll_at(&mut tracker, 12, &[]).unwrap();
    let second = poll_at(&mut tracker, 16, &[]).unwrap();
    tracker.record_answer(first.round, "m1", LeaderStatus::NoLeader);
    tracker.record_answer(second.round, "m2", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 17, &[]);
    assert_eq!(tracker.deadline(JOB), at(61));
    tracker.record_answer(second.round, "m1", LeaderStatus::NoLeader);
    tracker.set_members(names(&["m1", "m3"]));
    poll_at(&mut tracker, 18, &[]);
    assert_eq!(tracker.deadline(JOB), at(61));
}

#[test]
fn an_agent_that_has_just_started_leaves_deadlines_alone_until_it_knows_better() {
    let mut tracker = LeaseTracker::new(LEASE_DURATION, FENCING_PROMISE, names(&["m"]));
    assert_eq!(tracker.deadline(JOB), Deadline::Unchanged);
    let questions = poll_at(&mut tracker, 5, &[]).unwrap();
    tracker.record_answer(questions.round, "m", LeaderStatus::NoLeader);
    poll_at(&mut tracker, 6, &[]);
    assert_eq!(tracker.deadline(JOB), at(65));
    tracker.open_session(LEASE_DURATION, FencingPromise::Nothing, Millis(7000), Millis(7001));
    assert_eq!(tracker.deadline(JOB), Deadline::Never);
    assert_eq!(tracker.witness(Millis(99_000)), LeaderStatus::Leader, "it has no way to know");
}

#[test]
fn an_agent_without_replicas_asks_nobody() {
    let mut tracker = tracker();
    assert_eq!(tracker.poll(Millis(12_000), []), None);
}

#[test]
fn the_lease_follows_the_promise_that_holds() {
    let mut tracker = tracker();
    tracker.announce_promise(FencingPromise::StopAfter(Millis(12_000)), Millis(2000));
    tracker.announce_promise(FENCING_PROMISE, Millis(2000));
    assert!(poll_at(&mut tracker, 2, &[]).is_none());
    assert!(poll_at(&mut tracker, 3, &[]).is_some());

    tracker.open_session(Millis(3_600_000), FENCING_PROMISE, Millis(4000), Millis(4000));
    assert_eq!(tracker.lease_expiry(), Some(Millis(14_000)));
}
