//! The controller of recurring runs, which starts runs of a pipeline on a schedule.
//!
//! The uid of a run is derived from its scheduled time, so no run starts twice, even when the
//! leader changes.

mod departure;

use std::sync::Arc;

use muster_kinds::pipelines::{
    RECURRING, RUNS, RecurringSpec, RecurringStatus, RunSpec, RunState, VersionReference,
};
use muster_kinds::{rfc3339, timestamp};
use muster_model::{Timestamp, Uid, UnreadableManifest};
use muster_pipelines::{Attempt, Macros, Pipeline, Problems, Schedule, StepId};
use muster_state::{Object, Owned, PutObject, PutOwned, Step};
use serde_json::json;

pub use self::departure::{TeamRoles, departed_owner};
use crate::controller::{Controller, Outcome, Reconciled, View, object_key};
use crate::runs::API_VERSION;
use crate::versions::pipeline_version;

/// The upper bound of `maxConcurrency`.
const MAX_CONCURRENCY: i64 = 10;

/// The controller of recurring runs.
#[derive(Debug, Clone, Default)]
pub struct Recurring {
    roles: Option<Arc<dyn TeamRoles>>,
}

impl Recurring {
    /// Creates a controller that also suspends the recurring runs of people who leave a team.
    pub fn with_roles(roles: Arc<dyn TeamRoles>) -> Self {
        Self { roles: Some(roles) }
    }
}

impl Controller for Recurring {
    fn resource(&self) -> &'static str {
        RECURRING
    }

    fn dependencies(&self) -> &'static [&'static str] {
        &["rolebindings.rbac.authorization.k8s.io", "clusterrolebindings.rbac.authorization.k8s.io"]
    }

    fn reconcile(&self, view: &View<'_>) -> Reconciled {
        let spec = view.spec::<RecurringSpec>()?;
        let schedule = spec.schedule();
        let (Ok(schedule), None) = (schedule, view.object.deleting) else {
            return Ok(Outcome::finished());
        };

        let mut status = view.status::<RecurringStatus>()?;

        if !(spec.disabled && status.owner_left)
            && let Some(roles) = &self.roles
            && let Some(owner) = departed_owner(&**roles, view.state, view.key, view.object)
        {
            let step = departure::suspend(view, &owner, status)?;
            return Ok(Outcome { step, ..Outcome::default() });
        }

        let before = status.clone();
        let if_changed = |status: &RecurringStatus| {
            if *status == before { None } else { serde_json::to_string(status).ok() }
        };
        if let Some(roles) = &self.roles {
            departure::record_member(&**roles, view, &mut status);
        }

        if spec.disabled {
            let step = Step { status: if_changed(&status), ..Step::default() };
            return Ok(Outcome { step, ..Outcome::finished() });
        }

        let window = Window::of(&spec, &schedule, view.object.created);
        if std::mem::take(&mut status.owner_left) {
            status.error.clear();
        }
        let now = seconds(view.now);
        let mut put = Vec::new();
        let free_slots = spec.max_concurrency.clamp(1, MAX_CONCURRENCY) - count_active_runs(view);

        let mut next = window.next(&status, now);
        while let Some(at) = next.filter(|at| *at <= now && (put.len() as i64) < free_slots) {
            status.last_scheduled = format_time(at);
            match build_run(view, &spec, status.runs + 1, at) {
                Ok(run) => {
                    status.runs += 1;
                    status.error.clear();
                    put.push(run);
                }
                // The other missed runs would fail too, so they are skipped.
                Err(error) => {
                    status.last_scheduled = format_time(schedule.latest(at, now));
                    status.error = error.to_string();
                }
            }
            next = window.next(&status, now);
        }

        if let Some(reason) = view.refused {
            let reason = format!("the next run cannot start yet: {reason}");
            if reason != before.error {
                status = RecurringStatus {
                    error: reason,
                    owner_left: false,
                    member: status.member,
                    ..before.clone()
                };
                put.clear();
            }
        }

        let wake = next.filter(|at| *at > now).and_then(|at| u64::try_from(at).ok());
        Ok(Outcome {
            step: Step { put, status: if_changed(&status), ..Step::default() },
            wake: wake.map(|at| Timestamp(at * 1000)),
            ..Outcome::default()
        })
    }
}

/// A schedule with its start and end.
struct Window<'t> {
    schedule: &'t Schedule,
    /// The exclusive lower bound of the scheduled times.
    from: i64,
    /// The inclusive upper bound of the scheduled times.
    until: Option<i64>,
    /// Whether only the latest of several missed times gets a run.
    only_latest: bool,
}

