//! Computes the agents' orders from the state alone. Orders are level-triggered: an order may be
//! repeated any number of times, and a new leader recomputes them after a failover.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::annotations::{ARRAY, INTERRUPTED};
use muster_model::steps::RESTART_ATTEMPT;
use muster_model::{
    AfterStop, EnvTemplate, Fence, GangSpec, OutputsSource, Rank, Recovery, RunList, StoreAccess,
    Template, VolumeSource, Watcher,
};
use muster_model::{AllocationEnd, ArrayIndexes};
use muster_model::{
    GangPhase, GenerationContext, JobDeadline, JobId, LaunchSpec, Millis, NodeId, ObjectMeta,
    ReplicaId, ReplicaPhase, Timestamp, TrainingOrder,
};

use crate::array::{IndexPhase, IndexStop};
use crate::contents::contents;
use crate::record::{Gang, Job, NodePhase, Replica, Survivor, TimerKey, TimerKind};
use crate::state::State;
use crate::training::Training;

/// What an agent should do with one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Order {
    /// Prepare the replica, report that it is ready, and wait.
    Prepare(Box<LaunchSpec>),
    /// Run the replica, because its generation is open. An agent that does not know the replica
    /// reports it as lost.
    Run(GenerationContext),
    /// Stop the replica within the grace period and report its exit.
    Stop {
        /// The time between SIGTERM and SIGKILL.
        grace: Millis,
    },
    /// Clean up the replica, which has exited or is unknown to the coordinator.
    Clear,
}

/// An order for a specific replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaOrder {
    pub id: ReplicaId,
    /// The placement and generation that the order belongs to.
    pub fence: Fence,
    pub order: Order,
    /// The order for the replica's training processes. It is delivered before `order` is carried
    /// out.
    pub training: Option<Box<TrainingOrder>>,
}

/// The jobs that an unreachable node blocks. See [`State::blocked_jobs`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockedJobs {
    /// When the node became unreachable.
    pub since: Timestamp,
    /// See [`crate::Node::cut_off`].
    pub cut_off: Millis,
    /// The jobs that may still have replicas on the node, each with the node's witnesses.
    pub jobs: Vec<(JobId, Vec<NodeId>)>,
    /// The live replicas of those jobs that their watchers' reports are enough to give up.
    pub watched: BTreeMap<JobId, Vec<(ReplicaId, Fence)>>,
}

/// The maximum number of a node's witnesses (see [`State::witnesses`]). A partitioned agent must
/// reach all its witnesses to keep running without members, and the leader must stay in contact
/// with one of them to declare it fenced. The limit is low enough to query them all at once, and
/// high enough that one is likely to be alive.
const MAX_WITNESSES: usize = 8;

/// Limit for how long a victim's signal delays its preemptor.
const MAX_SIGNAL_LEAD: Millis = Millis(300_000);

/// The number of nodes to which each node forwards an image.
const IMAGE_FAN_OUT: u32 = 4;

impl State {
    /// Returns the node of a replica and the order for it, or `None` if the replica does not exist.
    pub fn order(&self, id: ReplicaId) -> Option<(NodeId, ReplicaOrder)> {
        let replica = self.replica(id)?;
        let mut order = self.order_of(id, replica)?;
        let training = match (&mut order, self.signal_lead(id, replica)) {
            (Order::Stop { grace }, Some(lead)) => {
                *grace = Millis(grace.0.saturating_add(lead.0));
                let order = self.training_order(id.job).unwrap_or_default();
                Some(TrainingOrder { signal_lead: Some(lead), ..order })
            }
            (Order::Stop { .. }, None) if self.is_interrupted(id.job) => {
                let order = self.training_order(id.job).unwrap_or_default();
                Some(TrainingOrder { is_interrupted: true, ..order })
            }
            (Order::Run(_) | Order::Stop { .. }, _) => self.training_order(id.job),
            (Order::Prepare(_) | Order::Clear, _) => None,
        };
        let gang = self.gang(id.job)?;
        let recovery = recovery(gang, replica);
        let deadline = self.signal_deadline(id.job);
        let is_after_failure =
            gang.phase == GangPhase::Stopping { next: AfterStop::EvaluateFailure };
        let training = training
            .map(|order| Box::new(TrainingOrder { recovery, deadline, is_after_failure, ..order }));
        Some((replica.node, ReplicaOrder { id, fence: replica.fence, order, training }))
    }

