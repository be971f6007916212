//! Renders a component as a template: its pod, its models and its backend at the gateway.

use std::path::Path;

use muster_model::routes::Backend;
use muster_model::{MODEL_DIR, MODEL_SERVER_IMAGE};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::annotations::{NOT_INHERITED, STORAGE_SECRET};
use super::container::{self, option};
use super::runtimes::{RuntimeName, ServingRuntimes, Unservable, Wanted};
use super::schema::is_pod_field;
use super::spec::ComponentSpec;
use super::status::Component;
use super::{COMPONENT_LABEL, SERVER_CONTAINER, SERVICE_LABEL, settings, stock};
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;
use crate::pods::merge::merge;
use crate::schema::core::CONTAINER;

/// The name of the endpoint that gets HTTP requests.
pub const HTTP_ENDPOINT: &str = "http";
/// The name of the endpoint that gets gRPC requests, if they have one of their own.
pub const GRPC_ENDPOINT: &str = "grpc";

/// The container of a transformer that runs in the predictor's pod.
pub(super) const COLLOCATED_TRANSFORMER: &str = "transformer-container";
/// The variable in which a user's container names a model.
pub(super) const STORAGE_VARIABLE: &str = "STORAGE_URI";
/// The label that holds `predictor.name`.
const VARIANT_LABEL: &str = "serving.kserve.io/predictor-name";

/// Where a model in one of the manifest's own volumes is mounted. That volume may be at
/// [`MODEL_DIR`].
const VOLUME_MODEL_DIR: &str = "/mnt/served-model";

/// The ports of KServe's servers.
pub(super) const HTTP_PORT: u16 = 8080;
const GRPC_PORT: u16 = 8081;
/// The first port to try for the connection of a transformer or an explainer to its predictor.
const PREDICTOR_PORT: u16 = 8090;
/// How much longer than its slowest request a replica may take to stop.
const SHUTDOWN_SECONDS: u64 = 5;

/// What a revision consists of. A change of anything in it creates a new revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    pub replica: ReplicaTemplate,
    /// The backend, without jobs.
    pub backend: Backend,
}

/// What the replicas of a revision run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplicaTemplate {
    /// The pod's `metadata` and `spec`.
    pub pod: Value,
    pub ports: Ports,
    pub models: Vec<Model>,
    /// The annotation that names the Secret with the credentials for the models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_secret: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runtime: Option<RuntimeName>,
    /// The path at which the server predicts.
    pub predict_path: String,
}

impl ReplicaTemplate {
    /// Returns the variables that the built-in server gets from its runtime. They are not in the
    /// pod, so that an upgrade that adds one does not roll out every service.
    pub fn server_variables(&self) -> Vec<(&'static str, String)> {
        let Some(RuntimeName::Cluster(runtime)) = &self.runtime else { return Vec::new() };
        let mut variables = Vec::new();
        if is_built_in(&self.pod["spec"]["containers"][0])
            && stock::LIBRARY_RESULT_RUNTIMES.contains(&runtime.as_str())
        {
            variables.push((super::RESULTS_VARIABLE, "library".to_owned()));
        }
        variables
    }
}

/// The ports of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ports {
    /// The port of [`HTTP_ENDPOINT`].
    pub http: u16,
    /// The port of [`GRPC_ENDPOINT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grpc: Option<u16>,
    /// Whether the server listens on a Unix socket, for which `http` is only a name.
    pub is_socket: bool,
    /// The local port at which the replica calls its predictor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predictor: Option<u16>,
}

/// A model that a replica needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Model {
    pub location: Location,
    pub mount_path: String,
}

/// The two ways in which a manifest names a model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Location {
    Uri(String),
    /// The field `storage`.
    Storage(Value),
}

/// A pod while it is rendered. Its first container is the server.
struct Draft {
    metadata: Value,
    spec: Value,
    containers: Vec<Value>,
    models: Vec<Model>,
}

