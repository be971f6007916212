//! A copy-on-write view of the state that collects the changes of one decision.
//!
//! `decide` reads and writes the state through a draft. The draft then yields its changes in the
//! order that `apply` relies on: first the puts table by table, jobs before their replicas, then
//! the deletes in reverse order.

mod accounting;
mod archive;
mod observations;
mod people;
mod run_numbers;
mod run_records;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use muster_model::curves::JobCurves;
use muster_model::routes::Routing;
use muster_model::{
    Dependency, Event, EventId, EventReason, JobId, JobKey, MemberId, Metric, NAMESPACE_IDS,
    Namespace, NodeId, ObjectKey, PersonId, Rank, Reason, ReplicaId, ReplicaPhase, RequestId,
    Severity, StepOutputs, Timestamp, TokenId, Uid,
};

use crate::accounts::NamespaceAccount;
use crate::archive::ArchivedJob;
use crate::change::{Change, Changes};
use crate::command::Notice;
use crate::data::{self, DataKey, DataRecord, NodeStorage};
use crate::encryption::Encryption;
use crate::level::{Feature, Level};
use crate::metrics;
use crate::people::Person;
use crate::policy::Policy;
use crate::quorum::Quorum;
use crate::quota::Usage;
use crate::record::{
    Contents, Gang, Job, JobStatus, Member, Meta, Node, Object, ObjectEvent, Replica,
    RequestRecord, Revocation, Timer, TimerKey, TimerKind, Token,
};
use crate::restore::RestorePoint;
use crate::routes::Scales;
use crate::state::State;
use crate::table::{Table, TableKey};
use crate::training::{Timeline, Training};

/// A table with uncommitted changes layered on top.
#[derive(Debug)]
struct Overlay<'a, K: TableKey, V> {
    base: &'a Table<K, V>,
    changed: BTreeMap<K, Option<V>>,
}

impl<'a, K: TableKey, V: Clone + Eq> Overlay<'a, K, V> {
    fn new(base: &'a Table<K, V>) -> Self {
        Self { base, changed: BTreeMap::new() }
    }

    fn get(&self, key: K) -> Option<&V> {
        self.get_over(self.base, key)
    }

    /// Like [`Self::get`], with another table below the changes: that of an archived job.
    fn get_over<'s>(&'s self, base: &'s Table<K, V>, key: K) -> Option<&'s V> {
        match self.changed.get(&key) {
            Some(changed) => changed.as_ref(),
            None => base.get(&key),
        }
    }

    fn set(&mut self, key: K, value: Option<V>) {
        self.changed.insert(key, value);
    }

    /// Returns all records, including the uncommitted changes.
    fn values(&self) -> impl Iterator<Item = &V> {
        let unchanged = self.base.iter().filter(|(key, _)| !self.changed.contains_key(key));
        unchanged.map(|(_, value)| value).chain(self.changed.values().flatten())
    }

    /// Returns the records that differ from the base table, sorted by key.
    fn differences(self) -> impl DoubleEndedIterator<Item = (K, Option<Arc<V>>)> {
        let base = self.base;
        self.changed
            .into_iter()
            .filter(move |(key, value)| base.get(key) != value.as_ref())
            .map(|(key, value)| (key, value.map(Arc::new)))
    }
}

