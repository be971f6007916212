//! Pod templates: from `core/v1` to what a Muster runtime acts on.

mod container;
mod env;
mod nodes;
mod probes;
mod projected;
mod resources;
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
use crate::findings::Findings;
use crate::metadata::{check_annotations, check_labels};
use crate::node::Node;

/// What Kubernetes gives a pod to end by itself, in seconds.
const GRACE_SECONDS: i64 = 30;

/// So many containers of each sort may be in one pod.
const MAX_CONTAINERS: usize = 100;

/// A port by its name, and the number that it has unless the manifest says another.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DefaultPort {
    pub(crate) name: &'static str,
    pub(crate) number: u16,
}

/// What a job kind expects of its pods.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PodRules {
    /// The container that decides how a replica ends; the first one where a kind names none.
    pub(crate) main_container: Option<&'static str>,
    /// A port that the main container gets when it has none of this name.
    pub(crate) port: Option<DefaultPort>,
    /// What the main container runs when the manifest does not say.
    pub(crate) command: &'static [&'static str],
}

impl PodRules {
    /// Nothing.
    pub(crate) const PLAIN: Self = Self { main_container: None, port: None, command: &[] };
}

/// Reads the `template` of a replica spec.
pub(crate) fn read(template: &Node<'_>, rules: PodRules, to: &mut Findings) -> PodSpec {
    let metadata = template.field("metadata");
    check_labels(&metadata.field("labels"), to);
    check_annotations(&metadata, POD_TEMPLATE, to);
    let spec = template.field("spec");
    let volumes = volumes::read(&spec, to);
    check_container_names(&spec, to);
    let names: BTreeSet<&str> = volumes.iter().map(|volume| volume.name.as_str()).collect();
    let all = |field: &str| spec.field(field).items().take(MAX_CONTAINERS);
    let (sidecars, first): (Vec<_>, Vec<_>) =
        all("initContainers").partition(|init| is_sidecar(init, to));
    let beside: Vec<_> = all("containers").chain(sidecars).collect();
    let security = spec.field("securityContext");
    let security = security::read(&security, &SecurityContext::default(), to);
    let mut read_all = |nodes: &[Node<'_>]| -> Vec<_> {
        let read = |node: &Node<'_>| {
            let mut container = container::read(node, &spec, &names, to);
            container.security = security::read(&node.field("securityContext"), &security, to);
            container
        };
        nodes.iter().map(read).collect()
    };
    let mut containers = read_all(&beside);
    let init_containers = read_all(&first);
    for init in &first {
        probes::refuse(init, to);
    }
    for plain in spec.field("containers").items() {
        let policy = plain.field("restartPolicy");
        if policy.is_set() {
            let advice = "use the replica's restartPolicy";
            to.not_acted_on(policy.path(), ("Container", "restartPolicy"), advice);
        }
    }
    let main = find_main(&spec, rules, to);
    if let Some(main) = containers.get_mut(main) {
        add_defaults(main, rules);
    }
    // Once the main container has its port: a probe may name it.
    for (node, container) in beside.iter().zip(&mut containers) {
        container.probes = probes::read(node, &container.ports, to);
    }
    check_labels(&spec.field("nodeSelector"), to);
    PodSpec {
        labels: metadata.field("labels").text_map(),
        annotations: canonical(metadata.field("annotations").text_map()),
        init_containers,
        containers,
        main,
        volumes,
        termination_grace: grace(&spec.field("terminationGracePeriodSeconds")),
        node_selector: spec.field("nodeSelector").text_map(),
        node_affinity: nodes::affinity(&spec.field("affinity"), to),
        tolerations: nodes::tolerations(&spec.field("tolerations"), to),
        pull_secrets: pull_secrets(&spec.field("imagePullSecrets"), to),
    }
}

fn pull_secrets(list: &Node<'_>, to: &mut Findings) -> Vec<String> {
    let name = |item: Node<'_>| projected::object(SourceKind::Secret, &item.field("name"), to).name;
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

fn check_container_names(spec: &Node<'_>, to: &mut Findings) {
    let mut names = BTreeSet::new();
    for list in ["initContainers", "containers"].map(|field| spec.field(field)) {
        if list.items().nth(MAX_CONTAINERS).is_some() {
            let problem = Problem::TooLong { limit: MAX_CONTAINERS as u64 };
            to.error(list.path(), problem, "containers in one pod");
        }
    }
    let all = ["initContainers", "containers"].map(|field| spec.field(field).items());
    for container in all.into_iter().flatten() {
        let name = container.field("name");
        if let Some(text) = name.nonempty()
            && !names.insert(text)
        {
            to.duplicate(name.path(), text, "container names are unique in a pod");
        }
    }
}

/// The index of the main container; 0 when there is none, which is an error.
fn find_main(spec: &Node<'_>, rules: PodRules, to: &mut Findings) -> usize {
    let containers = spec.field("containers");
    if containers.items().next().is_none() {
        to.required(containers.path(), "name at least one container");
    }
    let Some(main) = rules.main_container else { return 0 };
    let found =
        containers.items().position(|container| container.field("name").text() == Some(main));
    found.unwrap_or_else(|| {
        to.required(
            containers.path(),
            format!(
                "must have at least one container with the name {main}; its exit code is the replica's"
            ),
        );
        0
    })
}

/// Whether an init container is one that keeps running. An agent runs init containers to their ends, and would wait for ever:
/// so it is one of the containers instead.
fn is_sidecar(init: &Node<'_>, to: &mut Findings) -> bool {
    let policy = init.field("restartPolicy");
    match policy.nonempty() {
        None => false,
        Some("Always") => {
            to.note(
                policy.path(),
                "it starts together with the containers, after all other init containers, and is not started again",
            );
            true
        }
        // One that fails is a failure of its replica, which starts anew with it.
        Some("OnFailure" | "Never") => false,
        Some(other) => {
            to.not_supported(policy.path(), other, &["Always", "OnFailure", "Never"]);
            false
        }
    }
}

fn grace(field: &Node<'_>) -> Millis {
    // As an API server does, it makes one second of what is below zero.
    let seconds = field.int().unwrap_or(GRACE_SECONDS);
    Millis::from_secs(u64::try_from(seconds).unwrap_or(1))
}
