//! The InferenceService and the Secret that the flags of `muster serve` describe.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

use muster_model::annotations::{FOLDER, PACKAGES};
use muster_model::is_dns1123_subdomain;
use serde_json::{Value, json};

use super::args::Serve;
use super::model::{Location, Model};
use crate::exit::Failure;

const API_VERSION: &str = "serving.kserve.io/v1beta1";
const SERVICE_KIND: &str = "InferenceService";
/// Leaves room for the component, the revision and the replica in the names of pods.
const MAX_DEFAULT_NAME_LEN: usize = 36;

pub(super) struct Service<'a> {
    pub(super) name: String,
    args: &'a Serve,
    /// The Secret with which the model is fetched.
    secret: Option<String>,
    /// The entries of that Secret, if it is the service's own.
    variables: BTreeMap<&'a str, String>,
}

impl<'a> Service<'a> {
    pub(super) fn new(args: &'a Serve, model: &Model) -> Result<Self, Failure> {
        let name = args.name.clone().unwrap_or_else(|| default_name(&model.title()));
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

        secrets.extend((!variables.is_empty()).then(|| format!("{name}-storage")));
        if secrets.len() > 1 {
            problems.push("--secret: name either one Secret, or variables".to_owned());
        }
        if args.max_replicas.is_some_and(|max| max < args.min_replicas.max(1)) {
            problems.push("--max-replicas must be at least 1 and --min-replicas".to_owned());
        }

        if problems.is_empty() {
            Ok(Self { name, args, secret: secrets.pop(), variables })
        } else {
            Err(Failure::usage(problems.join("\n")))
        }
    }

    pub(super) fn manifest(&self, location: &Location) -> Value {
        let args = self.args;
        let mut annotations = BTreeMap::new();
        match &location.folder {
            Some(folder) => annotations.insert(FOLDER, folder.clone()),
            // The address may be the same as last time, and hold another model.
            None => {
                let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
                annotations.insert("serving.muster.dev/requested-at", now.as_millis().to_string())
            }
        };

        if !args.packages.is_empty() {
            annotations.insert(PACKAGES, args.packages.join(", "));
        }

        let gpus = args.gpus.filter(|gpus| *gpus > 0).map(|gpus| gpus.to_string());
        let amounts = [("cpu", &args.cpus), ("memory", &args.memory), ("nvidia.com/gpu", &gpus)];
        let limits: BTreeMap<&str, &String> = amounts
            .into_iter()
            .filter_map(|(name, amount)| Some((name, amount.as_ref()?)))
            .collect();

        let mut predictor = json!({
            "annotations": annotations,
            "minReplicas": args.min_replicas,
            "maxReplicas": args.max_replicas.unwrap_or(args.min_replicas.max(1)),
            "model": {
                "modelFormat": {"name": args.format.as_deref().unwrap_or("auto")},
                "runtime": "muster-model-server",
                "storageUri": location.uri,
            },
        });
        if !limits.is_empty() {
            predictor["model"]["resources"] = json!({"requests": limits, "limits": limits});
        }

        if let Some(percent) = args.canary {
            predictor["canaryTrafficPercent"] = percent.into();
        }
        let mut metadata = json!({"name": self.name});
        if let Some(secret) = &self.secret {
            metadata["annotations"] = json!({"serving.kserve.io/storageSecretName": secret});
        }

        json!({
            "apiVersion": API_VERSION,
            "kind": SERVICE_KIND,
            "metadata": metadata,
            "spec": {"predictor": predictor},
        })
    }

    /// Returns the Secret for the shell's variables, if any were named.
    pub(super) fn own_secret(&self, service_uid: Option<&str>) -> Option<Value> {
        if self.variables.is_empty() {
            return None;
        }
        let mut metadata = json!({"name": self.secret.as_ref()?});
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
