//! Finds what a pipeline expects of a Kubernetes cluster, and does not get from Muster.

use std::collections::BTreeSet;

use serde_json::Value;

/// The endings of names that only the DNS of a Kubernetes cluster resolves.
const SERVICE_SUFFIXES: [&str; 3] = [".svc.cluster.local", ".svc", ".kubeflow"];
/// The prefix of the variables with which `set_debug_pause()` asks Argo to pause a pod.
const PAUSE_PREFIX: &str = "ARGO_DEBUG_PAUSE_";

/// Returns a warning for each such expectation in a compiled pipeline, which need not be valid.
pub fn porting_warnings(pipeline: &Value) -> Vec<String> {
    let mut warnings = Vec::new();
    let executors = pipeline["deploymentSpec"]["executors"].as_object();
    for (label, executor) in executors.into_iter().flatten() {
        let step = label.strip_prefix("exec-").unwrap_or(label);
        let lines = code_lines(executor);
        let calls = |function: &str| lines.iter().any(|line| line.contains(function));
        if calls("load_incluster_config(") && !calls("load_kube_config(") {
            warnings.push(format!(
                "step {step:?} calls load_incluster_config(), which fails outside Kubernetes; call \
                 config.load_config() instead, with the pod annotation muster.dev/api-access: true"
            ));
        }
        if lines.iter().any(|line| line.starts_with(PAUSE_PREFIX)) {
            warnings.push(format!(
                "step {step:?} uses set_debug_pause(), which has no effect without Argo; let the \
                 step wait in its own code, and enter it with `muster exec`"
            ));
        }
    }

    let hosts: BTreeSet<&str> = code_lines(pipeline).into_iter().flat_map(service_hosts).collect();
    for host in hosts {
        warnings.push(format!(
            "{host:?} is a Kubernetes Service, and Muster has no cluster DNS; use an address that \
             the nodes can reach"
        ));
    }
    warnings
}

/// Returns the lines of all strings in a value, except for comments and descriptions.
fn code_lines(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => {
            text.lines().filter(|it| !it.trim_start().starts_with('#')).collect()
        }
        Value::Array(items) => items.iter().flat_map(code_lines).collect(),
        Value::Object(fields) => {
            // A parameter of that name is an object.
            let code = fields.iter().filter(|(name, it)| *name != "description" || !it.is_string());
            code.flat_map(|(_, field)| code_lines(field)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the Services that a line names in a URL or with a port, unlike the attribute `self.svc`.
fn service_hosts(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !".-:/".contains(c));
    words.filter_map(|word| {
        let after_scheme = word.split_once("://").map(|(_, rest)| rest);
        let authority = after_scheme.unwrap_or(word).split('/').next()?;
        let (host, port) = authority.split_once(':').unwrap_or((authority, ""));
        let is_address = after_scheme.is_some() || port.parse::<u16>().is_ok();
        let is_service =
            host == "minio-service" || SERVICE_SUFFIXES.iter().any(|end| host.ends_with(end));
        (is_address && is_service).then_some(host)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_code_that_needs_kubernetes_gets_a_warning() {
        for (code, expected) in [
            ("config.load_incluster_config()", 1),
            ("# config.load_incluster_config()", 0),
            ("try: load_incluster_config()\nexcept: load_kube_config()", 0),
            ("Minio('minio-service.kubeflow:9000'); Minio('minio-service.kubeflow:9000')", 1),
            ("uri='http://mlflow.tools.svc.cluster.local/api'", 1),
            ("if self.svc: get('https://www.kubeflow.org')", 0),
        ] {
            let executors = json!({"exec-a": {"container": {"command": [code]}}});
            let pipeline = json!({
                "pipelineInfo": {"description": "Formerly at http://old.tools.svc"},
                "deploymentSpec": {"executors": executors},
            });
            assert_eq!(porting_warnings(&pipeline).len(), expected, "{code}");
        }
    }

    #[test]
    fn a_debug_pause_gets_one_warning() {
        let env = ["ARGO_DEBUG_PAUSE_BEFORE", "ARGO_DEBUG_PAUSE_ON_ERROR"]
            .map(|name| json!({"name": name, "value": "true"}));
        let executors = json!({"exec-train": {"container": {"env": env}}});
        let warnings = porting_warnings(&json!({"deploymentSpec": {"executors": executors}}));
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(warning.starts_with("step \"train\" uses set_debug_pause()"), "{warning}");
    }
}