pub(super) fn render(
    component: &ComponentSpec<'_>,
    runtimes: &ServingRuntimes,
) -> Result<Template, Unservable> {
    let mut backend = settings::backend(component, &mut Findings::default());
    let grace = backend.timeout.0 / 1000 + SHUTDOWN_SECONDS;
    let mut draft = Draft {
        metadata: json!({"labels": {}, "annotations": {}}),
        spec: json!({"terminationGracePeriodSeconds": grace}),
        containers: Vec::new(),
        models: Vec::new(),
    };

    let mut runtime = None;
    let mut protocol = None;
    let mut format = "";
    let model = component.model();
    match &model {
        Some((form, model)) if component.kind == Component::Predictor => {
            let wanted = Wanted::read(form, model);
            let choice = runtimes.choose(&wanted)?;
            draft.add(&choice.spec);
            (runtime, protocol, format) = (Some(choice.name), Some(choice.protocol), wanted.format);
        }
        Some((_, alibi)) => draft.containers.push(alibi_container(alibi)),
        None => {}
    }

    draft.put_server_first();
    if let Some((_, model)) = &model {
        draft.add_model(model);
    }

    draft.add_metadata(&component.service.metadata("labels"), &component.annotations()[0]);
    draft.add(&component.spec);
    draft.put_server_first();
    draft.add_storage(component);
    draft.add_model_in_volume();
    draft.label(component);
    if let Some(protocol) = protocol {
        draft.expand_templates(component, format, protocol);
    }

    let (mut ports, is_http2) = draft.ports();
    if component.kind != Component::Predictor {
        ports.predictor = Some(draft.connect_to_predictor(component, ports.http, &backend));
    }

    draft.add_probes(ports.http);
    draft.add_variables(component, ports.http);
    if runtime != Some(RuntimeName::Cluster(stock::UNIVERSAL_RUNTIME.into())) {
        // Hardly any language model fits into the default limit.
        let has_limits = !["huggingface", "vLLM"].contains(&format);
        container::add_default_resources(draft.server(), has_limits);
    }

    backend.is_http2 = is_http2;
    backend.grpc_endpoint = ports.grpc.map(|_| GRPC_ENDPOINT.to_owned());
    let predict_path = predict_path(&draft.containers[0], component, protocol);
    let Draft { metadata, mut spec, containers, models } = draft;
    spec["containers"] = containers.into();

    let replica = ReplicaTemplate {
        pod: json!({"metadata": metadata, "spec": spec}),
        ports,
        models,
        storage_secret: component.annotation(STORAGE_SECRET).nonempty().map(str::to_owned),
        runtime,
        predict_path,
    };

    Ok(Template { replica, backend })
}

fn alibi_container(alibi: &JsonCursor<'_>) -> Value {
    let mut server = stock::alibi_container();
    let config = alibi.field("config").text_map();
    container::append_args(
        &mut server,
        config.iter().map(|(key, value)| format!("--{key}={value}")),
    );
    server
}

/// Whether a container runs Muster's own model server.
pub(super) fn is_built_in(container: &Value) -> bool {
    container["image"].as_str().is_some_and(|image| image.starts_with(MODEL_SERVER_IMAGE))
}

fn predict_path(server: &Value, component: &ComponentSpec<'_>, protocol: Option<&str>) -> String {
    let name = option(server, "--model_name").unwrap_or(component.service.name());
    let protocol = protocol
        .or_else(|| container::variable(server, "PROTOCOL"))
        .or_else(|| option(server, "--predictor_protocol").filter(|protocol| *protocol == "v2"));
    match protocol {
        Some("v2" | "grpc-v2") => format!("/v2/models/{name}/infer"),
        _ => format!("/v1/models/{name}:predict"),
    }
}

/// Returns the port that an option names.
fn port_option(container: &Value, name: &str) -> Option<u16> {
    option(container, name)?.parse().ok().filter(|port| *port > 0)
}

fn port_number(port: &Value) -> Option<u16> {
    u16::try_from(port["containerPort"].as_u64()?).ok()
}

impl Draft {
    /// Merges the pod fields, the labels and the annotations of a runtime or a component.
    fn add(&mut self, part: &JsonCursor<'_>) {
        self.add_metadata(&part.field("labels"), &part.field("annotations"));
        for (name, field) in part.entries().filter(|(name, _)| is_pod_field(name)) {
            match (name, field.value()) {
                ("containers", Some(list)) => {
                    for container in items(list) {
                        self.add_container(container);
                    }
                }
                // A replica always restarts.
                ("restartPolicy", _) | (_, None) => {}
                ("tolerations", Some(list)) => {
                    let all = [items(&self.spec["tolerations"]), items(list)].concat();
                    self.spec["tolerations"] = all.into();
                }
                (_, Some(value)) => merge(&mut self.spec, &json!({name: value})),
            }
        }
    }

