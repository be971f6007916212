//! Read access to the manifest of an InferenceService.

use muster_model::FieldPath;
use serde_json::{Value, json};

use super::SERVER_CONTAINER;
use super::annotations::{self, DeploymentMode, STOP_ANNOTATION, TAG_ROUTING};
use super::runtimes::{ServingRuntimes, Unservable};
use super::settings::{self, Unavailable};
use super::status::Component;
use super::template::{self, Template};
use crate::parse::cursor::{JsonCursor, items};
use crate::parse::findings::Findings;
use crate::pods::merge::merge;

/// The fields that each stand for `model` with the format of the same name.
pub(super) const FRAMEWORKS: [&str; 10] = [
    "sklearn",
    "xgboost",
    "tensorflow",
    "pytorch",
    "triton",
    "onnx",
    "huggingface",
    "pmml",
    "lightgbm",
    "paddle",
];

/// The fields of a predictor that a canary neither inherits nor may set.
pub(super) const FIELDS_EXCLUDED_FROM_CANARIES: [&str; 5] =
    ["maxReplicas", "scaleTarget", "scaleMetric", "autoScaling", "canaryTrafficPercent"];

/// An InferenceService.
#[derive(Debug, Clone)]
pub struct Service<'m> {
    root: JsonCursor<'m>,
}

/// The predictor, the transformer or the explainer of a service.
#[derive(Debug, Clone)]
pub struct ComponentSpec<'m> {
    /// Which of them it is.
    pub kind: Component,
    pub(super) service: Service<'m>,
    pub(super) spec: JsonCursor<'m>,
}

/// An entry of `spec.canary`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Canary {
    /// The name of its predictor.
    pub name: String,
    /// Its share of the requests.
    pub percent: u32,
    /// Its predictor, merged over the stable one.
    predictor: Value,
    path: FieldPath,
}

impl<'m> Service<'m> {
    /// Wraps a manifest.
    pub fn new(manifest: &'m Value) -> Self {
        Self::at(JsonCursor::root(manifest))
    }

    pub(super) fn at(root: JsonCursor<'m>) -> Self {
        Self { root }
    }

    pub(super) fn metadata(&self, field: &str) -> JsonCursor<'m> {
        self.root.field("metadata").field(field)
    }

    pub(super) fn name(&self) -> &'m str {
        self.metadata("name").text().unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> &'m str {
        self.metadata("namespace").text().unwrap_or_default()
    }

    /// The mode whose defaults apply.
    pub fn mode(&self) -> DeploymentMode {
        DeploymentMode::of(&self.metadata("annotations"))
    }

    /// Whether the service is to run no replicas.
    pub fn is_stopped(&self) -> bool {
        annotations::is_on(&self.metadata("annotations"), STOP_ANNOTATION)
    }

    /// Whether the latest ready revision has the tag `latest`.
    pub fn tags_latest(&self) -> bool {
        annotations::is_on(&self.metadata("annotations"), TAG_ROUTING)
    }

    /// Returns the components that the service has, the predictor first.
    pub fn components(&self) -> Vec<ComponentSpec<'m>> {
        let all = Component::ALL.into_iter().map(|kind| {
            let spec = self.root.field("spec").field(kind.as_str());
            ComponentSpec { kind, service: self.clone(), spec }
        });
        all.filter(|component| component.spec.is_set()).collect()
    }

    /// Returns the entries of `spec.canary`.
    pub fn canaries(&self) -> Vec<Canary> {
        let spec = self.root.field("spec");
        let stable = spec.field("predictor");
        spec.field("canary").items().map(|entry| Canary::read(&entry, &stable)).collect()
    }
}

impl Canary {
    fn read(entry: &JsonCursor<'_>, stable: &JsonCursor<'_>) -> Self {
        let own = entry.field("predictor");
        let percent = entry.field("trafficPercent").int().unwrap_or(0).clamp(0, 100) as u32;
        let stable_replicas = stable.field("minReplicas").int().unwrap_or(1).clamp(0, 1 << 20);
        let share = (stable_replicas as u32 * percent).div_ceil(100).max(1);
        let replicas = own.field("minReplicas").int().unwrap_or(share.into());
        let [mut predictor, mut changes] = [stable, &own].map(|node| {
            let mut value = node.value().cloned().unwrap_or_default();
            to_model_form(&mut value);
            value
        });
        align_servers(&mut predictor, &mut changes);
        merge(&mut predictor, &changes);
        if let Some(fields) = predictor.as_object_mut() {
            fields.retain(|name, _| !FIELDS_EXCLUDED_FROM_CANARIES.contains(&name.as_str()));
        }
        merge(&mut predictor, &json!({"minReplicas": replicas, "maxReplicas": replicas.max(1)}));
        let name = own.field("name").text().unwrap_or_default().to_owned();
        Self { name, percent, predictor, path: own.path().clone() }
    }

