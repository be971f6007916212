//! Notebook (`kubeflow.org/v1`, `v1beta1` and `v1alpha1`): a pod with a notebook server that runs
//! until it is stopped.

mod additions;
mod pod;
mod request;
mod status;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use muster_apimachinery::{Column, ResourceInfo, Subresource};
use muster_model::annotations::Scope;
use muster_model::{MetaField, ObjectMeta};
use serde_json::Value;

pub use self::additions::{IMAGE_VARIABLE, PACKAGES_VARIABLE};
pub use self::pod::{
    DEFAULT_IMAGE, GPU_IMAGE, HOME_DIR, NotebookPod, SERVER_COMMAND, connect_clients,
};
pub use self::request::NotebookRequest;
pub use self::status::{ConditionType, NotebookPhase, NotebookStatus};
use crate::object::ObjectView;
use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::PodRules;
use crate::resource::{Definition, InvalidName, Properties, check_label_name};
use crate::schema::Type::Object as Obj;
use crate::schema::core::NOTEBOOK_POD;
use crate::schema::{Object, used};

/// The resource, as the keys of objects name it.
pub const NOTEBOOKS: &str = "notebooks.kubeflow.org";
/// A notebook with this annotation is stopped, whatever the value.
pub const STOPPED_ANNOTATION: &str = "kubeflow-resource-stopped";
pub const REWRITE_URI: &str = "notebooks.kubeflow.org/http-rewrite-uri";
pub const REQUEST_HEADERS: &str = "notebooks.kubeflow.org/http-headers-request-set";
/// The annotations that show fields of the status, with those fields.
const ACTIVITY_ANNOTATIONS: [(&str, &str); 2] = [
    ("notebooks.kubeflow.org/last-activity", "lastActivity"),
    ("notebooks.kubeflow.org/last_activity_check_timestamp", "lastActivityCheck"),
];
/// Leaves room for `-workspace` in the name of the claim, and matches the limit of a StatefulSet.
const MAX_NAME_CHARS: usize = 52;

static SPEC: Object = Object { name: "NotebookSpec", fields: &[used("template", Obj(&TEMPLATE))] };

static TEMPLATE: Object =
    Object { name: "NotebookTemplateSpec", fields: &[used("spec", Obj(&NOTEBOOK_POD))] };

pub(crate) struct Notebook {
    pub(crate) version: &'static str,
}

impl Definition for Notebook {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                group: "kubeflow.org",
                version: self.version,
                kind: "Notebook",
                plural: "notebooks",
                singular: "notebook",
                subresources: &[Subresource::STATUS],
                ..ResourceInfo::NAMESPACED
            },
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Status", "/status/phase"),
                    Column::at("Image", "/spec/template/spec/containers/0/image"),
                    Column::at("Node", "/status/node"),
                    Column::AGE,
                ]
            },
            spec: Some(&SPEC),
            // The pod gets the annotations of the notebook.
            annotation_scopes: &[Scope::Notebook, Scope::PodTemplate],
            ..Properties::DEFAULT
        }
    }

    fn check_name(&self, name: &str) -> Result<(), InvalidName> {
        check_label_name(name, MAX_NAME_CHARS)
    }

    fn check(&self, notebook: &JsonCursor<'_>, findings: &mut Findings) {
        let template = notebook.field("spec").field("template");
        let spec = template.field("spec");
        if spec.field("containers").items().next().is_none() {
            let advice =
                format!("add a container with a name and an image, such as {DEFAULT_IMAGE}");
            findings.required(spec.field("containers").path(), advice);
        } else {
            crate::pods::read(&template, PodRules::PLAIN, findings);
        }
        let auto_resume = template
            .field("metadata")
            .field("annotations")
            .field(muster_model::annotations::AUTO_RESUME);
        if auto_resume.text().is_some() {
            findings.note(auto_resume.path(), "has no effect on a notebook");
        }
        let policy = spec.field("restartPolicy");
        if let Some(given) = policy.nonempty().filter(|policy| *policy != "Always") {
            let advice =
                "a notebook runs until it is stopped; remove the field, or set it to Always";
            findings.invalid(policy.path(), given, advice);
        }
        check_routing(&notebook.field("metadata").field("annotations"), findings);
    }

    fn normalize(&self, notebook: &mut Value) {
        // Clients send these back with what they have read.
        for (name, _) in ACTIVITY_ANNOTATIONS {
            notebook.remove_annotation(name);
        }
    }

    fn show(&self, notebook: &mut Value, _: &ObjectView<'_>) {
        for (annotation, field) in ACTIVITY_ANNOTATIONS {
            if let time @ Value::String(_) = notebook["status"][field].clone() {
                notebook.set_annotation(annotation, time);
            }
        }
    }
}

/// Whether a notebook's manifest asks for it to be stopped.
pub fn is_stopped(notebook: &Value) -> bool {
    !notebook.meta(MetaField::Annotations)[STOPPED_ANNOTATION].is_null()
}

/// Parses the value of [`REQUEST_HEADERS`].
pub fn request_headers(annotation: &str) -> Option<BTreeMap<String, String>> {
    let headers: BTreeMap<String, String> = serde_json::from_str(annotation).ok()?;
    let is_name = |name: &String| {
        !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let is_value = |value: &String| !value.contains(char::is_control);
    (headers.keys().all(is_name) && headers.values().all(is_value)).then_some(headers)
}

fn check_routing(annotations: &JsonCursor<'_>, findings: &mut Findings) {
    let headers = annotations.field(REQUEST_HEADERS);
    if let Some(text) = headers.nonempty().filter(|text| request_headers(text).is_none()) {
        let advice =
            r#"write a JSON object of header names and values, such as {"X-Name": "value"}"#;
        findings.invalid(headers.path(), text, advice);
    }
    let rewrite = annotations.field(REWRITE_URI);
    let is_path =
        |text: &str| text.starts_with('/') && text.bytes().all(|byte| byte.is_ascii_graphic());
    if let Some(text) = rewrite.nonempty().filter(|text| !is_path(text)) {
        findings.invalid(rewrite.path(), text, "write a path that starts with /");
    }
}
