//! One container of a pod template.

use std::collections::BTreeSet;

use muster_model::{ContainerSpec, PortSpec, Probes, PullPolicy, SecurityContext};

use super::{env, resources, volumes};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::syntax::{DNS_LABEL, PORT_NAME, is_dns_label, is_port_name};

/// Reads a container of the pod `spec`, whose volumes have the names `volume_names`.
pub(super) fn read(
    node: &JsonCursor<'_>,
    spec: &JsonCursor<'_>,
    volume_names: &BTreeSet<&str>,
    findings: &mut Findings,
) -> ContainerSpec {
    let name = node.field("name");
    match name.nonempty() {
        None if name.is_set() && name.text().is_none() => {}
        None => findings.required(name.path(), "give the container a name"),
        Some(text) if !is_dns_label(text) => findings.invalid(name.path(), text, DNS_LABEL),
        Some(_) => {}
    }

    let image = node.field("image");
    if image.nonempty().is_none() && (image.text().is_some() || !image.is_set()) {
        findings
            .required(image.path(), "name an image; the process runtime maps it to an environment");
    }

    let amounts = resources::read(&node.field("resources"), findings);
    ContainerSpec {
        name: name.text().unwrap_or_default().to_owned(),
        image: image.text().unwrap_or_default().to_owned(),
        command: node.field("command").texts(),
        args: node.field("args").texts(),
        working_dir: node.field("workingDir").nonempty().map(str::to_owned),
        env_from: env::read_from(&node.field("envFrom"), findings),
        env: env::read(node, spec, findings),
        requests: amounts.requests,
        limits: amounts.limits,
        mounts: volumes::read_mounts(&node.field("volumeMounts"), volume_names, findings),
        ports: ports(&node.field("ports"), findings),
        // The caller fills this in from the whole pod.
        probes: Probes::default(),
        pull: pull_policy(&node.field("imagePullPolicy"), findings),
        // The caller fills this in, too.
        security: SecurityContext::default(),
        message_path: node.field("terminationMessagePath").nonempty().map(str::to_owned),
    }
}

fn pull_policy(node: &JsonCursor<'_>, findings: &mut Findings) -> Option<PullPolicy> {
    match node.nonempty()? {
        "Always" => Some(PullPolicy::Always),
        "IfNotPresent" => Some(PullPolicy::IfNotPresent),
        "Never" => Some(PullPolicy::Never),
        other => {
            findings.not_supported(node.path(), other, &["Always", "IfNotPresent", "Never"]);
            None
        }
    }
}

fn ports(list: &JsonCursor<'_>, findings: &mut Findings) -> Vec<PortSpec> {
    let mut names = BTreeSet::new();
    let mut ports = Vec::new();
    for port in list.items() {
        let name = port.field("name");
        if let Some(text) = name.nonempty() {
            if !is_port_name(text) {
                findings.invalid(name.path(), text, PORT_NAME);
            }
            if !names.insert(text) {
                findings.duplicate(name.path(), text, "port names are unique in a container");
            }
        }

        let protocol = port.field("protocol");
        let protocols = ["TCP", "UDP", "SCTP"];
        if let Some(text) = protocol.nonempty().filter(|text| !protocols.contains(text)) {
            findings.not_supported(protocol.path(), text, &protocols);
        }

        let number = port.field("containerPort");
        match number.int() {
            Some(value @ 1..=65_535) => ports.push(PortSpec {
                name: name.text().unwrap_or_default().to_owned(),
                // The match arm is within u16.
                port: value as u16,
            }),
            Some(value) => findings.invalid(number.path(), value, "a port is between 1 and 65535"),
            None if number.is_set() => {}
            None => findings.required(number.path(), "name the port's number"),
        }
    }

    ports
}
