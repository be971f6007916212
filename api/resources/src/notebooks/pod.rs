//! The pod of a notebook, with upstream's defaults and what Muster adds.

use muster_model::annotations::{IDLE_TIMEOUT, PACKAGES, RUNTIME};
use muster_model::routes::notebook::{
    self as route, GATEWAY_PORT, GATEWAY_VARIABLE, GRPC_API_PORT, HTTP_API_PORT,
};
use muster_model::service::{Endpoint, Upstream};
use muster_model::{MetaField, ObjectMeta};
use serde_json::{Value, json};

use super::{REWRITE_URI, STOPPED_ANNOTATION};
use crate::parse::cursor::items;

pub const HOME_DIR: &str = "/home/jovyan";
pub const DEFAULT_IMAGE: &str = "ghcr.io/kubeflow/kubeflow/notebook-servers/jupyter-scipy";
pub const GPU_IMAGE: &str = "ghcr.io/kubeflow/kubeflow/notebook-servers/jupyter-pytorch-cuda-full";
/// Runs Muster's own JupyterLab in the environment of the container's image.
pub const SERVER_COMMAND: [&str; 3] = ["python", "-m", "muster_notebook"];

const SERVER_PACKAGE: &str = "jupyterlab>=4.2";
/// The clients that Kubeflow's larger images bring.
const CLIENT_PACKAGES: [&str; 2] = ["kfp", "kubeflow"];
const DEFAULT_PORT: u16 = 8888;
const CLIENT_CONFIG_DIR: &str = "/.muster/notebook";
const KUBECONFIG_ANNOTATION: &str = "notebooks.kubeflow.org/kubeconfig";
/// A server that has not answered after this long is restarted, and its last lines are shown.
const START_TIMEOUT_SECS: u32 = 120;
/// Muster's own server cannot have a wrong port or path, so it is only slow.
const BUILT_IN_START_TIMEOUT_SECS: u32 = 900;

/// What runs a notebook.
#[derive(Debug, Clone, PartialEq)]
pub struct NotebookPod {
    /// A pod template, with `metadata` and `spec`. A running notebook is restarted when it changes,
    /// so what a new version adds belongs in [`Self::template_for_new_replica`].
    pub template: Value,
    pub endpoint: Endpoint,
    pub upstreams: Vec<Upstream>,
    /// The claim for the home directory, if the manifest mounts nothing there.
    pub implicit_claim: Option<String>,
    /// What a server of the user's own has to do. `None` for Muster's server.
    pub requirement: Option<String>,
}

