//! Validates an InferenceService beyond its schema.

use std::collections::BTreeSet;

use muster_model::{FieldPath, MODEL_DIR, StorageUri};
use serde_json::{Map, Value, json};

use super::container::option;
use super::runtimes::{PROTOCOLS, RuntimeName, ServingRuntimes, Wanted};
use super::schema::is_pod_field;
use super::spec::{ComponentSpec, FIELDS_EXCLUDED_FROM_CANARIES, FRAMEWORKS, Service};
use super::status::Component;
use super::stock::TENSORFLOW_SERVING;
use super::template::{COLLOCATED_TRANSFORMER, Location, STORAGE_VARIABLE, is_built_in};
use super::values::{keyword, number};
use super::{SERVER_CONTAINER, annotations, language, settings};
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;
use crate::parse::syntax::{DNS_LABEL, is_dns_label};
use crate::pods::merge::merge;
use crate::pods::{self, PodRules};

/// The most entries of `spec.canary` and of `storageUris`.
const MAX_ENTRIES: usize = 16;

pub(super) fn check(root: &JsonCursor<'_>, runtimes: &ServingRuntimes, findings: &mut Findings) {
    let service = Service::at(root.clone());
    let spec = root.field("spec");
    annotations::check(&service.metadata("annotations"), findings);
    crate::queues::scheduling::check(&root.field("metadata"), findings);
    for key in ["networking.kserve.io/visibility", "networking.knative.dev/visibility"] {
        let label = service.metadata("labels").field(key);
        if label.text() == Some("cluster-local") {
            findings.note(
                label.path(),
                "has no effect; the gateway serves the viewers of the namespace",
            );
        }
    }
    if !spec.field("predictor").is_set() {
        findings.required(spec.field("predictor").path(), "name the model to serve");
    }
    for component in service.components() {
        // Settings of the whole service are read for each component, and reported once.
        let mut own = Findings::default();
        check_component(&component, runtimes, &mut own);
        findings.absorb(own, |path| path);
    }
    check_canaries(&service, &spec, runtimes, findings);
}

fn check_component(
    component: &ComponentSpec<'_>,
    runtimes: &ServingRuntimes,
    findings: &mut Findings,
) {
    let spec = &component.spec;
    settings::backend(component, findings);
    settings::unavailable(&spec.field("deploymentStrategy"), findings);
    number(&spec.field("canaryTrafficPercent"), 0..=100, findings);
    keyword(&spec.field("restartPolicy"), &["Always"], findings);

    let name = spec.field("name");
    if let Some(text) = name.nonempty().filter(|text| !is_dns_label(text)) {
        findings.invalid(name.path(), text, DNS_LABEL);
    }
    if !check_form(component, findings) {
        return;
    }

    check_storage(component, findings);
    let mut runtime = None;
    match component.model() {
        Some(("alibi", alibi)) => check_alibi(&alibi, findings),
        Some((form, model)) if check_model(form, &model, findings) => {
            match runtimes.choose(&Wanted::read(form, &model)) {
                Ok(choice) => runtime = choice.spec.value(),
                // As in KServe, the runtime may be created later.
                Err(error) => {
                    findings.note(model.path(), format!("the service will not be ready: {error}"))
                }
            }
        }
        _ => {}
    }

    check_pod(component, runtime, findings);
    if findings.errors() == 0 {
        check_built_in(component, runtimes, findings);
    }
}

/// Checks that the component has exactly one server, and returns whether it has.
fn check_form(component: &ComponentSpec<'_>, findings: &mut Findings) -> bool {
    let containers = component.spec.field("containers");
    let mut forms: Vec<&str> = component.models().into_iter().map(|(form, _)| form).collect();
    let is_server =
        |container: JsonCursor<'_>| container.field("name").text() == Some(SERVER_CONTAINER);
    if containers.items().any(is_server) || (forms.is_empty() && containers.items().count() > 0) {
        forms.push("containers");
    }
    let choices = match component.kind {
        Component::Predictor => format!("one of model, {} and containers", FRAMEWORKS.join(", ")),
        Component::Transformer => "containers".to_owned(),
        Component::Explainer => "alibi or containers".to_owned(),
    };
    match forms[..] {
        [_] => return true,
        // The schema has refused `art`.
        [] if component.spec.field("art").is_set() => {}
        [] => findings.required(component.spec.path(), format!("set {choices}")),
        [first, ..] => {
            for other in &forms[1..] {
                let advice = format!("{first} is set too, and a {} has one server", component.kind);
                findings.forbidden(component.spec.field(other).path(), advice);
            }
        }
    }
    false
}

