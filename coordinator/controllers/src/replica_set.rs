//! Keeps a number of replicas of a pod template running, for the controllers of services.
//!
//! Each replica is a `Pod` that the object owns. The state restarts it and moves it by itself; this
//! module only creates and deletes replicas, and sums up their condition.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::template_copies::{
    MAX_ACTIVE_BYTES, MAX_COMMAND_BYTES, describe_limit, max_copies,
};
use muster_model::routes::notebook::GATEWAY_ROUTE;
use muster_model::service::{Endpoint, ServiceSpec, Upstream};
use muster_model::{
    JobId, JobKey, JobKind, JobName, MetaField, Metadata, Millis, ModelMount, ModelPin, Namespace,
    ObjectMeta, Timestamp,
};
use muster_state::{CreateJob, Owned, ServiceHealth, ServiceReplica};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::admission::{AdmissionError, admit_job};
use crate::controller::{Outcome, View};
use crate::jobs::creation;

/// Limit for the replicas of one set that a step creates, so that it fits into a log entry.
const MAX_CREATED_PER_STEP: usize = 16;
/// Leaves room for a number in a DNS label.
const MAX_PREFIX_CHARS: usize = 57;
/// How often a replica that a quota refuses is tried again.
const RETRY_INTERVAL: Millis = Millis(2_000);
/// Every replica passes through the queue. One that stays longer than this lacks room or quota.
const MAX_QUEUE_PASSAGE: Millis = Millis(5_000);

/// The replicas that an owner wants of one template.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaSet<'a> {
    /// Unique among the owner's sets. The pods are named `NAME-0`, `NAME-1` and so on.
    pub name: &'a str,
    pub replicas: u32,
    /// A pod template: `metadata` with labels and annotations, and `spec`.
    pub template: &'a Value,
    /// The template of new replicas, if it has additions for which no replica is replaced.
    pub new_template: Option<&'a Value>,
    pub endpoints: &'a [Endpoint],
    pub upstreams: &'a [Upstream],
    pub models: &'a [ModelMount],
    /// The content that the models must have, if it is known. Learning it replaces no replica.
    pub model_pins: &'a [ModelPin],
    /// See [`View::owner_references`].
    pub owner_references: &'a Value,
    pub replacement: Replacement,
}

/// How a replica is replaced when its template has changed or its node is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replacement {
    /// The old replica stops once its successor is ready.
    StartFirst,
    /// The successor starts once the old replica has stopped, as when both would write the same
    /// files.
    StopFirst,
}

/// The condition of a set. Replicas that the step deletes count as stopping.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SetStatus {
    /// The replicas that exist and are not stopping, the oldest first.
    pub jobs: Vec<JobId>,
    /// Their number, plus those that the step creates.
    pub replicas: u32,
    pub ready: u32,
    /// The ready replicas that have the current template.
    pub updated_ready: u32,
    pub stopping: u32,
    /// The replicas that have failed to start, and have not been ready since.
    pub failing: u32,
    /// Why a replica is not ready, or cannot be created.
    pub waiting: Option<String>,
    /// Why a replica lacks room or quota, if one does.
    pub shortage: Option<String>,
    /// The latest failure of a failing replica.
    pub failure: Option<ReplicaFailure>,
    /// Why the template is not admitted.
    pub invalid: Option<String>,
    /// The content of the models, if a replica that still exists has served them.
    pub model_pins: Vec<ModelPin>,
}

/// Why a replica has failed to start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaFailure {
    /// The name of its pod.
    pub replica: String,
    pub cause: String,
    /// Its termination message, or else the last lines of its log.
    pub log: Option<String>,
    pub exit_code: Option<u16>,
    pub at: Timestamp,
}

/// What [`plan`] needs to know about a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ReplicaFacts {
    job: JobId,
    health: ServiceHealth,
    is_updated: bool,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Plan {
    create: usize,
    delete: BTreeSet<JobId>,
}