    /// Whether Ctrl-C has caused the job's current suspension, and not an earlier one.
    fn is_interrupted(&self, id: JobId) -> bool {
        let Some(job) = self.job(id).filter(|job| job.gang.run_policy.suspend) else {
            return false;
        };
        let generation = job.spec_generation.to_string();
        job.manifest().is_ok_and(|manifest| manifest.annotation(INTERRUPTED) == Some(&generation))
    }

    /// Whether a job is suspended because its Slurm allocation ends.
    fn is_allocation_ending(&self, id: JobId) -> bool {
        let Some(job) = self.job(id).filter(|job| job.gang.run_policy.suspend) else {
            return false;
        };
        let end = |manifest: &_| AllocationEnd::of(manifest, job.spec_generation);
        job.manifest().is_ok_and(|manifest| end(&manifest).is_some())
    }

    /// Returns the deadline of a running gang that asks for a signal before it.
    pub(crate) fn signal_deadline(&self, id: JobId) -> Option<JobDeadline> {
        let spec = &self.job(id)?.gang;
        if spec.parallelism.is_some() || self.gang(id)?.phase != GangPhase::Running {
            return None;
        }
        spec.roles.iter().find_map(|role| role.pod.options().signal().ok()?)?;

        let timer = self.tables().timers.get(&TimerKey { job: id, kind: TimerKind::Deadline });
        Some(timer.map_or(JobDeadline::Never, |timer| JobDeadline::At(timer.at)))
    }

    /// Returns how long before SIGTERM a replica that is preempted, vacates a GPU or loses its
    /// allocation gets the signal that its job asks for.
    fn signal_lead(&self, id: ReplicaId, replica: &Replica) -> Option<Millis> {
        let is_preempted_index = replica.index_phase()
            == Some(IndexPhase::Stopping { cause: IndexStop::Preempted, grace: None });
        let gang = self.gang(id.job)?;
        let job = self.job(id.job).filter(|job| job.deleting.is_none())?;
        let signal = job.gang.role(replica.role).pod.options().signal().ok()??;
        let is_displaced = gang.preemption.is_some()
            || gang.health.is_vacating
            || is_preempted_index
            || self.is_allocation_ending(id.job);
        if !is_displaced {
            return None;
        }
        gang.stop_grace.is_none().then(|| signal.before.min(MAX_SIGNAL_LEAD))
    }

    /// Whether a job can have checkpoints, which needs replicas that run together.
    pub(crate) fn has_barriers(&self, job: JobId) -> bool {
        let runs_together = |job: &Job| job.gang.parallelism.is_none() || job.gang.size() == 1;
        self.job(job).is_some_and(runs_together)
    }

    pub(crate) fn training_order(&self, job: JobId) -> Option<TrainingOrder> {
        let training = self.tables().trainings.get(&job);
        self.has_barriers(job).then(|| {
            let mut order = Training::order_of(training);
            // The backup may be older than the job's first report.
            order.must_search |= training.is_none() && self.can_search_checkpoints(job);
            order
        })
    }

    /// Returns a node's orders except `Clear`, sorted by replica. This is complete, because an
    /// agent clears every replica that is not listed.
    pub fn orders_for(&self, node: NodeId) -> Vec<ReplicaOrder> {
        self.replicas_on(node)
            .filter_map(|id| self.order(id).map(|(_, replica_order)| replica_order))
            .filter(|replica_order| replica_order.order != Order::Clear)
            .collect()
    }

    /// Returns the other nodes of a gang that `node` asks whether they can reach a leader: the
    /// nodes of the following ranks, in rank order, up to `MAX_WITNESSES`. Empty for a gang on a
    /// single node, and for an array, whose indexes do not depend on each other.
    pub fn witnesses(&self, job: JobId, node: NodeId) -> Vec<NodeId> {
        if self.job(job).is_some_and(|job| job.gang.scheduling.array.is_some()) {
            return Vec::new();
        }
        let own_rank =
            self.replicas_on(node).find(|id| id.job == job).map_or(Rank(0), |id| id.rank);
        let id = |rank| ReplicaId { job, rank: Rank(rank) };
        let replicas = &self.tables().replicas;
        let after = replicas.range(id(own_rank.0)..=id(u32::MAX));
        let mut witnesses: Vec<NodeId> = Vec::new();
        for (_, replica) in after.chain(replicas.range(id(0)..id(own_rank.0))) {
            if replica.node != node && !witnesses.contains(&replica.node) {
                witnesses.push(replica.node);
                if witnesses.len() == MAX_WITNESSES {
                    break;
                }
            }
        }
        witnesses
    }

