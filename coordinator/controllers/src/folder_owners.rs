//! Finds the objects that have a sent folder. A folder is named by the digits of its digest here.

use std::collections::BTreeSet;

use muster_kinds::models::MODELS;
use muster_model::annotations::FOLDER;
use muster_state::State;

/// What precedes the digits in the name of a folder.
pub const DIGEST_PREFIX: &str = "sha256:";
const DIGEST_HEX_DIGITS: usize = 64;

/// Returns each job and object as its namespace, its JSON text, and the key of its folders.
fn documents(state: &State) -> impl Iterator<Item = (&str, &str, &str)> {
    let jobs = state.tables().jobs.iter();
    let jobs = jobs.map(|(_, job)| (job.key.namespace.as_str(), &*job.manifest, FOLDER));
    let objects = state.tables().objects.iter().map(|(key, object)| {
        let field = if key.resource == MODELS { "digest" } else { FOLDER };
        (&*key.namespace, &*object.json, field)
    });
    jobs.chain(objects)
}

/// Returns the namespaces whose jobs, objects or models have a folder. That of an object of the
/// whole cluster is empty.
pub fn namespaces_with(state: &State, digits: &str) -> BTreeSet<String> {
    let mut namespaces = BTreeSet::new();
    for (namespace, json, key) in documents(state) {
        if json.contains(digits) && values_of(json, key).contains(digits) {
            namespaces.insert(namespace.to_owned());
        }
    }
    namespaces
}

/// Returns all folders, each with every namespace that has it.
pub fn all(state: &State) -> BTreeSet<(String, String)> {
    let mut pairs = BTreeSet::new();
    for (namespace, json, key) in documents(state) {
        for digits in values_of(json, key) {
            pairs.insert((digits, namespace.to_owned()));
        }
    }
    pairs
}

/// Returns the digits of the digests that are values of a key anywhere in a stored JSON text.
pub fn values_of(json: &str, key: &str) -> BTreeSet<String> {
    let key = format!("\"{key}\":\"");
    json.split(key.as_str()).skip(1).filter_map(|rest| digits_in(rest.split('"').next()?)).collect()
}

/// Returns the digits of all digests in a text.
pub fn digests_in(text: &str) -> BTreeSet<String> {
    text.match_indices(DIGEST_PREFIX).filter_map(|(at, _)| digits_in(&text[at..])).collect()
}

/// Returns the digits of a digest, however it is padded or capitalized.
pub fn digits_in(text: &str) -> Option<String> {
    let digits = text.split_once(DIGEST_PREFIX)?.1.get(..DIGEST_HEX_DIGITS)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| digits.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_digest_is_found_at_any_depth_and_in_any_spelling() {
        let template = json!({"annotations": {FOLDER: format!("\t sha256:{} ", "A".repeat(64))}});
        let manifest = json!({FOLDER: "send", "spec": [template], "note": "b".repeat(64)});
        assert_eq!(values_of(&manifest.to_string(), FOLDER), ["a".repeat(64)].into());
    }
}