impl NotebookPod {
    /// Renders the pod of an admitted notebook.
    pub fn of(notebook: &Value) -> Self {
        let namespace = notebook.namespace().unwrap_or_default();
        let name = notebook.name();
        let prefix = route::path(namespace, name);
        let mut template = json!({"metadata": pod_metadata(notebook), "spec": notebook["spec"]["template"]["spec"]});
        let is_built_in = use_built_in_server(&mut template);
        let implicit_claim = mount_home(&mut template, name);
        let has_api = template["spec"]["automountServiceAccountToken"] != false;
        let mut upstreams = Vec::new();
        if has_api {
            connect_clients(&mut template, namespace);
            upstreams = route::api_upstreams();
        }

        let container = &mut template["spec"]["containers"][0];
        set_default_variable(container, "NB_PREFIX", &prefix);
        if text(&container["workingDir"]).is_empty() {
            container["workingDir"] = HOME_DIR.into();
        }
        if container["ports"][0].is_null() {
            container["ports"] = json!([{"name": "notebook-port", "containerPort": DEFAULT_PORT, "protocol": "TCP"}]);
        }
        let port =
            container["ports"][0]["containerPort"].as_u64().and_then(|port| port.try_into().ok());
        let port = port.unwrap_or(DEFAULT_PORT);
        let path = match notebook.annotation(REWRITE_URI).unwrap_or_default() {
            "" if is_built_in => format!("{prefix}/api"),
            "" => format!("{prefix}/"),
            rewritten => rewritten.to_owned(),
        };
        let timeout = if is_built_in { BUILT_IN_START_TIMEOUT_SECS } else { START_TIMEOUT_SECS };
        add_probes(container, &json!({"path": path, "port": port}), timeout);
        let requirement = (!is_built_in).then(|| {
            format!(
                "The image must start a server on port {port} that answers at {path}. Give the \
                 server $NB_PREFIX as its base path, or set the annotation {REWRITE_URI} to / if \
                 it answers only there."
            )
        });
        let endpoint = Endpoint { name: route::ENDPOINT.into(), port, is_socket: is_built_in };
        Self { template, endpoint, upstreams, implicit_claim, requirement }
    }
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn push(list: &mut Value, item: Value) {
    match list {
        Value::Array(items) => items.push(item),
        _ => *list = json!([item]),
    }
}

pub(super) fn set_default_variable(container: &mut Value, name: &str, value: &str) {
    if items(&container["env"]).iter().all(|variable| variable["name"] != name) {
        push(&mut container["env"], json!({"name": name, "value": value}));
    }
}

fn pod_metadata(notebook: &Value) -> Value {
    let mut labels = notebook.labels().clone();
    let mut annotations = notebook.annotations().clone();
    for label in ["statefulset", "notebook-name"] {
        labels.insert(label.into(), notebook.name().into());
    }
    annotations.retain(|key, _| {
        !key.contains("kubectl")
            && !key.contains("notebook")
            && key != STOPPED_ANNOTATION
            && key != IDLE_TIMEOUT
    });
    json!({"labels": labels, "annotations": annotations})
}

/// Whether an image is one of Kubeflow's or Jupyter's that start JupyterLab, and that an
/// environment stands for.
fn is_known_image(image: &str) -> bool {
    let mut parts = image.split('@').next().unwrap_or_default().rsplit('/');
    let name = parts.next().and_then(|name| name.split(':').next()).unwrap_or_default();
    match parts.next() {
        Some("notebook-servers" | "kubeflownotebookswg") => {
            ["jupyter", "jupyter-scipy"].contains(&name)
                || name.starts_with("jupyter-pytorch")
                || name.starts_with("jupyter-tensorflow")
        }
        Some("jupyter") => name.strip_suffix("-notebook").is_some_and(|stack| {
            ["base", "minimal", "scipy", "datascience", "pytorch", "tensorflow"].contains(&stack)
        }),
        Some("kubeflow-images-public") => {
            name.starts_with("tensorflow-") && name.contains("-notebook-")
        }
        _ => false,
    }
}

/// Sets the command and the packages of Muster's own server where it applies, and returns whether
/// it does.
fn use_built_in_server(template: &mut Value) -> bool {
    let runtime = template.annotation(RUNTIME).unwrap_or_default();
    let wants_image = runtime.trim().eq_ignore_ascii_case("container");
    let container = &mut template["spec"]["containers"][0];
    let image = text(&container["image"]).to_owned();
    if container["command"][0].is_null() && is_known_image(&image) && !wants_image {
        container["command"] = json!(SERVER_COMMAND);
    }
    if container["command"] != json!(SERVER_COMMAND) {
        return false;
    }

    set_default_variable(container, "HOME", HOME_DIR);
    let annotations = template.meta_mut(MetaField::Annotations);
    if annotations[RUNTIME].is_null() && is_known_image(&image) {
        annotations[RUNTIME] = "process".into();
    }

    add_packages(annotations, &base_packages(&image));
    true
}

/// Returns the packages of Muster's own server, and the clients that belong to the image.
fn base_packages(image: &str) -> Vec<&'static str> {
    let mut packages = vec![SERVER_PACKAGE];
    if is_full_image(image) {
        packages.extend(CLIENT_PACKAGES);
    }
    packages
}

/// Whether an image is one of Kubeflow's larger ones, as the default images are.
pub(super) fn is_full_image(image: &str) -> bool {
    image.contains("-full") || image.contains("/jupyter-scipy")
}

