//! Gangs whose checkpoints are on their nodes' own disks.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::copies::CopiesReport;
use muster_model::{
    Ack, Action, Admission, CheckpointId, ExitStatus, GangPhase, JobId, Millis, NodeId, Nomination,
    PreemptionCause, Rank, ReplicaId, Shards, TrainingReport, TrainingSettings, TrainingStep,
    Victim,
};
use muster_state::Reported;
use proptest::prelude::*;

use crate::world::{Shape, World};

const SHARD: Shards = Shards { count: 1, bytes: 1, digest: 1 };

/// A training, and the shards that its nodes really have.
struct Training {
    world: World,
    job: JobId,
    /// The latest checkpoint, and the nodes that have each of its shards.
    saved: Option<(CheckpointId, BTreeMap<usize, BTreeSet<NodeId>>)>,
    step: u64,
}

impl Training {
    /// Starts a gang on the last nodes, which the scheduler would not choose again by itself.
    fn start(cores: &[u64], shape: &Shape) -> Self {
        let mut world = World::with_scheduler(cores);
        let spare_nodes = cores.len().saturating_sub(shape.gang().size() as usize);
        let first: Vec<NodeId> = world.agents.keys().copied().take(spare_nodes).collect();
        for node in &first {
            world.cordon(*node, true).unwrap();
        }
        let job = world.submit("ddp", shape);
        world.settle();
        for node in &first {
            world.cordon(*node, false).unwrap();
        }
        Self { world, job, saved: None, step: 0 }
    }

    fn nodes(&self) -> Vec<NodeId> {
        self.world.state.replicas_of(self.job).map(|(_, replica)| replica.node).collect()
    }

    fn phase(&self) -> GangPhase {
        self.world.gang_phase(self.job)
    }

    fn report(&mut self, report: impl Fn(Rank) -> TrainingReport) {
        let replicas = self.world.state.replicas_of(self.job);
        let replicas: Vec<_> = replicas.map(|(id, replica)| (id, replica.clone())).collect();
        for (id, replica) in replicas {
            let settings = TrainingSettings { replicate: true, ..TrainingSettings::default() };
            let report = Box::new(TrainingReport { settings, ..report(id.rank) });
            self.world.report(replica.node, id, replica.fence, Reported::Training(report));
        }
    }

    fn save(&mut self) {
        self.step += 1;
        let generation = self.world.state.gang(self.job).unwrap().generation;
        let checkpoint = CheckpointId::new(generation, TrainingStep(self.step));
        let saved = Some(Ack { checkpoint, shards: Ok(SHARD) });
        self.report(|_| TrainingReport { saved: saved.clone(), ..TrainingReport::default() });

        let shards = self.nodes().into_iter().map(|node| BTreeSet::from([node])).enumerate();
        self.saved = Some((checkpoint, shards.collect()));
    }

    /// Saves a checkpoint, and copies each shard to the gang's next node.
    fn save_and_copy(&mut self) {
        self.save();
        let nodes = self.nodes();
        let (checkpoint, shards) = self.saved.as_mut().unwrap();
        for (rank, holders) in shards {
            let mut following = nodes.iter().cycle().skip(*rank).take(nodes.len());
            holders.extend(following.find(|node| **node != nodes[*rank]));
        }

        let copied = Some(Ack { checkpoint: *checkpoint, shards: Ok(SHARD) });
        let copies = CopiesReport { copied, ..CopiesReport::default() };
        self.report(|_| TrainingReport { copies: copies.clone(), ..TrainingReport::default() });
    }

    /// Lets the cluster act. If the gang runs, its nodes must have every shard.
    #[track_caller]
    fn settle(&mut self) {
        self.world.settle();
        if self.phase() != GangPhase::Running {
            return;
        }
        let nodes = self.nodes();
        for (rank, holders) in self.saved.iter().flat_map(|(_, shards)| shards) {
            let is_found = nodes.iter().any(|node| holders.contains(node));
            assert!(is_found, "the gang runs on {nodes:?}, but shard {rank} is on {holders:?}");
        }
    }

