//! Builds the scheduler's view of nodes and jobs.

mod required_nodes;

use std::collections::BTreeSet;

use muster_model::{
    AfterStop, Demand, GangPhase, JobId, JobView, NodeId, NodeRules, NodeView, ObjectKey,
    PlacedReplica, Rank, ReplicaId, RoleIndex, RoleSpec, RoleView, Saving, Timestamp, Wait,
};

use crate::contents::{KeyCache, missing_refs};
use crate::data::{self, Sites};
use crate::draft::Draft;
use crate::lifecycle;
use crate::policy::Policy;
use crate::record::{Gang, Job, Replica};
use crate::state::State;
use crate::training::LocalCheckpoints;

/// Something other than a job's own records on which its view depends.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ViewInput {
    /// An object that the job's pods refer to.
    Object(ObjectKey),
    /// The copies of a claim, and their nodes. See [`State::claims_affected_by`].
    Claim { namespace: String, name: String },
    /// The deleted job whose name the job has taken.
    Predecessor(JobId),
    /// Any node.
    Nodes,
}

/// Builds the views of several jobs, and parses each object that they refer to only once.
#[derive(Debug)]
pub struct JobViews<'s> {
    state: &'s State,
    key_cache: KeyCache,
    sites: Option<Sites>,
}

impl State {
    /// The scheduler's view of a node.
    pub fn node_view(&self, id: NodeId) -> Option<NodeView> {
        let node = self.node(id)?;
        Some(NodeView {
            id,
            name: node.name.clone(),
            labels: node.all_labels(),
            capacity: node.capacity.clone(),
            usable: node.phase.is_ready(),
            cordoned: node.cordoned.is_some(),
            taints: node.taints.iter().map(|node_taint| node_taint.taint.clone()).collect(),
        })
    }

    /// See [`JobViews::get`].
    pub fn job_view(&self, id: JobId) -> Option<JobView> {
        self.job_views().get(id)
    }

