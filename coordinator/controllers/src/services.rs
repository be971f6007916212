//! The external suggestion and early stopping services that Katib's configuration names.

use std::collections::{BTreeMap, BTreeSet};

use muster_kinds::parse_documents;
use muster_state::State;
use serde_json::Value;

use crate::controller::object_key;

/// The name, namespace and entry of the ConfigMap that holds the configuration.
const CONFIG_NAME: &str = "katib-config";
const CONFIG_NAMESPACE: &str = "kubeflow";
const CONFIG_ENTRY: &str = "katib-config.yaml";

/// Returns the address (HOST:PORT) of each suggestion service by algorithm: the entries of
/// `runtime.suggestions` that have an `endpoint`.
pub fn suggestion_services(state: &State) -> BTreeMap<String, String> {
    services(state, "suggestions", "endpoint")
}

/// Returns the address of each early stopping service by algorithm, from `runtime.earlyStoppings`.
pub fn stopping_services(state: &State) -> BTreeMap<String, String> {
    services(state, "earlyStoppings", "endpoint")
}

/// Returns the address at which an early stopping service reaches `muster experiment serve` to read
/// the metrics of trials.
pub fn db_manager(state: &State, algorithm: &str) -> String {
    let named = services(state, "earlyStoppings", "dbManager").remove(algorithm);
    named.unwrap_or_else(|| "127.0.0.1:6789".into())
}

/// Returns the algorithms that services provide, in the form of
/// [`muster_kinds::AdmitContext::services`].
pub fn served_algorithms(state: &State) -> BTreeSet<String> {
    let searches = suggestion_services(state).into_keys().map(|name| format!("algorithm/{name}"));
    searches
        .chain(stopping_services(state).into_keys().map(|name| format!("earlyStopping/{name}")))
        .collect()
}

/// Says why it is unknown whether a service provides an algorithm: the configuration mentions it
/// and an endpoint, but does not parse. A built-in algorithm must not take its place.
pub(crate) fn unreadable_service(state: &State, algorithm: &str) -> Option<String> {
    let text =
        config_text(state).filter(|text| text.contains(algorithm) && text.contains("endpoint"))?;
    if parse_documents(text.as_bytes()).is_ok() {
        return None;
    }

    // The parser's message may quote the text, which the experiment's owner may not read.
    Some(format!(
        "{CONFIG_ENTRY} in the ConfigMap {CONFIG_NAMESPACE}/{CONFIG_NAME} is not valid YAML, so \
         the service for {algorithm} is unknown; correct it"
    ))
}

fn config_text(state: &State) -> Option<String> {
    let key = object_key("configmaps", CONFIG_NAMESPACE, CONFIG_NAME);
    let object: Value = state.tables().objects.get(&key)?.manifest(&key).ok()?;
    object["data"][CONFIG_ENTRY].as_str().map(str::to_owned)
}

fn services(state: &State, list: &str, field: &str) -> BTreeMap<String, String> {
    let documents = config_text(state).and_then(|text| parse_documents(text.as_bytes()).ok());
    let config = documents.and_then(|list| list.into_iter().next()).map(|first| first.value);
    let entries = config.as_ref().and_then(|config| config["runtime"][list].as_array());
    let service = |entry: &Value| {
        Some((entry["algorithmName"].as_str()?.to_owned(), entry[field].as_str()?.to_owned()))
    };
    entries.into_iter().flatten().filter_map(service).collect()
}