    /// Returns the watcher of a node's replicas: the first of its witnesses that can watch.
    /// Replicas that run independently have none, because they are healthy without the other nodes.
    fn watcher(&self, id: JobId, job: &Job, node: NodeId) -> Option<Watcher> {
        let address_of = |node| self.node(node)?.watch_address.clone();
        if job.gang.parallelism.is_some() || address_of(node).is_none() {
            return None;
        }
        let watcher = self.witnesses(id, node).into_iter().find(|it| address_of(*it).is_some())?;
        let node_name = Some(self.node(watcher)?.name.to_string());
        Some(Watcher { address: address_of(watcher)?, node_name, watched_node: node })
    }

    /// Returns the node from which a replica's node fetches the image: that of an earlier replica
    /// of the role. `None` means that the node pulls the image itself.
    fn fetch_from(&self, job: JobId, replica: &Replica, spec: &GangSpec) -> Option<NodeId> {
        if spec.service().is_some() {
            return self.node_with_models(job).filter(|node| *node != replica.node);
        }
        if spec.steps.is_some() && spec.roles.iter().any(|role| role.pod.models().next().is_some())
        {
            return self.node_with_download(spec).filter(|node| *node != replica.node);
        }
        let is_of_role = |id: &ReplicaId| {
            id.job == job && self.replica(*id).is_some_and(|other| other.role == replica.role)
        };
        let first = self.replicas_on(replica.node).find(is_of_role)?.rank;
        let (_, index) = spec.place(first)?;
        let earlier = ReplicaId { job, rank: Rank(first.0 - index + index / IMAGE_FAN_OUT) };
        // The node of a surviving replica does not pull the image.
        Some(self.replica(earlier).filter(|source| source.adopted_fence.is_none())?.node)
            .filter(|node| *node != replica.node)
    }

    /// Returns the jobs that an unreachable node blocks, and its self-fencing timeout. Returns
    /// `None` if the node is reachable or gone, or if its agent has no such timeout or does not
    /// know the current members.
    pub fn blocked_jobs(&self, id: NodeId) -> Option<BlockedJobs> {
        let (since, cut_off) = self.fencing_timeout(id)?;
        let live = |id: &ReplicaId| self.replica(*id).is_some_and(|r| !r.phase.is_exited());
        let mut jobs: Vec<JobId> =
            self.replicas_on(id).filter(live).map(|replica| replica.job).collect();
        jobs.dedup();
        let watched_replicas = |job: &JobId| {
            let attempt = self.gang(*job)?.attempt;
            let replicas =
                self.replicas_on(id).filter(|replica| replica.job == *job && live(replica));
            // A survivor leaves its watcher when the gang changes nodes.
            let with_fence = |replica| {
                let fence = self.replica(replica)?.fence;
                (fence.attempt == attempt).then_some((replica, fence))
            };
            Some((*job, replicas.map(with_fence).collect::<Option<Vec<_>>>()?))
        };
        let watched = jobs.iter().filter_map(watched_replicas).collect();
        let jobs = jobs.into_iter().map(|job| (job, self.witnesses(job, id))).collect();
        Some(BlockedJobs { since, cut_off, jobs, watched })
    }

    /// Returns when a node became unreachable, and its self-fencing timeout. Returns `None` in the
    /// same cases as [`State::blocked_jobs`].
    pub(crate) fn fencing_timeout(&self, id: NodeId) -> Option<(Timestamp, Millis)> {
        let node = self.node(id)?;
        let NodePhase::Unreachable { since } = node.phase else { return None };
        // An agent with an outdated member list might reach none of them, assume a coordinator
        // outage, and keep its replicas running.
        let knows_members = node.members == self.member_addresses();
        if knows_members { Some((since, node.cut_off?)) } else { None }
    }

    /// Returns the sorted addresses of the members.
    fn member_addresses(&self) -> Vec<String> {
        let members = self.tables().members.iter();
        let members: BTreeSet<String> = members.map(|(_, member)| member.address.clone()).collect();
        members.into_iter().collect()
    }

