//! The InferenceService and the Secret that the flags of `muster serve` describe.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use muster_launch::manifest::escape;
use muster_model::annotations::{FOLDER, PACKAGES};
use muster_model::{GpuVendor, MetaField, Metadata, ObjectMeta, owned_by};
use serde_json::{Value, json};

use super::args::Serve;
use super::model::Location;
use super::predictor::{FOLDER_ARGUMENT, Predictor};
use super::secrets::{Recipient, Secrets};
use crate::exit::Failure;
use crate::output::print_message;

const API_VERSION: &str = "serving.kserve.io/v1beta1";
const SERVICE_KIND: &str = "InferenceService";
pub(super) const TAG_ROUTING: &str = "serving.kserve.io/enable-tag-routing";
pub(super) const STORAGE_SECRET: &str = "serving.kserve.io/storageSecretName";
pub(super) const REQUESTED_AT: &str = "serving.muster.dev/requested-at";
/// The format of a predictor.
pub(super) const PYTHON_FORMAT: &str = "python";
/// Leaves room for the component, the revision and the replica in the names of pods.
const MAX_DEFAULT_NAME_LEN: usize = 36;

pub(super) struct Service<'a> {
    pub(super) name: String,
    pub(super) gpu_vendor: GpuVendor,
    args: &'a Serve,
    predictor: Option<&'a Predictor>,
    env: Vec<(String, String)>,
    secrets: Secrets,
}

impl<'a> Service<'a> {
    /// `title` is the word after which it is named by default.
    pub(super) fn new(
        args: &'a Serve,
        predictor: Option<&'a Predictor>,
        title: &str,
        recipient: Recipient,
    ) -> Result<Self, Failure> {
        let name = args.name.clone().unwrap_or_else(|| default_name(title));
        let notify = |message: &str| print_message(message);
        let env = muster_launch::service::variables(
            &args.program_options(),
            &args.server_arguments,
            &notify,
        )?;

        let read = Secrets::read(&args.secret, &name, recipient, |name| std::env::var(name).ok());
        let (secrets, mut problems) = match read {
            Ok(secrets) => (secrets, Vec::new()),
            Err(problems) => (Secrets::default(), problems),
        };
        if args.max_replicas.is_some_and(|max| max < args.min_replicas.unwrap_or(1).max(1)) {
            problems.push("--max-replicas must be at least 1 and --min-replicas".to_owned());
        }

        if problems.is_empty() {
            Ok(Self { name, gpu_vendor: GpuVendor::default(), args, predictor, env, secrets })
        } else {
            Err(Failure::usage(problems.join("\n")))
        }
    }

    pub(super) fn manifest(&self, location: &Location) -> Value {
        let args = self.args;
        let gpus = args.gpus.filter(|gpus| *gpus > 0).map(|gpus| gpus.to_string());
        let gpu = self.gpu_vendor.resource();
        let amounts = [("cpu", &args.cpus), ("memory", &args.memory), (gpu.0.as_str(), &gpus)];
        let limits: BTreeMap<&str, &String> = amounts
            .into_iter()
            .filter_map(|(name, amount)| Some((name, amount.as_ref()?)))
            .collect();

        let min_replicas = args.min_replicas.unwrap_or(1);
        let mut predictor = json!({
            "annotations": self.annotations(location),
            "minReplicas": min_replicas,
            "maxReplicas": args.max_replicas.unwrap_or(min_replicas.max(1)),
            "model": self.model(location),
        });
        if !limits.is_empty() {
            predictor["model"]["resources"] = json!({"requests": limits, "limits": limits});
        }

        let mut metadata = Metadata(json!({"name": self.name}));
        if let Some(percent) = args.canary {
            predictor["canaryTrafficPercent"] = percent.into();
            // This gives the new revision a URL of its own.
            metadata.set_annotation(TAG_ROUTING, "true");
        }
        if let Some(secret) = &self.secrets.for_download {
            metadata.set_annotation(STORAGE_SECRET, secret.as_str());
        }

        json!({
            "apiVersion": API_VERSION,
            "kind": SERVICE_KIND,
            "metadata": metadata,
            "spec": {"predictor": predictor},
        })
    }

    fn annotations(&self, location: &Location) -> BTreeMap<&'static str, String> {
        let mut annotations = BTreeMap::new();
        if let Some(folder) = &location.folder {
            annotations.insert(FOLDER, folder.clone());
        }
        // A new value creates a revision, which reads the address again.
        if location.may_have_changed() {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            annotations.insert(REQUESTED_AT, now.as_millis().to_string());
        }

        if let Some(predictor) = self.predictor {
            annotations.extend(predictor.environment.annotations.iter().cloned());
        } else if !self.args.packages.is_empty() {
            annotations.insert(PACKAGES, self.args.packages.join(", "));
        }
        annotations
    }

    fn model(&self, location: &Location) -> Value {
        let mut format = self.args.format.as_deref().unwrap_or("auto");
        let mut arguments = Vec::new();
        if let Some(predictor) = self.predictor {
            format = PYTHON_FORMAT;
            arguments = predictor.arguments();
            arguments.extend(location.is_folder.then(|| FOLDER_ARGUMENT.to_owned()));
        }
        arguments.extend(self.args.server_arguments.iter().cloned());

        let mut model = json!({
            "modelFormat": {"name": format},
            "runtime": "muster-model-server",
            "storageUri": location.uri,
        });
        if !arguments.is_empty() {
            model["args"] = arguments.iter().map(|word| escape(word)).collect();
        }
        if !self.env.is_empty() {
            let variable =
                |(name, value): &(String, String)| json!({"name": name, "value": escape(value)});
            model["env"] = self.env.iter().map(variable).collect();
        }
        if !self.secrets.for_server.is_empty() {
            let source = |name| json!({"secretRef": {"name": name}});
            model["envFrom"] = self.secrets.for_server.iter().map(source).collect();
        }
        model
    }

    /// Returns the Secrets for the shell's variables.
    pub(super) fn own_secrets(&self, service_uid: Option<&str>) -> Vec<Value> {
        let mut secrets = self.secrets.own.clone();
        let Some(uid) = service_uid else { return secrets };
        for secret in &mut secrets {
            let owners = owned_by(API_VERSION, SERVICE_KIND, &self.name, uid);
            secret.set_meta(MetaField::OwnerReferences, owners);
        }
        secrets
    }
}

pub(super) fn default_name(title: &str) -> String {
    let lower = title.to_ascii_lowercase();
    let words = lower.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = words.collect::<Vec<_>>().join("-");
    if !name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        name.insert_str(0, "model-");
    }
    name.truncate(MAX_DEFAULT_NAME_LEN);
    name.trim_end_matches('-').to_owned()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn only_an_address_whose_content_can_change_forces_a_revision() {
        for uri in ["model://iris@1", "model://iris@production", "model://iris@1/model.joblib"] {
            assert!(!Location::at(uri.into()).may_have_changed(), "{uri}");
        }
        assert!(!Location::sent(Path::new("iris.joblib")).may_have_changed());

        for uri in ["s3://models/iris", "checkpoint://train", "file:///models/iris"] {
            assert!(Location::at(uri.into()).may_have_changed(), "{uri}");
        }
    }

    #[test]
    fn any_title_gives_a_valid_name() {
        for (title, name) in
            [("SmolLM2-135M_v1.0", "smollm2-135m-v1-0"), ("1", "model-1"), ("模型", "model")]
        {
            assert_eq!(default_name(title), name);
        }
    }
}
