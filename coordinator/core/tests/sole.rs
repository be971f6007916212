//! Tests of a single member on an in-memory host.

use std::convert::Infallible;

use bytes::Bytes;
use muster_consensus::{
    Boot, Config, Index, MemberId, Membership, Message, Node, Position, Snapshot, SnapshotMeta,
    Write,
};
use muster_coordinator_core::{
    ClockReading, Host, Member, NoRoom, Outcome, Parts, Refused, RoleView,
};
use muster_model::{Millis, Timestamp};
use muster_state::{
    Accepted, AddMember, AnnounceMember, Body, Changes, Effect, Policy, RemoveMember, State,
};

fn clock(millis: u64) -> ClockReading {
    ClockReading { wall: Timestamp(millis), uptime: Millis(millis) }
}

/// Identifies a read in these tests.
type ReadTag = u32;

#[derive(Debug, Default)]
struct Memory {
    state: State,
    answers: Vec<(u32, Outcome)>,
    reads: Vec<(ReadTag, Option<usize>)>,
    sent: Vec<Message>,
    role: RoleView,
    snapshot: Option<SnapshotMeta>,
}

impl Host for Memory {
    type Reply = u32;
    type Read = ReadTag;
    type Error = Infallible;

    fn send(&mut self, messages: Vec<Message>) {
        self.sent.extend(messages);
    }

    fn persist(&mut self, _write: &Write) -> Result<(), Infallible> {
        Ok(())
    }

    fn install(&mut self, _snapshot: &Snapshot, _write: &Write) -> Result<State, Infallible> {
        Ok(self.state.clone())
    }

    fn applied(&mut self, _at: Position, _changes: &Changes, state: &State) {
        self.state = state.clone();
    }

    fn check_free_space(&mut self) -> Result<(), NoRoom> {
        Ok(())
    }

    fn snapshot_is_due(&self) -> bool {
        false
    }

    fn snapshot(&mut self, meta: &SnapshotMeta, _: &State) {
        self.snapshot = Some(meta.clone());
    }

    fn snapshot_written(&mut self) -> Result<Option<Index>, Infallible> {
        Ok(self.snapshot.is_some().then_some(Index(1)))
    }

    fn newest_snapshot(&self) -> Option<SnapshotMeta> {
        self.snapshot.clone()
    }

    fn answer(&mut self, reply: u32, outcome: Outcome) {
        self.answers.push((reply, outcome));
    }

    fn answer_read(&mut self, tag: ReadTag, state: Result<&State, Refused>) {
        self.reads.push((tag, state.ok().map(|state| state.tables().members.iter().count())));
    }

    fn publish(&mut self, _effects: &[Effect]) {}

    fn role_changed(&mut self, view: RoleView) {
        self.role = view;
    }
}

fn single_member() -> (Member<u32, ReadTag>, Memory) {
    let boot = Boot::first_start(Membership::of_voters([MemberId(1)]));
    let mut state = State::new();
    state.apply(muster_state::Index(boot.applied.0), &Changes::default());
    let applied = boot.snapshot.at;
    let node = Node::new(Config::new(MemberId(1)), boot).expect("a sound boot");
    let mut host = Memory { state: state.clone(), ..Memory::default() };
    let mut member = Member::new(Parts { node, state, applied, policy: Policy::default() });
    member.work(clock(1), &mut host).expect("it works");
    (member, host)
}

fn announce() -> Body {
    let id = muster_model::MemberId(1);
    Body::AnnounceMember(AnnounceMember {
        id,
        address: "a:1".into(),
        version: env!("CARGO_PKG_VERSION").into(),
    })
}

fn add(address: &str) -> Body {
    Body::AddMember(AddMember {
        address: address.into(),
        version: env!("CARGO_PKG_VERSION").into(),
    })
}

#[test]
fn a_lone_member_leads_at_once_and_answers_what_is_committed() {
    let (mut member, mut host) = single_member();
    assert!(host.role.leads);
    member.command(None, announce(), 7);
    member.read(1);
    member.work(clock(2), &mut host).expect("it works");
    let id = muster_model::MemberId(1);
    assert_eq!(host.answers, [(7, Ok(Accepted::Member(id)))]);
    member.read(2);
    member.work(clock(3), &mut host).expect("it works");
    assert_eq!(host.reads.last(), Some(&(2, Some(1))));
    assert!(host.reads.iter().all(|(_, found)| found.is_some()), "{:?}", host.reads);
    assert!(member.is_idle());
}

#[test]
fn members_that_join_at_the_same_time_hold_up_nobody() {
    let (mut member, mut host) = single_member();
    member.command(None, announce(), 1);
    member.work(clock(2), &mut host).expect("it works");
    member.command(None, add("b:1"), 2);
    member.work(clock(3), &mut host).expect("it works");
    member.command(None, add("c:1"), 3);
    member.command(None, add("d:1"), 4);
    member.read(9);
    member.work(clock(4), &mut host).expect("it works");
    for _ in 0..20 {
        member.tick();
        member.work(clock(5), &mut host).expect("it works");
    }

    let ids: Vec<u32> = host.answers.iter().map(|(reply, _)| *reply).collect();
    assert_eq!(ids, [1, 2, 3, 4], "{:?}", host.answers);
    assert!(member.is_idle());
    let reads = host.reads.last().and_then(|(_, found)| *found);
    assert!(reads >= Some(2), "it saw what was acknowledged before: {:?}", host.reads);

    let learners = member.status().membership.learners;
    assert_eq!(learners, [MemberId(2), MemberId(3), MemberId(4)].into());
    assert!(host.sent.iter().any(|message| message.to == MemberId(2)), "the learner hears of it");

    // No learner has responded, so none has caught up. Remove them again.
    for id in 2..=4 {
        let body = Body::RemoveMember(RemoveMember { id: muster_model::MemberId(id) });
        member.command(None, body, 100);
    }

    for _ in 0..20 {
        member.tick();
        member.work(clock(6), &mut host).expect("it works");
    }

    assert!(member.status().membership.learners.is_empty());
    assert_eq!(host.state.tables().members.iter().count(), 1, "their records went, too");
    let _ = member.step(&Bytes::from_static(b"not a message")).expect_err("it is none");
}
