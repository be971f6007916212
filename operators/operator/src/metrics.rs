//! The operator's Prometheus metrics. The counters of jobs have the names and labels of upstream's.

use std::time::Duration;

use muster_model::ConditionType;
use muster_operator_core::Job;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

use crate::execute::PodRequest;

type Counters = Family<Vec<(&'static str, String)>, Counter>;

pub(crate) struct Metrics {
    registry: Registry,
    created: Counters,
    successful: Counters,
    failed: Counters,
    restarted: Counters,
    deleted: Counters,
    pod_requests: Counters,
    errors: Counter,
    durations: Histogram,
    is_leader: Gauge,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let mut registry = Registry::default();
        let errors = Counter::default();
        let is_leader = Gauge::default();
        let durations = Histogram::new(exponential_buckets(0.001, 4.0, 8));
        registry.register(
            "muster_operator_reconcile_errors",
            "Reconciliations with a failed request",
            errors.clone(),
        );

        registry.register(
            "muster_operator_reconcile_seconds",
            "Duration of reconciliations",
            durations.clone(),
        );

        registry.register(
            "muster_operator_leader",
            "1 while this operator acts",
            is_leader.clone(),
        );

        let mut counters = |name: &str, help: &str| {
            let family = Counters::default();
            registry.register(name, help, family.clone());
            family
        };

        Self {
            created: counters("training_operator_jobs_created", "Jobs that were accepted"),
            successful: counters("training_operator_jobs_successful", "Jobs that succeeded"),
            failed: counters("training_operator_jobs_failed", "Jobs that failed"),
            restarted: counters(
                "training_operator_jobs_restarted",
                "Restarts of gangs after a failure",
            ),
            deleted: counters(
                "training_operator_jobs_deleted",
                "Jobs deleted after their time to live",
            ),
            pod_requests: counters("muster_operator_pod_requests", "Successful requests for pods"),
            errors,
            durations,
            is_leader,
            registry,
        }
    }

    pub(crate) fn set_leader(&self, is_leader: bool) {
        self.is_leader.set(is_leader.into());
    }

    pub(crate) fn count_reconciliation(&self, duration: Duration, is_success: bool) {
        self.durations.observe(duration.as_secs_f64());
        self.errors.inc_by((!is_success).into());
    }

    pub(crate) fn count_transition(&self, job: &Job, condition: ConditionType) {
        match condition {
            ConditionType::Created => count(&self.created, job),
            ConditionType::Succeeded => count(&self.successful, job),
            ConditionType::Failed => count(&self.failed, job),
            ConditionType::Restarting => count(&self.restarted, job),
            ConditionType::Running | ConditionType::Suspended => {}
        }
    }

    pub(crate) fn count_deletion(&self, job: &Job) {
        count(&self.deleted, job);
    }

    pub(crate) fn count_pod_request(&self, request: &PodRequest) {
        let action = match request {
            PodRequest::Create(..) => "create",
            PodRequest::Release(_) => "release",
            PodRequest::Stop(_) => "stop",
            PodRequest::Delete(_) => "delete",
            PodRequest::Force(_) => "force",
        };
        self.pod_requests.get_or_create(&vec![("action", action.to_owned())]).inc();
    }

    /// The metrics in the OpenMetrics text format.
    pub(crate) fn render(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)
            .map(|()| text)
            .unwrap_or_default()
    }
}

fn count(counters: &Counters, job: &Job) {
    let framework = match job.resource.info().singular {
        "tfjob" => "tensorflow",
        "mxjob" => "mxnet",
        "trainjob" => "trainjob",
        other => other.trim_end_matches("job"),
    };
    let labels =
        vec![("job_namespace", job.namespace.clone()), ("framework", framework.to_owned())];
    counters.get_or_create(&labels).inc();
}