    fn order_of(&self, id: ReplicaId, replica: &Replica) -> Option<Order> {
        let job = self.job(id.job)?;
        let gang = self.gang(id.job)?;
        if replica.phase.is_exited() {
            return Some(Order::Clear);
        }

        if should_pause(gang, replica) {
            // The agent treats a paused replica as running. It was started earlier and needs no
            // context.
            return Some(Order::Run(GenerationContext::default()));
        }

        if let Some(IndexPhase::Stopping { grace, .. }) = replica.index_phase() {
            let pod_grace = job.gang.role(replica.role).pod.termination_grace;
            let grace = grace.into_iter().chain(gang.stop_grace).min().unwrap_or(pod_grace);
            return Some(Order::Stop { grace });
        }

        // A replica must not start without its Secrets. The leader evicts it if the key is lost.
        let prepare = || {
            let is_readable = !self.has_unreadable_contents(job);
            is_readable.then(|| Order::Prepare(Box::new(self.launch_spec(id, replica, job))))
        };
        Some(match gang.phase {
            GangPhase::Preparing => prepare()?,
            // With limited parallelism, replicas start while others run.
            GangPhase::Running
                if job.gang.parallelism.is_some() && replica.phase == ReplicaPhase::Assigned =>
            {
                prepare()?
            }
            GangPhase::Running if replica.index.is_some() => Order::Run(GenerationContext {
                generation: replica.fence.generation,
                leader_address: self.node(replica.node)?.address.clone(),
                ..GenerationContext::default()
            }),
            GangPhase::Running | GangPhase::Draining { .. } | GangPhase::Finishing => {
                Order::Run(context(gang)?)
            }
            GangPhase::Stopping { .. } => {
                let pod_grace = job.gang.role(replica.role).pod.termination_grace;
                Order::Stop { grace: gang.stop_grace.unwrap_or(pod_grace) }
            }
            GangPhase::Waiting | GangPhase::Backoff { .. } | GangPhase::Released => Order::Clear,
        })
    }

    fn launch_spec(&self, id: ReplicaId, replica: &Replica, job: &Job) -> LaunchSpec {
        let spec = &job.gang;
        let role = spec.role(replica.role);
        let index_in_role = spec.place(id.rank).map_or(0, |(_, index)| index);
        let short_name = spec.rank_name(id.rank);
        let witness_nodes = self.witnesses(id.job, replica.node).into_iter();
        let peer_address =
            |node| self.node(node).map(|node| node.peer_address.clone()).unwrap_or_default();
        let stored = self.tables().contents.get(&id.job).map(|stored| &stored.objects);

        // A replica that starts while others run reads the current data.
        let current = (stored.is_none() && spec.parallelism.is_some())
            .then(|| contents(job, |key| self.tables().objects.get(key)).unwrap_or_default());
        let contents = stored.or(current.as_ref()).into_iter().flatten();
        let references = role.pod.references();
        let holds_resources =
            |id: &ReplicaId| self.replica(*id).is_some_and(|replica| replica.holds_resources);
        let neighbours = self
            .replicas_on(replica.node)
            .filter(|other| other.job == id.job && holds_resources(other));
        let timer = self.tables().timers.get(&TimerKey { job: id.job, kind: TimerKind::Deadline });

        let index_deadline = replica
            .index
            .as_ref()
            .and_then(|index| index.deadline(self.index_time_limit(id.job, replica)));
        let mut launch_role = role.clone();
        let replicas_on_node = neighbours.count() as u32;
        self.set_threads(id.job, replica.node, replicas_on_node, &mut launch_role);
        let training = self.tables().trainings.get(&id.job);
        launch_role.env.extend(training.into_iter().flat_map(Training::resume_variables));
        launch_role.env.extend(self.restore_variable(id.job));
        self.adapt_to_restart(job, replica, &mut launch_role);
        let sources = self.sources_of_mounts(job, &role.pod);
        OutputsSource::set(&sources, &mut launch_role.pod.annotations);
        RunList::set(&self.lists_of_mounts(job, &role.pod), &mut launch_role.pod.annotations);
        for volume in &mut launch_role.pod.volumes {
            // Admission does not know the uid of the job that downloads a model for itself.
            if let VolumeSource::Model(model) = &mut volume.source
                && model.revision.is_empty()
            {
                model.revision = self.download_revision(job);
            }
        }
        let earlier = job.generation_before(spec.step());
        let restarts = replica.fence.generation.0.saturating_sub(earlier.0 + 1);
        for metadata in [&mut launch_role.pod.labels, &mut launch_role.pod.annotations] {
            if let Some(attempt) = metadata.get_mut(RESTART_ATTEMPT) {
                *attempt = restarts.to_string();
            }
        }

        if let Some(index) = role.pod.options().array_index(index_in_role) {
            launch_role.env.extend(["MUSTER_ARRAY_INDEX", "SLURM_ARRAY_TASK_ID"].map(|name| {
                EnvTemplate {
                    name: name.into(),
                    value: Template::text(index.to_string()),
                    user_wins: false,
                }
            }));
            let list = role.pod.annotations.get(ARRAY).map_or("", String::as_str);
            launch_role.env.extend(slurm_array_variables(id.job, list));
        }

        let holds_store =
            id.rank == Rank(0) && spec.rendezvous == muster_model::Rendezvous::TorchStore;
        LaunchSpec {
            run: Some(job.run_number()),
            id,
            fence: replica.fence,
            job_uid: job.uid.clone(),
            job: job.key.clone(),
            name: role.replica_name(&job.key.name, index_in_role),
            short_name,
            role_index: replica.role,
            index_in_role,
            role: launch_role,
            naming: spec.naming(),
            gang_size: spec.size(),
            replicas_on_node,
            holds_store,
            // The leader's sessions add the key, because it is not part of the state.
            store_access: StoreAccess { key: None, is_enforced: holds_store },
            reserves_port: spec.reserves_ports(replica.role),
            witnesses: witness_nodes.map(peer_address).collect(),
            watcher: self.watcher(id.job, job, replica.node),
            fetch_from: self
                .fetch_from(id.job, replica, spec)
                .map(peer_address)
                .filter(|address| !address.is_empty()),
            shared_gpu: replica.shared_gpu,
            only_node: self.tables().nodes.iter().nth(1).is_none(),
            has_failed: self.status(id.job).is_some_and(|status| !status.failures.is_empty()),
            claims: self.claims_on(job, replica),
            downloads: self.download_order(job, &role.pod, replica.node),
            submit_dir: job.submit_dir.clone(),
            deadline: timer.map(|timer| timer.at).into_iter().chain(index_deadline).min(),
            contents: contents.filter_map(|content| content.selected_by(&references)).collect(),
            metrics: spec.metrics.clone().filter(|metrics| metrics.rank == id.rank),
            account: self.job_account(job),
        }
    }
}

