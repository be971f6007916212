//! Chooses the runtime that serves a model.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::LazyLock;

use muster_model::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use thiserror::Error;

use super::status::FailureReason;
use super::stock;
use crate::parse::cursor::JsonCursor;
use crate::parse::document::shorten;
use crate::parse::suggest::nearest;

pub(super) const NAMESPACED_KIND: &str = "ServingRuntime";
pub(super) const CLUSTER_KIND: &str = "ClusterServingRuntime";
/// The values of `protocolVersion`.
pub(super) const PROTOCOLS: [&str; 4] = ["v1", "v2", "grpc-v1", "grpc-v2"];

pub(super) static STOCK_RUNTIMES: LazyLock<Vec<Value>> = LazyLock::new(stock::runtimes);

/// The runtimes that the services of one namespace can use, including the built-in ones.
#[derive(Debug, Clone, Default)]
pub struct ServingRuntimes {
    created: Vec<Value>,
}

/// Names a runtime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RuntimeName {
    /// A ServingRuntime.
    Namespaced(String),
    /// A ClusterServingRuntime.
    Cluster(String),
}

/// Why no runtime serves a model.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct Unservable {
    pub reason: FailureReason,
    /// What is wrong, and what to do.
    pub message: String,
}

/// What a predictor asks of its runtime.
pub(super) struct Wanted<'m> {
    pub(super) format: &'m str,
    version: Option<&'m str>,
    protocol: Option<&'m str>,
    runtime: Option<&'m str>,
}

/// A runtime, and the protocol in which it serves the model.
pub(super) struct Choice<'r> {
    pub(super) name: RuntimeName,
    pub(super) spec: JsonCursor<'r>,
    pub(super) protocol: &'static str,
}

impl<'m> Wanted<'m> {
    /// Reads the field `form` of a predictor, such as `model` or `sklearn`.
    pub(super) fn read(form: &'static str, model: &JsonCursor<'m>) -> Self {
        let format = model.field("modelFormat");
        Self {
            format: format.field("name").text().unwrap_or(form),
            version: format.field("version").nonempty(),
            protocol: model.field("protocolVersion").nonempty(),
            runtime: model.field("runtime").nonempty(),
        }
    }

    /// The protocols to try. KServe tries only V1 by default, and then finds nothing for formats
    /// that are served in V2 alone.
    fn protocols(&self) -> Vec<&'static str> {
        let mut protocols = PROTOCOLS.to_vec();
        if let Some(given) = self.protocol {
            protocols.retain(|protocol| *protocol == given);
        } else if ["triton", "vLLM", "onnx", "mlflow"].contains(&self.format) {
            protocols.swap(0, 1);
        }
        protocols
    }

    fn describe(&self) -> String {
        let version = self.version.map(|version| format!(" version {version}")).unwrap_or_default();
        let protocol = self.protocol.map(|name| format!(" in protocol {name}")).unwrap_or_default();
        shorten(&format!("the format {}{version}{protocol}", self.format), 200)
    }
}

#[derive(Clone, Copy)]
struct Runtime<'r>(&'r Value);