/// Returns whether a runtime can be looked for.
fn check_model(form: &str, model: &JsonCursor<'_>, findings: &mut Findings) -> bool {
    let errors = findings.errors();
    let format = model.field("modelFormat").field("name");
    if form == "model" && format.nonempty().is_none() {
        findings.required(format.path(), "name the format, such as sklearn");
    }
    keyword(&model.field("protocolVersion"), &PROTOCOLS, findings);
    let name = model.field("name");
    if name.nonempty().is_some_and(|name| name != SERVER_CONTAINER) {
        findings.forbidden(name.path(), "the model has the name of the service; remove this one");
    }
    let version = model.field("runtimeVersion");
    let is_tag = |text: &str| {
        text.len() <= 128 && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
    };
    if let Some(text) = version.nonempty().filter(|text| !is_tag(text)) {
        findings.invalid(version.path(), text, "must be the tag of an image, such as 2.13.0");
    }
    findings.errors() == errors
}

fn check_alibi(alibi: &JsonCursor<'_>, findings: &mut Findings) {
    let kind = alibi.field("type");
    match kind.nonempty() {
        Some("AnchorTabular") => {}
        Some(other) => findings.invalid(
            kind.path(),
            other,
            "only AnchorTabular is built in; run other explainers under containers",
        ),
        None => findings.required(kind.path(), "set it to AnchorTabular"),
    }
}

fn check_uri(node: &JsonCursor<'_>, findings: &mut Findings) {
    if let Some(text) = node.nonempty()
        && let Err(error) = StorageUri::parse(text)
    {
        // The address may hold a password.
        findings.forbidden(node.path(), error.to_string());
    }
}

fn check_storage(component: &ComponentSpec<'_>, findings: &mut Findings) {
    let list = component.spec.field("storageUris");
    if let Some((_, model)) = component.model() {
        let uri = model.field("storageUri");
        check_uri(&uri, findings);
        let is_bucket = |text: &str| text.starts_with("s3://") || text.starts_with("gs://");
        if model.field("storage").is_set() && uri.nonempty().is_some_and(|text| !is_bucket(text)) {
            findings.forbidden(uri.path(), "beside `storage`, it must start with s3:// or gs://");
        }
        if list.items().count() > 0 && (uri.nonempty().is_some() || model.field("storage").is_set())
        {
            findings
                .forbidden(list.path(), "list every model here, and remove storageUri and storage");
        }
    }

    for container in component.spec.field("containers").items() {
        let is_address =
            |variable: &JsonCursor<'_>| variable.field("name").text() == Some(STORAGE_VARIABLE);
        for variable in container.field("env").items().filter(is_address) {
            if container.field("name").text() == Some(COLLOCATED_TRANSFORMER) {
                findings.forbidden(variable.path(), "the transformer sees the predictor's model");
            }
            check_uri(&variable.field("value"), findings);
        }
    }

    if let Some(excess) = list.items().nth(MAX_ENTRIES) {
        return findings.forbidden(excess.path(), format!("list at most {MAX_ENTRIES} models"));
    }

    let mut paths = BTreeSet::new();
    for entry in list.items() {
        let uri = entry.field("uri");
        let path = entry.field("mountPath");
        check_uri(&uri, findings);
        if uri.nonempty().is_none() {
            findings.required(uri.path(), "name the model's address");
        }
        let text = path.nonempty().unwrap_or(MODEL_DIR);
        let folder = text.trim_end_matches('/');
        if !folder.starts_with('/') || folder.split('/').any(|part| part == "..") {
            findings.invalid(path.path(), text, "must be an absolute path below /, without `..`");
        } else if !paths.insert(folder) {
            findings.duplicate(path.path(), text, "each model needs a folder of its own");
        }
    }
}

/// Checks what the built-in server needs and ignores.
fn check_built_in(
    component: &ComponentSpec<'_>,
    runtimes: &ServingRuntimes,
    findings: &mut Findings,
) {
    let (Some((_, model)), Ok(template)) = (component.model(), component.template(runtimes)) else {
        return;
    };

    let server = &template.replica.pod["spec"]["containers"][0];
    let version = model.field("runtimeVersion");
    let is_tensorflow =
        template.replica.runtime == Some(RuntimeName::Cluster(TENSORFLOW_SERVING.into()));
    if version.nonempty().is_some() && is_built_in(server) && !is_tensorflow {
        findings.note(
            version.path(),
            "has no effect; the environment follows the library that saved the model, and the \
             annotation muster.dev/packages changes it",
        );
    }

    let format = option(server, "--format").unwrap_or_default().to_lowercase();
    if is_built_in(server) && ["huggingface", "vllm"].contains(&format.as_str()) {
        language::check_arguments(&model.field("args"), &template.replica.pod, findings);
    }

    match template.replica.models.first().map(|first| &first.location) {
        None if is_built_in(server) => {
            let advice = if items(&server["volumeMounts"]).is_empty() {
                "name the model's address"
            } else {
                "name the model's address, or give --model_dir a path in a persistentVolumeClaim \
                 or hostPath volume"
            };
            findings.required(model.field("storageUri").path(), advice);
        }
        // The address comes from `--model_id`.
        Some(Location::Uri(uri)) if StorageUri::parse(uri).is_err() => {
            findings.invalid(
                model.field("args").path(),
                uri.as_str(),
                "--model_id must be OWNER/MODEL",
            );
        }
        _ => {}
    }
}