impl<'t> Window<'t> {
    fn of(spec: &RecurringSpec, schedule: &'t Schedule, created: Timestamp) -> Self {
        Self {
            schedule,
            from: parse_time(&spec.start_time).unwrap_or_else(|| seconds(created)),
            until: parse_time(&spec.end_time),
            only_latest: spec.no_catchup,
        }
    }

    fn next(&self, status: &RecurringStatus, now: i64) -> Option<i64> {
        let after = parse_time(&status.last_scheduled).unwrap_or(self.from);
        let next = self.schedule.next(after)?;
        let next = if self.only_latest && next < now {
            self.schedule.latest(next, self.until.map_or(now, |until| now.min(until)))
        } else {
            next
        };
        Some(next).filter(|next| self.until.is_none_or(|until| *next <= until))
    }
}

fn parse_time(time: &str) -> Option<i64> {
    timestamp(time).map(seconds)
}

fn seconds(at: Timestamp) -> i64 {
    i64::try_from(at.0 / 1000).unwrap_or(i64::MAX)
}

fn format_time(at: i64) -> String {
    rfc3339(Timestamp(u64::try_from(at).unwrap_or_default() * 1000))
}

fn has_ended(run: &Object) -> bool {
    RunState::named(&run.phase).is_some_and(RunState::is_final)
}

/// Returns the number of runs that have not ended.
fn count_active_runs(view: &View<'_>) -> i64 {
    let owned = view.owned.into_iter().flat_map(muster_state::OwnedIndex::iter);
    let is_active = |dependent: &Owned| match dependent {
        Owned::Object(key) => {
            let run = view.state.tables().objects.get(key);
            run.is_some_and(|run| key.resource == RUNS && !has_ended(run))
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
    #[error(transparent)]
    Unreadable(#[from] UnreadableManifest),
    #[error(transparent)]
    Mount(#[from] crate::MountRefusal),
}

/// Builds the run for a scheduled time.
fn build_run(
    view: &View<'_>,
    recurring: &RecurringSpec,
    number: u64,
    at: i64,
) -> Result<PutOwned, RunError> {
    let mut spec = recurring.run.clone();
    if spec.pipeline_spec.is_null() {
        let reference = spec.pipeline_version.unwrap_or_default();
        let version = pipeline_version(view.state, &reference)?;
        let version = version.ok_or(RunError::MissingVersion)?;
        spec.pipeline_version =
            Some(VersionReference { pipeline_version_id: version.id.0, ..reference });
        spec.pipeline_spec = version.spec.pipeline_spec;
        spec.platform_spec = version.spec.platform_spec;
    }

    let uid = StepId::new(&view.object.uid.0, &at.to_string(), Attempt::default()).0;
    let now = seconds(view.now);
    let macros = Macros { scheduled: Some(at), now, run: &uid, index: Some(number) };
    macros.apply_to(&mut spec.parameters);

    let pipeline = Pipeline::read(&spec.pipeline_spec)?;
    pipeline.parameters(&spec.parameters)?;
    let base_name = if spec.display_name.is_empty() { &view.key.name } else { &spec.display_name };
    let spec = RunSpec {
        display_name: macros.apply(&format!("{base_name} [[ScheduledTime.2006-01-02 15-04-05]]")),
        recurring_run: view.object.uid.0.clone(),
        scheduled_time: format_time(at),
        ..spec
    };

    let name: String = view.key.name.chars().take(40).collect();
    let key = object_key(
        RUNS,
        &view.key.namespace,
        format!("{}-{}", name.trim_end_matches(['-', '.']), &uid[..8]),
    );

    let mut manifest = json!({
        "apiVersion": API_VERSION,
        "kind": "PipelineRun",
        "metadata": {
            "name": key.name,
            "namespace": key.namespace,
            "ownerReferences": view.owner_references(API_VERSION, "RecurringRun"),
        },
        "spec": spec,
    });

    muster_kinds::inherit_scheduling(&view.object.manifest(view.key)?, &mut manifest);
    crate::data_sets::pin(view.state, RUNS, &key.namespace, &mut manifest)?;

    let object = PutObject {
        based_on: view.state.tables().objects.version(&key),
        ..PutObject::new(key, Uid(uid), manifest.to_string())
    };

    Ok(PutOwned { object, status: None })
}
