//! Secret (`v1`). Messages never show a Secret's values.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use muster_apimachinery::{Column, ResourceInfo};
use muster_model::Problem;
use serde_json::{Map, Value};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::pods::entries::{self, Encoding};
use crate::resource::{Access, Definition, Properties};
use crate::schema::{
    Type::{Any, Flag, Text},
    used,
};

/// The default type of a Secret.
const OPAQUE: &str = "Opaque";
/// The required keys of each Secret type.
const TYPES: [(&str, &[&str]); 4] = [
    ("kubernetes.io/tls", &["tls.crt", "tls.key"]),
    ("kubernetes.io/dockerconfigjson", &[".dockerconfigjson"]),
    ("kubernetes.io/dockercfg", &[".dockercfg"]),
    ("kubernetes.io/ssh-auth", &["ssh-privatekey"]),
];

pub(crate) struct Secret;

impl Definition for Secret {
    fn properties(&self) -> Properties {
        Properties {
            info: ResourceInfo {
                kind: "Secret",
                plural: "secrets",
                singular: "secret",
                ..ResourceInfo::NAMESPACED
            },
            access: Access::Confidential,
            columns: const {
                &[
                    Column::NAME,
                    Column::at("Type", "/type"),
                    Column::integer("Data", |secret, _| entries::count(secret)),
                    Column::AGE,
                ]
            },
            fields: const {
                &[
                    used("data", Any),
                    used("stringData", Any),
                    used("type", Text),
                    used("immutable", Flag),
                ]
            },
            ..Properties::DEFAULT
        }
    }

    fn check(&self, secret: &JsonCursor<'_>, findings: &mut Findings) {
        let data = secret.field("data");
        let texts = secret.field("stringData");
        let bytes = entries::check_entries(&data, Encoding::Base64, findings);
        let bytes = bytes + entries::check_entries(&texts, Encoding::Text, findings);
        entries::check_size(&data, bytes, findings);

        let has = |key: &str| data.field(key).is_set() || texts.field(key).is_set();
        let kind = secret.field("type").nonempty().unwrap_or(OPAQUE);
        let wanted = TYPES.iter().find(|(name, _)| *name == kind).map_or(&[][..], |(_, keys)| keys);
        for key in wanted.iter().filter(|key| !has(key)) {
            findings.required(data.field(key).path(), format!("a Secret of type {kind} has it"));
        }

        let login = ".dockerconfigjson";
        let is_login = kind == "kubernetes.io/dockerconfigjson" && has(login);
        let encoded = data.field(login).text().and_then(entries::decode);
        let plain = texts.field(login).text().map(|text| text.as_bytes().to_vec());
        let content = plain.or(encoded).unwrap_or_default();
        if is_login && serde_json::from_slice::<Map<String, Value>>(&content).is_err() {
            let problem = Problem::Invalid { value: "(not shown)".into() };
            findings.error(data.field(login).path(), problem, "must be a JSON object");
        }

        if kind == "kubernetes.io/service-account-token" && !has("token") {
            let advice = "Muster does not fill in a token; `kubectl create token` makes one";
            findings.note(secret.field("type").path(), advice);
        }

        if kind == "kubernetes.io/basic-auth" && !has("username") && !has("password") {
            let advice = format!("a Secret of type {kind} has a username or a password");
            findings.required(data.path(), advice);
        }
    }

    fn check_change(&self, old: &JsonCursor<'_>, new: &JsonCursor<'_>, findings: &mut Findings) {
        let kind = new.field("type");
        if old.field("type").value() != kind.value() {
            findings.forbidden(kind.path(), "the type of a Secret cannot change");
        }
        entries::check_immutable(old, new, findings);
    }

    /// Merges `stringData` into `data` and defaults the type.
    fn normalize(&self, secret: &mut Value) {
        let Some(secret) = secret.as_object_mut() else { return };
        let texts = secret.shift_remove("stringData");
        let mut data = match secret.shift_remove("data") {
            Some(Value::Object(data)) => data,
            _ => Map::new(),
        };
        data.retain(|_, value| value.is_string());
        for value in data.values_mut() {
            if let Some(bytes) = value.as_str().and_then(entries::decode) {
                *value = STANDARD.encode(bytes).into();
            }
        }
        for (key, value) in texts.as_ref().and_then(Value::as_object).into_iter().flatten() {
            if let Some(text) = value.as_str() {
                data.insert(key.clone(), STANDARD.encode(text).into());
            }
        }
        if !data.is_empty() {
            secret.insert("data".into(), data.into());
        }
        let kind = secret.get("type").and_then(Value::as_str);
        if kind.is_none_or(str::is_empty) {
            secret.insert("type".into(), OPAQUE.into());
        }
    }
}