/// Checks the user's part of the pod. What the runtime adds is filled in behind it, so that the
/// indexes in messages are the user's.
fn check_pod(component: &ComponentSpec<'_>, runtime: Option<&Value>, findings: &mut Findings) {
    let own = component.spec.entries().filter(|(name, _)| is_pod_field(name));
    let spec: Map<String, Value> =
        own.filter_map(|(name, field)| Some((name.to_owned(), field.value()?.clone()))).collect();
    let mut spec = Value::from(spec);
    let runtime = runtime.unwrap_or(&Value::Null);
    let model = component.model().map(|(_, model)| model);
    let mut containers = items(&spec["containers"]).to_vec();
    let model_index = containers.len();
    containers.extend(model.as_ref().and_then(JsonCursor::value).cloned());

    for (index, container) in containers.iter_mut().enumerate() {
        let is_unnamed = container["name"].as_str().is_none_or(str::is_empty);
        if index == model_index || (model.is_none() && index == 0 && is_unnamed) {
            merge(container, &json!({"name": SERVER_CONTAINER}));
        }
        if container["name"] == SERVER_CONTAINER || (model.is_none() && index == 0) {
            super::container::default_probe_ports(container, super::template::HTTP_PORT);
        }
        let base = items(&runtime["containers"]).iter().find(|c| c["name"] == container["name"]);
        if (index == model_index || base.is_some()) && container["image"].is_null() {
            merge(container, &json!({"image": "runtime"}));
        }
        if let Some(base) = base
            && container["ports"].is_null()
        {
            merge(container, &json!({"ports": base["ports"]}));
        }
    }

    let mut volumes = items(&spec["volumes"]).to_vec();
    let is_new =
        |volume: &&Value| items(&spec["volumes"]).iter().all(|own| own["name"] != volume["name"]);
    volumes.extend(items(&runtime["volumes"]).iter().filter(is_new).cloned());
    spec["volumes"] = volumes.into();
    spec["containers"] = containers.into();

    let metadata = json!({
        "labels": component.spec.field("labels").value(),
        "annotations": component.spec.field("annotations").value(),
    });
    let mut found = Findings::default();
    pods::read(
        &JsonCursor::root(&json!({"metadata": metadata, "spec": spec})),
        PodRules::PLAIN,
        &mut found,
    );

    let root = FieldPath::root();
    let here = component.spec.path();
    let model_path = root.field("spec").field("containers").index(model_index);
    findings.absorb(found, |path| {
        (model.as_ref().and_then(|model| path.rebase(&model_path, model.path())))
            .or_else(|| path.rebase(&root.field("spec"), here))
            .or_else(|| path.rebase(&root.field("metadata"), here))
            .unwrap_or(path)
    });
}

fn check_canaries(
    service: &Service<'_>,
    spec: &JsonCursor<'_>,
    runtimes: &ServingRuntimes,
    findings: &mut Findings,
) {
    let list = spec.field("canary");
    let stable = spec.field("predictor");
    if let Some(excess) = list.items().nth(MAX_ENTRIES) {
        return findings.forbidden(excess.path(), format!("list at most {MAX_ENTRIES} canaries"));
    }

    let percent = stable.field("canaryTrafficPercent");
    if percent.is_set() && list.items().count() > 0 {
        findings.forbidden(percent.path(), "use either this field or spec.canary");
    }

    // A canary inherits the stable predictor's mistakes, which are reported already.
    let is_stable_valid = findings.errors() == 0;
    let mut names: BTreeSet<&str> = stable.field("name").nonempty().into_iter().collect();
    let mut total = 0;
    for (entry, canary) in list.items().zip(service.canaries()) {
        let predictor = entry.field("predictor");
        let name = predictor.field("name");
        match name.nonempty() {
            None => findings.required(name.path(), "give the canary a name"),
            Some(text) if !names.insert(text) => {
                findings.duplicate(name.path(), text, "each predictor needs a name of its own");
            }
            Some(_) => {}
        }

        total += number(&entry.field("trafficPercent"), 0..=100, findings).unwrap_or(0);
        for field in FIELDS_EXCLUDED_FROM_CANARIES
            .map(|name| predictor.field(name))
            .iter()
            .filter(|f| f.is_set())
        {
            findings
                .forbidden(field.path(), "a canary has a fixed size and share; set minReplicas");
        }

        let own =
            ComponentSpec { kind: Component::Predictor, service: service.clone(), spec: predictor };
        if is_stable_valid && (own.models().len() < 2 || check_form(&own, findings)) {
            let mut found = Findings::default();
            check_component(&canary.component(service), runtimes, &mut found);
            findings.absorb(found, |path| path);
        }
    }

    if total > 100 {
        findings.invalid(list.path(), total, "the sum of trafficPercent must be at most 100");
    }
}