    fn add_metadata(&mut self, labels: &JsonCursor<'_>, annotations: &JsonCursor<'_>) {
        let mut annotations = annotations.text_map();
        annotations.retain(|key, _| !NOT_INHERITED.contains(&key.as_str()));
        let more = json!({"labels": labels.text_map(), "annotations": annotations});
        merge(&mut self.metadata, &more);
    }

    fn add_container(&mut self, given: &Value) {
        let is_same =
            |known: &&mut Value| !given["name"].is_null() && known["name"] == given["name"];
        match self.containers.iter_mut().find(is_same) {
            Some(known) => container::overlay(known, given),
            None => self.containers.push(given.clone()),
        }
    }

    /// Moves the container with the server's name to the front, or gives the first one that name.
    fn put_server_first(&mut self) {
        let is_server = |container: &Value| container["name"] == SERVER_CONTAINER;
        if let Some(index) = self.containers.iter().position(is_server) {
            self.containers[..=index].rotate_right(1);
        } else if let Some(first) = self.containers.first_mut() {
            merge(first, &json!({"name": SERVER_CONTAINER}));
        }
    }

    /// Returns the server's container. It is empty in a manifest that admission refuses.
    fn server(&mut self) -> &mut Value {
        if self.containers.is_empty() {
            self.containers.push(json!({"name": SERVER_CONTAINER}));
        }
        &mut self.containers[0]
    }

    /// Merges `model` or `alibi` into the server's container.
    fn add_model(&mut self, model: &JsonCursor<'_>) {
        let fields = model.entries().filter(|(name, _)| CONTAINER.has(name) && *name != "name");
        let given: Map<String, Value> = fields
            .filter_map(|(name, field)| Some((name.to_owned(), field.value()?.clone())))
            .collect();
        let server = self.server();
        if model.field("image").nonempty().is_some() && is_built_in(server) {
            stock::adapt_to_other_image(server);
        }
        container::overlay(server, &given.into());
        if let Some(version) = model.field("runtimeVersion").nonempty() {
            let image = container::with_tag(server["image"].as_str().unwrap_or_default(), version);
            merge(server, &json!({"image": image}));
        }
        let model_id = if is_built_in(server) { option(server, "--model_id") } else { None };
        let hub_model = model_id.map(|id| {
            format!("hf://{id}:{}", option(server, "--model_revision").unwrap_or("main"))
        });
        let uri = model.field("storageUri").nonempty().map(str::to_owned);
        let location = match (model.field("storage").value(), uri.or(hub_model)) {
            (Some(storage), uri) => Some(Location::Storage(storage_at(storage, uri.as_deref()))),
            (None, uri) => uri.map(Location::Uri),
        };
        self.models
            .extend(location.map(|location| Model { location, mount_path: MODEL_DIR.into() }));
    }

    /// Adds the models that `storageUris` and the server's `STORAGE_URI` name.
    fn add_storage(&mut self, component: &ComponentSpec<'_>) {
        let server = self.server();
        if let Some(uri) = container::variable(server, STORAGE_VARIABLE).map(str::to_owned) {
            merge(server, &json!({"env": [{"name": STORAGE_VARIABLE, "value": MODEL_DIR}]}));
            if self.models.is_empty() && !uri.is_empty() {
                self.models
                    .push(Model { location: Location::Uri(uri), mount_path: MODEL_DIR.into() });
            }
        }
        for entry in component.spec.field("storageUris").items() {
            self.models.push(Model {
                location: Location::Uri(entry.field("uri").text().unwrap_or_default().to_owned()),
                mount_path: entry.field("mountPath").nonempty().unwrap_or(MODEL_DIR).to_owned(),
            });
        }
    }

