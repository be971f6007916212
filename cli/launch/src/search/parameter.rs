//! The value of `--search`: `NAME=LOW..HIGH[:log][:STEP]` or `NAME=A,B,C`.

use serde_json::{Value, json};

const SYNTAX_ADVICE: &str =
    "write NAME=LOW..HIGH, with :log or :STEP after it if you like, or NAME=A,B,C";

/// Why a text does not describe a parameter.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ParseError {
    #[error("{}", SYNTAX_ADVICE)]
    Form,
    #[error("the name is that of the option, without its dashes, such as lr or batch-size")]
    Name,
    #[error("a value is empty, or is listed twice")]
    List,
    #[error("{text:?} is not a number; {}", SYNTAX_ADVICE)]
    Number { text: String },
    #[error("the range must rise, in steps above 0")]
    EmptyRange,
    #[error("a logarithmic range must start above 0")]
    LogarithmicRange,
    #[error("write 0.0..1.0 for all numbers in between, or 0,1 for these two")]
    AmbiguousRange,
}

/// A parameter of a search.
#[derive(Debug)]
pub(crate) struct Parameter {
    pub(crate) name: String,
    /// The number of values, if it is finite.
    pub(crate) count: Option<u64>,
    /// How the text was understood.
    pub(crate) description: String,
    kind: &'static str,
    space: Value,
}

impl Parameter {
    pub(crate) fn parse(text: &str) -> Result<Self, ParseError> {
        let (name, values) = text.split_once('=').ok_or(ParseError::Form)?;
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        if name.is_empty() || name.starts_with('-') || !name.chars().all(is_allowed) {
            return Err(ParseError::Name);
        }
        match values.split_once("..") {
            _ if values.contains(',') => Self::list(name, values),
            Some((low, rest)) => Self::range(name, low, rest),
            None => Err(ParseError::Form),
        }
    }

    fn list(name: &str, text: &str) -> Result<Self, ParseError> {
        let list: Vec<&str> = text.split(',').map(str::trim).collect();
        if (0..list.len())
            .any(|index| list[index].is_empty() || list[..index].contains(&list[index]))
        {
            return Err(ParseError::List);
        }
        Ok(Self {
            name: name.to_owned(),
            count: Some(list.len() as u64),
            description: format!("{name} in {}", list.join(", ")),
            kind: "categorical",
            space: json!({"list": list}),
        })
    }

    fn range(name: &str, min: &str, rest: &str) -> Result<Self, ParseError> {
        let mut parts = rest.split(':');
        let max = parts.next().unwrap_or_default();
        let (logs, steps): (Vec<&str>, Vec<&str>) = parts.partition(|part| *part == "log");
        let is_logarithmic = !logs.is_empty();
        let step = steps.first().copied();
        let number = |text: &str| {
            let value = text.parse().ok().filter(|value: &f64| value.is_finite());
            value.ok_or_else(|| ParseError::Number { text: text.to_owned() })
        };
        let low = number(min)?;

        let high = number(max)?;
        let stride = step.map(number).transpose()?;
        let is_whole = [min, max].into_iter().chain(step).all(|text| text.parse::<i64>().is_ok());
        if max.starts_with('.') || logs.len() > 1 || steps.len() > 1 {
            return Err(ParseError::Form);
        } else if low >= high || stride.is_some_and(|stride| stride <= 0.0) {
            return Err(ParseError::EmptyRange);
        } else if is_logarithmic && low <= 0.0 {
            return Err(ParseError::LogarithmicRange);
        } else if is_whole && (min, max) == ("0", "1") {
            return Err(ParseError::AmbiguousRange);
        }

        let mut space = json!({"min": min, "max": max});
        let mut description = format!("{name} from {min} to {max}");
        if let Some(step) = step {
            space["step"] = step.into();
            description += &format!(" in steps of {step}");
        } else if is_whole {
            description += " in whole numbers";
        }

        if is_logarithmic {
            space["distribution"] = "logUniform".into();
            description += ", logarithmic";
        }

        let stride = stride.or(is_whole.then_some(1.0));
        // Rounding errors must not drop the last value.
        let count = stride.map(|stride| (((high - low) / stride + 1e-9) as u64).saturating_add(1));
        let kind = if is_whole { "int" } else { "double" };
        Ok(Self { name: name.to_owned(), count, description, kind, space })
    }

    /// Returns the entry of `spec.parameters`.
    pub(crate) fn manifest(&self) -> Value {
        json!({"name": self.name, "parameterType": self.kind, "feasibleSpace": self.space})
    }

    /// Puts the value in place of `{NAME}` in the command and the variables, or else appends it as
    /// an option.
    pub(crate) fn pass_to(&self, container: &mut Value) {
        let marker = format!("{{{}}}", self.name);
        let placeholder = format!("${{trialParameters.{}}}", self.name);
        let mut is_placed = false;
        let mut place = |word: &mut Value| {
            let Value::String(word) = word else { return };
            let mut parts = word.split(&marker);
            let mut text = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                // `${NAME}` is a variable of a shell.
                let is_marker = !text.ends_with('$');
                is_placed |= is_marker;
                text.push_str(if is_marker { &placeholder } else { &marker });
                text.push_str(part);
            }
            *word = text;
        };
        for variable in container.get_mut("env").and_then(Value::as_array_mut).into_iter().flatten()
        {
            place(&mut variable["value"]);
        }
        let Some(command) = container["command"].as_array_mut() else { return };
        command.iter_mut().for_each(place);
        if !is_placed {
            command.push(format!("--{}={placeholder}", self.name).into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_and_lists_are_read() {
        for (text, kind, count) in [
            ("lr=1e-4..0.1:log", "double", None),
            ("layers=2..8", "int", Some(7)),
            ("p=0..0.3:0.1", "double", Some(4)),
            ("shift=-4..4:2", "int", Some(5)),
            ("data=../a,../b", "categorical", Some(2)),
        ] {
            let parameter = Parameter::parse(text).unwrap();
            assert_eq!((parameter.kind, parameter.count), (kind, count), "{text}");
        }
        for text in [
            "lr",
            "lr=1",
            "--lr=1,2",
            "p=0..1",
            "a=2..1",
            "a=0..9:log",
            "a=1,1",
            "a=0...5",
            "a=1..2:x",
        ] {
            assert!(Parameter::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn every_accepted_text_has_values() {
        let pieces = ["..", ",", ":", "log", "0", "1", "-", "e", ".", "9e99", "é", "nan"];
        for seed in (0..20_736 * 12_usize).step_by(7) {
            let text: String =
                [1, 12, 144, 1_728, 20_736].map(|step| pieces[seed / step % 12]).concat();
            if let Ok(parameter) = Parameter::parse(&format!("a={text}")) {
                assert_ne!(parameter.count, Some(0), "{text}");
            }
        }
    }

    #[test]
    fn a_value_replaces_its_name_or_is_appended() {
        let passed = |word: &str| {
            let mut container = json!({"command": [word]});
            Parameter::parse("lr=1,2").unwrap().pass_to(&mut container);
            container["command"].clone()
        };
        assert_eq!(passed("rate={lr}"), json!(["rate=${trialParameters.lr}"]));
        assert_eq!(passed("${lr}"), json!(["${lr}", "--lr=${trialParameters.lr}"]));
    }
}
