//! A whole cluster in one thread: members, a network and faults, all from one seed.

pub(crate) mod disk;
pub(crate) mod ledger;
pub(crate) mod load;
pub(crate) mod machine;
pub(crate) mod member;
pub(crate) mod rng;

use std::collections::BTreeMap;

use muster_consensus::{Boot, Config, Index, MemberId, Membership, Message, Role, SnapshotOutcome};

use ledger::{Ledger, Violation};
pub(crate) use load::Load;
use member::{Cut, Member, Mistake};
use rng::{Rng, fold_bytes};

/// The network counts time in tenths of a tick.
const TIME_PER_TICK: u64 = 10;

/// Fault rates, as probabilities in thousandths.
#[derive(Debug, Clone)]
pub(crate) struct Faults {
    /// The rate of lost messages.
    pub(crate) loss: u64,
    /// The rate of duplicated messages.
    pub(crate) duplicate: u64,
    /// The maximum delay of a message, in tenths of a tick. Delays vary, so messages are reordered.
    pub(crate) delay: u64,
    /// The rate of rounds that end in a power cut before or after their write.
    pub(crate) cut: u64,
    /// The rate of ticks that start a partition of one link direction or one member.
    pub(crate) partition: u64,
    /// The rate of ticks in which a member gets a false report of another member's death.
    pub(crate) false_death: u64,
}

/// How to build a world.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// The number of initial voters.
    pub(crate) members: u64,
    /// Members that wait to be added.
    pub(crate) spares: u64,
    pub(crate) faults: Faults,
    pub(crate) load: Load,
    pub(crate) mistake: Mistake,
}

/// The simulated cluster.
pub(crate) struct World {
    pub(crate) members: BTreeMap<MemberId, Member>,
    pub(crate) ledger: Ledger,
    pub(crate) now: u64,
    pub(crate) power_cuts: u64,
    plan: Plan,
    /// Messages in flight, keyed by arrival time and sequence number.
    network: BTreeMap<(u64, u64), (MemberId, Message)>,
    sequence: u64,
    reads: u64,
    /// Separate streams, so that more of one fault does not reshuffle the others.
    network_rng: Rng,
    fault_rng: Rng,
    load_rng: Rng,
    death_rng: Rng,
    /// The time until which a member stays down, or a link (from, to) stays cut.
    down: BTreeMap<MemberId, u64>,
    cut_links: BTreeMap<(MemberId, MemberId), u64>,
}

impl Faults {
    pub(crate) fn none() -> Self {
        Self { loss: 0, duplicate: 0, delay: 2, cut: 0, partition: 0, false_death: 0 }
    }

    pub(crate) fn many() -> Self {
        Self { loss: 60, duplicate: 30, delay: 25, cut: 8, partition: 10, false_death: 20 }
    }
}

impl Plan {
    /// A cluster without faults and without load.
    pub(crate) fn calm(seed: u64, members: u64) -> Self {
        let faults = Faults::none();
        let load = Load::none();
        Self { seed, members, spares: 0, faults, load, mistake: Mistake::None }
    }
}

impl World {
    pub(crate) fn new(plan: Plan) -> Self {
        let voters: Vec<_> = (1..=plan.members).map(MemberId).collect();
        let founding = Membership::of_voters(voters.iter().copied());
        let mut members = BTreeMap::new();
        for id in (1..=plan.members + plan.spares).map(MemberId) {
            let boot = if voters.contains(&id) {
                Boot::first_start(founding.clone())
            } else {
                Boot::joining()
            };

            let config = Config {
                seed: plan.seed,
                max_message_bytes: 200,
                max_inflight: 8,
                max_entry_bytes: 4096,
                max_apply_bytes: 300,
                ..Config::new(id)
            };

            let mut member = Member::new(config, boot, plan.mistake);
            member.start();
            members.insert(id, member);
        }

        let mut seeds = Rng::new(plan.seed);
        Self {
            members,
            ledger: Ledger::default(),
            now: 0,
            power_cuts: 0,
            network: BTreeMap::new(),
            sequence: 0,
            reads: 0,
            network_rng: Rng::new(seeds.next()),
            fault_rng: Rng::new(seeds.next()),
            load_rng: Rng::new(seeds.next()),
            death_rng: Rng::new(seeds.next()),
            down: BTreeMap::new(),
            cut_links: BTreeMap::new(),
            plan,
        }
    }