    /// Gives the built-in server the model that `--model_dir` names in a claim or a path of the
    /// node, if it has no other.
    fn add_model_in_volume(&mut self) {
        if !self.models.is_empty() || !is_built_in(self.server()) {
            return;
        }
        let Some(uri) = address_in_volume(&self.containers[0], &self.spec["volumes"]) else {
            return;
        };
        container::append_args(self.server(), [format!("--model_dir={VOLUME_MODEL_DIR}")]);
        self.models
            .push(Model { location: Location::Uri(uri), mount_path: VOLUME_MODEL_DIR.into() });
    }

    fn label(&mut self, component: &ComponentSpec<'_>) {
        let labels = json!({
            SERVICE_LABEL: component.service.name(),
            COMPONENT_LABEL: component.kind.as_str(),
            VARIANT_LABEL: component.spec.field("name").nonempty(),
        });
        merge(&mut self.metadata["labels"], &labels);
    }

    fn expand_templates(&mut self, component: &ComponentSpec<'_>, format: &str, protocol: &str) {
        // KServe sets these labels for its own definitions of MLServer and TorchServe.
        let model_class = match format {
            "xgboost" => "mlserver_xgboost.XGBoostModel",
            "lightgbm" => "mlserver_lightgbm.LightGBMModel",
            "mlflow" => "mlserver_mlflow.MLflowRuntime",
            _ => "mlserver_sklearn.SKLearnModel",
        };
        let envelope = if protocol.ends_with("v2") { "kservev2" } else { "kserve" };
        let mut metadata = json!({
            "name": component.service.name(),
            "namespace": component.service.namespace(),
            "labels": {"modelClass": model_class, "serviceEnvelope": envelope},
        });
        merge(&mut metadata, &self.metadata);
        metadata["annotations"]["modelFormat"] = format.into();
        for container in &mut self.containers {
            container::rewrite_texts(container, &|text| container::expand(text, &metadata));
        }
    }

    /// Returns the ports that get requests, and whether the first speaks only HTTP/2.
    fn ports(&mut self) -> (Ports, bool) {
        let is_collocated = |container: &Value| container["name"] == COLLOCATED_TRANSFORMER;
        let entry = self.containers.iter().position(is_collocated).unwrap_or(0);
        let server = self.server();
        if is_built_in(server) {
            let http = port_option(server, "--http_port").unwrap_or(HTTP_PORT);
            if server["readinessProbe"]["httpGet"]["port"] == HTTP_PORT {
                merge(server, &json!({"readinessProbe": {"httpGet": {"port": http}}}));
            }
            if entry == 0 {
                return (Ports { http, grpc: None, is_socket: true, predictor: None }, false);
            }
        }

        let entry = &self.containers[entry];
        let is_grpc = |port: &&Value| {
            port["name"].as_str().is_some_and(|name| name == "h2c" || name.contains("grpc"))
        };
        let (grpc, http): (Vec<&Value>, Vec<&Value>) =
            items(&entry["ports"]).iter().partition(is_grpc);
        let [grpc, http] = [grpc, http].map(|ports| ports.into_iter().find_map(port_number));

        let (first, second) = match (http, grpc) {
            (None, Some(grpc)) => (grpc, None),
            (Some(http), grpc) => (http, grpc.or_else(|| port_option(entry, "--grpc_port"))),
            (None, None) => (
                port_option(entry, "--http_port").unwrap_or(HTTP_PORT),
                Some(port_option(entry, "--grpc_port").unwrap_or(GRPC_PORT)),
            ),
        };

        let second = second.filter(|second| *second != first);
        let ports = Ports { http: first, grpc: second, is_socket: false, predictor: None };
        (ports, http.is_none() && grpc.is_some())
    }

