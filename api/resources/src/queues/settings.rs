//! SchedulerConfig (`muster.dev/v1`): the scheduler's settings for the whole cluster.

use muster_apimachinery::ResourceInfo;
use muster_model::annotations::{ValueType, duration};
use muster_model::queues::{Limits, LongJobs, SchedulerConfig};
use muster_model::{Millis, ResourceName};

use super::{limits, member};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::resource::{Access, Definition, Properties};
use crate::schema::Type::{Flag, Int32, Object as Obj, Quantity, Text};
use crate::schema::{Object, used};

/// The name of the only object.
const NAME: &str = "default";

static SPEC: Object = Object {
    name: "SchedulerConfigSpec",
    fields: &[
        used("defaultRunTime", Text),
        used("maxRunTime", Text),
        used("minRunTime", Text),
        used("maxGPUsPerUser", Int32),
        used("maxRunningJobsPerUser", Int32),
        used("maxWaitingJobsPerUser", Int32),
        used("longJobs", Obj(&LONG_JOBS)),
        used("keepPerFreeGPU", Obj(&HEADROOM)),
        used("requireQueue", Flag),
    ],
};

static LONG_JOBS: Object =
    Object { name: "LongJobs", fields: &[used("longerThan", Text), used("maxGPUs", Int32)] };

static HEADROOM: Object =
    Object { name: "GPUHeadroom", fields: &[used("cpu", Quantity), used("memory", Quantity)] };

pub(crate) struct Settings;

impl Definition for Settings {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "muster.dev",
                kind: "SchedulerConfig",
                plural: "schedulerconfigs",
                singular: "schedulerconfig",
                ..ResourceInfo::CLUSTER
            },
            access: Access::Limiting,
            spec: Some(&SPEC),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, settings: &JsonCursor<'_>, findings: &mut Findings) {
        let name = settings.field("metadata").field("name");
        if name.text() != Some(NAME) {
            let advice = format!("a cluster has one SchedulerConfig, which is named {NAME}");
            findings.invalid(name.path(), name.text(), advice);
        }
        read(settings, &mut SchedulerConfig::default(), findings);
    }
}

/// Sets the fields of `config` that this object defines.
pub(super) fn read(
    settings: &JsonCursor<'_>,
    config: &mut SchedulerConfig,
    findings: &mut Findings,
) {
    let spec = settings.field("spec");
    let default_run_time = spec.field("defaultRunTime");
    config.limits = Limits {
        default_run_time: time(&default_run_time, findings),
        max_run_time: time(&spec.field("maxRunTime"), findings),
        gpus_per_user: count(&spec.field("maxGPUsPerUser"), findings),
        running_jobs_per_user: count(&spec.field("maxRunningJobsPerUser"), findings),
        waiting_jobs_per_user: count(&spec.field("maxWaitingJobsPerUser"), findings),
    };
    limits::check_default(&config.limits, &default_run_time, findings);
    let min_run_time = spec.field("minRunTime");
    config.min_run_time = match min_run_time.text() {
        Some("0" | "0s") => Some(Millis(0)),
        _ => time(&min_run_time, findings),
    };
    let kept = |resource: ResourceName| {
        let field = spec.field("keepPerFreeGPU").field(&resource.0);
        member::amount(&field, &resource, findings).map(|amount| (resource, amount))
    };
    config.gpu_headroom =
        [ResourceName::cpu(), ResourceName::memory()].into_iter().filter_map(kept).collect();
    config.requires_queue = spec.field("requireQueue").flag();
    config.long_jobs = long_jobs(&spec.field("longJobs"), findings);
}

fn long_jobs(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<LongJobs> {
    let threshold = field.field("longerThan");
    let limit = field.field("maxGPUs");
    match (threshold.text(), limit.int()) {
        (Some(_), None) => findings.required(limit.path(), "set how many GPUs long jobs may hold"),
        (None, Some(_)) => findings.required(threshold.path(), "set a run time, such as 1d"),
        _ => {}
    }

    let longer_than = time(&threshold, findings);
    let max_gpus = count(&limit, findings);
    Some(LongJobs { longer_than: longer_than?, max_gpus: max_gpus? })
}

fn time(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<Millis> {
    let text = field.text()?;
    let time = duration(text);
    if time.is_none() {
        findings.invalid(field.path(), text, format!("use {}", ValueType::Duration));
    }
    time
}

fn count(field: &JsonCursor<'_>, findings: &mut Findings) -> Option<u32> {
    let given = field.int()?;
    if given < 1 {
        findings.invalid(field.path(), given, "must be at least 1; omit it for no limit");
    }
    u32::try_from(given).ok()
}