    pub(crate) fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&MemberId(id)).expect("a member of the plan")
    }

    /// Returns the leader of the newest term.
    pub(crate) fn leader(&self) -> Option<MemberId> {
        let leaderships = self.members.iter().filter_map(|(id, member)| {
            let leadership = member.node.as_ref()?.leadership();
            (leadership.role == Role::Leader).then_some((leadership.term, *id))
        });
        leaderships.max().map(|(_, id)| id)
    }

    /// Runs for `ticks` ticks.
    pub(crate) fn run(&mut self, ticks: u64) -> Result<(), Violation> {
        for _ in 0..ticks {
            self.tick()?;
        }
        Ok(())
    }

    /// Runs until the condition holds, for at most `ticks` ticks. Returns whether it held.
    pub(crate) fn run_until(
        &mut self,
        ticks: u64,
        condition: impl Fn(&Self) -> bool,
    ) -> Result<bool, Violation> {
        for _ in 0..ticks {
            if condition(self) {
                return Ok(true);
            }
            self.tick()?;
        }
        Ok(condition(self))
    }

    /// Ends all faults and all load, and restarts the members that are down.
    pub(crate) fn heal(&mut self) {
        self.plan.faults = Faults::none();
        let snapshot_every = self.plan.load.snapshot_every;
        self.plan.load = Load { snapshot_every, ..Load::none() };
        self.down.clear();
        self.cut_links.clear();
        self.restart_due_members();
    }

    /// Returns whether there is a leader of a non-joint membership whose members have all applied
    /// the whole log.
    pub(crate) fn has_converged(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Some(node) = self.members.get(&leader).and_then(|member| member.node.as_ref()) else {
            return false;
        };
        let membership = node.membership();
        let last = node.status().last;
        !membership.is_joint()
            && last == self.ledger.last()
            && self.members.values().filter(|member| membership.contains(member.id)).all(|member| {
                member.machine.applied == last
                    && member.node.as_ref().is_some_and(|node| {
                        node.leadership().leader == Some(leader) && node.membership() == membership
                    })
            })
    }

    /// Kills a member's process, reports its death to the others, and restarts it after `ticks`.
    pub(crate) fn kill(&mut self, id: MemberId, ticks: u64) {
        self.power_cut(id, ticks);
        for other in self.ids() {
            self.report_dead(other, id);
        }
    }

    /// Reports the death of `dead` to the member `to`, if that is running.
    pub(crate) fn report_dead(&mut self, to: MemberId, dead: MemberId) {
        if let Some(node) = self.members.get_mut(&to).and_then(|member| member.node.as_mut()) {
            node.report_dead(dead);
        }
    }

    /// Cuts a member's power for `ticks` ticks. The others are not notified.
    pub(crate) fn power_cut(&mut self, id: MemberId, ticks: u64) {
        let unsynced_survives = self.fault_rng.hits(500);
        if let Some(member) = self.members.get_mut(&id) {
            member.crash(unsynced_survives);
        }
        self.ledger.note(id.0);
        self.power_cuts += 1;
        self.down.insert(id, self.now + ticks * TIME_PER_TICK);
    }

    /// Partitions a member from all others, in both directions, for `ticks` ticks.
    pub(crate) fn isolate(&mut self, id: MemberId, ticks: u64) {
        let until = self.now + ticks * TIME_PER_TICK;
        for other in self.members.keys().filter(|other| **other != id) {
            self.cut_links.insert((id, *other), until);
            self.cut_links.insert((*other, id), until);
        }
    }

    /// Processes a member's pending work and sends its messages.
    pub(crate) fn drain(&mut self, id: MemberId) -> Result<(), Violation> {
        let cut = if !self.fault_rng.hits(self.plan.faults.cut) {
            Cut::Never
        } else if self.fault_rng.hits(500) {
            Cut::BeforeWrite
        } else {
            Cut::AfterWrite
        };
        let Some(member) = self.members.get_mut(&id).filter(|member| member.node.is_some()) else {
            return Ok(());
        };
        let outbox = member.drain(cut, &mut self.ledger)?;
        let died = member.node.is_none();
        for message in outbox {
            self.send(id, message);
        }
        if died {
            let ticks = 1 + self.fault_rng.below(60);
            if self.death_rng.hits(500) { self.kill(id, ticks) } else { self.power_cut(id, ticks) }
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), Violation> {
        self.now += TIME_PER_TICK;
        self.restart_due_members();
        self.maybe_partition();
        self.maybe_report_false_death();
        while let Some(entry) = self.network.first_entry().filter(|entry| entry.key().0 <= self.now)
        {
            let (from, message) = entry.remove();
            self.deliver(from, &message)?;
        }
        for id in self.ids() {
            if let Some(member) = self.members.get_mut(&id) {
                member.tick();
            }
            self.drain(id)?;
        }
        self.apply_random_load()?;
        self.housekeeping()
    }

    fn ids(&self) -> Vec<MemberId> {
        self.members.keys().copied().collect()
    }

    fn restart_due_members(&mut self) {
        let now = self.now;
        for (id, member) in &mut self.members {
            let due = self.down.get(id).is_none_or(|until| *until <= now);
            if member.node.is_none() && due {
                member.start();
            }
        }
        self.cut_links.retain(|_, until| *until > now);
    }

    fn maybe_partition(&mut self) {
        if !self.fault_rng.hits(self.plan.faults.partition) {
            return;
        }
        let ids = self.ids();
        let ticks = 5 + self.fault_rng.below(80);
        let first = self.fault_rng.pick(&ids);
        let second = self.fault_rng.pick(&ids);
        match (first, second) {
            (Some(first), Some(second)) if first != second => {
                self.cut_links.insert((first, second), self.now + ticks * TIME_PER_TICK);
            }
            (Some(first), _) => self.isolate(first, ticks),
            _ => {}
        }
    }

    fn maybe_report_false_death(&mut self) {
        if !self.death_rng.hits(self.plan.faults.false_death) {
            return;
        }
        let ids = self.ids();
        if let (Some(to), Some(about)) = (self.death_rng.pick(&ids), self.death_rng.pick(&ids)) {
            self.report_dead(to, about);
        }
    }

    fn send(&mut self, from: MemberId, message: Message) {
        let faults = &self.plan.faults;
        let rng = &mut self.network_rng;
        let copies = 1 + u64::from(rng.hits(faults.duplicate));
        let lost = rng.hits(faults.loss) || self.cut_links.contains_key(&(from, message.to));
        let mut delays = Vec::new();
        for _ in 0..copies {
            delays.push(1 + rng.below(faults.delay));
        }
        if lost {
            self.report(from, &message, SnapshotOutcome::Failed);
            return;
        }
        for delay in delays {
            self.sequence += 1;
            self.network.insert((self.now + delay, self.sequence), (from, message.clone()));
        }
    }

    fn deliver(&mut self, from: MemberId, message: &Message) -> Result<(), Violation> {
        let Some(member) = self.members.get_mut(&message.to) else { return Ok(()) };
        if member.node.is_none() {
            self.report(from, message, SnapshotOutcome::Failed);
            return Ok(());
        }
        self.ledger.note(fold_bytes(from.0 ^ message.to.0 << 8, &message.bytes));
        // A guard that rejects valid messages would eventually stall the cluster, but failing here
        // gives a clearer error.
        match member.step(message) {
            Ok(()) | Err(muster_consensus::StepError::WritePending) => {}
            Err(muster_consensus::StepError::NotAMember(_)) => {}
            Err(error) if self.plan.mistake == Mistake::None => {
                return Err(Violation::Liveness(format!(
                    "member {} refused a message: {error}",
                    message.to
                )));
            }
            Err(_) => {}
        }
        self.drain(message.to)?;
        self.report(from, message, SnapshotOutcome::Delivered);
        Ok(())
    }

    fn report(&mut self, from: MemberId, message: &Message, outcome: SnapshotOutcome) {
        let sender = self.members.get_mut(&from).and_then(|member| member.node.as_mut());
        if let (Some(_), Some(sender)) = (message.snapshot, sender) {
            sender.report_snapshot(message.to, outcome);
        }
    }

    /// Returns the leader's current membership.
    pub(crate) fn leader_membership(&self) -> Option<Membership> {
        let leader = self.members.get(&self.leader()?)?;
        Some(leader.node.as_ref()?.membership())
    }

    /// Returns the index that a member has applied.
    pub(crate) fn applied(&self, id: u64) -> Index {
        self.members.get(&MemberId(id)).map_or(Index(0), |member| member.machine.applied)
    }
}