/// The state with the changes that a decision has made so far.
#[derive(Debug)]
pub(crate) struct Draft<'a> {
    /// The state that the decision started from.
    pub(crate) base: &'a State,
    pub(crate) policy: &'a Policy,
    /// The time of the decision.
    pub(crate) now: Timestamp,
    meta: Meta,
    /// Whether the time must be stored even if nothing else changes.
    is_time_set: bool,
    /// Whether the usage ledger takes every holding as new.
    counts_holdings_anew: bool,
    nodes: Overlay<'a, NodeId, Node>,
    jobs: Overlay<'a, JobId, Job>,
    archive: Overlay<'a, JobId, ArchivedJob>,
    statuses: Overlay<'a, JobId, JobStatus>,
    gangs: Overlay<'a, JobId, Gang>,
    replicas: Overlay<'a, ReplicaId, Replica>,
    timers: Overlay<'a, TimerKey, Timer>,
    requests: Overlay<'a, RequestId, RequestRecord>,
    events: Overlay<'a, (JobId, EventId), Event>,
    members: Overlay<'a, MemberId, Member>,
    tokens: Overlay<'a, TokenId, Token>,
    people: Overlay<'a, PersonId, Person>,
    objects: Overlay<'a, ObjectKey, Object>,
    contents: Overlay<'a, JobId, Contents>,
    encryption: Overlay<'a, (), Encryption>,
    revocations: Overlay<'a, String, Revocation>,
    object_events: Overlay<'a, (ObjectKey, EventId), ObjectEvent>,
    metrics: Overlay<'a, Uid, Vec<Metric>>,
    outputs: Overlay<'a, JobId, StepOutputs>,
    trainings: Overlay<'a, JobId, Training>,
    timelines: Overlay<'a, JobId, Timeline>,
    curves: Overlay<'a, JobId, JobCurves>,
    provenances: Overlay<'a, JobId, crate::Provenance>,
    shared_values: Overlay<'a, String, crate::SharedValue>,
    deleted_runs: Overlay<'a, String, muster_model::RunNumber>,
    quorums: Overlay<'a, String, Quorum>,
    routings: Overlay<'a, ObjectKey, Routing>,
    scales: Overlay<'a, ObjectKey, Scales>,
    data: Overlay<'a, DataKey, DataRecord>,
    storages: Overlay<'a, NodeId, NodeStorage>,
    namespace_accounts: Overlay<'a, String, NamespaceAccount>,
}

impl<'a> Draft<'a> {
    pub(crate) fn new(base: &'a State, policy: &'a Policy, at: Timestamp) -> Self {
        let tables = base.tables();
        let mut meta = base.meta();
        meta.now = meta.now.max(at);
        if tables.meta.is_empty() {
            // A new cluster has no records of earlier releases.
            meta.level = Level::PREVIOUS;
        }
        Self {
            base,
            policy,
            now: meta.now,
            meta,
            is_time_set: false,
            counts_holdings_anew: false,
            nodes: Overlay::new(&tables.nodes),
            jobs: Overlay::new(&tables.jobs),
            archive: Overlay::new(&tables.archive),
            statuses: Overlay::new(&tables.statuses),
            gangs: Overlay::new(&tables.gangs),
            replicas: Overlay::new(&tables.replicas),
            timers: Overlay::new(&tables.timers),
            requests: Overlay::new(&tables.requests),
            events: Overlay::new(&tables.events),
            members: Overlay::new(&tables.members),
            tokens: Overlay::new(&tables.tokens),
            people: Overlay::new(&tables.people),
            objects: Overlay::new(&tables.objects),
            contents: Overlay::new(&tables.contents),
            encryption: Overlay::new(&tables.encryption),
            revocations: Overlay::new(&tables.revocations),
            object_events: Overlay::new(&tables.object_events),
            metrics: Overlay::new(&tables.metrics),
            outputs: Overlay::new(&tables.outputs),
            trainings: Overlay::new(&tables.trainings),
            timelines: Overlay::new(&tables.timelines),
            curves: Overlay::new(&tables.curves),
            provenances: Overlay::new(&tables.provenances),
            shared_values: Overlay::new(&tables.shared_values),
            deleted_runs: Overlay::new(&tables.deleted_runs),
            quorums: Overlay::new(&tables.quorums),
            routings: Overlay::new(&tables.routings),
            scales: Overlay::new(&tables.scales),
            data: Overlay::new(&tables.data),
            storages: Overlay::new(&tables.storages),
            namespace_accounts: Overlay::new(&tables.namespace_accounts),
        }
    }

    /// Returns the number of changed jobs, replicas and events.
    pub(crate) fn size(&self) -> usize {
        self.jobs.changed.len() + self.replicas.changed.len() + self.events.changed.len()
    }

