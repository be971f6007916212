//! Encrypts and decrypts single records.

use std::sync::Arc;

use muster_model::{
    Content, JobId, MetaField, ObjectKey, ObjectMeta, Reason, SourceKind, UnreadableManifest,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Map, Value, json};

use super::{Ciphertext, KeyId, Keys, Protected, SECRETS};
use crate::codec::{self, KeyCodec as _};
use crate::draft::Draft;
use crate::manifest;
use crate::record::{Contents, Object};

/// The type that an unreadable Secret is shown with, so that lists do not pass it off as empty.
pub const UNREADABLE_TYPE: &str = "encryption.muster.dev/unreadable";
/// The annotation that names the key of an unreadable Secret.
pub const MISSING_KEY_ANNOTATION: &str = "encryption.muster.dev/missing-key";

/// The stored form never has the plain field beside its ciphertext.
impl Serialize for Object {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.encrypted {
            Some(_) => Self::serialize(&Self { json: String::new(), ..self.clone() }, out),
            None => Self::serialize(self, out),
        }
    }
}

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::deserialize(input)
    }
}

/// See the implementation for [`Object`].
impl Serialize for Contents {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        match self.encrypted {
            Some(_) => Self::serialize(&Self { objects: Vec::new(), ..self.clone() }, out),
            None => Self::serialize(self, out),
        }
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        Self::deserialize(input)
    }
}

/// Only meaningful for Secrets.
impl Protected for Object {
    fn ciphertext(&self) -> Option<&Ciphertext> {
        self.encrypted.as_deref()
    }

    fn is_confidential(&self) -> bool {
        true
    }
}

impl Protected for Contents {
    fn ciphertext(&self) -> Option<&Ciphertext> {
        self.encrypted.as_deref()
    }

    fn is_confidential(&self) -> bool {
        self.objects.iter().any(|content| content.source.kind == SourceKind::Secret)
    }
}

impl Keys {
    fn encrypt(&self, key: &KeyId, context: &[u8], plain: &[u8]) -> Option<Ciphertext> {
        let bytes = self.0.as_ref()?.encrypt(key, context, plain)?;
        Some(Ciphertext { key: key.clone(), bytes, outline: String::new(), is_readable: true })
    }

    fn decrypt(&self, context: &[u8], ciphertext: &Ciphertext) -> Option<Vec<u8>> {
        self.0.as_ref()?.decrypt(&ciphertext.key, context, &ciphertext.bytes)
    }
}

/// Returns what is stored of a Secret in plain text. Annotations are left out, because `kubectl
/// apply` and other tools keep a copy of the whole Secret in one.
fn outline_of(secret: &Value) -> String {
    let mut metadata = secret.metadata().as_object().cloned().unwrap_or_default();
    metadata.shift_remove(MetaField::Annotations.key());
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata}).to_string()
}

fn parse(json: &str, name: &ObjectKey) -> Result<Value, UnreadableManifest> {
    manifest::parse::<Map<String, Value>>(json, name).map(Value::Object)
}

/// Returns the record to store for an object that a client has written. `object.encrypted` is that
/// of the previous version.
///
/// # Errors
/// The key is missing, or the object was derived from an unreadable Secret and has other data.
pub(crate) fn protect_object(
    draft: &Draft<'_>,
    name: &ObjectKey,
    mut object: Object,
) -> Result<Object, Reason> {
    if name.resource != SECRETS {
        return Ok(object);
    }

    // The metadata of an unreadable Secret can change, or a finalizer would keep it for ever.
    let manifest = parse(&object.json, name)?;
    if manifest["type"] == UNREADABLE_TYPE {
        let has_data = manifest["data"].as_object().is_some_and(|data| !data.is_empty());
        return match &mut object.encrypted {
            Some(ciphertext) if !ciphertext.is_readable && !has_data => {
                ciphertext.outline = outline_of(&manifest);
                Ok(object)
            }
            _ => Err(Reason::CopyOfUnreadableSecret { object: name.clone() }),
        };
    }

    let Some(encryption) = draft.encryption() else { return Ok(object) };
    let encrypted = encrypt_object(draft.base.keys(), &encryption.key, name, object);
    encrypted.ok_or_else(|| Reason::EncryptionKeyMissing { key: encryption.key.to_string() })
}

