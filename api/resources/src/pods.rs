//! Converts `core/v1` pod templates into the pod specs that Muster runs.

pub(crate) mod config_map;
mod container;
pub(crate) mod entries;
mod env;
mod gpu_share;
pub(crate) mod merge;
pub(crate) mod mounts;
pub(crate) mod nodes;
pub(crate) mod persistent_volume_claim;
pub mod pod_default;
mod probes;
mod projected;
mod resources;
pub(crate) mod secret;
mod security;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeSet;

use muster_model::annotations::canonical;
use muster_model::{
    ContainerSpec, Millis, PodSpec, PortSpec, Problem, SecurityContext, SourceKind,
};

use crate::annotations::POD_TEMPLATE;
use crate::metadata::{check_annotations, check_labels};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;

/// Kubernetes' default of `terminationGracePeriodSeconds`.
const DEFAULT_GRACE_SECONDS: i64 = 30;

/// Maximum number of containers, and of init containers, in one pod.
const MAX_CONTAINERS: usize = 100;

/// A named port and its default number.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DefaultPort {
    pub(crate) name: &'static str,
    pub(crate) number: u16,
}

/// What a job kind expects of its pods.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PodRules {
    /// The container whose exit code is the replica's. `None` means the first container.
    pub(crate) main_container: Option<&'static str>,
    /// A port that the main container gets when it has none of this name.
    pub(crate) port: Option<DefaultPort>,
    /// The default command of the main container.
    pub(crate) command: &'static [&'static str],
    /// The volumes that upstream's operator adds to the pod, which containers may mount without
    /// declaring them. These mounts are left out.
    pub(crate) operator_volumes: &'static [&'static str],
}

impl PodRules {
    /// No requirements and no defaults.
    pub(crate) const PLAIN: Self =
        Self { main_container: None, port: None, command: &[], operator_volumes: &[] };
}

/// Reads the `template` of a replica spec.
pub(crate) fn read(template: &JsonCursor<'_>, rules: PodRules, findings: &mut Findings) -> PodSpec {
    if findings.is_on_kubernetes() {
        crate::annotations::check(&template.field("metadata"), POD_TEMPLATE, findings);
        find_main(&template.field("spec"), rules, findings);
    }
    findings.on_muster_only(|findings| read_fields(template, rules, findings))
}

fn read_fields(template: &JsonCursor<'_>, rules: PodRules, findings: &mut Findings) -> PodSpec {
    let metadata = template.field("metadata");
    check_labels(&metadata.field("labels"), findings);
    check_annotations(&metadata, POD_TEMPLATE, findings);
    crate::queues::scheduling::check(&metadata, findings);

    let spec = template.field("spec");
    let volumes = volumes::read(&spec, findings);
    check_container_names(&spec, findings);
    let declared: BTreeSet<&str> = volumes.iter().map(|volume| volume.name.as_str()).collect();
    let names: BTreeSet<&str> = declared.iter().chain(rules.operator_volumes).copied().collect();
    let is_left_out =
        |name: &str| rules.operator_volumes.contains(&name) && !declared.contains(name);
    let items_of = |field: &str| spec.field(field).items().take(MAX_CONTAINERS);
    let (sidecars, init_nodes): (Vec<_>, Vec<_>) =
        items_of("initContainers").partition(|init| is_sidecar(init, findings));
    let container_nodes: Vec<_> = items_of("containers").chain(sidecars).collect();
    let security = spec.field("securityContext");
    let security = security::read(&security, &SecurityContext::default(), findings);

    let mut read_all = |nodes: &[JsonCursor<'_>]| -> Vec<_> {
        let read = |node: &JsonCursor<'_>| {
            let mut container = container::read(node, &spec, &names, findings);
            container.mounts.retain(|mount| !is_left_out(&mount.volume));
            container.security =
                security::read(&node.field("securityContext"), &security, findings);
            container
        };
        nodes.iter().map(read).collect()
    };

    let mut containers = read_all(&container_nodes);
    let init_containers = read_all(&init_nodes);
    for init in &init_nodes {
        probes::forbid(init, findings);
    }

    for plain in spec.field("containers").items() {
        let policy = plain.field("restartPolicy");
        if policy.is_set() {
            let advice = "use the replica's restartPolicy";
            findings.not_acted_on(policy.path(), ("Container", "restartPolicy"), advice);
        }
    }

    let main = find_main(&spec, rules, findings);
    if let Some(main) = containers.get_mut(main) {
        add_defaults(main, rules);
    }

    // Read probes after adding the default port, because a probe may refer to it by name.
    for (node, container) in container_nodes.iter().zip(&mut containers) {
        container.probes = probes::read(node, &container.ports, findings);
    }

    check_labels(&spec.field("nodeSelector"), findings);
    let mut pod = PodSpec {
        labels: metadata.field("labels").text_map(),
        annotations: canonical(metadata.field("annotations").text_map()),
        init_containers,
        containers,
        main,
        volumes,
        termination_grace: grace_period(&spec.field("terminationGracePeriodSeconds")),
        node_selector: spec.field("nodeSelector").text_map(),
        node_affinity: nodes::affinity(&spec.field("affinity"), findings),
        tolerations: nodes::tolerations(&spec.field("tolerations"), findings),
        pull_secrets: pull_secrets(&spec.field("imagePullSecrets"), findings),
        gpu_share: None,
        service: None,
    };
    pod.gpu_share = gpu_share::read(&metadata.field("annotations"), &pod, findings);
    mounts::add(&metadata.field("annotations"), &mut pod, findings);
    pod
}