    /// Returns the changes in the order in which they must be applied. A new timestamp alone does
    /// not count as a change.
    pub(crate) fn finish(mut self) -> Changes {
        // No index depends on the ledger, so the order of its changes does not matter.
        let mut puts = accounting::changes(&self);
        let mut deletes = Vec::new();
        self.unarchive_changed_jobs();

        // The indexes require that a job is never in the archive and in the other tables at once.
        let mut archived = Vec::new();
        for (id, job) in self.archive.differences() {
            let list = if job.is_some() { &mut archived } else { &mut puts };
            list.push(Change::Archived(id, job));
        }

        macro_rules! collect {
            ($($table:ident => $variant:ident),*) => {$(
                for (key, value) in self.$table.differences() {
                    let list = if value.is_some() { &mut puts } else { &mut deletes };
                    list.push(Change::$variant(key, value));
                }
            )*};
        }

        collect!(
            nodes => Node, jobs => Job, statuses => Status, gangs => Gang, replicas => Replica,
            timers => Timer, requests => Request, events => Event, members => Member,
            tokens => Token, revocations => Revocation, objects => Object, contents => Contents,
            object_events => ObjectEvent, metrics => Metrics, trainings => Training,
            timelines => Timeline, quorums => Quorum, routings => Routing, scales => Scales,
            namespace_accounts => NamespaceAccount, outputs => Outputs, data => Data,
            people => Person, storages => Storage, encryption => Encryption, curves => Curves,
            provenances => Provenance, shared_values => SharedValue, deleted_runs => DeletedRun
        );

        deletes.reverse();
        puts.append(&mut deletes);
        puts.append(&mut archived);
        let old = self.base.meta();
        if (!puts.is_empty() || self.is_time_set) && self.meta != old
            || self.meta.level != old.level && !self.base.tables().meta.is_empty()
            || self.meta.restored != old.restored
            || self.meta.namespace_accounts != old.namespace_accounts
        {
            puts.insert(0, Change::Meta((), Some(Arc::new(self.meta))));
        }

        Changes::new(puts)
    }

    pub(crate) fn set_time(&mut self, time: Timestamp) {
        self.now = time;
        self.meta.now = time;
        self.is_time_set = true;
    }

    pub(crate) fn new_job_id(&mut self) -> JobId {
        let id = self.meta.next_job;
        self.meta.next_job = id.next();
        id
    }

    pub(crate) fn restore_point(&self) -> Option<RestorePoint> {
        self.meta.restored
    }

    pub(crate) fn set_restore_point(&mut self, point: RestorePoint) {
        self.meta.next_job = point.first_job;
        self.meta.restored = Some(point);
    }

    pub(crate) fn skip_namespace_accounts(&mut self, count: u32) {
        self.meta.namespace_accounts += count;
    }

    pub(crate) fn new_node_id(&mut self) -> NodeId {
        let id = self.meta.next_node;
        self.meta.next_node = id.next();
        id
    }

    pub(crate) fn new_member_id(&mut self) -> MemberId {
        let id = self.meta.last_member.next();
        self.meta.last_member = id;
        id
    }

    /// Ensures that a member's existing id is never allocated again.
    pub(crate) fn reserve_member_id(&mut self, id: MemberId) {
        self.meta.last_member = self.meta.last_member.max(id);
    }

    /// Gives a namespace an id that no other has ever had, unless it has one.
    pub(crate) fn reserve_namespace_account(&mut self, namespace: &Namespace) {
        let id = NAMESPACE_IDS.start + self.meta.namespace_accounts;
        if self.namespace_accounts.get(namespace.to_string()).is_none()
            && NAMESPACE_IDS.contains(&id)
        {
            self.meta.namespace_accounts += 1;
            self.namespace_accounts.set(namespace.to_string(), Some(NamespaceAccount { id }));
        }
    }

