//! The columns of pods, as `printPod` of Kubernetes fills them.

use muster_apimachinery::Column;
use muster_model::ObjectMeta;
use serde_json::Value;

pub(super) static COLUMNS: &[Column] = &[
    Column::NAME,
    Column::text("Ready", |pod, _| ready(pod).into()),
    Column::text("Status", |pod, _| status(pod).into()),
    Column::integer("Restarts", |pod, _| {
        statuses(pod).filter_map(|container| container["restartCount"].as_u64()).sum::<u64>().into()
    }),
    Column::AGE,
    Column::text("IP", |pod, _| or_none(&pod["status"]["podIP"])).wide(),
    Column::text("Node", |pod, _| or_none(&pod["spec"]["nodeName"])).wide(),
    Column::text("Nominated Node", |_, _| "<none>".into()).wide(),
    Column::text("Readiness Gates", |_, _| "<none>".into()).wide(),
];

fn statuses(pod: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    pod["status"]["containerStatuses"].as_array().into_iter().flatten()
}

fn or_none(value: &Value) -> Value {
    value.as_str().filter(|text| !text.is_empty()).unwrap_or("<none>").into()
}

fn ready(pod: &Value) -> String {
    let total = pod["spec"]["containers"].as_array().map_or(0, Vec::len);
    format!("{}/{total}", statuses(pod).filter(|container| container["ready"] == true).count())
}

/// A container's waiting or termination reason takes precedence over the phase.
fn status(pod: &Value) -> String {
    if pod.is_deleting() {
        return "Terminating".into();
    }
    let phase = pod["status"]["phase"].as_str().unwrap_or_default();
    let mut status = pod["status"]["reason"].as_str().unwrap_or(phase).to_owned();
    // Iterate in reverse, so that the first container wins.
    for container in statuses(pod).rev() {
        let waiting = &container["state"]["waiting"];
        let ended = &container["state"]["terminated"];
        let reason = waiting["reason"].as_str().or(ended["reason"].as_str());
        if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
            reason.clone_into(&mut status);
        } else if let Some(code) = ended["exitCode"].as_i64() {
            status = format!("ExitCode:{code}");
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_shows_what_its_container_waits_for_or_ended_with() {
        let pod = |state: Value| {
            json!({
                "metadata": {"name": "p"},
                "spec": {"containers": [{}], "nodeName": "n"},
                "status": {"phase": "Pending", "containerStatuses": [
                    {"ready": false, "restartCount": 2, "state": state},
                ]},
            })
        };
        let cells = |state| -> Vec<Value> {
            let pod = pod(state);
            COLUMNS.iter().map(|column| column.cell(&pod, 0)).collect()
        };
        let waiting = cells(json!({"waiting": {"reason": "ContainerCreating"}}));
        assert_eq!(waiting[..4], [json!("p"), json!("0/1"), json!("ContainerCreating"), json!(2)]);
        let ended = cells(json!({"terminated": {"exitCode": 3, "reason": ""}}));
        assert_eq!((&ended[2], &ended[6]), (&json!("ExitCode:3"), &json!("n")));
    }
}
