//! Starts runs of a pipeline again and again.
//!
//! The uid of a run follows from the time for which it was planned: none starts twice, whoever leads.

use muster_kinds::pipeline::{
    RECURRING, RUNS, RecurringSpec, RecurringStatus, RunSpec, VersionReference, state,
};
use muster_kinds::{rfc3339, timestamp};
use muster_model::{ObjectKey, Timestamp, Uid};
use muster_pipelines::{Attempt, Macros, Pipeline, Problems, Schedule, StepId};
use muster_state::{Owned, PutObject, PutOwned, Step};
use serde_json::{Value, json};

use crate::controller::{Controller, Outcome, View};
use crate::runs::API_VERSION;
use crate::versions::pipeline_version;

/// At most so many runs of one are on their way.
const MOST: i64 = 10;

/// See the module.
#[derive(Debug, Clone, Copy)]
pub struct Recurring;

impl Controller for Recurring {
    fn resource(&self) -> &'static str {
        RECURRING
    }

    fn reconcile(&self, view: &View<'_>) -> Outcome {
        let Some(spec) = view.spec::<RecurringSpec>() else { return Outcome::finished() };
        let schedule = spec.schedule();
        let (Ok(schedule), false, None) = (schedule, spec.disabled, view.object.deleting) else {
            return Outcome::finished();
        };
        let times = Times::of(&spec, &schedule, view.object.created);
        let mut status = RecurringStatus::read(view.object.status.as_deref());
        let before = status.clone();
        let now = seconds(view.now);
        let mut put = Vec::new();
        let room = spec.max_concurrency.clamp(1, MOST) - active(view);
        let mut next = times.next(&status, now);
        while let Some(at) = next.filter(|at| *at <= now && (put.len() as i64) < room) {
            status.last_scheduled = written(at);
            match run(view, &spec, status.runs + 1, at) {
                Ok(run) => {
                    status.runs += 1;
                    status.error.clear();
                    put.push(run);
                }
                // All others that were missed would fail, too.
                Err(error) => {
                    status.last_scheduled = written(schedule.latest(at, now));
                    status.error = error.to_string();
                }
            }
            next = times.next(&status, now);
        }
        if let Some(why) = view.refused {
            let why = format!("it waits: {why}");
            if why != before.error {
                status = RecurringStatus { error: why, ..before.clone() };
                put.clear();
            }
        }
        let text = serde_json::to_string(&status).ok().filter(|_| status != before);
        let wake = next.filter(|at| *at > now).and_then(|at| u64::try_from(at).ok());
        Outcome {
            step: Step { put, status: text, ..Step::default() },
            wake: wake.map(|at| Timestamp(at * 1000)),
            ..Outcome::default()
        }
    }
}

/// When it runs.
struct Times<'t> {
    schedule: &'t Schedule,
    /// The first time is after this.
    from: i64,
    /// The last one is not after that.
    until: Option<i64>,
    /// Only the last one of those that were missed counts.
    only_latest: bool,
}

impl<'t> Times<'t> {
    fn of(spec: &RecurringSpec, schedule: &'t Schedule, created: Timestamp) -> Self {
        Self {
            schedule,
            from: read(&spec.start_time).unwrap_or_else(|| seconds(created)),
            until: read(&spec.end_time),
            only_latest: spec.no_catchup,
        }
    }

    fn next(&self, status: &RecurringStatus, now: i64) -> Option<i64> {
        let after = read(&status.last_scheduled).unwrap_or(self.from);
        let next = self.schedule.next(after)?;
        let next = match self.only_latest && next < now {
            true => self.schedule.latest(next, self.until.map_or(now, |until| now.min(until))),
            false => next,
        };
        Some(next).filter(|next| self.until.is_none_or(|until| *next <= until))
    }
}

fn read(time: &str) -> Option<i64> {
    timestamp(time).map(seconds)
}

fn seconds(at: Timestamp) -> i64 {
    i64::try_from(at.0 / 1000).unwrap_or(i64::MAX)
}

fn written(at: i64) -> String {
    rfc3339(Timestamp(u64::try_from(at).unwrap_or_default() * 1000))
}

/// How many of its runs are on their way.
fn active(view: &View<'_>) -> i64 {
    let owned = view.owned.into_iter().flat_map(muster_state::Possessions::iter);
    let is_active = |thing: &Owned| match thing {
        Owned::Object(key) => {
            let run = view.state.tables().objects.get(key);
            run.is_some_and(|run| key.resource == RUNS && !state::is_final(&run.phase))
        }
        Owned::Job(_) => false,
    };
    owned.filter(is_active).count() as i64
}

/// Why a scheduled run cannot be created.
#[derive(Debug, thiserror::Error)]
enum RunError {
    #[error("the pipeline version that it refers to no longer exists")]
    MissingVersion,
    #[error(transparent)]
    Invalid(#[from] Problems),
}

/// The run for a time, or why there can be none.
fn run(
    view: &View<'_>,
    recurring: &RecurringSpec,
    number: u64,
    at: i64,
) -> Result<PutOwned, RunError> {
    let mut spec = recurring.run.clone();
    if spec.pipeline_spec.is_null() {
        let reference = spec.pipeline_version.unwrap_or_default();
        let version = pipeline_version(view.state, &reference);
        let version = version.ok_or(RunError::MissingVersion)?;
        spec.pipeline_version =
            Some(VersionReference { pipeline_version_id: version.id.0, ..reference });
        spec.pipeline_spec = version.spec.pipeline_spec;
        spec.platform_spec = version.spec.platform_spec;
    }
    let uid = StepId::new(&view.object.uid.0, &at.to_string(), Attempt::default()).0;
    let macros = Macros { scheduled: at, now: seconds(view.now), run: &uid, index: number };
    for value in spec.parameters.values_mut() {
        if let Value::String(text) = value {
            *text = macros.apply(text);
        }
    }
    let pipeline = Pipeline::read(&spec.pipeline_spec)?;
    pipeline.parameters(&spec.parameters)?;
    let called = if spec.display_name.is_empty() { &view.key.name } else { &spec.display_name };
    let spec = RunSpec {
        display_name: macros.apply(&format!("{called} [[ScheduledTime.2006-01-02 15-04-05]]")),
        recurring_run: view.object.uid.0.clone(),
        scheduled_time: written(at),
        ..spec
    };
    let name: String = view.key.name.chars().take(40).collect();
    let key = ObjectKey {
        resource: RUNS.into(),
        namespace: view.key.namespace.clone(),
        name: format!("{}-{}", name.trim_end_matches(['-', '.']), &uid[..8]),
    };
    let manifest = json!({
        "apiVersion": API_VERSION,
        "kind": "PipelineRun",
        "metadata": {
            "name": key.name,
            "namespace": key.namespace,
            "ownerReferences": view.owner_references(API_VERSION, "RecurringRun"),
        },
        "spec": spec,
    });
    let object = PutObject {
        based_on: view.state.tables().objects.version(&key),
        uid: Uid(uid),
        json: manifest.to_string(),
        held: false,
        quota: None,
        key,
    };
    Ok(PutOwned { object, status: None })
}
