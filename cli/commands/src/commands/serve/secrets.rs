//! What `--secret` names, and whether it is for the model's download or for the server.

use std::collections::BTreeMap;

use muster_kinds::serving::VARIABLES_LABEL;
use muster_model::is_dns1123_subdomain;
use muster_models::is_fetch_setting;
use serde_json::{Value, json};

/// What a service runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipient {
    /// The user's code, which gets everything.
    Predictor,
    /// A downloaded model. Its code does not get the credentials for the download.
    RemoteModel,
    /// It may be an adapter, whose base model is downloaded with the server's variables.
    LocalModel,
}

#[derive(Default)]
pub(super) struct Secrets {
    /// The Secret with which the model is fetched. Without one, the server's variables apply.
    pub(super) for_download: Option<String>,
    /// The Secrets whose entries the server gets.
    pub(super) for_server: Vec<String>,
    /// Those of them that hold variables of the shell.
    pub(super) own: Vec<Value>,
}

impl Secrets {
    /// `variable` looks up a variable of the shell. The error has all problems.
    pub(super) fn read(
        names: &[String],
        service: &str,
        recipient: Recipient,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Vec<String>> {
        let mut existing = Vec::new();
        let mut for_download = BTreeMap::new();
        let mut for_server = BTreeMap::new();
        let mut problems = Vec::new();
        for text in names {
            if let Some((name, _)) = text.split_once('=') {
                problems.push(format!(
                    "--secret {name}=...: other users can read a command line; export {name}, and \
                     write --secret {name}"
                ));
            } else if is_dns1123_subdomain(text) {
                existing.push(text.clone());
            } else if let Some(value) = variable(text) {
                let values = if recipient.gets(text) { &mut for_server } else { &mut for_download };
                values.insert(text.as_str(), value);
            } else {
                problems.push(format!(
                    "--secret {text}: this is neither an exported variable of this shell nor a \
                     valid name of a Secret"
                ));
            }
        }

        let mut secrets = Self::default();
        if !for_download.is_empty() {
            let name = format!("{service}-storage");
            secrets.own.push(manifest(json!({"name": name}), &for_download));
            existing.push(name);
        }
        if recipient == Recipient::Predictor {
            secrets.for_server.clone_from(&existing);
        } else if existing.len() > 1 {
            problems
                .push("--secret: for the download, name either one Secret, or variables".into());
        }
        if let [name] = &existing[..] {
            secrets.for_download = Some(name.clone());
        }

        if !for_server.is_empty() {
            // The revision that serves until this one has loaded must keep its own values.
            let name = format!("{service}-{:08x}", uuid::Uuid::new_v4().as_fields().0);
            let metadata = json!({"name": name, "labels": {VARIABLES_LABEL: "true"}});
            secrets.own.push(manifest(metadata, &for_server));
            if recipient == Recipient::Predictor && existing.is_empty() {
                secrets.for_download = Some(name.clone());
            }
            secrets.for_server.push(name);
        }

        if problems.is_empty() { Ok(secrets) } else { Err(problems) }
    }
}

impl Recipient {
    fn gets(self, variable: &str) -> bool {
        let is_for_hub = variable.starts_with("HF_") || variable.starts_with("HUGGING_FACE_");
        match self {
            Self::Predictor => true,
            Self::RemoteModel => !is_fetch_setting(variable),
            Self::LocalModel => !is_fetch_setting(variable) || is_for_hub,
        }
    }
}

fn manifest(metadata: Value, values: &BTreeMap<&str, String>) -> Value {
    let mut secret = json!({"apiVersion": "v1", "kind": "Secret", "stringData": values});
    secret["metadata"] = metadata;
    secret
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(names: &str, recipient: Recipient) -> Result<Secrets, Vec<String>> {
        let names: Vec<String> = names.split(' ').map(str::to_owned).collect();
        Secrets::read(&names, "iris", recipient, |_| Some("x".to_owned()))
    }

    #[test]
    fn a_downloaded_model_does_not_get_the_credentials_of_its_download() {
        let secrets = read("AWS_SECRET_ACCESS_KEY SHOP_KEY", Recipient::RemoteModel).unwrap();
        let [storage, variables] = &secrets.own[..] else { panic!("{:?}", secrets.own) };
        assert_eq!(secrets.for_download.as_deref(), Some("iris-storage"));
        assert_eq!(storage["stringData"], json!({"AWS_SECRET_ACCESS_KEY": "x"}));
        assert_eq!(variables["stringData"], json!({"SHOP_KEY": "x"}));
        assert_eq!(json!(secrets.for_server), json!([variables["metadata"]["name"]]));

        let secrets = read("bucket", Recipient::RemoteModel).unwrap();
        assert_eq!(secrets.for_download.as_deref(), Some("bucket"));
        assert!(secrets.for_server.is_empty() && secrets.own.is_empty());
        assert!(read("bucket HF_TOKEN", Recipient::RemoteModel).is_err());
    }

    #[test]
    fn a_predictor_gets_everything_and_a_local_adapter_the_token_of_the_hub() {
        let secrets = read("bucket AWS_SECRET_ACCESS_KEY", Recipient::Predictor).unwrap();
        assert_eq!((secrets.for_server.len(), secrets.own.len()), (2, 1));
        assert_eq!(read("HF_TOKEN", Recipient::LocalModel).unwrap().for_server.len(), 1);
    }
}
