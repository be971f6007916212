//! The defaults that a Kubernetes API server adds to a pod spec
//! (`k8s.io/kubernetes/pkg/apis/core/v1/defaults.go`). Muster only displays them; manifests are
//! stored as submitted.

use muster_model::PullPolicy;
use serde_json::{Map, Value, json};

/// Sets a field if it is absent or null.
pub(super) fn default(object: &mut Map<String, Value>, name: &str, value: impl Into<Value>) {
    if object.get(name).is_none_or(Value::is_null) {
        object.insert(name.to_owned(), value.into());
    }
}

/// Adds the defaults to a pod spec.
pub(super) fn pod(spec: &mut Map<String, Value>) {
    default(spec, "restartPolicy", "Always");
    default(spec, "terminationGracePeriodSeconds", 30);
    default(spec, "dnsPolicy", "ClusterFirst");
    default(spec, "schedulerName", "default-scheduler");
    // `kubectl debug` needs it.
    default(spec, "securityContext", json!({}));
    for list in ["containers", "initContainers"] {
        each(spec, list, container);
    }
    each(spec, "volumes", volume);
}

fn each(object: &mut Map<String, Value>, list: &str, change: fn(&mut Map<String, Value>)) {
    let items = object.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
    items.filter_map(Value::as_object_mut).for_each(change);
}

fn container(container: &mut Map<String, Value>) {
    let image = container.get("image").and_then(Value::as_str).unwrap_or_default();
    let pull = json!(PullPolicy::default_for(image));
    default(container, "imagePullPolicy", pull);
    default(container, "terminationMessagePath", "/dev/termination-log");
    default(container, "terminationMessagePolicy", "File");
    default(container, "resources", json!({}));

    let resources = container.get_mut("resources").and_then(Value::as_object_mut);
    if let Some(resources) = resources
        && let Some(limits) = resources.get("limits").cloned()
    {
        let mut requests = limits;
        let explicit = resources.get("requests").and_then(Value::as_object);
        if let Some(requests) = requests.as_object_mut() {
            requests.extend(explicit.cloned().unwrap_or_default());
        }
        resources.insert("requests".into(), requests);
    }

    each(container, "ports", |port| default(port, "protocol", "TCP"));
    each(container, "env", |variable| {
        let field = variable.get_mut("valueFrom").and_then(|from| from.get_mut("fieldRef"));
        if let Some(field) = field.and_then(Value::as_object_mut) {
            default(field, "apiVersion", "v1");
        }
    });

    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get_mut(name).and_then(Value::as_object_mut) {
            for (name, value) in [
                ("timeoutSeconds", 1),
                ("periodSeconds", 10),
                ("successThreshold", 1),
                ("failureThreshold", 3),
            ] {
                default(probe, name, value);
            }
            if let Some(get) = probe.get_mut("httpGet").and_then(Value::as_object_mut) {
                default(get, "path", "/");
                default(get, "scheme", "HTTP");
            }
        }
    }
}

fn volume(volume: &mut Map<String, Value>) {
    if volume.len() == 1 {
        default(volume, "emptyDir", json!({}));
    }
    for name in ["configMap", "secret", "projected", "downwardAPI"] {
        if let Some(source) = volume.get_mut(name).and_then(Value::as_object_mut) {
            default(source, "defaultMode", 0o644);
        }
    }
    if let Some(path) = volume.get_mut("hostPath").and_then(Value::as_object_mut) {
        default(path, "type", "");
    }
}