    pub(crate) fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.get(id)
    }

    pub(crate) fn set_member(&mut self, id: MemberId, member: Option<Member>) {
        self.members.set(id, member);
    }

    pub(crate) fn object(&self, key: &ObjectKey) -> Option<&Object> {
        self.objects.get(key.clone())
    }

    /// Refuses to create something in a namespace that is being deleted.
    pub(crate) fn check_namespace_active(&self, namespace: &str) -> Result<(), Reason> {
        let resource = "namespaces".into();
        let name = namespace.to_owned();
        let key = ObjectKey { resource, namespace: String::new(), name };
        if self.object(&key).is_some_and(|namespace| namespace.deleting.is_some()) {
            Err(Reason::NamespaceTerminating { namespace: namespace.to_owned() })
        } else {
            Ok(())
        }
    }

    /// Refuses additional usage that would exceed a quota of the namespace.
    pub(crate) fn check_quotas(&self, namespace: &Namespace, new: &Usage) -> Result<(), Reason> {
        let is_namespace_quota = |key: &ObjectKey| {
            key.resource == "resourcequotas" && key.namespace == namespace.as_str()
        };
        let unchanged = self.base.quotas(namespace.as_str());
        let unchanged = unchanged.filter(|(key, _)| !self.objects.changed.contains_key(key));
        let changed = self.objects.changed.iter().filter(|(key, _)| is_namespace_quota(key));
        let changed =
            changed.filter_map(|(key, object)| Some((key, object.as_ref()?.quota.as_ref()?)));
        let quotas = unchanged.chain(changed).filter(|(_, quota)| quota.class_rules.is_empty());
        let mut quotas = quotas.peekable();
        if quotas.peek().is_none() {
            return Ok(());
        }
        let mut used = self.base.usage(namespace).cloned().unwrap_or_default();
        let in_namespace = |job: &&Job| job.key.namespace == *namespace;
        let changed = self.jobs.changed.keys().chain(self.statuses.changed.keys());
        for id in changed.collect::<BTreeSet<_>>() {
            if let Some((job, status)) =
                self.base.job(*id).filter(in_namespace).zip(self.base.status(*id))
            {
                used.discount(job, status);
            }
            if let Some((job, status)) = self.job(*id).filter(in_namespace).zip(self.status(*id)) {
                used.count(job, status);
            }
        }
        quotas.try_for_each(|(key, quota)| quota.check(&key.name, &used, new))
    }

    /// Writes an object, or deletes it with its events, metrics and routes.
    pub(crate) fn set_object(&mut self, key: ObjectKey, object: Option<Object>) {
        if object.is_none() {
            self.set_routing(key.clone(), None);
            self.set_scales(key.clone(), None);
            if key.resource == "namespaces" {
                self.namespace_accounts.set(key.name.clone(), None);
                data::forget_namespace(self, &key.name);
            }
            if let Some(uid) = self.objects.get(key.clone()).map(|old| old.uid.clone()) {
                self.remove_metrics(uid);
            }
            self.remove_object_events(&key);
        }
        let dependable = Dependency::can_refer_to(&key.resource).then(|| key.clone());
        self.objects.set(key, object);
        if let Some(key) = dependable {
            crate::dependencies::objects::notify_dependents(self, &key);
        }
    }

    pub(crate) fn remove_object_events(&mut self, key: &ObjectKey) {
        let range = (key.clone(), EventId(0))..=(key.clone(), EventId(u64::MAX));
        let stored = self.object_events.base.range(range.clone()).map(|(key, _)| key.clone());
        let drafted = self.object_events.changed.range(range).map(|(key, _)| key.clone());
        let events: Vec<_> = stored.chain(drafted).collect();
        for event in events {
            self.object_events.set(event, None);
        }
    }

    /// Adds an event to an object, or increments the count of the last event if it is identical.
    /// Drops the oldest event at the limit.
    pub(crate) fn object_event(&mut self, key: &ObjectKey, uid: &Uid, notice: &Notice) {
        let Notice { severity, reason, message } = notice.clone();
        let range = (key.clone(), EventId(0))..=(key.clone(), EventId(u64::MAX));
        let stored = self.object_events.base.range(range.clone());
        let drafted = self.object_events.changed.range(range);
        let drafted = drafted.filter_map(|(key, event)| Some((key, event.as_ref()?)));
        let events: BTreeMap<_, _> = stored.chain(drafted).collect();
        let oldest = events.keys().next().map(|key| (*key).clone());
        let is_full = events.len() >= self.policy.events_per_job;
        let last = events.into_iter().next_back();
        let repeated = last.filter(|(_, last)| {
            (last.severity, &last.reason, &last.message) == (severity, &reason, &message)
        });

        if let Some((id, last)) = repeated {
            let updated = ObjectEvent { last: self.now, count: last.count + 1, ..last.clone() };
            let id = id.clone();
            self.object_events.set(id, Some(updated));
            return;
        }

        if let Some(oldest) = oldest
            && is_full
        {
            self.object_events.set(oldest, None);
        }

        let id = self.meta.next_event;
        self.meta.next_event = id.next();
        let uid = uid.clone();
        let first = self.now;
        let last = self.now;
        let event = ObjectEvent { uid, severity, reason, message, first, last, count: 1 };
        self.object_events.set((key.clone(), id), Some(event));
    }

    /// Whether every member can read what the feature writes.
    #[allow(dead_code, reason = "a release may have no feature that needs it")]
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        self.meta.level.supports(feature)
    }

    /// Refuses the command unless every member can read what the feature writes.
    #[allow(dead_code, reason = "a release may have no feature that needs it")]
    pub(crate) fn require(&self, feature: Feature) -> Result<(), Reason> {
        if self.supports(feature) { Ok(()) } else { Err(feature.refusal()) }
    }

    /// Raises the feature level to the highest one that all members support.
    pub(crate) fn raise_level(&mut self) {
        let levels = self.members.values().map(|member| Level::of_version(&member.version));
        self.raise_level_to(levels.min().unwrap_or_default());
    }

    pub(crate) fn raise_level_to(&mut self, level: Level) {
        self.meta.level = self.meta.level.max(level);
    }

    /// Refuses a member whose version cannot read the stored data.
    pub(crate) fn check_member_version(&self, version: &str) -> Result<(), Reason> {
        self.meta.level.admit_member(version)
    }

    pub(crate) fn encryption(&self) -> Option<&Encryption> {
        self.encryption.get(())
    }

    pub(crate) fn set_encryption(&mut self, encryption: Encryption) {
        self.encryption.set((), Some(encryption));
    }

    pub(crate) fn set_contents(&mut self, job: JobId, contents: Option<Contents>) {
        self.contents.set(job, contents);
    }

    pub(crate) fn metrics(&self, key: &Uid) -> Option<&Vec<Metric>> {
        self.metrics.get(key.clone())
    }

    pub(crate) fn set_metrics(&mut self, key: Uid, metrics: Vec<Metric>) {
        self.metrics.set(key, Some(metrics));
    }

    pub(crate) fn remove_metrics(&mut self, owner: Uid) {
        self.metrics.set(metrics::earlier_key(&owner), None);
        self.metrics.set(owner, None);
    }

    pub(crate) fn curves(&self, job: JobId) -> Option<&JobCurves> {
        self.curves.get(job)
    }

    pub(crate) fn set_curves(&mut self, job: JobId, curves: Option<JobCurves>) {
        self.curves.set(job, curves);
    }

    pub(crate) fn set_outputs(&mut self, job: JobId, outputs: Option<StepOutputs>) {
        self.outputs.set(job, outputs);
    }

    pub(crate) fn training(&self, job: JobId) -> Option<&Training> {
        self.trainings.get(job)
    }

    pub(crate) fn set_training(&mut self, job: JobId, training: Option<Training>) {
        self.trainings.set(job, training);
    }

    pub(crate) fn timeline(&self, job: JobId) -> Option<&Timeline> {
        self.timelines.get(job)
    }

    pub(crate) fn set_timeline(&mut self, job: JobId, timeline: Option<Timeline>) {
        self.timelines.set(job, timeline);
    }

    pub(crate) fn set_quorum(&mut self, lighthouse: String, quorum: Quorum) {
        self.quorums.set(lighthouse, Some(quorum));
    }

    pub(crate) fn set_routing(&mut self, object: ObjectKey, routing: Option<Routing>) {
        self.routings.set(object, routing);
    }

    pub(crate) fn set_scales(&mut self, object: ObjectKey, scales: Option<Scales>) {
        self.scales.set(object, scales);
    }

    pub(crate) fn set_data(&mut self, key: DataKey, record: Option<DataRecord>) {
        self.data.set(key, record);
    }

    pub(crate) fn set_storage(&mut self, node: NodeId, storage: Option<NodeStorage>) {
        self.storages.set(node, storage);
    }

    pub(crate) fn revoke(&mut self, subject: String, revocation: Revocation) {
        self.revocations.set(subject, Some(revocation));
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.get(id)
    }

    pub(crate) fn set_node(&mut self, id: NodeId, node: Option<Node>) {
        self.nodes.set(id, node);
    }

    /// Whether any node is tainted.
    pub(crate) fn any_taint(&self) -> bool {
        let drafted = self.nodes.changed.values().flatten();
        let stored = self.nodes.base.iter().map(|(_, node)| node);
        drafted.chain(stored).any(|node| !node.taints.is_empty())
    }

    /// Returns the id of a job, including jobs created in this draft.
    pub(crate) fn job_id(&self, key: &JobKey) -> Option<JobId> {
        let drafted = self.jobs.changed.values().flatten().find(|job| job.key == *key);
        drafted.map(|job| job.id).or_else(|| self.base.job_id(key))
    }

    /// Returns the jobs that this draft has written or deleted.
    pub(crate) fn changed_jobs(&self) -> impl Iterator<Item = JobId> {
        self.jobs.changed.keys().copied()
    }

    /// Returns the jobs that this draft has created.
    pub(crate) fn created_jobs(&self) -> impl Iterator<Item = JobId> {
        (self.base.meta().next_job.0..self.meta.next_job.0).map(JobId)
    }

    pub(crate) fn job(&self, id: JobId) -> Option<&Job> {
        self.jobs.get_over(&self.base.tables_of(id).jobs, id)
    }

    /// Returns a job that must exist.
    pub(crate) fn expect_job(&self, id: JobId) -> &Job {
        self.job(id).expect("every gang, status and timer belongs to a job that exists")
    }

    pub(crate) fn set_job(&mut self, id: JobId, job: Option<Job>) {
        self.jobs.set(id, job);
    }

    fn status(&self, id: JobId) -> Option<&JobStatus> {
        self.statuses.get_over(&self.base.tables_of(id).statuses, id)
    }

    /// Returns the status of a job that must exist.
    pub(crate) fn expect_status(&self, id: JobId) -> &JobStatus {
        self.status(id).expect("every job has a status from its creation to its end")
    }

    pub(crate) fn set_status(&mut self, id: JobId, status: Option<JobStatus>) {
        self.statuses.set(id, status);
    }

    /// Returns the gang of a job that must exist.
    pub(crate) fn expect_gang(&self, id: JobId) -> &Gang {
        self.gang(id).expect("every job has a gang from its creation to its end")
    }

    pub(crate) fn gang(&self, id: JobId) -> Option<&Gang> {
        self.gangs.get_over(&self.base.tables_of(id).gangs, id)
    }

    pub(crate) fn set_gang(&mut self, id: JobId, gang: Option<Gang>) {
        self.gangs.set(id, gang);
    }

    pub(crate) fn replica(&self, id: ReplicaId) -> Option<&Replica> {
        self.replicas.get_over(&self.base.tables_of(id.job).replicas, id)
    }

    pub(crate) fn set_replica(&mut self, id: ReplicaId, replica: Option<Replica>) {
        if replica.as_ref().is_some_and(|new| new.phase == ReplicaPhase::Assigned) {
            metrics::on_assigned(self, id);
        }
        self.replicas.set(id, replica);
    }

    /// Returns the replicas of a job that this draft has written or deleted.
    pub(crate) fn changed_replicas(&self, job: JobId) -> impl Iterator<Item = ReplicaId> {
        let id = |rank| ReplicaId { job, rank: Rank(rank) };
        self.replicas.changed.range(id(0)..=id(u32::MAX)).map(|(id, _)| *id)
    }

    /// The ids of all replicas that a job has, in the order of ranks.
    pub(crate) fn replica_ids(&self, job: JobId) -> Vec<ReplicaId> {
        let size = self.expect_job(job).gang.size();
        (0..size)
            .map(|rank| ReplicaId { job, rank: Rank(rank) })
            .filter(|id| self.replica(*id).is_some())
            .collect()
    }

    pub(crate) fn set_timer(&mut self, job: JobId, kind: TimerKind, at: Timestamp) {
        self.timers.set(TimerKey { job, kind }, Some(Timer { at }));
    }

    pub(crate) fn cancel_timer(&mut self, job: JobId, kind: TimerKind) {
        self.timers.set(TimerKey { job, kind }, None);
    }

    pub(crate) fn timer(&self, key: TimerKey) -> Option<Timer> {
        self.timers.get(key).copied()
    }

    pub(crate) fn request(&self, id: RequestId) -> Option<&RequestRecord> {
        self.requests.get(id)
    }

    /// Records a request's outcome for deduplication, and prunes a few expired records.
    pub(crate) fn record_request(
        &mut self,
        id: RequestId,
        jobs: Vec<JobId>,
        member: Option<MemberId>,
    ) {
        let now = self.now;
        self.requests.set(id, Some(RequestRecord { at: now, jobs, member }));
        let retention = self.policy.request_retention;
        let old = self.base.indexes().request_times.iter();
        for (_, id) in old.take_while(|(at, _)| now.since(*at) > retention).take(8) {
            self.requests.set(*id, None);
        }
    }

    /// Adds an event to a job, or increments the count of the job's last event if it is identical.
    pub(crate) fn event(
        &mut self,
        job: JobId,
        severity: Severity,
        reason: EventReason,
        message: String,
    ) {
        self.rank_event(job, None, severity, reason, message);
    }

    /// Like [`Self::event`], and also stores the rank that reported the event.
    pub(crate) fn rank_event(
        &mut self,
        job: JobId,
        rank: Option<Rank>,
        severity: Severity,
        reason: EventReason,
        message: String,
    ) {
        let now = self.now;
        let last = self.newest_events(job).first().copied();
        if let Some(last) = last
            && (last.severity, &last.reason, &last.message) == (severity, &reason, &message)
        {
            return self.repeat_event(last.clone());
        }
        let id = self.meta.next_event;
        self.meta.next_event = id.next();
        let event =
            Event { id, job, rank, severity, reason, message, first: now, last: now, count: 1 };
        self.events.set((job, id), Some(event));
        self.drop_old_events(job);
    }

    /// Increments an event's count.
    pub(crate) fn repeat_event(&mut self, event: Event) {
        let repeated = Event { last: self.now, count: event.count + 1, ..event };
        self.events.set((repeated.job, repeated.id), Some(repeated));
    }

    /// The events of a job, the newest first.
    pub(crate) fn newest_events(&self, job: JobId) -> Vec<&Event> {
        let range = (job, EventId(0))..=(job, EventId(u64::MAX));
        let base = &self.base.tables_of(job).events;
        let stored = base.range(range.clone()).map(|(key, _)| key);
        let keys: BTreeSet<_> =
            stored.chain(self.events.changed.range(range).map(|(key, _)| key)).collect();
        keys.into_iter().rev().filter_map(|key| self.events.get_over(base, *key)).collect()
    }

    /// Enforces the limit of events per job, even if a single decision creates many, as when ten
    /// thousand ranks fail at once.
    fn drop_old_events(&mut self, job: JobId) {
        let range = (job, EventId(0))..=(job, EventId(u64::MAX));
        let is_gone = |key: &(JobId, EventId)| matches!(self.events.changed.get(key), Some(None));
        let state = self.base;
        let base = &state.tables_of(job).events;
        let stored = base.range(range.clone()).map(|(key, _)| *key);
        let mut keys: Vec<_> = stored.filter(|key| !is_gone(key)).collect();
        let drafted = self.events.changed.range(range).filter(|(_, event)| event.is_some());
        keys.extend(drafted.map(|(key, _)| *key).filter(|key| base.get(key).is_none()));
        let surplus = keys.len().saturating_sub(self.policy.events_per_job);
        for key in keys.into_iter().take(surplus) {
            if base.get(&key).is_some() {
                self.events.set(key, None);
            } else {
                self.events.changed.remove(&key);
            }
        }
    }

    /// Deletes a job and everything that belongs to it.
    pub(crate) fn purge(&mut self, job: JobId) {
        for id in self.replica_ids(job) {
            self.set_replica(id, None);
        }
        for kind in [
            TimerKind::Deadline,
            TimerKind::TimeToLive,
            TimerKind::Backoff,
            TimerKind::Drain,
            TimerKind::Evict,
            TimerKind::Training,
            TimerKind::Resize,
            TimerKind::Array,
        ] {
            self.cancel_timer(job, kind);
        }

        let range = (job, EventId(0))..=(job, EventId(u64::MAX));
        let stored: Vec<_> = self.base.events_of(job).map(|event| (job, event.id)).collect();
        let drafted: Vec<_> = self.events.changed.range(range).map(|(key, _)| *key).collect();
        for key in stored.into_iter().chain(drafted) {
            self.events.set(key, None);
        }

        self.set_contents(job, None);
        self.set_outputs(job, None);
        self.set_training(job, None);
        self.set_timeline(job, None);
        self.set_curves(job, None);
        self.remove_provenance(job);
        self.set_gang(job, None);
        self.set_status(job, None);
        if let Some(job) = self.base.job(job)
            && self.base.metrics_owner(job) == job.uid
        {
            self.remove_metrics(job.uid.clone());
        }

        self.retire_run_number(job);
        self.set_job(job, None);
        for (lighthouse, quorum) in self.quorums.base.iter() {
            if quorum.groups.values().all(|host| self.job(host.id.job).is_none()) {
                self.quorums.set(lighthouse.clone(), None);
            }
        }
    }
}
