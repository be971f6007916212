//! Adds the sidecar to a pod: `muster-sidecar`, which serves checkpoint barriers and the rendezvous
//! store, and gives the program the Python module through a shared volume.

use muster_model::{GangSpec, Generation, Millis, Rank};
use serde_json::{Value, json};

/// The name of the sidecar's container.
pub const CONTAINER: &str = "muster";

const PROGRAM: &str = "muster-sidecar";
const SIDECAR_PORT: u16 = 23_457;
const VOLUME: &str = "muster-sidecar";
const DIRECTORY: &str = "/.muster";
/// The user of the operator's image.
const SIDECAR_UID: u32 = 65_532;
const DEFAULT_GRACE_SECONDS: u64 = 30;
const STARTUP_TIMEOUT_SECONDS: u32 = 120;

/// What the sidecar requests of a resource.
struct Need {
    resource: &'static str,
    request: &'static str,
    /// Both request and limit if the program has a limit: a quota may require one, and a pod of the
    /// class `Guaranteed` must stay in it.
    limit: &'static str,
}

const NEEDS: [Need; 2] = [
    Need { resource: "cpu", request: "10m", limit: "250m" },
    Need { resource: "memory", request: "32Mi", limit: "256Mi" },
];

/// The replica that a pod runs.
#[derive(Debug, Clone, Copy)]
pub struct Replica<'a> {
    /// The sidecar's image.
    pub image: &'a str,
    pub pull_policy: Option<&'a str>,
    /// The random key with which the sidecars of the gang authenticate each other.
    pub key: &'a str,
    pub job: &'a str,
    pub job_uid: &'a str,
    pub gang: &'a GangSpec,
    pub rank: Rank,
    /// It fences the commits of earlier pods, so it must rise with every new set of pods.
    pub generation: Generation,
    /// The host name of rank 0's pod.
    pub leader_host: &'a str,
    /// Where the ranks expect the rendezvous store, unless the program hosts its own.
    pub store_port: Option<u16>,
}

/// Adds the sidecar to a pod that is otherwise complete.
pub fn add(pod: &mut Value, replica: &Replica<'_>) {
    let Some(main) = main_container(pod, replica) else { return };
    let spec = &mut pod["spec"];
    let sidecar = container(spec, &spec["containers"][main], replica);
    push(&mut spec["initContainers"], sidecar);
    push(&mut spec["volumes"], json!({"name": VOLUME, "emptyDir": {}}));
    connect(&mut spec["containers"][main], replica);
}

fn main_container(pod: &Value, replica: &Replica<'_>) -> Option<usize> {
    let template = &replica.gang.role(replica.gang.place(replica.rank)?.0).pod;
    let name = template.containers.get(template.main)?.name.as_str();
    pod["spec"]["containers"].as_array()?.iter().position(|container| container["name"] == name)
}

fn container(spec: &Value, main: &Value, replica: &Replica<'_>) -> Value {
    let mut sidecar = json!({
        "name": CONTAINER,
        "image": replica.image,
        "restartPolicy": "Always",
        "command": [PROGRAM, "serve", config(spec, main, replica).to_string()],
        "env": [{"name": "MUSTER_SIDECAR_KEY", "value": replica.key}],
        "ports": [{"containerPort": SIDECAR_PORT}],
        "volumeMounts": [{"name": VOLUME, "mountPath": DIRECTORY}],
        // The program starts once the module and the sockets exist.
        "startupProbe": {
            "tcpSocket": {"port": SIDECAR_PORT},
            "periodSeconds": 1,
            "failureThreshold": STARTUP_TIMEOUT_SECONDS,
        },
        "lifecycle": {"preStop": {"exec": {"command": [PROGRAM, "stop", DIRECTORY]}}},
        "securityContext": {
            "runAsNonRoot": true,
            "allowPrivilegeEscalation": false,
            "readOnlyRootFilesystem": true,
            "capabilities": {"drop": ["ALL"]},
            "seccompProfile": {"type": "RuntimeDefault"},
        },
    });
    if let Some(policy) = replica.pull_policy {
        sidecar["imagePullPolicy"] = policy.into();
    }

    // Any other user will do, and some clusters assign their own.
    if spec["securityContext"]["runAsUser"] == 0 {
        sidecar["securityContext"]["runAsUser"] = SIDECAR_UID.into();
    }
    for Need { resource, request, limit } in NEEDS {
        let is_limited = !main["resources"]["limits"][resource].is_null();
        sidecar["resources"]["requests"][resource] =
            json!(if is_limited { limit } else { request });
        if is_limited {
            sidecar["resources"]["limits"][resource] = limit.into();
        }
    }

    sidecar
}

