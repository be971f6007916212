//! Environment variables of a container.

use muster_model::{EnvFrom, EnvSource, EnvVar, ResourceName, SourceKind};

use super::{projected, resources};
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::syntax::{is_env_name, is_label_key};
use crate::schema::quantity;

/// The fields of a replica that a variable can take its value from (`k8s.io/api/core/v1`
/// EnvVarSource), besides single labels and annotations.
const FIELDS: [&str; 11] = [
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "metadata.labels['<KEY>']",
    "metadata.annotations['<KEY>']",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// The resources that every node has.
const NODE_RESOURCES: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// Reads `env` of a container of the pod `spec`.
pub(super) fn read(
    container: &JsonCursor<'_>,
    spec: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Vec<EnvVar> {
    let list = container.field("env");
    let mut variables = Vec::new();
    for node in list.items() {
        let name = node.field("name");
        match name.nonempty() {
            None if name.is_set() && name.text().is_none() => {}
            None => findings.required(name.path(), "give the variable a name"),
            Some(text) if !is_env_name(text) => {
                findings.invalid(name.path(), text, "use printable ASCII characters without '='");
            }
            Some(_) => {}
        }

        let value = node.field("value");
        if name.text().is_some_and(|name| name.ends_with("_SOCKET_IFNAME"))
            && value.text() == Some("eth0")
        {
            let advice = "replicas use the network of their node, which may have no eth0; leave \
                          the variable out, and the agent names the interface";
            findings.note(value.path(), advice);
        }

        if let Some(source) = source(&node, container, spec, findings) {
            let name = name.text().unwrap_or_default().to_owned();
            variables.push(EnvVar { name, source });
        }
    }

    variables
}

/// The source of a variable; `None` after an error.
fn source(
    node: &JsonCursor<'_>,
    container: &JsonCursor<'_>,
    spec: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Option<EnvSource> {
    let value = node.field("value");
    let from = node.field("valueFrom");
    if !from.is_set() {
        // An absent value is an empty one.
        return Some(EnvSource::Value(value.text().unwrap_or_default().to_owned()));
    }

    if value.nonempty().is_some() {
        findings.forbidden(from.path(), "a variable with a value has no other source");
        return None;
    }

    let mut sources = from.entries();
    let Some((kind, source)) = sources.next() else {
        findings.required(from.path(), "name one source, such as fieldRef");
        return None;
    };

    for (_, second) in sources {
        findings.forbidden(
            second.path(),
            format!("a variable has one source, and this one has {kind}"),
        );
    }

    match kind {
        "fieldRef" => match field(&source.field("fieldPath"), findings)? {
            EnvSource::Field(path) if path == "spec.serviceAccountName" => {
                Some(EnvSource::Value(service_account(spec)))
            }
            other => Some(other),
        },
        "resourceFieldRef" => resource(&source, container, spec, findings),
        "configMapKeyRef" | "secretKeyRef" => {
            let source_kind = match kind {
                "secretKeyRef" => SourceKind::Secret,
                _ => SourceKind::ConfigMap,
            };
            let key = source.field("key");
            if key.nonempty().is_none() {
                findings.required(key.path(), "name the key");
            }
            Some(EnvSource::Key {
                source: projected::object(source_kind, &source.field("name"), findings),
                key: key.text().unwrap_or_default().to_owned(),
                optional: source.field("optional").flag(),
            })
        }
        // Unknown, or refused by the schema.
        _ => None,
    }
}

/// The service account that a pod names, by the newer or the older field.
fn service_account(spec: &JsonCursor<'_>) -> String {
    let named = ["serviceAccountName", "serviceAccount"].map(|name| spec.field(name));
    let named = named.iter().find_map(JsonCursor::nonempty);
    named.unwrap_or("default").to_owned()
}

pub(super) fn field(path: &JsonCursor<'_>, findings: &mut Findings) -> Option<EnvSource> {
    let Some(text) = path.nonempty() else {
        findings.required(path.path(), "name a field, such as metadata.name");
        return None;
    };
    let keyed = ["metadata.labels['", "metadata.annotations['"]
        .iter()
        .find_map(|prefix| text.strip_prefix(prefix)?.strip_suffix("']"));
    let known = match keyed {
        Some(key) => is_label_key(&key.to_ascii_lowercase()),
        None => FIELDS.contains(&text),
    };
    if !known {
        findings.not_supported(path.path(), text, &FIELDS);
    }
    known.then(|| EnvSource::Field(text.to_owned()))
}

/// Resolves a `resourceFieldRef` to an amount from the manifest or, for an unset limit, to the
/// node's capacity.
pub(super) fn resource(
    source: &JsonCursor<'_>,
    container: &JsonCursor<'_>,
    spec: &JsonCursor<'_>,
    findings: &mut Findings,
) -> Option<EnvSource> {
    let field = source.field("resource");
    let Some(text) = field.nonempty() else {
        findings.required(field.path(), "name a resource, such as limits.cpu");
        return None;
    };

    let container = match source.field("containerName").nonempty() {
        None => Some(container.clone()),
        Some(name) => ["containers", "initContainers"]
            .map(|list| spec.field(list).items())
            .into_iter()
            .flatten()
            .find(|other| other.field("name").text() == Some(name)),
    };

    let Some(container) = container else {
        let path = source.field("containerName");
        findings.invalid(
            path.path(),
            path.text().unwrap_or_default(),
            "the pod has no container of that name",
        );
        return None;
    };

    // Discard the findings: they are reported when the container itself is read.
    let amounts = resources::read(&container.field("resources"), &mut Findings::default());
    let (set, name, is_limit) = match text.split_once('.') {
        Some(("limits", name)) => (&amounts.limits, name, true),
        Some(("requests", name)) => (&amounts.requests, name, false),
        _ => {
            findings.invalid(field.path(), text, "write limits.<name> or requests.<name>");
            return None;
        }
    };

    let name = ResourceName(name.to_owned());
    let amount = set.get(&name);
    let is_node_resource = NODE_RESOURCES.contains(&name.0.as_str());
    if amount == 0 && !is_node_resource {
        let advice = "the container does not set it; add it to its resources";
        findings.invalid(field.path(), text, advice);
        return None;
    }

    let divisor = source.field("divisor");
    let default_divisor = "1".parse().expect("1 is a quantity");
    let per = divisor.value().map_or(Some(default_divisor), |value| quantity(value).ok())?;
    let per = match name.amount(per) {
        // API servers print an absent divisor as 0.
        Some(0) => name.amount(default_divisor),
        Some(per) => Some(per),
        None => {
            let value = divisor.value().cloned().unwrap_or_default();
            findings.invalid(divisor.path(), value, "must be an amount of the resource");
            None
        }
    }?;

    Some(match amount {
        0 if is_limit => EnvSource::Capacity { resource: name, per },
        amount => EnvSource::Value(amount.div_ceil(per).to_string()),
    })
}

/// Reads `envFrom`.
pub(super) fn read_from(list: &JsonCursor<'_>, findings: &mut Findings) -> Vec<EnvFrom> {
    let mut entries = Vec::new();
    for node in list.items() {
        let prefix = node.field("prefix");
        if let Some(text) = prefix.nonempty().filter(|text| !is_env_name(text)) {
            findings.invalid(prefix.path(), text, "use printable ASCII characters without '='");
        }
        let kinds = [("configMapRef", SourceKind::ConfigMap), ("secretRef", SourceKind::Secret)];
        let sources = kinds.map(|(field, kind)| (node.field(field), kind)).into_iter();
        let mut sources = sources.filter(|(source, _)| source.is_set());
        let Some((source, kind)) = sources.next() else {
            findings.required(node.path(), "name a source: configMapRef or secretRef");
            continue;
        };
        if let Some((second, _)) = sources.next() {
            findings.forbidden(second.path(), "an item has one source");
        }
        entries.push(EnvFrom {
            source: projected::object(kind, &source.field("name"), findings),
            prefix: prefix.text().unwrap_or_default().to_owned(),
            optional: source.field("optional").flag(),
        });
    }
    entries
}