/// Puts packages before those of the annotation, unless it names them.
pub(super) fn add_packages(annotations: &mut Value, packages: &[&str]) {
    let own = text(&annotations[PACKAGES]).trim().to_owned();
    let is_listed = |package: &str| {
        let name = package.split('>').next();
        own.split(|letter: char| !letter.is_alphanumeric() && !"-_".contains(letter))
            .any(|word| Some(word.replace('_', "-").as_str()) == name)
    };

    let added = packages.iter().copied().filter(|package| !is_listed(package));
    let packages: Vec<&str> = added.chain([own.as_str()]).filter(|part| !part.is_empty()).collect();
    annotations[PACKAGES] = packages.join(", ").into();
}

/// Mounts a claim as the home directory unless a volume is there. Returns the name of that claim.
fn mount_home(template: &mut Value, name: &str) -> Option<String> {
    let spec = &mut template["spec"];
    let mounts = &mut spec["containers"][0]["volumeMounts"];
    if items(mounts).iter().any(|mount| text(&mount["mountPath"]).trim_end_matches('/') == HOME_DIR)
    {
        return None;
    }
    let claim = format!("{name}-workspace");
    let mut all = vec![json!({"name": "muster-home", "mountPath": HOME_DIR})];
    // Other volumes may be mounted below the home.
    all.extend(items(mounts).iter().cloned());
    *mounts = all.into();
    push(
        &mut spec["volumes"],
        json!({"name": "muster-home", "persistentVolumeClaim": {"claimName": claim}}),
    );
    Some(claim)
}

/// Points kubectl, the SDKs and `muster` to ports of the pod that lead to the coordinator.
pub fn connect_clients(template: &mut Value, namespace: &str) {
    let server = format!("http://127.0.0.1:{HTTP_API_PORT}");
    let kubeconfig = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "muster", "cluster": {"server": server}}],
        "users": [{"name": "notebook", "user": {}}],
        "contexts": [{"name": "muster", "context": {"cluster": "muster", "user": "notebook", "namespace": namespace}}],
        "current-context": "muster",
    });
    template.set_annotation(KUBECONFIG_ANNOTATION, kubeconfig.to_string());

    let spec = &mut template["spec"];
    // `muster` insists on a private token file, although the coordinator knows the notebook by its
    // connection.
    let files = json!([
        {"path": "kubeconfig", "fieldRef": {"fieldPath": format!("metadata.annotations['{KUBECONFIG_ANNOTATION}']")}},
        {"path": "token", "mode": 0o600, "fieldRef": {"fieldPath": "metadata.name"}},
    ]);
    push(&mut spec["volumes"], json!({"name": "muster-clients", "downwardAPI": {"items": files}}));

    let container = &mut spec["containers"][0];
    push(
        &mut container["volumeMounts"],
        json!({"name": "muster-clients", "mountPath": CLIENT_CONFIG_DIR}),
    );

    for (name, value) in [
        ("KUBECONFIG", format!("{CLIENT_CONFIG_DIR}/kubeconfig")),
        ("KF_PIPELINES_ENDPOINT", server),
        ("MUSTER_SERVER", format!("http://127.0.0.1:{GRPC_API_PORT}")),
        (GATEWAY_VARIABLE, format!("http://127.0.0.1:{GATEWAY_PORT}")),
        ("MUSTER_TOKEN_FILE", format!("{CLIENT_CONFIG_DIR}/token")),
        ("MUSTER_NAMESPACE", namespace.to_owned()),
    ] {
        set_default_variable(container, name, &value);
    }
}

/// Makes the container ready only once its page answers, unless it has probes of its own.
fn add_probes(container: &mut Value, request: &Value, start_timeout_secs: u32) {
    if !container["readinessProbe"].is_null() || !container["startupProbe"].is_null() {
        return;
    }
    container["startupProbe"] = json!({"httpGet": request, "periodSeconds": 1, "timeoutSeconds": 10, "failureThreshold": start_timeout_secs});
    container["readinessProbe"] =
        json!({"httpGet": request, "periodSeconds": 10, "timeoutSeconds": 10});
}
