//! Values of parameters.

use serde_json::{Map, Value};

use crate::spec::ParameterType;

/// Beyond this, a number with a point may not be the whole number that it looks like.
const EXACT: f64 = 9_007_199_254_740_992.0;

/// A value that is not of the type of its parameter.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} is not {}", shortened(value), name(*expected))]
pub struct TypeError {
    value: Value,
    expected: ParameterType,
}

/// A value as protojson writes it: whole numbers without a point, also within lists and objects.
#[must_use]
pub(crate) fn plain(value: Value) -> Value {
    match value {
        Value::Number(number) => match number.as_f64() {
            Some(float) if !number.is_i64() && float.fract() == 0.0 && float.abs() < EXACT => {
                // It is whole, and small enough.
                #[allow(clippy::cast_possible_truncation)]
                let whole = float as i64;
                whole.into()
            }
            _ => Value::Number(number),
        },
        Value::Array(all) => all.into_iter().map(plain).collect(),
        Value::Object(all) => {
            let all = all.into_iter().map(|(name, value)| (name, plain(value)));
            Value::Object(all.collect::<Map<_, _>>())
        }
        other => other,
    }
}

/// A value as text: strings as they are, everything else in JSON.
#[must_use]
pub(crate) fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// What a type is called in messages.
pub(crate) fn name(kind: ParameterType) -> &'static str {
    match kind {
        ParameterType::Unspecified => "a value",
        ParameterType::Double => "a number",
        ParameterType::Integer => "a whole number",
        ParameterType::String => "text",
        ParameterType::Boolean => "true or false",
        ParameterType::List => "a list",
        ParameterType::Struct | ParameterType::TaskFinalStatus | ParameterType::TaskConfig => {
            "an object"
        }
    }
}

/// Whether a value is of a type.
pub(crate) fn is_a(value: &Value, kind: ParameterType) -> bool {
    match kind {
        ParameterType::Unspecified => true,
        ParameterType::Double => value.is_number(),
        ParameterType::Integer => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        ParameterType::String => value.is_string(),
        ParameterType::Boolean => value.is_boolean(),
        ParameterType::List => value.is_array(),
        ParameterType::Struct | ParameterType::TaskFinalStatus | ParameterType::TaskConfig => {
            value.is_object()
        }
    }
}

/// A value for an input of a type. Whatever has to be text becomes text.
pub(crate) fn fit(value: Value, kind: ParameterType) -> Result<Value, TypeError> {
    if is_a(&value, kind) {
        return Ok(value);
    }
    if kind == ParameterType::String {
        return Ok(Value::String(text(&value)));
    }
    // What a loop runs over has become text on its way here, because nobody knows its type.
    match &value {
        Value::String(text) => read(text, kind),
        _ => Err(TypeError { value, expected: kind }),
    }
}

/// Reads a value that somebody wrote as text: a step in a file, or a person on a command line.
///
/// # Errors
/// What it had to be.
pub fn read(text: &str, kind: ParameterType) -> Result<Value, TypeError> {
    let trimmed = text.trim();
    let value = match kind {
        ParameterType::String => return Ok(Value::String(text.to_owned())),
        ParameterType::Unspecified => {
            return Ok(serde_json::from_str(trimmed).map_or_else(|_| Value::from(text), plain));
        }
        ParameterType::Boolean => match trimmed {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(Value::Bool(false)),
            _ => None,
        },
        // Also as Python writes it: 1e-05, and numbers that JSON does not have are none.
        ParameterType::Double | ParameterType::Integer => {
            trimmed.parse::<i64>().map(Value::from).ok().or_else(|| {
                let number = trimmed.parse::<f64>().ok()?;
                serde_json::Number::from_f64(number).map(Value::Number).map(plain)
            })
        }
        _ => serde_json::from_str(trimmed).ok().map(plain),
    };
    let value = value.filter(|value| is_a(value, kind));
    value.ok_or_else(|| TypeError { value: trimmed.into(), expected: kind })
}

/// A value for a message.
pub(crate) fn shortened(value: &Value) -> String {
    let text = value.to_string();
    match text.char_indices().nth(80) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whole_numbers_have_no_point() {
        let value = json!({"a": [1.0, 2.5, -3.0], "b": 1e300, "c": "1.0"});
        assert_eq!(plain(value).to_string(), r#"{"a":[1,2.5,-3],"b":1e+300,"c":"1.0"}"#);
    }

    #[test]
    fn values_are_read_by_their_type() {
        for (text, kind, expected) in [
            ("3\n", ParameterType::Integer, Ok(json!(3))),
            ("3.0", ParameterType::Integer, Ok(json!(3))),
            ("1e-05", ParameterType::Double, Ok(json!(1e-5))),
            (" a\n", ParameterType::String, Ok(json!(" a\n"))),
            ("True", ParameterType::Boolean, Ok(json!(true))),
            ("[1, {\"a\": 2.0}]", ParameterType::List, Ok(json!([1, {"a": 2}]))),
            ("3.5", ParameterType::Integer, Err("\"3.5\" is not a whole number")),
            ("nan", ParameterType::Double, Err("\"nan\" is not a number")),
            ("yes", ParameterType::Boolean, Err("\"yes\" is not true or false")),
            ("{}", ParameterType::List, Err("\"{}\" is not a list")),
        ] {
            let result = read(text, kind).map_err(|error| error.to_string());
            assert_eq!(result, expected.map_err(str::to_owned), "{text}");
        }
    }

    #[test]
    fn text_and_values_become_each_other() {
        assert_eq!(fit(json!([1, "a"]), ParameterType::String), Ok(json!("[1,\"a\"]")));
        assert_eq!(fit(json!(7), ParameterType::String), Ok(json!("7")));
        assert_eq!(fit(json!("7"), ParameterType::Integer), Ok(json!(7)));
        assert!(fit(json!("x"), ParameterType::Integer).is_err());
        assert!(fit(json!([1]), ParameterType::Integer).is_err());
    }
}
