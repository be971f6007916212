//! ServingRuntime and ClusterServingRuntime (`serving.kserve.io/v1alpha1`): the pod that serves the
//! models of some formats.

use muster_apimachinery::{Column, ResourceInfo};
use muster_model::FieldPath;
use serde_json::{Value, json};

use super::container;
use super::runtimes::{CLUSTER_KIND, NAMESPACED_KIND, PROTOCOLS, STOCK_RUNTIMES};
use super::values::{keyword, number};
use super::{INFO, SERVER_CONTAINER, schema};
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;
use crate::pods::{self, PodRules};
use crate::resource::{Definition, Properties};

/// The two kinds of runtimes.
pub(crate) enum ServingRuntime {
    Namespaced,
    Cluster,
}

impl Definition for ServingRuntime {
    fn properties(&self) -> Properties {
        Properties {
            info: match self {
                Self::Namespaced => ResourceInfo {
                    kind: NAMESPACED_KIND,
                    plural: "servingruntimes",
                    singular: "servingruntime",
                    subresources: &[],
                    ..INFO
                },
                Self::Cluster => ResourceInfo {
                    group: INFO.group,
                    version: INFO.version,
                    kind: CLUSTER_KIND,
                    plural: "clusterservingruntimes",
                    singular: "clusterservingruntime",
                    ..ResourceInfo::CLUSTER
                },
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Disabled", "/spec/disabled"),
                    Column::text("ModelType", |runtime, _| {
                        names(&runtime["spec"]["supportedModelFormats"])
                    }),
                    Column::text("Containers", |runtime, _| names(&runtime["spec"]["containers"])),
                    Column::AGE,
                ]
            },
            spec: Some(&schema::RUNTIME),
            ..Properties::DEFAULT
        }
    }

    fn check(&self, runtime: &JsonCursor<'_>, findings: &mut Findings) {
        let spec = runtime.field("spec");
        for protocol in spec.field("protocolVersions").items() {
            keyword(&protocol, &PROTOCOLS, findings);
        }
        for format in spec.field("supportedModelFormats").items() {
            if format.field("name").nonempty().is_none() {
                findings.required(format.field("name").path(), "name the format");
            }
            number(&format.field("priority"), 1..=i32::MAX as u32, findings);
        }
        let multi_model = spec.field("multiModel");
        if multi_model.flag() {
            findings
                .note(multi_model.path(), "no service will use it, because there is no ModelMesh");
        }
        check_pod(&spec, findings);
    }

    fn shipped(&self, _: &[&dyn Definition]) -> Vec<Value> {
        match self {
            Self::Namespaced => Vec::new(),
            Self::Cluster => STOCK_RUNTIMES.clone(),
        }
    }
}

/// Checks the pod, with a stand-in for each template.
fn check_pod(spec: &JsonCursor<'_>, findings: &mut Findings) {
    let mut pod = spec.value().cloned().unwrap_or_default();
    container::rewrite_texts(&mut pod, &|text| container::expand(text, &json!({"name": "name"})));
    if let Some(first) = pod.pointer_mut("/containers/0").and_then(Value::as_object_mut) {
        first.entry("name").or_insert_with(|| SERVER_CONTAINER.into());
    }
    let metadata = json!({"labels": pod["labels"], "annotations": pod["annotations"]});
    let mut found = Findings::default();
    pods::read(
        &JsonCursor::root(&json!({"metadata": metadata, "spec": pod})),
        PodRules::PLAIN,
        &mut found,
    );
    let metadata = FieldPath::root().field("metadata");
    findings.absorb(found, |path| path.rebase(&metadata, spec.path()).unwrap_or(path));
}

fn names(list: &Value) -> Value {
    let mut names: Vec<&str> =
        items(list).iter().filter_map(|item| item["name"].as_str()).collect();
    names.dedup();
    names.join(",").into()
}