/// Adds to `outcome` what brings the object's replicas closer to `sets`, and returns the condition
/// of each set by name. The replicas of any other set are deleted.
pub fn reconcile(
    view: &View<'_>,
    sets: &[ReplicaSet<'_>],
    outcome: &mut Outcome,
) -> BTreeMap<String, SetStatus> {
    let mut existing: BTreeMap<&str, Vec<ServiceReplica<'_>>> = BTreeMap::new();
    for replica in view.state.service_replicas(&view.object.uid) {
        existing.entry(&replica.spec.set).or_default().push(replica);
    }
    let mut statuses = BTreeMap::new();
    for set in sets {
        let replicas = existing.remove(set.name).unwrap_or_default();
        statuses.insert(set.name.to_owned(), reconcile_set(view, set, replicas, outcome));
    }
    let unwanted = existing.into_values().flatten().filter(|it| it.job.deleting.is_none());
    outcome.step.delete.extend(unwanted.map(|replica| Owned::Job(replica.job.id)));
    statuses
}

fn reconcile_set(
    view: &View<'_>,
    set: &ReplicaSet<'_>,
    mut replicas: Vec<ServiceReplica<'_>>,
    outcome: &mut Outcome,
) -> SetStatus {
    if set.replicas == 0 && replicas.is_empty() {
        return SetStatus::default();
    }
    let digest = set.digest();
    replicas.sort_by_key(|replica| replica.job.id);
    let is_updated = |replica: &ServiceReplica<'_>| {
        replica.spec.template == digest && set.allows_content(&replica.spec.model_pins)
    };
    let member = |replica: &ServiceReplica<'_>| ReplicaFacts {
        job: replica.job.id,
        health: replica.health,
        is_updated: is_updated(replica),
    };
    let members: Vec<ReplicaFacts> = replicas.iter().map(member).collect();
    let mut plan = plan(&members, set.replicas as usize, set.replacement);
    let size_shortage = limit_by_size(&mut plan, set, &members);
    outcome.step.delete.extend(plan.delete.iter().copied().map(Owned::Job));

    let mut status = SetStatus::default();
    for replica in &replicas {
        if status.model_pins.is_empty() {
            status.model_pins.clone_from(&replica.spec.model_pins);
        }
        if replica.health == ServiceHealth::Stopping || plan.delete.contains(&replica.job.id) {
            status.stopping += 1;
        } else {
            status.add(replica, is_updated(replica), view.now);
        }
    }
    let is_queued = |replica: &&ServiceReplica<'_>| {
        replica.health == ServiceHealth::Queued && !plan.delete.contains(&replica.job.id)
    };
    if let Some(oldest) = replicas.iter().find(is_queued) {
        let overdue = oldest.job.created.plus(MAX_QUEUE_PASSAGE);
        if overdue <= view.now {
            status.shortage = Some(waits_for_node(&oldest.job.key.name));
        } else {
            outcome.wake_by(overdue);
        }
    }
    // The dependents of an object that is being deleted would be deleted again at once.
    if plan.create > 0 && view.object.deleting.is_none() {
        let spec = ServiceSpec {
            set: set.name.to_owned(),
            template: digest,
            endpoints: set.endpoints.to_vec(),
            upstreams: set.upstreams.to_vec(),
            model_pins: set.model_pins.to_vec(),
        };
        let before = outcome.step.create.len();
        for _ in 0..plan.create.min(MAX_CREATED_PER_STEP) {
            match new_replica(view, set, &spec, &outcome.step.create) {
                Ok(job) => outcome.step.create.push(job),
                Err(error) => {
                    status.invalid = Some(error.to_string());
                    break;
                }
            }
        }
        // A refusal would also undo the rest of the step, including the status that reports it.
        if let Some((position, reason)) = view.state.first_refused(&outcome.step.create) {
            outcome.step.create.truncate(position.max(before));
            status.waiting = Some(format!("A replica cannot be created: {reason}"));
            status.shortage.clone_from(&status.waiting);
            outcome.wake_by(view.now.plus(RETRY_INTERVAL));
        }
        let created = &outcome.step.create[before..];
        status.replicas += created.len() as u32;
        let starting = created.first().map(|job| format!("Replica {} is starting.", job.key.name));
        status.waiting = status.waiting.take().or(starting);
    }
    if size_shortage.is_some() {
        status.waiting.clone_from(&size_shortage);
        status.shortage = size_shortage;
    }
    status
}

