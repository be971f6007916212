//! Environment variables that turn something on or off.

/// The value of a switch means neither on nor off.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{name}={value} is ignored; set it to 1 or 0")]
pub struct InvalidSwitch {
    name: String,
    value: String,
}

/// Parses the value of the variable `name`. Returns `None` if it is unset or empty.
///
/// # Errors
/// The value is not `1`, `true`, `yes`, `on`, `0`, `false`, `no` or `off`, in any case. The caller
/// shows the error as a warning.
pub fn parse_switch(name: &str, value: Option<&str>) -> Result<Option<bool>, InvalidSwitch> {
    let Some(value) = value else { return Ok(None) };
    match value.trim().to_ascii_lowercase().as_str() {
        "" => Ok(None),
        "1" | "true" | "yes" | "on" => Ok(Some(true)),
        "0" | "false" | "no" | "off" => Ok(Some(false)),
        _ => Err(InvalidSwitch { name: name.to_owned(), value: value.to_owned() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_switch_is_on_off_unset_or_reported() {
        for value in ["1", "true", "True", "yes", " ON "] {
            assert_eq!(parse_switch("A", Some(value)), Ok(Some(true)));
        }
        for value in ["0", "false", "FALSE", "no", "off"] {
            assert_eq!(parse_switch("A", Some(value)), Ok(Some(false)));
        }
        assert_eq!(parse_switch("A", None), Ok(None));
        assert_eq!(parse_switch("A", Some("")), Ok(None));

        let error = parse_switch("A", Some("2")).unwrap_err();
        assert_eq!(error.to_string(), "A=2 is ignored; set it to 1 or 0");
    }
}
