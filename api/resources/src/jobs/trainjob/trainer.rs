//! Applies `spec.trainer` and `spec.initializer` to the runtime's pod templates.

use muster_model::FieldPath;
use serde_json::{Value, json};

use super::blueprint::{Blueprint, NODE, Policy, Step};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::merge::merge;

const MAX_WORDS: usize = 128;
const MAX_WORD_BYTES: usize = 1 << 20;
const MAX_IMAGE_BYTES: usize = 500;
const MAX_URI_BYTES: usize = 2048;

/// A path in a pod template and the path of the job's field that it came from, for error messages.
pub(super) type PathMapping = (FieldPath, FieldPath);

/// Variables that a policy sets itself.
fn reserved(policy: &Policy) -> &'static [&'static str] {
    match policy {
        Policy::Torch { .. } => &[
            "PET_NNODES",
            "PET_NPROC_PER_NODE",
            "PET_NODE_RANK",
            "PET_MASTER_ADDR",
            "PET_MASTER_PORT",
        ],
        Policy::Mpi { .. } => &[
            "OMPI_MCA_orte_default_hostfile",
            "OMPI_MCA_orte_keep_fqdn_hostnames",
            "OMPI_MCA_orte_set_default_slots",
            "OMPI_MCA_plm_rsh_args",
        ],
        Policy::XgBoost => {
            &["DMLC_TRACKER_URI", "DMLC_TRACKER_PORT", "DMLC_TASK_ID", "DMLC_NUM_WORKER"]
        }
        Policy::Plain | Policy::Jax | Policy::Flux => &[],
    }
}

/// Checks `spec.trainer` on its own.
pub(super) fn check(trainer: &JsonCursor<'_>, policy: &Policy, findings: &mut Findings) {
    for list in ["command", "args"].map(|name| trainer.field(name)) {
        let too_long =
            |word: JsonCursor<'_>| word.text().is_some_and(|text| text.len() > MAX_WORD_BYTES);
        if list.items().count() > MAX_WORDS || list.items().any(too_long) {
            let advice = "at most 128 words of at most 1 MiB";
            findings.forbidden(list.path(), advice);
        }
    }
    let image = trainer.field("image");
    if let Some(text) = image.text().filter(|text| text.len() > MAX_IMAGE_BYTES) {
        findings.invalid(image.path(), text, "must have at most 500 characters");
    }
    let env = trainer.field("env");
    if env.items().count() > MAX_WORDS {
        findings.forbidden(env.path(), "at most 128 variables");
    }
    for name in env.items().map(|variable| variable.field("name")) {
        if let Some(text) = name.text().filter(|text| reserved(policy).contains(text)) {
            findings.forbidden(name.path(), format!("{text} is set by the runtime's policy"));
        }
    }
}

/// Sets the image, command, arguments, variables and resources of the trainer container. MPI nodes
/// get all but the command and arguments. Returns where the job's fields ended up.
pub(super) fn apply(trainer: &JsonCursor<'_>, blueprint: &mut Blueprint) -> Vec<PathMapping> {
    let mut moved = Vec::new();
    let Some(main) = blueprint.trainer() else { return moved };
    let is_mpi = matches!(blueprint.policy, Policy::Mpi { .. });
    for (index, step) in blueprint.steps.iter_mut().enumerate() {
        let is_node = is_mpi && step.name == NODE;
        if index == main || is_node {
            moved.extend(apply_to(trainer, step, index == main));
        }
    }
    moved
}

/// Returns the path of a step's pod template, for messages.
pub(super) fn path_of(step: &str) -> FieldPath {
    FieldPath::root().field("runtime").field(step)
}

fn apply_to(trainer: &JsonCursor<'_>, step: &mut Step, with_command: bool) -> Vec<PathMapping> {
    let path = path_of(&step.name).field("template").field("spec").field("containers");
    let Some(containers) = step.containers("containers") else { return Vec::new() };
    let found = containers.iter_mut().enumerate().find(|(_, container)| container["name"] == NODE);
    let Some((index, container)) = found else { return Vec::new() };
    let path = path.index(index);
    let mut moved = Vec::new();
    let words: &[&str] = if with_command { &["image", "command", "args"] } else { &["image"] };
    for name in words {
        if let Some(value) = trainer.field(name).value() {
            container[*name] = value.clone();
            moved.push((path.field(name), trainer.field(name).path().clone()));
        }
    }
    let resources = trainer.field("resourcesPerNode");
    if let Some(value) = resources.value() {
        merge(&mut container["resources"], value);
        moved.push((path.field("resources"), resources.path().clone()));
    }
    let env = trainer.field("env");
    let indexes = put_variables(container, &env);
    for (index, variable) in indexes.into_iter().zip(env.items()) {
        moved.push((path.field("env").index(index), variable.path().clone()));
    }
    moved
}

/// Replaces variables of the same name in place, so that later ones can still refer to them, and
/// appends new ones. Returns their indexes.
fn put_variables(container: &mut Value, env: &JsonCursor<'_>) -> Vec<usize> {
    let mut indexes = Vec::new();
    for new in env.items().filter_map(|item| item.value().cloned()) {
        if !container["env"].is_array() {
            container["env"] = json!([]);
        }
        let Some(variables) = container["env"].as_array_mut() else { return indexes };
        let same =
            variables.iter().position(|old| old["name"] == new["name"] && old["name"].is_string());
        match same {
            Some(index) => variables[index] = new,
            None => variables.push(new),
        }
        indexes.push(same.unwrap_or(variables.len() - 1));
    }
    indexes
}

/// Applies `spec.initializer` to the runtime's initializer containers.
pub(super) fn initialize(
    spec: &JsonCursor<'_>,
    blueprint: &mut Blueprint,
    findings: &mut Findings,
) {
    for (name, container) in [("dataset", "dataset-initializer"), ("model", "model-initializer")] {
        let field = spec.field("initializer").field(name);
        if !field.is_set() {
            continue;
        }

        let uri = field.field("storageUri");
        if let Some(text) = uri.nonempty() {
            let scheme = text.split_once("://").map_or("", |(scheme, _)| scheme);
            if scheme.is_empty() || text.len() > MAX_URI_BYTES {
                findings.invalid(uri.path(), text, "must be SCHEME://..., at most 2048 characters");
            }
        }

        let step = blueprint.steps.iter_mut().find(|step| step.name == container);
        let Some(found) = step.and_then(|step| step.container(container)) else {
            let path = spec.field("runtimeRef").path().clone();
            let advice = format!(
                "the runtime has no job {container} with a container of this name, which \
                 spec.initializer.{name} is for"
            );
            findings.forbidden(&path, advice);
            continue;
        };

        put_variables(found, &field.field("env"));
        if let Some(text) = uri.nonempty() {
            let variable = json!([{"name": "STORAGE_URI", "value": text}]);
            put_variables(found, &JsonCursor::new(Some(&variable), uri.path().clone()));
        }

        let secret = field.field("secretRef");
        if let Some(reference) = secret.value() {
            let sources = &mut found["envFrom"];
            if !sources.is_array() {
                *sources = json!([]);
            }
            if let Some(sources) = sources.as_array_mut() {
                sources.push(json!({"secretRef": reference}));
            }
        }
    }
}