fn pull_secrets(list: &JsonCursor<'_>, findings: &mut Findings) -> Vec<String> {
    let name = |item: JsonCursor<'_>| {
        projected::object(SourceKind::Secret, &item.field("name"), findings).name
    };
    list.items().map(name).collect()
}

fn add_defaults(main: &mut ContainerSpec, rules: PodRules) {
    if let Some(DefaultPort { name, number: port }) = rules.port
        && main.ports.iter().all(|known| known.name != name)
    {
        main.ports.push(PortSpec { name: name.to_owned(), port });
    }
    if main.command.is_empty() && main.args.is_empty() {
        main.command = rules.command.iter().map(|&word| word.to_owned()).collect();
    }
}

fn check_container_names(spec: &JsonCursor<'_>, findings: &mut Findings) {
    let mut names = BTreeSet::new();
    for list in ["initContainers", "containers"].map(|field| spec.field(field)) {
        if list.items().nth(MAX_CONTAINERS).is_some() {
            let problem = Problem::TooLong { limit: MAX_CONTAINERS as u64 };
            findings.error(list.path(), problem, "containers in one pod");
        }
    }
    let lists = ["initContainers", "containers"].map(|field| spec.field(field).items());
    for container in lists.into_iter().flatten() {
        let name = container.field("name");
        if let Some(text) = name.nonempty()
            && !names.insert(text)
        {
            findings.duplicate(name.path(), text, "container names are unique in a pod");
        }
    }
}

/// The index of the main container; 0 when there is none, which is an error.
fn find_main(spec: &JsonCursor<'_>, rules: PodRules, findings: &mut Findings) -> usize {
    let containers = spec.field("containers");
    if containers.items().next().is_none() {
        findings.required(containers.path(), "name at least one container");
    }
    let Some(main) = rules.main_container else { return 0 };
    let found =
        containers.items().position(|container| container.field("name").text() == Some(main));
    found.unwrap_or_else(|| {
        findings.required(
            containers.path(),
            format!(
                "must have at least one container with the name {main}; its exit code is the \
                 replica's"
            ),
        );
        0
    })
}

/// Whether an init container is a sidecar. Sidecars become regular containers, because an agent
/// would wait forever for them to exit.
fn is_sidecar(init: &JsonCursor<'_>, findings: &mut Findings) -> bool {
    let policy = init.field("restartPolicy");
    match policy.nonempty() {
        None => false,
        Some("Always") => {
            findings.note(
                policy.path(),
                "it starts together with the containers, after all other init containers, and is \
                 not started again",
            );
            true
        }
        // A failed init container fails its replica, and runs again when the replica restarts.
        Some("OnFailure" | "Never") => false,
        Some(other) => {
            findings.not_supported(policy.path(), other, &["Always", "OnFailure", "Never"]);
            false
        }
    }
}

fn grace_period(field: &JsonCursor<'_>) -> Millis {
    // Like an API server, treat a negative value as one second.
    let seconds = field.int().unwrap_or(DEFAULT_GRACE_SECONDS);
    Millis::from_secs(u64::try_from(seconds).unwrap_or(1))
}