impl<'r> Runtime<'r> {
    fn name(self) -> &'r str {
        self.0.name()
    }

    fn is_namespaced(self) -> bool {
        self.0["kind"] == NAMESPACED_KIND
    }

    fn flag(self, name: &str) -> bool {
        self.0["spec"][name] == true
    }

    fn formats(self) -> impl Iterator<Item = &'r Value> {
        self.0["spec"]["supportedModelFormats"].as_array().into_iter().flatten()
    }

    /// The entries of `supportedModelFormats` that match.
    fn matching(self, wanted: &Wanted<'_>) -> Vec<&'r Value> {
        let matches = |format: &&Value| {
            format["name"] == wanted.format
                && wanted.version.is_none_or(|version| format["version"] == version)
        };
        self.formats().filter(matches).collect()
    }

    fn speaks(self, protocol: &str) -> bool {
        let listed = self.0["spec"]["protocolVersions"].as_array();
        listed.is_none_or(|all| all.is_empty() || all.iter().any(|listed| *listed == protocol))
    }

    /// The priority with which the runtime volunteers for a model, if it does.
    fn priority(self, wanted: &Wanted<'_>) -> Option<i64> {
        if self.flag("disabled") || self.flag("multiModel") {
            return None;
        }
        let offered = self.matching(wanted).into_iter().filter(|entry| entry["autoSelect"] == true);
        offered.map(|entry| entry["priority"].as_i64().unwrap_or(0)).max()
    }

    fn chosen(self, protocol: &'static str) -> Choice<'r> {
        let name = self.name().to_owned();
        let name = if self.is_namespaced() {
            RuntimeName::Namespaced(name)
        } else {
            RuntimeName::Cluster(name)
        };
        Choice { name, spec: JsonCursor::root(self.0).field("spec"), protocol }
    }
}

impl ServingRuntimes {
    /// Takes the runtimes of the namespace and of the cluster, the newest first. A later one with
    /// the kind and name of an earlier one is skipped, and so are manifests of other kinds.
    pub fn new(manifests: impl IntoIterator<Item = Value>) -> Self {
        let is_runtime = |manifest: &Value| {
            manifest["kind"] == NAMESPACED_KIND || manifest["kind"] == CLUSTER_KIND
        };
        Self { created: manifests.into_iter().filter(is_runtime).collect() }
    }

    /// Returns the runtimes of the namespace, and then those of the cluster.
    fn all(&self) -> Vec<Runtime<'_>> {
        let mut seen = BTreeSet::new();
        let mut all: Vec<Runtime<'_>> =
            (self.created.iter().chain(STOCK_RUNTIMES.iter()).map(Runtime))
                .filter(|runtime| seen.insert((runtime.is_namespaced(), runtime.name())))
                .collect();
        all.sort_by_key(|runtime| !runtime.is_namespaced());
        all
    }

    pub(super) fn choose(&self, wanted: &Wanted<'_>) -> Result<Choice<'_>, Unservable> {
        let all = self.all();
        if let Some(name) = wanted.runtime {
            return choose_named(&all, name, wanted);
        }
        let best = |protocol: &'static str| {
            let speakers = all.iter().copied().filter(|runtime| runtime.speaks(protocol));
            let ranked = speakers.filter_map(|runtime| Some((runtime, runtime.priority(wanted)?)));
            let (runtime, _) = ranked
                .min_by_key(|(runtime, priority)| (!runtime.is_namespaced(), Reverse(*priority)))?;
            Some(runtime.chosen(protocol))
        };
        wanted.protocols().into_iter().find_map(best).ok_or_else(|| Unservable {
            reason: FailureReason::NoSupportingRuntime,
            message: format!("no runtime serves {}; {}", wanted.describe(), advice(&all, wanted)),
        })
    }
}

fn choose_named<'r>(
    all: &[Runtime<'r>],
    name: &str,
    wanted: &Wanted<'_>,
) -> Result<Choice<'r>, Unservable> {
    let Some(runtime) = all.iter().copied().find(|runtime| runtime.name() == name) else {
        let advice = match nearest(name, all.iter().map(|runtime| runtime.name())) {
            Some(known) => format!("did you mean {known}?"),
            None => "create it, or remove `runtime` to use a built-in one".to_owned(),
        };
        let name = shorten(name, 253);
        let message =
            format!("there is no ServingRuntime or ClusterServingRuntime {name}; {advice}");
        return Err(Unservable { reason: FailureReason::RuntimeNotRecognized, message });
    };

    let refusal = |reason, problem: &str| {
        let message = format!("the runtime {name} {problem}; change it, or name another one");
        Unservable { reason, message }
    };
    if runtime.flag("disabled") {
        return Err(refusal(FailureReason::RuntimeDisabled, "is disabled"));
    }
    if runtime.flag("multiModel") {
        return Err(refusal(FailureReason::NoSupportingRuntime, "needs ModelMesh (multiModel)"));
    }

    let protocol = wanted.protocols().into_iter().find(|protocol| runtime.speaks(protocol));
    let serves_format = name == stock::UNIVERSAL_RUNTIME || !runtime.matching(wanted).is_empty();
    match protocol {
        Some(protocol) if serves_format => Ok(runtime.chosen(protocol)),
        _ => {
            let problem = format!("does not serve {}", wanted.describe());
            Err(refusal(FailureReason::NoSupportingRuntime, &problem))
        }
    }
}

/// Says what to do about a model for which no runtime volunteers.
fn advice(all: &[Runtime<'_>], wanted: &Wanted<'_>) -> String {
    let usable: Vec<Runtime<'_>> = (all.iter().copied())
        .filter(|runtime| !runtime.flag("disabled") && !runtime.flag("multiModel"))
        .collect();
    if let Some(runtime) = usable.iter().find(|runtime| !runtime.matching(wanted).is_empty()) {
        let name = runtime.name();
        return match runtime.priority(wanted) {
            Some(_) => format!("{name} serves it in another protocol, so remove protocolVersion"),
            None => format!("set `runtime: {name}`, which does not have autoSelect"),
        };
    }
    let entries = usable.iter().flat_map(|runtime| runtime.formats());
    let formats: BTreeSet<&str> = entries.filter_map(|format| format["name"].as_str()).collect();
    if formats.contains(wanted.format) {
        return "remove modelFormat.version: the built-in runtimes follow the model's files".into();
    }
    match nearest(wanted.format, formats.iter().copied()) {
        Some(known) => format!("did you mean {known}?"),
        None => format!(
            "create a ServingRuntime for it, or use one of {}",
            formats.into_iter().collect::<Vec<_>>().join(", ")
        ),
    }
}