    /// Lets a gang that has restarted fetch the checkpoint to all its nodes.
    fn resume(&mut self) {
        let nodes = self.nodes();
        let generation = self.world.state.gang(self.job).unwrap().generation;
        let Some((checkpoint, shards)) = &mut self.saved else { return };
        if checkpoint.generation == generation {
            return;
        }
        for holders in shards.values_mut() {
            holders.extend(&nodes);
        }

        let checkpoint = *checkpoint;
        let total = shards.keys().fold(Shards::default(), |total, _| total.plus(SHARD));
        self.report(|rank| {
            let shards = if rank == Rank(0) { total } else { Shards::default() };
            let verified = Some(Ack { checkpoint, shards: Ok(shards) });
            TrainingReport { verified, ..TrainingReport::default() }
        });
    }

    fn drain(&mut self, node: NodeId) {
        self.world.cordon(node, true).unwrap();
        self.world.evict(self.job, node, None).unwrap();
    }

    /// Submits a job that takes the whole node of rank 0 by preempting the gang.
    fn preempt(&mut self) {
        let slots = vec![self.nodes()[0].into()];
        let job = self.world.submit("urgent", &Shape::ddp(0));
        let attempt = |job| self.world.state.gang(job).unwrap().attempt;
        let cause = PreemptionCause::Priority;
        let victims =
            vec![Victim { job: self.job, attempt: attempt(self.job), ranks: Vec::new(), cause }];
        let nomination =
            Nomination { slots, admission: Admission::default(), since: self.world.now };
        let action = Action::Preempt { job, attempt: attempt(job), victims, nomination };
        self.world.schedule(action).unwrap();
    }

    fn suspend_and_resume(&mut self) {
        self.world.suspend("ddp", true).unwrap();
        self.settle();
        self.world.suspend("ddp", false).unwrap();
        self.settle();
    }

    fn awaits(&self, node: NodeId) -> bool {
        let name = self.world.state.node(node).unwrap().name.as_str();
        let mut events = self.world.state.events_of(self.job);
        self.phase() == GangPhase::Waiting
            && events.any(|event| {
                event.reason.0 == "WaitingForCheckpoints" && event.message.contains(name)
            })
    }
}

#[test]
fn a_drained_gang_keeps_the_other_node_with_its_checkpoints_even_if_that_is_a_spare() {
    for taints in [&[][..], &["muster.dev/spare:NoSchedule"]] {
        let mut training = Training::start(&[1; 4], &Shape::ddp(1));
        let before = training.nodes();
        training.save_and_copy();
        if !taints.is_empty() {
            training.world.taint(before[1], taints).unwrap();
        }

        training.drain(before[0]);
        training.settle();
        let after = training.nodes();
        assert_eq!(training.phase(), GangPhase::Running);
        assert!(after[0] != before[0] && after[1] == before[1], "{before:?} became {after:?}");

        training.resume();
        training.suspend_and_resume();
        assert_eq!(training.nodes(), after);
    }
}

#[test]
fn a_drained_gang_without_room_waits_for_its_other_node_even_if_two_others_become_free() {
    let mut training = Training::start(&[1, 1], &Shape::ddp(1));
    let before = training.nodes();
    training.save_and_copy();
    training.drain(before[0]);
    training.settle();
    let other = training.world.submit("other", &Shape::ddp(0));
    training.settle();
    // The scheduler keeps the nodes of an evicted gang for some minutes.
    training.world.advance(Millis::from_secs(600));
    training.settle();
    assert_eq!(training.world.gang_phase(other), GangPhase::Running);

    training.world.register("new-1", 1);
    training.world.register("new-2", 1);
    training.settle();
    assert_eq!(training.phase(), GangPhase::Waiting);

    training.world.delete("other").unwrap();
    training.settle();
    assert_eq!(training.phase(), GangPhase::Running);
    assert_eq!(training.nodes()[1], before[1]);
}

#[test]
fn a_gang_waits_for_a_drained_node_that_has_the_only_copy_also_while_it_reboots() {
    for workers in [0, 1] {
        let mut training = Training::start(&[1; 4], &Shape::ddp(workers));
        let before = training.nodes();
        training.save();
        training.drain(before[0]);
        training.settle();
        training.world.lose(before[0]);
        training.settle();
        assert!(training.awaits(before[0]));

        training.world.come_back(before[0], true);
        training.world.cordon(before[0], false).unwrap();
        training.settle();
        assert_eq!(training.nodes(), before);
    }
}

#[test]
fn a_gang_whose_nodes_are_all_drained_needs_only_one_of_them_back() {
    let mut training = Training::start(&[1; 4], &Shape::ddp(1));
    let before = training.nodes();
    training.save_and_copy();
    training.drain(before[0]);
    training.drain(before[1]);
    training.settle();
    assert!(training.awaits(before[1]));

    training.world.cordon(before[1], false).unwrap();
    training.settle();
    assert_eq!(training.phase(), GangPhase::Running);
}

