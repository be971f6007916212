//! Validates the label and taint changes that clients request for a node.

use std::collections::{BTreeMap, BTreeSet};

use muster_model::{
    FieldError, FieldPath, LABEL_KEY, LABEL_VALUE, Problem, Taint, TaintChange, TaintEffect,
    is_label_key, is_label_value,
};
use muster_proto::v1 as wire;

/// Maximum number of label or taint changes in one request.
const MAX_CHANGES: usize = 100;

/// Validates label changes and appends any problems to `errors`.
pub fn validate_labels(
    changes: Vec<(String, Option<String>)>,
    errors: &mut Vec<FieldError>,
) -> BTreeMap<String, Option<String>> {
    let path = FieldPath::root().field("metadata").field("labels");
    check_count(changes.len(), &path, errors);
    let mut labels = BTreeMap::new();
    for (key, value) in changes.into_iter().take(MAX_CHANGES) {
        let field_path = path.field(&key);
        if !is_label_key(&key) {
            errors.push(invalid(&field_path, &key, LABEL_KEY));
        }
        if let Some(value) = value.as_ref().filter(|value| !is_label_value(value)) {
            errors.push(invalid(&field_path, value, LABEL_VALUE));
        }
        if labels.insert(key.clone(), value).is_some() {
            let problem = Problem::Duplicate { value: key };
            errors.push(FieldError::new(
                field_path,
                problem,
                "each label may be changed only once per request",
            ));
        }
    }
    labels
}

/// Validates taint changes and appends any problems to `errors`.
pub fn validate_taints(
    requested: Vec<wire::TaintChange>,
    errors: &mut Vec<FieldError>,
) -> Vec<TaintChange> {
    let path = FieldPath::root().field("spec").field("taints");
    check_count(requested.len(), &path, errors);
    let mut seen = BTreeSet::new();
    let mut changes = Vec::new();
    for (change, index) in requested.into_iter().take(MAX_CHANGES).zip(0..) {
        let field_path = path.index(index);
        let identity = (change.key.clone(), change.effect.clone());
        if !seen.insert(identity) {
            let value = format!("{}:{}", change.key, change.effect);
            let problem = Problem::Duplicate { value };
            errors.push(FieldError::new(
                field_path.clone(),
                problem,
                "each key and effect may be changed only once per request",
            ));
        }
        changes.extend(taint_change(change, &field_path, errors));
    }
    changes
}

fn taint_change(
    change: wire::TaintChange,
    field_path: &FieldPath,
    errors: &mut Vec<FieldError>,
) -> Option<TaintChange> {
    if !is_label_key(&change.key) {
        errors.push(invalid(&field_path.field("key"), &change.key, LABEL_KEY));
    }

    let effect = match change.effect.as_str() {
        "" => None,
        text => match text.parse::<TaintEffect>() {
            Ok(effect) => Some(effect),
            Err(_) => {
                let supported = TaintEffect::ALL.map(|effect| effect.as_str().to_owned()).into();
                let problem = Problem::NotSupported { value: change.effect.clone(), supported };
                errors.push(FieldError::new(field_path.field("effect"), problem, ""));
                return None;
            }
        },
    };
    if change.remove {
        return Some(TaintChange::Remove { key: change.key, effect });
    }

    if !is_label_value(&change.value) {
        errors.push(invalid(&field_path.field("value"), &change.value, LABEL_VALUE));
    }
    let Some(effect) = effect else {
        let advice = "name NoSchedule, PreferNoSchedule or NoExecute";
        errors.push(FieldError::new(field_path.field("effect"), Problem::Required, advice));
        return None;
    };

    Some(TaintChange::Set(Taint { key: change.key, value: change.value, effect }))
}

fn invalid(field_path: &FieldPath, value: &str, advice: &str) -> FieldError {
    let value = format!("{:?}", value.chars().take(80).collect::<String>());
    FieldError::new(field_path.clone(), Problem::Invalid { value }, advice)
}

fn check_count(count: usize, path: &FieldPath, errors: &mut Vec<FieldError>) {
    if count > MAX_CHANGES {
        let problem = Problem::TooLong { limit: MAX_CHANGES as u64 };
        errors.push(FieldError::new(path.clone(), problem, "changes in one call"));
    }
}