    /// Returns the canary's predictor.
    pub fn component<'m>(&'m self, service: &Service<'m>) -> ComponentSpec<'m> {
        let spec = JsonCursor::new(Some(&self.predictor), self.path.clone());
        ComponentSpec { kind: Component::Predictor, service: service.clone(), spec }
    }
}

impl<'m> ComponentSpec<'m> {
    /// Returns `canaryTrafficPercent`, which is 100 if it is not set.
    pub fn percent(&self) -> u32 {
        self.spec.field("canaryTrafficPercent").int().unwrap_or(100).clamp(0, 100) as u32
    }

    /// Returns how many replicas an update may stop to make room for the new ones.
    pub fn unavailable(&self) -> Unavailable {
        settings::unavailable(&self.spec.field("deploymentStrategy"), &mut Findings::default())
    }

    /// Returns everything that a revision of the component consists of.
    ///
    /// # Errors
    /// No runtime serves the model.
    pub fn template(&self, runtimes: &ServingRuntimes) -> Result<Template, Unservable> {
        template::render(self, runtimes)
    }

    /// The annotations of the service, and then those of the component, which take precedence.
    pub(super) fn annotations(&self) -> [JsonCursor<'m>; 2] {
        [self.service.metadata("annotations"), self.spec.field("annotations")]
    }

    pub(super) fn annotation(&self, key: &str) -> JsonCursor<'m> {
        let [shared, own] = self.annotations().map(|annotations| annotations.field(key));
        if own.is_set() { own } else { shared }
    }

    /// The field that names a model for a runtime or for Alibi, and the name of that field.
    pub(super) fn model(&self) -> Option<(&'static str, JsonCursor<'m>)> {
        self.models().into_iter().next()
    }

    /// All such fields. A valid component has at most one.
    pub(super) fn models(&self) -> Vec<(&'static str, JsonCursor<'m>)> {
        let forms: Vec<&'static str> = match self.kind {
            Component::Predictor => std::iter::once("model").chain(FRAMEWORKS).collect(),
            Component::Transformer => Vec::new(),
            Component::Explainer => vec!["alibi"],
        };
        let fields = forms.into_iter().map(|form| (form, self.spec.field(form)));
        fields.filter(|(_, model)| model.is_set()).collect()
    }
}

/// Prepares two predictors so that merging them leaves one server: the canary's over the stable
/// one's, or in its place if they have different forms.
fn align_servers(stable: &mut Value, canary: &mut Value) {
    let is_server = |container: &Value| container["name"] == SERVER_CONTAINER;
    let has_server = |predictor: &Value| items(&predictor["containers"]).iter().any(is_server);
    if !stable["model"].is_null() {
        if has_server(canary) {
            merge(stable, &json!({"model": null}));
        }
    } else if !canary["model"].is_null() {
        merge(stable, &json!({"containers": null}));
    } else if !has_server(stable) {
        for predictor in [stable, canary] {
            if !has_server(predictor)
                && let Some(first) = predictor.pointer_mut("/containers/0")
            {
                merge(first, &json!({"name": SERVER_CONTAINER}));
            }
        }
    }
}

/// Rewrites a predictor's per-framework field, such as `sklearn`, as `model`.
pub(super) fn to_model_form(predictor: &mut Value) {
    let Some(fields) = predictor.as_object_mut() else { return };
    for framework in FRAMEWORKS {
        let Some(given) = fields.shift_remove(framework).filter(Value::is_object) else { continue };
        let mut model = json!({"modelFormat": {"name": framework}});
        if ["triton", "onnx", "huggingface"].contains(&framework) {
            model["protocolVersion"] = "v2".into();
        }
        merge(&mut model, &given);
        fields.insert("model".into(), model);
    }
}