#[test]
fn a_gang_does_not_wait_for_a_removed_node() {
    let mut training = Training::start(&[1; 2], &Shape::ddp(0));
    let holder = training.nodes()[0];
    training.save();
    training.drain(holder);
    training.settle();

    training.world.lose(holder);
    training.world.remove_node(holder);
    training.world.settle();
    assert_eq!(training.phase(), GangPhase::Running);
}

#[test]
fn a_gang_does_not_wait_for_checkpoints_that_were_removed() {
    let mut training = Training::start(&[1; 2], &Shape::ddp(0));
    training.save();
    training.drain(training.nodes()[0]);
    training.settle();

    let checkpoints = vec![training.saved.take().unwrap().0];
    let removal = muster_state::RemoveCheckpoints { job: training.job, checkpoints };
    training.world.command(muster_state::Body::RemoveCheckpoints(removal)).into_result().unwrap();
    training.settle();
    assert_eq!(training.phase(), GangPhase::Running);
}

#[test]
fn a_preempted_gang_returns_to_each_of_its_nodes_although_others_are_free() {
    let mut training = Training::start(&[1; 6], &Shape::ddp(2));
    let before = training.nodes();
    training.save();
    // The preemptor must not find other room.
    let others: Vec<NodeId> = training.world.agents.keys().copied().take(3).collect();
    for node in &others {
        training.world.cordon(*node, true).unwrap();
    }
    training.preempt();
    training.settle();
    for node in &others {
        training.world.cordon(*node, false).unwrap();
    }
    training.settle();
    assert_eq!(training.phase(), GangPhase::Waiting);

    training.world.delete("urgent").unwrap();
    training.settle();
    assert_eq!(training.nodes(), before);
}

#[derive(Debug, Clone)]
enum Step {
    Save,
    Resume,
    Drain(usize),
    Uncordon(usize),
    Preempt,
    EndPreemptor,
    Kill,
    Suspend,
    Wait,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        2 => Just(Step::Save),
        2 => Just(Step::Resume),
        4 => (0..5_usize).prop_map(Step::Drain),
        2 => (0..5_usize).prop_map(Step::Uncordon),
        1 => Just(Step::Preempt),
        1 => Just(Step::EndPreemptor),
        1 => Just(Step::Kill),
        1 => Just(Step::Suspend),
        1 => Just(Step::Wait),
    ]
}

fn perform(training: &mut Training, step: &Step) {
    let nodes: Vec<NodeId> = training.world.agents.keys().copied().collect();
    let is_running = training.phase() == GangPhase::Running;
    let has_preemptor = training.world.state.job_id(&crate::world::key("urgent")).is_some();
    match step {
        Step::Save if is_running => {
            training.resume();
            training.save_and_copy();
        }
        Step::Resume if is_running => training.resume(),
        Step::Drain(node) => training.drain(nodes[*node]),
        Step::Uncordon(node) => drop(training.world.cordon(nodes[*node], false)),
        Step::Preempt if is_running && !has_preemptor => training.preempt(),
        Step::EndPreemptor if has_preemptor => drop(training.world.delete("urgent")),
        Step::Kill if is_running => {
            let id = ReplicaId { job: training.job, rank: Rank(0) };
            training.world.end(id, ExitStatus::Signal(9));
        }
        Step::Suspend => training.suspend_and_resume(),
        _ => training.world.advance(Millis::from_secs(61)),
    }
    training.settle();
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn a_gang_never_starts_without_its_shards_and_runs_again_in_the_end(
        cores in prop::collection::vec(1..=2_u64, 5),
        workers in 0..=3_u32,
        is_elastic: bool,
        steps in prop::collection::vec(step(), 1..16),
    ) {
        let min_workers = (is_elastic && workers > 1).then_some(1);
        let mut training = Training::start(&cores, &Shape { min_workers, ..Shape::ddp(workers) });
        training.save_and_copy();

        let ending = (0..5).map(Step::Uncordon).chain([Step::EndPreemptor, Step::Wait]);
        for step in steps.into_iter().chain(ending) {
            perform(&mut training, &step);
        }
        prop_assert_eq!(training.phase(), GangPhase::Running);
    }
}
