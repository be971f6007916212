//! Converts the records of earlier releases. No other module knows their forms.
//!
//! A new leader commits the conversions before it decides or reads anything else, so all members
//! get the same records. Code that opens a state without a leader, such as a backup, calls
//! [`State::migrate`].
//!
//! A leader of the previous release still writes some of the old forms. Each leader therefore looks
//! for them until the level is [`Level::CURRENT`], and writes only what that release can read.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::curves::{Axis, Curve, Point, Source, widen};
use muster_model::{
    CredentialKind, JobId, JobPhase, MODEL_SERVER_IMAGE, MetricsSource, PersonName, StepOutputs,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::change::Changes;
use crate::command::{Accepted, Body, Command};
use crate::decide::delete_all;
use crate::draft::Draft;
use crate::level::Level;
use crate::lifecycle;
use crate::owners::Owned;
use crate::people::Holder;
use crate::people::commands::new_record;
use crate::policy::Policy;
use crate::record::{JobStatus, Object, Token};
use crate::run_time::RunTime;
use crate::state::State;

/// How many records of one kind a decision converts, so that its changes fit into an entry.
const MAX_RECORDS: usize = 100;

const SERVICES: &str = "inferenceservices.serving.kserve.io";

impl State {
    /// Whether [`Body::Migrate`] would change anything.
    pub fn needs_migration(&self) -> bool {
        !self.next_conversions().is_empty()
    }

    /// Converts all old records. This is only for a state that no other member shares.
    pub fn migrate(&mut self) {
        loop {
            let changes = self.next_conversions();
            if changes.is_empty() {
                return;
            }
            self.apply(self.applied(), &changes);
        }
    }

    fn next_conversions(&self) -> Changes {
        let command = Command { request: None, at: self.meta().now, body: Body::Migrate };
        crate::decide(self, &Policy::default(), &command).changes
    }
}

pub(crate) fn decide(draft: &mut Draft<'_>) -> Accepted {
    if draft.base.meta().level < Level::CURRENT {
        draft.raise_level_to(Level::PREVIOUS);
        open_ledger(draft);
        reserve_accounts(draft);
        start_run_times(draft);
        move_outputs(draft);
        add_people(draft);
        move_curves(draft);
        update_services(draft);
    }
    Accepted::Done
}

/// Version 0.2 has no usage ledger. What its jobs hold counts from now on.
fn open_ledger(draft: &mut Draft<'_>) {
    if draft.base.tables().allocations.is_empty() {
        draft.count_holdings_anew();
    }
}

/// Version 0.2 has no accounts for namespaces.
fn reserve_accounts(draft: &mut Draft<'_>) {
    let base = draft.base;
    for (id, _) in base.tables().gangs.iter().filter(|(_, gang)| gang.phase.is_placed()) {
        let namespace = draft.expect_job(*id).key.namespace.clone();
        draft.reserve_namespace_account(&namespace);
    }
}

/// Version 0.2 counts a time limit from the job's start time, even while the job waits. It is not
/// known how long a running job has waited, so it keeps its deadline. A waiting job gets its whole
/// time, as does a suspended one when it is resumed.
fn start_run_times(draft: &mut Draft<'_>) {
    let base = draft.base;
    let old = base.tables().statuses.iter().filter(|(_, status)| {
        status.run_time.is_none() && !status.phase.is_final() && status.phase != JobPhase::Suspended
    });
    for (id, status) in old.take(MAX_RECORDS) {
        let since = if draft.expect_gang(*id).phase.is_placed() { status.started } else { None };
        let run_time = Some(RunTime { since, ..RunTime::default() });
        draft.set_status(*id, Some(JobStatus { run_time, ..status.clone() }));
        lifecycle::run_time::update(draft, *id);
    }
}

/// Version 0.2 stores the outputs of a pipeline's step, and its error, as metrics.
fn move_outputs(draft: &mut Draft<'_>) {
    let base = draft.base;
    let old = base.tables().metrics.iter().filter_map(|(uid, metrics)| {
        let job = base.job(base.job_by_uid(uid)?)?;
        match &job.gang.metrics.as_ref()?.source {
            MetricsSource::Files { error_metric, .. } => Some((job, metrics, error_metric)),
            _ => None,
        }
    });
    for (job, metrics, error_metric) in old.take(MAX_RECORDS) {
        if base.tables().outputs.get(&job.id).is_none() {
            let values = metrics.iter().map(|it| (it.name.clone(), it.latest.value.clone()));
            let mut values: BTreeMap<_, _> = values.collect();
            let error = values.remove(error_metric);
            draft.set_outputs(job.id, Some(StepOutputs { values, error }));
        }
        draft.remove_metrics(job.uid.clone());
    }
}

/// Up to version 0.3, a user is only a token. It keeps its id and its secret.
fn add_people(draft: &mut Draft<'_>) {
    let base = draft.base;
    let tokens = base.tables().tokens.iter().filter(|(_, token)| token.holder.is_none());
    // The names of service accounts are not valid for people.
    let old = tokens
        .filter_map(|(id, token)| Some((id, token, PersonName::new(id.user_token_name()?).ok()?)));
    for (id, token, name) in old.take(MAX_RECORDS) {
        let person = match base.people().named(name.as_str()) {
            Some((person, _)) => person,
            None => {
                let (person, record) = new_record(draft, &name);
                draft.set_person(person, record);
                person
            }
        };
        let holder =
            Holder { person, kind: CredentialKind::Api, parent: None, description: String::new() };
        draft.set_token(id.clone(), Some(Token { holder: Some(holder), ..token.clone() }));
    }
}

/// The curves that version 0.3 stores in a job's timeline, by name. A point is a step and the bits
/// of an `f32`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TimelineCurves(BTreeMap<String, Vec<(u64, u32)>>);

impl TimelineCurves {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn move_curves(draft: &mut Draft<'_>) {
    let base = draft.base;
    let old = base.tables().timelines.iter().filter(|(_, timeline)| !timeline.curves.is_empty());
    for (job, timeline) in old.take(MAX_RECORDS) {
        let mut timeline = timeline.clone();
        let TimelineCurves(curves) = std::mem::take(&mut timeline.curves);
        draft.set_timeline(*job, Some(timeline));
        if draft.curves(*job).is_none() {
            let curves = curves.into_iter().map(|(name, points)| (name, curve_of(&points)));
            draft.set_curves(*job, Some(curves.collect()));
        }
    }
}

fn curve_of(points: &[(u64, u32)]) -> Curve {
    let points = points.iter().map(|(step, bits)| Point::new(*step, widen(f32::from_bits(*bits))));
    Curve { points: points.collect(), ..Curve::empty(Source::Step, Axis::Step) }
}

/// The stored status of an InferenceService.
#[derive(Serialize, Deserialize)]
struct ServiceStatus {
    rollouts: BTreeMap<String, Rollout>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct Rollout {
    revisions: BTreeMap<String, Revision>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct Revision {
    #[serde(rename = "hasCurrentResults", default)]
    is_current: bool,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// Marks the revisions of version 0.3 as current. Their replicas of the built-in server are
/// deleted, because they were told to answer in another form than new replicas will.
fn update_services(draft: &mut Draft<'_>) {
    let base = draft.base;
    let old = base.objects_of(SERVICES).filter_map(|(key, object)| {
        // The controller reports a status that cannot be read.
        let (status, revisions) = mark_revisions(object.status.as_deref()?)?;
        Some((key, object, status, revisions))
    });
    for (key, object, status, revisions) in old.take(MAX_RECORDS) {
        draft.set_object(key.clone(), Some(Object { status: Some(status), ..object.clone() }));
        let is_outdated = |owned: &Owned| match owned {
            Owned::Job(id) => is_built_in_server_of(base, *id, &revisions),
            Owned::Object(_) => false,
        };
        let replicas: Vec<Owned> = base.owned(&object.uid).filter(is_outdated).collect();
        delete_all(draft, &replicas);
    }
}

/// Returns a service's new status and the names of the revisions that have changed, if any has.
fn mark_revisions(status: &str) -> Option<(String, BTreeSet<String>)> {
    let mut status: ServiceStatus = serde_json::from_str(status).ok()?;
    let mut names = BTreeSet::new();
    for (name, revision) in status.rollouts.values_mut().flat_map(|it| &mut it.revisions) {
        if !std::mem::replace(&mut revision.is_current, true) {
            names.insert(name.clone());
        }
    }
    if names.is_empty() { None } else { Some((serde_json::to_string(&status).ok()?, names)) }
}

fn is_built_in_server_of(state: &State, job: JobId, revisions: &BTreeSet<String>) -> bool {
    state.job(job).is_some_and(|job| {
        job.gang.service().is_some_and(|service| revisions.contains(&service.set))
            && job.gang.roles[0].pod.main_container().image.starts_with(MODEL_SERVER_IMAGE)
    })
}