    pub fn job_views(&self) -> JobViews<'_> {
        JobViews { state: self, key_cache: KeyCache::new(), sites: None }
    }

    /// Whether a job waits for slots. Unlike building its view, this takes constant time.
    pub fn is_pending(&self, id: JobId) -> bool {
        let Some((job, gang)) = self.job(id).zip(self.gang(id)) else { return false };
        gang.phase == GangPhase::Waiting
            || gang.is_under_repair()
            || job.gang.scheduling.array.is_some()
                && gang.phase == GangPhase::Running
                && self.array_demand(id) != Demand::Satisfied
    }

    /// What the view of a pending job depends on, besides the job's own records.
    pub fn view_inputs(&self, id: JobId) -> BTreeSet<ViewInput> {
        let Some((job, gang)) = self.job(id).zip(self.gang(id)) else { return BTreeSet::new() };
        let references = job.gang.roles.iter().flat_map(|role| role.pod.references());
        let objects = references.map(|found| found.source.key(&job.key.namespace));
        // The scheduler sets a nomination aside while one of its nodes is unusable. Any of a job's
        // trainings may have checkpoints on the nodes' own disks. A step before the training
        // creates its claims on the nodes that suit the training.
        let depends_on_nodes = gang.is_under_repair()
            || !gang.downloads.prepared_nodes.is_empty()
            || gang.nomination.is_some()
            || self.tables().trainings.get(&id).is_some()
            || job.gang.step() < job.gang.main_step() && self.places_claims(job);
        let claims = job.gang.roles.iter().flat_map(|role| role.pod.claims().into_keys());
        let namespace = job.key.namespace.as_str();
        let claims = claims.flat_map(|name| {
            let copies = ViewInput::Claim { namespace: namespace.into(), name: name.into() };
            [copies, ViewInput::Object(data::claim_object(namespace, name))]
        });
        let nodes = depends_on_nodes.then_some(ViewInput::Nodes);
        let predecessor = self.stopping_predecessor(job).map(|old| ViewInput::Predecessor(old.id));
        objects.map(ViewInput::Object).chain(claims).chain(nodes).chain(predecessor).collect()
    }

    /// Whether a replica is stopping and will then release its slot.
    pub(crate) fn is_releasing(&self, id: ReplicaId) -> bool {
        self.gang(id.job).is_some_and(|gang| gang.releases(id.rank))
            || self.replica(id).is_some_and(Replica::is_stopping_index)
    }

    /// Whether the slots of an evicted gang's exited replicas count as taken until it waits again.
    /// Otherwise younger jobs would get them first. An unreachable node may delay that for too
    /// long.
    fn keeps_slots_until_stopped(&self, id: JobId, gang: &Gang) -> bool {
        let is_reachable = |node| self.node(node).is_some_and(|node| node.phase.is_ready());
        gang.phase == GangPhase::Stopping { next: AfterStop::Requeue }
            && gang.preemption.is_none()
            && !gang.downloads.is_released()
            && self.job(id).is_some_and(|job| job.gang.parallelism.is_none())
            && self.replicas_of(id).all(|(_, replica)| is_reachable(replica.node))
    }

    fn placement_rules(&self, job: &Job, role: &RoleSpec) -> NodeRules {
        let mut rules = NodeRules { is_guest: self.is_guest_job(job), ..role.pod.node_rules() };
        if let Some(gang) = self.gang(job.id) {
            rules.cuda = gang.cuda_need(role);
            rules.avoided_nodes.clone_from(&gang.health.avoided_nodes);
            rules.avoided_nodes.extend(self.nodes_without_downloads(gang));
        }
        if self.requires_isolation(&job.key.namespace) {
            rules.selector.insert(muster_model::ISOLATION_LABEL.into(), "true".into());
        }
        rules
    }

    fn saving(&self, id: JobId) -> Saving {
        let Some(training) = self.tables().trainings.get(&id) else { return Saving::Unknown };
        let span = self.tables().timelines.get(&id).and_then(|timeline| timeline.spans.last());
        let saves_on_request = match &training.answered {
            Some(answer) => answer.outcome.is_ok(),
            None => training.latest().is_some() || training.settings.interval.is_some(),
        };
        if saves_on_request && span.is_some_and(|span| span.first_step.is_some()) {
            return Saving::OnRequest;
        }
        training.latest().map_or(Saving::Unknown, |latest| Saving::Since(latest.committed))
    }
}

