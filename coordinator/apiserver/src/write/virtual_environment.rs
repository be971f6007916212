//! Pods that want the submitter's own programs get the virtual environment that is active there, not the one of whoever started
//! the agent.

use muster_model::annotations::{ENVIRONMENT, VIRTUAL_ENVIRONMENT, ValueType};
use serde_json::Value;

/// Notes an environment in each pod template that wants it and names none itself. A changed manifest keeps what the `old` one
/// has, because templates cannot change.
pub(super) fn note(new: &mut Value, old: Option<&Value>, environment: &str) {
    match new {
        Value::Object(fields) => {
            if let Some(Value::Object(annotations)) = fields.get_mut("annotations")
                && let Some(Value::String(wanted)) = annotations.get(ENVIRONMENT)
                && ValueType::Environment.canonical(wanted) == Ok("host")
                && !annotations.contains_key(VIRTUAL_ENVIRONMENT)
            {
                let noted = match old {
                    Some(old) => old["annotations"][VIRTUAL_ENVIRONMENT].clone(),
                    None if environment.is_empty() => Value::Null,
                    None => environment.into(),
                };
                if !noted.is_null() {
                    annotations.insert(VIRTUAL_ENVIRONMENT.to_owned(), noted);
                }
            }
            for (name, value) in fields {
                note(value, old.map(|old| &old[name]), environment);
            }
        }
        Value::Array(items) => {
            for (index, value) in items.iter_mut().enumerate() {
                note(value, old.map(|old| &old[index]), environment);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_that_want_the_host_get_it_once() {
        let template =
            |annotations: Value| json!({"spec": [{"metadata": {"annotations": annotations}}]});
        let noted = |annotations: Value, old: Option<Value>, environment: &str| {
            let mut new = template(annotations);
            note(&mut new, old.map(template).as_ref(), environment);
            new["spec"][0]["metadata"]["annotations"][VIRTUAL_ENVIRONMENT].clone()
        };
        let host = || json!({ENVIRONMENT: "host"});
        let with = |path: &str| json!({ENVIRONMENT: "host", VIRTUAL_ENVIRONMENT: path});
        assert_eq!(noted(host(), None, "/v"), "/v");
        assert_eq!(noted(host(), None, ""), Value::Null);
        assert_eq!(noted(with("/own"), None, "/v"), "/own");
        assert_eq!(noted(host(), Some(with("/old")), "/v"), "/old");
        assert_eq!(noted(host(), Some(host()), "/v"), Value::Null);
        assert_eq!(noted(json!({ENVIRONMENT: "none"}), None, "/v"), Value::Null);
    }
}