    /// Gives a transformer or an explainer KServe's arguments, and returns the local port at which
    /// it reaches the predictor.
    fn connect_to_predictor(
        &mut self,
        component: &ComponentSpec<'_>,
        http_port: u16,
        backend: &Backend,
    ) -> u16 {
        let declared = self.containers.iter().flat_map(|container| items(&container["ports"]));
        let taken: Vec<u16> = declared.filter_map(port_number).chain([http_port]).collect();
        let port = (PREDICTOR_PORT..u16::MAX).find(|port| !taken.contains(port));
        let port = port.unwrap_or(PREDICTOR_PORT);
        let name = component.service.name();
        let local = format!("127.0.0.1:{port}");
        let server = self.server();

        // The predictor's host name in Kubernetes does not resolve here.
        let host = format!("{name}-predictor");
        let is_predictor =
            |given: &&str| given.split(['.', ':']).next().is_some_and(|first| first == host);
        if let Some(given) = option(server, "--predictor_host").filter(is_predictor) {
            let joined = format!("--predictor_host={given}");
            let given = given.to_owned();
            container::rewrite_texts(server, &|text| match text {
                _ if text == given => local.clone(),
                _ if text == joined => format!("--predictor_host={local}"),
                _ => text.to_owned(),
            });
        }

        // With a declared port for gRPC alone, the server's HTTP port is another one.
        let is_http = items(&server["ports"]).iter().all(|port| port["name"] != "h2c");
        let defaults = [
            ("--model_name", Some(name.to_owned())),
            ("--predictor_host", Some(local)),
            ("--http_port", Some(if is_http { http_port } else { HTTP_PORT }.to_string())),
            (
                "--workers",
                if is_built_in(server) { None } else { backend.concurrency.map(|n| n.to_string()) },
            ),
        ];

        for (name, value) in defaults {
            if let Some(value) = value
                && option(server, name).is_none()
            {
                container::append_args(server, [name.to_owned(), value]);
            }
        }

        port
    }

    /// Makes the pod wait for its servers, whatever probes its other containers have.
    fn add_probes(&mut self, http_port: u16) {
        let entry = self.containers.iter().position(|c| c["name"] == COLLOCATED_TRANSFORMER);
        let behind = entry.and_then(|_| port_option(&self.containers[0], "--http_port"));
        let server_port = if entry.is_some() { behind.unwrap_or(HTTP_PORT) } else { http_port };
        container::default_probe_ports(self.server(), server_port);

        for (index, port) in [(entry.unwrap_or(0), Some(http_port)), (0, behind)] {
            let container = &mut self.containers[index];
            if port.is_some() && container["readinessProbe"].is_null() {
                merge(container, &json!({"readinessProbe": {"tcpSocket": {"port": port}}}));
            }
        }
    }

    /// Sets the variables that KServe and Knative give to a user's server.
    fn add_variables(&mut self, component: &ComponentSpec<'_>, http_port: u16) {
        let is_alone = self.containers.iter().all(|c| c["name"] != COLLOCATED_TRANSFORMER);
        let server = self.server();
        if !is_built_in(server) {
            container::default_variable(server, "INFERENCE_SERVICE_NAME", component.service.name());
            if is_alone {
                container::default_variable(server, "PORT", &http_port.to_string());
            }
        }
    }
}

/// Returns the address of a server's `--model_dir`, if that is in a claim or a path of the node.
fn address_in_volume(server: &Value, volumes: &Value) -> Option<String> {
    let folder = Path::new(option(server, "--model_dir")?);
    let mounts = items(&server["volumeMounts"]).iter().filter_map(|mount| {
        let inside = folder.strip_prefix(mount["mountPath"].as_str()?).ok()?;
        Some((mount, inside))
    });
    let (mount, inside) = mounts.min_by_key(|(_, inside)| inside.components().count())?;
    let volume = items(volumes).iter().find(|volume| volume["name"] == mount["name"])?;

    let root = match volume["persistentVolumeClaim"]["claimName"].as_str() {
        Some(claim) => format!("pvc://{claim}"),
        None => format!("file://{}", volume["hostPath"]["path"].as_str()?),
    };
    let path = Path::new(mount["subPath"].as_str().unwrap_or_default()).join(inside);
    Some(format!("{root}/{}", path.display()))
}

/// Returns `storage` with the bucket and the path of a `storageUri` that is given beside it.
fn storage_at(storage: &Value, uri: Option<&str>) -> Value {
    let mut storage = storage.clone();
    if let Some((scheme, rest)) = uri.and_then(|uri| uri.split_once("://")) {
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        merge(
            &mut storage,
            &json!({"path": path, "parameters": {"type": scheme, "bucket": bucket}}),
        );
    }
    storage
}