impl JobViews<'_> {
    /// The scheduler's view of a job, or `None` if the job neither waits nor holds resources.
    pub fn get(&mut self, id: JobId) -> Option<JobView> {
        let state = self.state;
        let job = state.job(id)?;
        let gang = state.gang(id)?;
        if gang.phase == GangPhase::Released {
            return None;
        }

        let policy = Policy::default();
        let draft = Draft::new(state, &policy, Timestamp::default());
        let (demand, placed) = self.demand_and_placed(&draft, job, gang);
        let spec = &job.gang;
        let required = LocalCheckpoints::of(&draft, id).and_then(|found| found.required_nodes());
        let min_size = match &required {
            Some(nodes) => nodes.len() as u32,
            None => min_size(&draft, job, gang),
        };

        let fixed_replicas: u32 = spec.roles.iter().rev().skip(1).map(|role| role.replicas).sum();
        let role_view = |(index, role): (usize, &RoleSpec)| RoleView {
            name: role.name.clone(),
            replicas: if index + 1 == spec.roles.len() {
                min_size.saturating_sub(fixed_replicas)
            } else {
                role.replicas
            },
            request: role.pod.request(),
            gpu_share: role.gpu_share(),
            rules: state.placement_rules(job, role),
            spread: role.pod.options().spread(),
            topology: spec.scheduling.role_topology.get(&role.name).cloned(),
        };

        let mut roles = spec.roles.iter().enumerate().map(role_view).collect();
        if let Some(nodes) = &required {
            roles = required_nodes::split_roles(state, roles, nodes);
        }

        let mut view = JobView {
            id,
            attempt: gang.attempt,
            namespace: job.key.namespace.clone(),
            user: job.user(),
            submitted: job.created,
            policy: spec.scheduling.clone(),
            roles,
            optional: if spec.elastic.is_some() && required.is_none() {
                (*spec.sizes().end()).max(placed.len() as u32).saturating_sub(min_size)
            } else {
                0
            },
            demand,
            placed,
            admission: if gang.phase.is_placed() { gang.admission.clone() } else { None },
            is_releasing: gang.is_releasing(),
            time_limit: state.time_limit(id),
            earlier_run_time: state.earlier_run_time(id),
            was_preempted: gang.preemption.is_some() || state.has_preempted_index(id),
            service_set: spec.service().map(|service| service.set.as_str().into()),
            saving: state.saving(id),
            nomination: gang.nomination.as_deref().cloned(),
            indexes: state.indexes_view(job),
            granted_time_limit: state.status(id)?.extension.granted,
        };
        data::apply_to_view(&draft, &mut self.sites, job, &mut view);
        Some(view)
    }

    fn demand_and_placed(
        &mut self,
        draft: &Draft<'_>,
        job: &Job,
        gang: &Gang,
    ) -> (Demand, Vec<PlacedReplica>) {
        let state = self.state;
        let id = job.id;
        let spec = &job.gang;
        let is_waiting = gang.phase == GangPhase::Waiting;
        if is_waiting && let Some(wait) = state.blocker(id).or_else(|| self.missing_refs(job)) {
            return (Demand::Blocked(wait), Vec::new());
        }

        if spec.scheduling.array.is_some() {
            let demand = match state.array_demand(id) {
                Demand::Satisfied => Demand::Satisfied,
                demand => self.missing_refs(job).map_or(demand, Demand::Blocked),
            };
            return (demand, state.array_placed(id));
        }

        if is_waiting {
            return (Demand::Gang, Vec::new());
        }

        let since = gang.placed_at.or(gang.opened).unwrap_or(gang.since);
        if gang.is_under_repair()
            && let Some(kept) = lifecycle::kept_slots(draft, id)
        {
            let max_size = kept.len() as u32;
            let min_size = *spec.sizes().start();
            let replaceable = spec.size().min(max_size);
            let last_role = RoleIndex(spec.roles.len().saturating_sub(1));
            let placed = (0..).map(Rank).zip(kept).filter_map(|(rank, slot)| {
                let role = spec.place(rank).map_or(last_role, |(role, _)| role);
                Some(PlacedReplica { rank, role, slot: slot?, since, is_releasing: false })
            });
            return (Demand::Repair { min_size, max_size, replaceable }, placed.collect());
        }

        let keeps_all = state.keeps_slots_until_stopped(id, gang);
        let holders =
            state.replicas_of(id).filter(|(_, replica)| replica.holds_resources || keeps_all);
        let placed = holders.map(|(ReplicaId { rank, .. }, replica)| PlacedReplica {
            rank,
            role: replica.role,
            slot: replica.slot(),
            since,
            is_releasing: gang.releases(rank),
        });

        (if gang.may_grow(spec) { Demand::Growth } else { Demand::Satisfied }, placed.collect())
    }

    fn missing_refs(&mut self, job: &Job) -> Option<Wait> {
        let objects = &self.state.tables().objects;
        let missing_refs = missing_refs(job, |key| objects.get(key), &mut self.key_cache);
        (!missing_refs.is_empty()).then_some(Wait::MissingRefs { missing_refs })
    }
}

/// Returns the smallest size with which a gang can start or continue. A running elastic gang may
/// need more than its minimum to keep its checkpoints.
fn min_size(draft: &Draft<'_>, job: &Job, gang: &Gang) -> u32 {
    let state = draft.base;
    let spec = &job.gang;
    let sizes = spec.sizes();
    if spec.scheduling.array.is_some() {
        1
    } else if spec.parallelism.is_some() {
        spec.places(match gang.phase {
            // The only replicas of a waiting gang are those that have succeeded.
            GangPhase::Waiting => state.replicas_of(job.id).count() as u32,
            _ => gang.tally.iter().map(|role| role.succeeded).sum(),
        })
    } else if gang.phase == GangPhase::Waiting || gang.is_under_repair() {
        *sizes.start()
    } else {
        spec.size() - lifecycle::shrinkable_replicas(draft, job.id)
    }
}
