//! Determines which metrics are collected from a trial's job, and from where.

use muster_kinds::experiment::{TrialSpec, filter};
use muster_kinds::{Admitted, replica_labels};
use muster_model::{MetricsFormat, MetricsSource, MetricsSpec, Millis, Rank};
use serde_json::Value;

/// The interval at which metrics are reported while the trial runs.
const REPORT_INTERVAL: Millis = Millis(1_000);

/// Returns how to collect the trial's metrics, or `None` if its Prometheus collector has no valid
/// port.
pub(super) fn metrics_spec(spec: &TrialSpec, job: &Admitted) -> Option<MetricsSpec> {
    let objective = &spec.objective;
    let additional = objective.additional_metric_names.iter();
    let names = [&objective.objective_metric_name].into_iter().chain(additional);
    let names = names.cloned().collect();
    let source = source(&spec.metrics_collector)?;
    Some(MetricsSpec { rank: primary_rank(spec, job), names, source, interval: REPORT_INTERVAL })
}

fn source(collector: &Value) -> Option<MetricsSource> {
    let source = &collector["source"];
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let filters = source["filter"]["metricsFormat"].as_array().into_iter().flatten();
    let filters = filters.filter_map(Value::as_str).map(filter).collect();
    let path = text(&source["fileSystemPath"]["path"]);
    Some(match collector["collector"]["kind"].as_str() {
        None | Some("StdOut") => MetricsSource::Output { filters },
        Some("File") => {
            let is_json = source["fileSystemPath"]["format"] == "JSON";
            let format =
                if is_json { MetricsFormat::Json } else { MetricsFormat::Text { filters } };
            MetricsSource::File { path, format }
        }
        Some("TensorFlowEvent") => MetricsSource::TensorFlowEvents { folder: path },
        Some("PrometheusMetric") => {
            let port = &source["httpGet"]["port"];
            let port = port.as_u64().or_else(|| port.as_str()?.parse().ok())?;
            let (port, path) = (u16::try_from(port).ok()?, text(&source["httpGet"]["path"]));
            MetricsSource::Prometheus { port, path }
        }
        Some(_) => MetricsSource::Pushed,
    })
}

/// Returns the first rank that has the primary container, preferring one that also has the primary
/// pod's labels.
fn primary_rank(spec: &TrialSpec, job: &Admitted) -> Rank {
    let gang = &job.gang;
    let wanted = spec.primary_pod_labels.as_object();
    let has_labels = |rank: Rank| {
        let labels = replica_labels(&job.key, gang, rank);
        let mut wanted = wanted.into_iter().flatten();
        wanted.all(|(name, value)| labels.get(name).map(String::as_str) == value.as_str())
    };
    let has_container = |rank: Rank| {
        let pod = gang.place(rank).map(|(role, _)| &gang.role(role).pod);
        let mut containers = pod.into_iter().flat_map(|pod| &pod.containers);
        containers.any(|container| container.name == spec.primary_container_name)
    };
    let ranks = || gang.ranks().map(|(rank, _, _)| rank);
    let found = ranks().filter(|rank| has_container(*rank)).find(|rank| has_labels(*rank));
    found.or_else(|| ranks().find(|rank| has_container(*rank))).unwrap_or(Rank(0))
}
