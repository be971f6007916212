//! Determines which metrics are collected from a trial's job, and from where.

use muster_kinds::experiments::{TrialSpec, collector_job, filter};
use muster_kinds::{Admitted, replica_labels};
use muster_model::annotations::METRICS_COLLECTOR;
use muster_model::{
    EnvSource, EnvVar, GangSpec, MetricsFormat, MetricsSource, MetricsSpec, Millis, Rank,
};
use serde_json::Value;

use super::TRIAL_VARIABLE;
use crate::admission::{AdmissionError, admit_job};
use crate::controller::View;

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

/// Adds the container of a `Custom` collector to the pod of `rank`. It shares the folder of the
/// metrics with the main container.
pub(super) fn add_collector(
    view: &View<'_>,
    spec: &TrialSpec,
    gang: &mut GangSpec,
    rank: Rank,
) -> Result<(), AdmissionError> {
    let collector = &spec.metrics_collector["collector"];
    if collector["kind"] != "Custom" {
        return Ok(());
    }

    let job = admit_job(view, &collector_job(&collector["customCollector"]))?;
    let mut container = job.gang.roles[0].pod.main_container().clone();
    let source = EnvSource::Value(view.key.name.clone());
    container.env.insert(0, EnvVar { name: TRIAL_VARIABLE.into(), source });

    let role = gang.place(rank).map_or(0, |(role, _)| role.0);
    let pod = &mut gang.roles[role].pod;
    let file = &spec.metrics_collector["source"]["fileSystemPath"];
    let folder = match file["path"].as_str() {
        Some(path) if file["kind"] != "Directory" => {
            path.rsplit_once('/').map(|(folder, _)| folder)
        }
        path => path,
    };

    let mount = folder.and_then(|folder| pod.mount_metrics_folder(folder));
    let mount = mount.filter(|mount| container.mounts.iter().all(|own| own.path != mount.path));
    container.mounts.extend(mount);
    pod.annotations.insert(METRICS_COLLECTOR.into(), container.name.clone());
    pod.containers.push(container);
    Ok(())
}

/// Describes where the objective of a trial is looked for.
pub(super) fn describe_source(spec: &TrialSpec) -> String {
    let name = &spec.objective.objective_metric_name;
    let pattern = |filters: &[String]| match filters {
        [] => format!("{name}=NUMBER"),
        _ => format!("a match of metricsFormat for {name}"),
    };
    match source(&spec.metrics_collector) {
        Some(MetricsSource::Output { filters }) => {
            format!(
                "{} in the output, or {name} among the values of muster.step",
                pattern(&filters)
            )
        }
        Some(MetricsSource::File { path, format: MetricsFormat::Text { filters } }) => {
            format!("{} in {path}", pattern(&filters))
        }
        Some(MetricsSource::File { path, .. }) => format!("the key {name} in the lines of {path}"),
        Some(MetricsSource::TensorFlowEvents { folder }) => {
            format!("the scalar {name} below {folder}")
        }
        Some(MetricsSource::Prometheus { port, path }) => {
            format!("{name} at {path} on port {port}")
        }
        _ => format!("{name} to be sent to katib-db-manager.kubeflow:6789"),
    }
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
            let port = u16::try_from(port).ok()?;
            let path = text(&source["httpGet"]["path"]);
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_fields_of_a_collector_choose_the_source() {
        let of =
            |kind: &str, fields| source(&json!({"collector": {"kind": kind}, "source": fields}));
        let path = || "/m".to_owned();
        let filters = || vec!["(a)(b)".to_owned()];
        let text =
            json!({"fileSystemPath": {"path": "/m"}, "filter": {"metricsFormat": filters()}});
        assert_eq!(of("StdOut", text.clone()), Some(MetricsSource::Output { filters: filters() }));
        let format = MetricsFormat::Text { filters: filters() };
        assert_eq!(of("File", text.clone()), Some(MetricsSource::File { path: path(), format }));
        assert_eq!(
            of("TensorFlowEvent", text),
            Some(MetricsSource::TensorFlowEvents { folder: path() })
        );
        let lines = json!({"fileSystemPath": {"path": "/m", "format": "JSON"}});
        assert_eq!(
            of("File", lines),
            Some(MetricsSource::File { path: path(), format: MetricsFormat::Json })
        );
        let endpoint = json!({"httpGet": {"path": "/m", "port": "81"}});
        assert_eq!(
            of("PrometheusMetric", endpoint),
            Some(MetricsSource::Prometheus { port: 81, path: path() })
        );
        assert_eq!(of("Custom", Value::Null), Some(MetricsSource::Pushed));
    }
}
