//! Evaluates conditions and parameter selectors, which are CEL with KFP's `parseJson` function.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use cel::{Context, Env, ExecutionError, Program, to_value};
use serde_json::{Value, json};

use crate::artifact::{Artifact, Inputs};
use crate::values;

static CEL_ENV: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));

/// Why an expression has no usable result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ExpressionError {
    #[error("{expression:?} is not a valid CEL expression: {message}")]
    Syntax { expression: String, message: String },
    #[error("{expression:?} cannot be evaluated: {message}")]
    Evaluation { expression: String, message: String },
    #[error("{condition:?} is {}, not true or false", values::abbreviate(value))]
    NotBoolean { condition: String, value: Value },
    #[error("{} has no fields", values::abbreviate(.0))]
    NotAnObject(Value),
    #[error("{} has no {field}", values::abbreviate(value))]
    MissingField { value: Value, field: String },
}

/// Checks the syntax of an expression. The empty expression is valid.
pub(crate) fn check(text: &str) -> Result<(), ExpressionError> {
    if text.is_empty() { Ok(()) } else { compile(text).map(drop) }
}

fn compile(text: &str) -> Result<Program, ExpressionError> {
    CEL_ENV.compile(text).map_err(|error| ExpressionError::Syntax {
        expression: text.into(),
        message: error.to_string(),
    })
}

/// Evaluates the trigger condition of a task.
pub(crate) fn evaluate_condition(
    condition: &str,
    inputs: &Inputs,
) -> Result<bool, ExpressionError> {
    let artifacts = inputs.artifacts.iter();
    let artifacts: BTreeMap<&str, Value> = artifacts
        .map(|(name, list)| {
            let list: Vec<Value> = list.iter().map(Artifact::to_runtime).collect();
            (&**name, json!({"artifacts": list}))
        })
        .collect();
    let inputs = json!({"parameter_values": inputs.parameters, "artifacts": artifacts});
    match evaluate(condition, "inputs", &inputs)? {
        Value::Bool(is_true) => Ok(is_true),
        value => Err(ExpressionError::NotBoolean { condition: condition.into(), value }),
    }
}

/// Applies a selector expression to a value.
pub(crate) fn select(selector: &str, value: &Value) -> Result<Value, ExpressionError> {
    // This is the only form that the SDK writes. Bypassing CEL preserves the order of fields.
    let key =
        selector.strip_prefix("parseJson(string_value)[").and_then(|key| key.strip_suffix(']'));
    match key.and_then(|key| serde_json::from_str::<String>(key).ok()) {
        Some(key) => field(value, &key),
        None => evaluate(selector, "string_value", &Value::String(as_json(value))),
    }
}

/// Returns a field of an object, or of the object that a string holds as JSON.
pub(crate) fn field(value: &Value, name: &str) -> Result<Value, ExpressionError> {
    let object: Value = serde_json::from_str(&as_json(value))
        .map_err(|_| ExpressionError::NotAnObject(value.clone()))?;
    let found = object.get(name).cloned();
    found.ok_or_else(|| ExpressionError::MissingField { value: value.clone(), field: name.into() })
}

fn as_json(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the names of the parameters that a condition reads in the form that the SDK writes.
pub(crate) fn parameter_names(condition: &str) -> impl Iterator<Item = &str> {
    let uses = condition.split("inputs.parameter_values['").skip(1);
    uses.filter_map(|rest| Some(rest.split_once("']")?.0))
}

fn evaluate(expression: &str, variable: &str, value: &Value) -> Result<Value, ExpressionError> {
    let program = compile(expression)?;
    let mut context = Context::with_env(Arc::clone(&CEL_ENV));
    let failed = |error: &dyn std::fmt::Display| ExpressionError::Evaluation {
        expression: expression.into(),
        message: error.to_string(),
    };
    context.add_variable(variable, value).map_err(|error| failed(&error))?;
    let declared = context.add_function("parseJson", |text: Arc<String>| {
        let value: Value = serde_json::from_str(&text)
            .map_err(|error| ExecutionError::function_error("parseJson", error))?;
        to_value(value).map_err(|error| ExecutionError::function_error("parseJson", error))
    });
    declared.map_err(|error| failed(&error))?;
    let result = program.execute(&context).map_err(|error| failed(&error))?;
    let mut result = result.json().map_err(|error| failed(&error))?;
    // CEL returns the fields of an object in random order.
    result.sort_all_objects();
    Ok(values::normalize(result))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inputs() -> Inputs {
        let parameters = json!({
            "side": "heads", "n": 3, "x": 2.5, "ok": true, "list": [1, 2], "it's": "a",
        });
        Inputs { parameters: serde_json::from_value(parameters).unwrap(), ..Inputs::default() }
    }

    #[test]
    fn conditions_of_the_sdk_hold_or_not() {
        let of = |name: &str| format!("inputs.parameter_values['{name}']");
        for (condition, expected) in [
            (format!("{} == 'heads'", of("side")), true),
            (format!("!({} == 'heads')", of("side")), false),
            (format!("int({}) > 2 && int({}) <= 3", of("n"), of("n")), true),
            (format!("double(int({})) < 3.5", of("n")), true),
            (format!("{} >= 2.5", of("x")), true),
            (format!("{} == true", of("ok")), true),
            (format!("{} == 3", of("n")), true),
            (format!("{} > 2", of("x")), true),
            (format!("size({}) == 2", of("list")), true),
            (format!("'heads' in [{}]", of("side")), true),
            (format!("parseJson('{{\"a\": [1]}}').a[0] == int({}) - 2", of("n")), true),
        ] {
            assert_eq!(evaluate_condition(&condition, &inputs()), Ok(expected), "{condition}");
        }
        for condition in [of("missing"), of("n"), "int('x') == 1".into(), "1 +".into()] {
            let message = evaluate_condition(&condition, &inputs()).unwrap_err().to_string();
            assert!(message.contains(&format!("{condition:?}")), "{message}");
        }
    }

    #[test]
    fn fields_are_selected() {
        let value = json!({"a": {"z": 1, "b": 2}, "k\"q": 3});
        let select = |selector: &str| select(selector, &value);
        assert_eq!(
            select(r#"parseJson(string_value)["a"]"#).unwrap().to_string(),
            r#"{"z":1,"b":2}"#
        );
        assert_eq!(select(r#"parseJson(string_value)["k\"q"]"#), Ok(json!(3)));
        assert_eq!(select(r#"parseJson(string_value).a.b"#), Ok(json!(2)));
        assert!(
            select(r#"parseJson(string_value)["c"]"#)
                .unwrap_err()
                .to_string()
                .ends_with("has no c")
        );
    }
}
