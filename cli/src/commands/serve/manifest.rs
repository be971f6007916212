//! The InferenceService and the Secret that the flags of `muster serve` describe.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use muster_launch::manifest::escape;
use muster_model::annotations::{FOLDER, PACKAGES};
use muster_model::is_dns1123_subdomain;
use serde_json::{Value, json};

use super::args::Serve;
use super::model::Location;
use super::predictor::Predictor;
use crate::exit::Failure;
use crate::output::print_message;

const API_VERSION: &str = "serving.kserve.io/v1beta1";
const SERVICE_KIND: &str = "InferenceService";
/// Leaves room for the component, the revision and the replica in the names of pods.
const MAX_DEFAULT_NAME_LEN: usize = 36;

pub(super) struct Service<'a> {
    pub(super) name: String,
    args: &'a Serve,
    predictor: Option<&'a Predictor>,
    env: Vec<(String, String)>,
    /// The Secrets whose entries the server gets. Its own comes last.
    secrets: Vec<String>,
    /// The entries of the service's own Secret.
    variables: BTreeMap<&'a str, String>,
}

impl<'a> Service<'a> {
    /// `title` is the word after which it is named by default.
    pub(super) fn new(
        args: &'a Serve,
        predictor: Option<&'a Predictor>,
        title: &str,
    ) -> Result<Self, Failure> {
        let name = args.name.clone().unwrap_or_else(|| default_name(title));
        let notify = |message: &str| print_message(message);
        let env = muster_launch::service::variables(&args.program_options(), &notify)?;

        let mut secrets = Vec::new();
        let mut variables = BTreeMap::new();
        let mut problems = Vec::new();
        for text in &args.secret {
            if let Some((name, _)) = text.split_once('=') {
                problems.push(format!(
                    "--secret {name}=...: other users can read a command line; export {name}, and \
                     write --secret {name}"
                ));
            } else if is_dns1123_subdomain(text) {
                secrets.push(text.clone());
            } else if let Ok(value) = std::env::var(text) {
                variables.insert(text.as_str(), value);
            } else {
                problems.push(format!(
                    "--secret {text}: this is neither an exported variable of this shell nor a \
                     valid name of a Secret"
                ));
            }
        }

        if !variables.is_empty() {
            // The revision that serves until this one has loaded must keep its own values.
            secrets.push(format!("{name}-{:08x}", uuid::Uuid::new_v4().as_fields().0));
        }
        if args.max_replicas.is_some_and(|max| max < args.min_replicas.max(1)) {
            problems.push("--max-replicas must be at least 1 and --min-replicas".to_owned());
        }

        if problems.is_empty() {
            Ok(Self { name, args, predictor, env, secrets, variables })
        } else {
            Err(Failure::usage(problems.join("\n")))
        }
    }

    pub(super) fn manifest(&self, location: &Location) -> Value {
        let args = self.args;
        let gpus = args.gpus.filter(|gpus| *gpus > 0).map(|gpus| gpus.to_string());
        let amounts = [("cpu", &args.cpus), ("memory", &args.memory), ("nvidia.com/gpu", &gpus)];
        let limits: BTreeMap<&str, &String> = amounts
            .into_iter()
            .filter_map(|(name, amount)| Some((name, amount.as_ref()?)))
            .collect();

        let mut predictor = json!({
            "annotations": self.annotations(location),
            "minReplicas": args.min_replicas,
            "maxReplicas": args.max_replicas.unwrap_or(args.min_replicas.max(1)),
            "model": self.model(location),
        });
        if !limits.is_empty() {
            predictor["model"]["resources"] = json!({"requests": limits, "limits": limits});
        }

        let mut metadata = json!({"name": self.name});
        if let Some(percent) = args.canary {
            predictor["canaryTrafficPercent"] = percent.into();
            // This gives the new revision a URL of its own.
            metadata["annotations"]["serving.kserve.io/enable-tag-routing"] = "true".into();
        }
        // With several, the model is fetched with the server's variables.
        if let [secret] = &self.secrets[..] {
            metadata["annotations"]["serving.kserve.io/storageSecretName"] = secret.as_str().into();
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
        // The address may be the same as last time, and hold another model.
        if !location.is_sent {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            annotations.insert("serving.muster.dev/requested-at", now.as_millis().to_string());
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
            format = "python";
            arguments = predictor.arguments();
            arguments.extend(location.is_folder.then(|| "--model_is_folder".to_owned()));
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
        if !self.secrets.is_empty() {
            let source = |name| json!({"secretRef": {"name": name}});
            model["envFrom"] = self.secrets.iter().map(source).collect();
        }
        model
    }

    /// Returns the Secret for the shell's variables, if any were named.
    pub(super) fn own_secret(&self, service_uid: Option<&str>) -> Option<Value> {
        if self.variables.is_empty() {
            return None;
        }
        let mut metadata = json!({"name": self.secrets.last()?});
        if let Some(uid) = service_uid {
            metadata["ownerReferences"] = json!([{
                "apiVersion": API_VERSION,
                "kind": SERVICE_KIND,
                "name": self.name,
                "uid": uid,
            }]);
        }
        Some(json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "metadata": metadata,
            "stringData": self.variables,
        }))
    }
}

fn default_name(title: &str) -> String {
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
    use super::*;

    #[test]
    fn any_title_gives_a_valid_name() {
        for (title, name) in
            [("SmolLM2-135M_v1.0", "smollm2-135m-v1-0"), ("1", "model-1"), ("模型", "model")]
        {
            assert_eq!(default_name(title), name);
        }
    }
}