/// Whether a replica should pause until the next generation instead of stopping.
fn should_pause(gang: &Gang, replica: &Replica) -> bool {
    let restarts = matches!(
        gang.phase,
        GangPhase::Stopping { next: AfterStop::EvaluateFailure }
            | GangPhase::Backoff { .. }
            | GangPhase::Preparing
    );
    restarts && replica.survivor != Survivor::No
}

/// Returns what a replica's training processes must do while its gang restarts with surviving
/// replicas.
fn recovery(gang: &Gang, replica: &Replica) -> Option<Recovery> {
    if should_pause(gang, replica) {
        Some(Recovery::Pause(gang.generation))
    } else if replica.survivor == Survivor::Paused && gang.phase == GangPhase::Running {
        Some(Recovery::Adopt { attempt: gang.attempt, context: context(gang)? })
    } else {
        (gang.paused > 0 && gang.phase == GangPhase::Running).then_some(Recovery::Wait)
    }
}

/// The variables with which Slurm describes a whole array. Those of the manifest win, so that a
/// job that repeats a few shards can keep their number.
fn slurm_array_variables(job: JobId, list: &str) -> [EnvTemplate; 5] {
    let mut count = 0;
    let mut min = u32::MAX;
    let mut max = 0;
    let mut step = 1;
    for range in list.split(',').filter_map(|range| range.parse::<ArrayIndexes>().ok()) {
        let Some((first, last)) = range.get(0).zip(range.get(range.count() - 1)) else { continue };
        count += range.count();
        min = min.min(first);
        max = max.max(last);
        if step == 1 {
            step = range.get(1).map_or(1, |second| second - first);
        }
    }

    let values: [(&str, u64); 5] = [
        ("SLURM_ARRAY_JOB_ID", job.0),
        ("SLURM_ARRAY_TASK_COUNT", count.into()),
        ("SLURM_ARRAY_TASK_MIN", min.into()),
        ("SLURM_ARRAY_TASK_MAX", max.into()),
        ("SLURM_ARRAY_TASK_STEP", step.into()),
    ];
    values.map(|(name, value)| EnvTemplate {
        name: name.into(),
        value: Template::text(value.to_string()),
        user_wins: true,
    })
}

/// Returns the context of the gang's current generation, or `None` if it has not opened.
fn context(gang: &Gang) -> Option<GenerationContext> {
    let open = gang.rendezvous.as_ref()?;
    Some(GenerationContext {
        generation: gang.generation,
        leader_address: open.leader_address.clone(),
        store_port: open.store_port,
        free_port: open.free_port,
        peers: open.peers.clone(),
    })
}