pub(super) fn encrypt_object(
    keys: &Keys,
    key: &KeyId,
    name: &ObjectKey,
    secret: Object,
) -> Option<Object> {
    let ciphertext = keys.encrypt(key, &name.encode(), secret.json.as_bytes())?;
    // A Secret that does not parse is encrypted as it is, so that no rotation of keys waits for it.
    let outline = outline_of(&parse(&secret.json, name).unwrap_or_default());
    let ciphertext = Ciphertext { outline, ..ciphertext };
    Some(Object { encrypted: Some(Box::new(ciphertext)), ..secret })
}

/// Returns an object as this member can read it.
pub(crate) fn decrypt_object(keys: &Keys, name: &ObjectKey, stored: &Arc<Object>) -> Arc<Object> {
    let Some(ciphertext) = stored.ciphertext() else { return Arc::clone(stored) };
    let plain = keys.decrypt(&name.encode(), ciphertext);
    let plain = plain.and_then(|bytes| String::from_utf8(bytes).ok());

    let ciphertext = Ciphertext { is_readable: plain.is_some(), ..ciphertext.clone() };
    let json = match plain {
        Some(plain) => with_metadata(&plain, &ciphertext.outline, name).unwrap_or(plain),
        None => match parse(&ciphertext.outline, name) {
            Ok(mut shown) => {
                shown.set_meta(
                    MetaField::Annotations,
                    json!({MISSING_KEY_ANNOTATION: ciphertext.key}),
                );
                shown["type"] = UNREADABLE_TYPE.into();
                shown.to_string()
            }
            Err(_) => ciphertext.outline.clone(),
        },
    };
    Arc::new(Object { json, encrypted: Some(Box::new(ciphertext)), ..Object::clone(stored) })
}

/// Applies the changes that were made to the metadata of a Secret while it was unreadable. Returns
/// `None` if there are none, or if the Secret does not parse and so must stay as it is.
fn with_metadata(plain: &str, outline: &str, name: &ObjectKey) -> Option<String> {
    let mut secret = parse(plain, name).ok()?;
    if outline_of(&secret) == outline {
        return None;
    }

    let annotations = secret.remove_meta(MetaField::Annotations);
    *secret.metadata_mut() = parse(outline, name).ok()?.metadata_mut().take();
    if let Some(annotations) = annotations {
        secret.set_meta(MetaField::Annotations, annotations);
    }
    Some(secret.to_string())
}

/// Returns the record to store for the values that a gang has just read.
pub(crate) fn protect_contents(draft: &Draft<'_>, job: JobId, objects: Vec<Content>) -> Contents {
    let plain = Contents { objects, encrypted: None };
    let Some(encryption) = draft.encryption().filter(|encryption| plain.awaits(&encryption.key))
    else {
        return plain;
    };

    // A leader that lacks the current key has those of the Secrets that it could read. If none of
    // them is encrypted yet, the copy is rewritten together with them.
    let namespace = &draft.expect_job(job).key.namespace;
    let sources = plain.objects.iter().map(|content| content.source.key(namespace));
    let of_sources = sources.filter_map(|source| draft.object(&source)?.encryption_key());
    let encrypted = std::iter::once(&encryption.key)
        .chain(of_sources)
        .find_map(|key| encrypt_contents(draft.base.keys(), key, job, &plain.objects));
    encrypted.unwrap_or(plain)
}

pub(super) fn encrypt_contents(
    keys: &Keys,
    key: &KeyId,
    job: JobId,
    objects: &[Content],
) -> Option<Contents> {
    let ciphertext = keys.encrypt(key, &job.encode(), &codec::encode(&objects))?;
    Some(Contents { objects: objects.to_vec(), encrypted: Some(Box::new(ciphertext)) })
}

/// Returns the values of a gang as this member can read them.
pub(crate) fn decrypt_contents(keys: &Keys, job: JobId, stored: &Arc<Contents>) -> Arc<Contents> {
    let Some(ciphertext) = stored.ciphertext() else { return Arc::clone(stored) };
    let plain = keys.decrypt(&job.encode(), ciphertext);
    let objects: Option<Vec<Content>> = plain.and_then(|bytes| codec::decode(&bytes).ok());

    let ciphertext = Ciphertext { is_readable: objects.is_some(), ..ciphertext.clone() };
    Arc::new(Contents {
        objects: objects.unwrap_or_default(),
        encrypted: Some(Box::new(ciphertext)),
    })
}