/// Limits the replicas to create by the size of their template. Returns why no more are created, if
/// that is the case.
fn limit_by_size(
    plan: &mut Plan,
    set: &ReplicaSet<'_>,
    members: &[ReplicaFacts],
) -> Option<String> {
    if plan.create == 0 {
        return None;
    }
    let bytes = set.template.to_string().len();
    let updated = members.iter().filter(|member| member.is_updated).count();
    let room = max_copies(MAX_ACTIVE_BYTES, bytes).saturating_sub(updated);
    plan.create = plan.create.min(room).min(max_copies(MAX_COMMAND_BYTES, bytes));
    (room == 0).then(|| format!("{}.", describe_limit(MAX_ACTIVE_BYTES, bytes, "replicas")))
}

fn waits_for_node(name: &JobName) -> String {
    format!("Replica {name} waits for a node; `muster explain {name}` says why.")
}

fn plan(members: &[ReplicaFacts], wanted: usize, replacement: Replacement) -> Plan {
    use ServiceHealth::{Ended, Lost, Ready, Stopping};

    let mut live: Vec<ReplicaFacts> = members.to_vec();
    live.retain(|member| member.health > Stopping);
    // The least useful replicas come first, and among equals the newest.
    live.sort_by_key(|member| {
        (member.health == Ready, member.is_updated, member.health, Reverse(member.job))
    });
    let mut ready = live.iter().filter(|member| member.health == Ready).count();
    let is_settled = ready == members.len();
    let counts =
        |member: &ReplicaFacts| member.health != Lost || replacement == Replacement::StopFirst;
    let mut updated = live.iter().filter(|member| member.is_updated && counts(member)).count();

    let ended = members.iter().filter(|member| member.health == Ended);
    let mut delete: BTreeSet<JobId> = ended.map(|member| member.job).collect();
    let mut staying = 0;
    for member in &live {
        let is_ready = member.health == Ready;
        let is_deleted = match (counts(member), member.is_updated) {
            // Its node may come back before its successor is ready.
            (false, _) => ready >= wanted,
            (true, true) => updated > wanted,
            (true, false) if !is_ready || ready > wanted => true,
            (true, false) => {
                replacement == Replacement::StopFirst
                    && is_settled
                    && ready == wanted
                    && delete.is_empty()
            }
        };
        if is_deleted {
            delete.insert(member.job);
            ready -= usize::from(is_ready);
            updated -= usize::from(member.is_updated && counts(member));
        } else {
            staying += usize::from(counts(member));
        }
    }
    let room = match replacement {
        Replacement::StartFirst => (wanted + 1).saturating_sub(staying),
        Replacement::StopFirst => wanted.saturating_sub(members.len()),
    };
    Plan { create: wanted.saturating_sub(updated).min(room), delete }
}