/// Returns what `Config` of muster-sidecar reads.
fn config(spec: &Value, main: &Value, replica: &Replica<'_>) -> Value {
    let roles = replica.gang.roles.iter();
    let roles: Vec<_> =
        roles.map(|role| json!({"name": role.name, "replicas": role.replicas})).collect();
    let grace = spec["terminationGracePeriodSeconds"].as_u64().unwrap_or(DEFAULT_GRACE_SECONDS);
    let world_size = variables(main)
        .rfind(|variable| variable["name"] == "WORLD_SIZE")
        .and_then(|variable| variable["value"].as_str()?.parse::<u32>().ok());
    let store_port = if replica.rank == Rank(0) { replica.store_port } else { None };
    json!({
        "directory": DIRECTORY,
        "generation": replica.generation,
        "rank": replica.rank,
        "roles": roles,
        "port": SIDECAR_PORT,
        "leader": format!("{}:{SIDECAR_PORT}", replica.leader_host),
        "grace": Millis::from_secs(grace),
        "store": store_port.map(|port| json!({"port": port, "world_size": world_size})),
    })
}

/// Gives the program's container the module, the sockets, and the time for a last checkpoint.
fn connect(main: &mut Value, replica: &Replica<'_>) {
    let mount = json!({"name": VOLUME, "mountPath": DIRECTORY, "readOnly": true});
    push(&mut main["volumeMounts"], mount);
    for (name, value) in [
        ("MUSTER_JOB", replica.job.to_owned()),
        ("MUSTER_JOB_UID", replica.job_uid.to_owned()),
        ("MUSTER_RANK", replica.rank.to_string()),
        ("MUSTER_GANG_SIZE", replica.gang.size().to_string()),
        ("MUSTER_GENERATION", replica.generation.to_string()),
        ("MUSTER_SOCKET", format!("{DIRECTORY}/training/socket")),
        ("MUSTER_RECORD_SOCKET", format!("{DIRECTORY}/record")),
        ("PYTHONPATH", python_path(main)),
    ] {
        set_variable(main, name, value);
    }
    if main["lifecycle"]["preStop"].is_null() {
        main["lifecycle"]["preStop"] = json!({"httpGet": {"path": "/saved", "port": SIDECAR_PORT}});
    }
}

/// Appends the module's folder to the manifest's path. The image's path is not known here.
fn python_path(main: &Value) -> String {
    let folder = format!("{DIRECTORY}/training");
    let own = variables(main).rfind(|variable| variable["name"] == "PYTHONPATH");
    let is_indirect = match own {
        Some(variable) => !variable["valueFrom"].is_null(),
        None => main["envFrom"].as_array().is_some_and(|sources| !sources.is_empty()),
    };
    match own.and_then(|variable| variable["value"].as_str()) {
        // If the kubelet cannot expand this, it names a folder that does not exist.
        _ if is_indirect => format!("$(PYTHONPATH):{folder}"),
        None | Some("") => folder,
        Some(path) => format!("{path}:{folder}"),
    }
}

fn variables(container: &Value) -> impl DoubleEndedIterator<Item = &Value> {
    container["env"].as_array().into_iter().flatten()
}

/// Replaces a literal value where it is, because later variables may refer to it.
fn set_variable(container: &mut Value, name: &str, value: String) {
    let mut existing = container["env"].as_array_mut().into_iter().flatten();
    match existing.rfind(|variable| variable["name"] == name) {
        Some(variable) if variable["valueFrom"].is_null() => variable["value"] = value.into(),
        _ => push(&mut container["env"], json!({"name": name, "value": value})),
    }
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_module_is_added_to_the_python_path_of_the_manifest() {
        let path = |variable: Value| python_path(&json!({"env": [variable]}));
        assert_eq!(python_path(&json!({})), "/.muster/training");
        assert_eq!(path(json!({"name": "PYTHONPATH", "value": ""})), "/.muster/training");
        assert_eq!(path(json!({"name": "PYTHONPATH", "value": "/a"})), "/a:/.muster/training");
        let expanded = "$(PYTHONPATH):/.muster/training";
        assert_eq!(path(json!({"name": "PYTHONPATH", "valueFrom": {}})), expanded);
        assert_eq!(python_path(&json!({"envFrom": [{}]})), expanded);
    }

    #[test]
    fn a_literal_value_is_replaced_and_a_reference_is_followed_by_the_new_value() {
        let reference = json!({"name": "B", "valueFrom": {}});
        let mut container = json!({"env": [{"name": "A", "value": "old"}, reference]});
        set_variable(&mut container, "A", "a".into());
        set_variable(&mut container, "B", "b".into());
        let expected = json!([{"name": "A", "value": "a"}, reference, {"name": "B", "value": "b"}]);
        assert_eq!(container["env"], expected);
    }
}
