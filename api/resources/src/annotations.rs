//! Finds the `muster.dev/` annotations that would have no effect.
//!
//! An unknown or misplaced key only gets a warning, even with strict field validation, because
//! other tools add and copy annotations.

#[cfg(test)]
mod tests;

use muster_model::annotations::{
    FAIL_ON, HANG_AFTER, KEYS, Key, LAUNCHER, OBSERVE, PREFIX, SUBMIT_DIR, Scope,
    VIRTUAL_ENVIRONMENT, ValueType, WARM, WORLD_SIZE,
};

use crate::parse::cursor::JsonCursor;
use crate::parse::findings::Findings;
use crate::parse::suggest::nearest;

/// The scopes of a pod template.
pub(crate) const POD_TEMPLATE: &[Scope] = &[Scope::PodTemplate, Scope::Replica];

/// The keys whose values are used even if they do not have the documented form.
const USED_AS_WRITTEN: [&str; 4] = [SUBMIT_DIR, VIRTUAL_ENVIRONMENT, WARM, WORLD_SIZE];

/// Checks the `muster.dev/` keys in the `metadata` of an object or a template that has these
/// scopes.
pub(crate) fn check(metadata: &JsonCursor<'_>, scopes: &[Scope], findings: &mut Findings) {
    for (name, value) in metadata.field("annotations").entries() {
        let warning = match Key::find(name) {
            Some(key) if findings.is_on_kubernetes() && key.name != LAUNCHER => {
                if !key.scopes.contains(&Scope::KubernetesJob) {
                    Some("has no effect on Kubernetes; it needs a Muster cluster".to_owned())
                } else if scopes.contains(&Scope::Job) {
                    check_value(key, &value, findings);
                    None
                } else {
                    Some(misplaced(key))
                }
            }
            Some(key) if !key.scopes.iter().any(|scope| scopes.contains(scope)) => {
                Some(misplaced(key))
            }
            Some(key) if [HANG_AFTER, FAIL_ON].contains(&key.name) && is_unobserved(metadata) => {
                Some(format!("has no effect, because {OBSERVE} is false"))
            }
            Some(key) => {
                check_value(key, &value, findings);
                None
            }
            None => unknown(name),
        };
        if let Some(warning) = warning {
            findings.note(value.path(), warning);
        }
    }
    for (name, value) in metadata.field("labels").entries() {
        if let Some(key) = Key::find(name).filter(|key| !key.scopes.contains(&Scope::TrialLabel)) {
            findings.note(value.path(), misplaced(key));
        }
    }
}

/// Checks what `kfp-kubernetes` adds to the pods of a pipeline's steps, anywhere below a platform
/// spec.
pub(crate) fn check_pipeline_steps(platform: &JsonCursor<'_>, findings: &mut Findings) {
    for (name, value) in platform.entries() {
        match name {
            "podMetadata" | "pod_metadata" => check(&value, POD_TEMPLATE, findings),
            _ => check_pipeline_steps(&value, findings),
        }
    }
}

fn is_unobserved(metadata: &JsonCursor<'_>) -> bool {
    let value = metadata.field("annotations").field(OBSERVE);
    value.text().is_some_and(|text| ValueType::Flag.canonical(text) == Ok("false"))
}

fn misplaced(key: &Key) -> String {
    let places: Vec<String> = key.scopes.iter().map(Scope::to_string).collect();
    format!("has no effect here; it is {}", places.join(" or "))
}

fn check_value(key: &Key, value: &JsonCursor<'_>, findings: &mut Findings) {
    let Some(text) = value.text() else { return };
    let Err(problem) = key.value_type.canonical(text) else { return };
    let advice = match nearest(text.trim(), key.value_type.keywords().iter().copied()) {
        Some(keyword) => format!("did you mean {keyword:?}?"),
        None => problem.to_string(),
    };
    if USED_AS_WRITTEN.contains(&key.name) {
        findings.note(value.path(), format!("is unlikely to work; {advice}"));
    } else {
        findings.unusable(value.path(), text, advice);
    }
}

/// The warning for an unknown key that has Muster's prefix, or that is a known key with a mistyped
/// prefix.
fn unknown(name: &str) -> Option<String> {
    let (prefix, short_name) = name.split_once('/')?;
    let short_names = || KEYS.iter().filter_map(|key| key.name.strip_prefix(PREFIX));
    let suggestion = if name.starts_with(PREFIX) {
        // A part of a name, such as `env`, is not near it.
        nearest(short_name, short_names())
            .or_else(|| short_names().find(|known| known.starts_with(short_name)))
    } else {
        let is_mistyped = prefix == "muster" || nearest(prefix, ["muster.dev"]).is_some();
        Some(short_names().find(|known| is_mistyped && *known == short_name)?)
    };
    Some(match suggestion {
        Some(known) => format!("unknown annotation; did you mean \"{PREFIX}{known}\"?"),
        None => "unknown annotation; docs/reference/annotations.md lists the known ones".to_owned(),
    })
}