/// Admits the pod of a new replica, under the first name that neither a pod nor one of `pending`
/// has.
fn new_replica(
    view: &View<'_>,
    set: &ReplicaSet<'_>,
    spec: &ServiceSpec,
    pending: &[CreateJob],
) -> Result<CreateJob, AdmissionError> {
    let prefix: String = set.name.chars().take(MAX_PREFIX_CHARS).collect();
    let namespace = Namespace::new(&*view.key.namespace)?;
    let mut number = 0_u32;
    let key = loop {
        let name = JobName::new(format!("{prefix}-{number}"))?;
        let key = JobKey { namespace: namespace.clone(), kind: JobKind("Pod".into()), name };
        if view.state.job_id(&key).is_none() && pending.iter().all(|job| job.key != key) {
            break key;
        }
        number += 1;
    };

    let template = set.new_template.unwrap_or(set.template);
    let mut metadata = Metadata(template.metadata().clone());
    metadata.set_meta(MetaField::Name, key.name.as_str());
    metadata.set_meta(MetaField::Namespace, namespace.as_str());
    metadata.set_meta(MetaField::OwnerReferences, set.owner_references.clone());

    let manifest = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"],
    });
    let mut admitted = admit_job(view, &manifest)?;
    for role in &mut admitted.gang.roles {
        set.models.iter().for_each(|model| role.pod.add_model(model));
        role.pod.make_service(spec.clone());
    }

    let uid = view.new_uid(&key);
    let job = creation(admitted, uid, String::new(), Vec::new());
    Ok(CreateJob { owner: view.object.owner.clone(), ..job })
}

impl ReplicaSet<'_> {
    fn allows_content(&self, pins: &[ModelPin]) -> bool {
        pins.is_empty()
            || self.model_pins.is_empty()
            || ModelPin::have_same_content(pins, self.model_pins)
    }

    /// Changes with everything that a replica is made from, except for the ports that lead to the
    /// gateway. They follow its URL, and the loss of a member must not end a notebook's kernels.
    fn digest(&self) -> String {
        let upstreams: Vec<&Upstream> =
            self.upstreams.iter().filter(|upstream| upstream.route != GATEWAY_ROUTE).collect();
        let parts = json!([self.template, self.endpoints, upstreams, self.models]);
        format!("{:016x}", xxh3_64(parts.to_string().as_bytes()))
    }
}

