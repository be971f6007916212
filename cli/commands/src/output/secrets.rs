//! Hides the secrets in an object that is shown to be read, and not to be applied again.

use muster_model::secrets::{
    Syntax, asterisks, text_without_secrets, value_without_secrets, variable_without_secrets,
    without_secrets,
};
use serde_json::Value;

/// kubectl keeps a copy of the manifest in this annotation.
pub(crate) const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Hides the secrets in the commands, variables and parameters at any depth of an object.
pub(crate) fn hide_in_object(object: &mut Value) {
    match object {
        Value::Array(items) => items.iter_mut().for_each(hide_in_object),
        Value::Object(fields) => {
            for (name, field) in fields {
                hide_in_field(name, field);
            }
        }
        _ => {}
    }
}

fn hide_in_field(name: &str, field: &mut Value) {
    match (name, field) {
        ("command" | "args", Value::Array(words)) => {
            let shown = without_secrets(words.iter().filter_map(Value::as_str), asterisks);
            *words = shown.into_iter().map(Value::from).collect();
        }
        ("entrypoint", Value::String(line)) => {
            *line = text_without_secrets(line, Syntax::Command, asterisks);
        }
        ("env", Value::Array(variables)) => variables.iter_mut().for_each(hide_in_variable),
        ("parameters", Value::Object(parameters)) => {
            for (name, value) in parameters {
                hide_in_parameter(name, value);
            }
        }
        (LAST_APPLIED, Value::String(text)) => {
            if let Ok(mut manifest) = serde_json::from_str::<Value>(text) {
                hide_in_object(&mut manifest);
                *text = manifest.to_string();
            }
        }
        (_, field) => hide_in_object(field),
    }
}

fn hide_in_variable(variable: &mut Value) {
    let Some((name, value)) = variable["name"].as_str().zip(variable["value"].as_str()) else {
        return;
    };
    variable["value"] = variable_without_secrets(name, value, asterisks).into();
}

/// Hides the secrets in the value of a pipeline's parameter, which may be a list or a map.
pub(crate) fn hide_in_parameter(name: &str, value: &mut Value) {
    match value {
        Value::String(text) => *text = value_without_secrets(name, text, asterisks),
        Value::Array(items) => {
            for item in items {
                hide_in_parameter(name, item);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                hide_in_parameter(name, field);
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
    fn an_object_keeps_everything_but_its_secrets() {
        let object = |key: &str| {
            let env = json!([{"name": "HF_TOKEN", "value": key}, {"name": "SEED", "value": "7"}]);
            let spec = json!({
                "containers": [{"args": ["--api-key", key, "--lr", "1"], "env": env}],
                "entrypoint": format!("fit --password {key}"),
                "parameters": {"db": {"password": key, "port": 1}, "pad_token": "x"},
            });
            let applied = json!({"spec": spec}).to_string();
            json!({"metadata": {"annotations": {LAST_APPLIED: applied}}, "spec": spec})
        };

        let mut shown = object("sesame");
        hide_in_object(&mut shown);
        assert_eq!(shown, object("***"));
    }
}