impl SetStatus {
    fn add(&mut self, replica: &ServiceReplica<'_>, is_updated: bool, now: Timestamp) {
        let name = &replica.job.key.name;
        self.jobs.push(replica.job.id);
        self.replicas += 1;
        let waiting = match replica.health {
            ServiceHealth::Ready => {
                self.ready += 1;
                self.updated_ready += u32::from(is_updated);
                return;
            }
            ServiceHealth::Lost => format!("The node of replica {name} cannot be reached."),
            ServiceHealth::Queued if now < replica.job.created.plus(MAX_QUEUE_PASSAGE) => {
                format!("Replica {name} is being scheduled.")
            }
            ServiceHealth::Queued => waits_for_node(name),
            _ => match replica.spec.endpoints.first().filter(|endpoint| !endpoint.is_socket) {
                Some(Endpoint { port, .. }) => {
                    format!("Replica {name} is starting; its server is expected on port {port}.")
                }
                None => format!("Replica {name} is starting."),
            },
        };
        self.waiting.get_or_insert(waiting);

        let Some(failed) = replica.failure else { return };
        self.failing += 1;
        if self.failure.as_ref().is_none_or(|latest| latest.at < failed.at) {
            self.failure = Some(ReplicaFailure {
                replica: name.to_string(),
                cause: failed.cause.clone(),
                log: failed.message.clone(),
                exit_code: failed.exit_code,
                at: failed.at,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use ServiceHealth::{Ended, Lost, Queued, Ready, Starting, Stopping};

    use super::*;

    const OUTDATED: bool = false;
    const UPDATED: bool = true;

    fn members(replicas: &[(ServiceHealth, bool)]) -> Vec<ReplicaFacts> {
        let numbered = (0..).map(JobId).zip(replicas);
        numbered
            .map(|(job, &(health, is_updated))| ReplicaFacts { job, health, is_updated })
            .collect()
    }

    fn planned(
        replicas: &[(ServiceHealth, bool)],
        wanted: usize,
        replacement: Replacement,
    ) -> (usize, Vec<u64>) {
        let plan = plan(&members(replicas), wanted, replacement);
        (plan.create, plan.delete.into_iter().map(|job| job.0).collect())
    }

    #[test]
    fn a_large_template_limits_the_replicas_of_a_step_and_of_a_set() {
        let template = json!("x".repeat(300_000));
        let set = ReplicaSet {
            name: "large",
            replicas: 10_000,
            template: &template,
            new_template: None,
            endpoints: &[],
            upstreams: &[],
            models: &[],
            model_pins: &[],
            owner_references: &Value::Null,
            replacement: Replacement::StartFirst,
        };
        let limited = |existing| {
            let member =
                ReplicaFacts { job: JobId(1), health: ServiceHealth::Ready, is_updated: true };
            let mut plan = Plan { create: 10_000 - existing, ..Plan::default() };
            let shortage = limit_by_size(&mut plan, &set, &vec![member; existing]);
            (plan.create, shortage.is_some())
        };
        assert_eq!([0, 110, 111].map(limited), [(3, false), (1, false), (0, true)]);
    }

    #[test]
    fn a_successor_is_ready_before_a_replica_stops() {
        let planned = |replicas: &[_], wanted| planned(replicas, wanted, Replacement::StartFirst);
        assert_eq!(planned(&[], 3), (3, vec![]));
        assert_eq!(planned(&[(Ready, OUTDATED), (Ready, OUTDATED)], 2), (1, vec![]));
        assert_eq!(
            planned(&[(Ready, OUTDATED), (Ready, OUTDATED), (Starting, UPDATED)], 2),
            (0, vec![])
        );
        assert_eq!(
            planned(&[(Ready, OUTDATED), (Ready, OUTDATED), (Ready, UPDATED)], 2),
            (1, vec![1])
        );
        assert_eq!(planned(&[(Ready, OUTDATED), (Starting, OUTDATED)], 2), (2, vec![1]));
        assert_eq!(
            planned(&[(Ready, UPDATED), (Queued, UPDATED), (Starting, UPDATED)], 2),
            (0, vec![1])
        );
        assert_eq!(planned(&[(Ended, UPDATED), (Stopping, UPDATED)], 1), (1, vec![0]));
        assert_eq!(planned(&[(Lost, UPDATED)], 1), (1, vec![]));
        assert_eq!(planned(&[(Lost, UPDATED), (Ready, UPDATED)], 1), (0, vec![0]));
    }

    #[test]
    fn an_exclusive_replica_has_stopped_before_its_successor_starts() {
        let planned = |replicas: &[_], wanted| planned(replicas, wanted, Replacement::StopFirst);
        assert_eq!(planned(&[(Ready, OUTDATED), (Ready, OUTDATED)], 2), (0, vec![1]));
        assert_eq!(planned(&[(Ready, OUTDATED), (Stopping, OUTDATED)], 2), (0, vec![]));
        assert_eq!(planned(&[(Ready, OUTDATED)], 2), (1, vec![]));
        assert_eq!(planned(&[(Ready, OUTDATED), (Starting, UPDATED)], 2), (0, vec![]));
        assert_eq!(planned(&[(Lost, UPDATED)], 1), (0, vec![]));
    }

    #[test]
    fn no_plan_stops_a_ready_replica_that_is_needed() {
        let kinds: Vec<_> = [Ended, Stopping, Lost, Queued, Starting, Ready]
            .into_iter()
            .flat_map(|health| [(health, OUTDATED), (health, UPDATED)])
            .collect();
        for number in 0..kinds.len().pow(4) {
            let replicas =
                [0, 1, 2, 3].map(|digit| kinds[number / kinds.len().pow(digit) % kinds.len()]);
            let members = members(&replicas);
            let ready = || members.iter().filter(|member| member.health == Ready);
            for wanted in 0..5 {
                let plan = plan(&members, wanted, Replacement::StartFirst);
                let left = ready().filter(|member| !plan.delete.contains(&member.job)).count();
                assert_eq!(left, ready().count().min(wanted), "{replicas:?}, {wanted}");
            }
        }
    }
}
