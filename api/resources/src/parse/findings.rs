//! Collects the errors and warnings of a manifest, so that admission reports them all at once.

use std::collections::BTreeMap;
use std::fmt;

use muster_model::{FieldError, FieldPath, Problem};
use serde_json::Value;

use crate::parse::document::{shorten, type_name};
use crate::parse::suggest::nearest;
use crate::platform::Platform;

/// Maximum number of errors, and of warnings, that are listed individually.
const MAX_LISTED: usize = 100;

/// A warning about an accepted manifest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// The affected field; the first one if there are several.
    pub path: FieldPath,
    /// The problem.
    pub kind: WarningKind,
}

/// What a [`Warning`] is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WarningKind {
    /// The field is unknown. It is stored but has no effect. With `fieldValidation=Strict`
    /// (Kubernetes API) this is an error.
    UnknownField {
        /// The known field that was probably meant.
        suggestion: Option<String>,
    },
    /// The field is known but has no effect in Muster.
    NotActedOn {
        /// The number of other places that set the field.
        others: usize,
        /// What to do instead. May be empty.
        advice: String,
    },
    /// The manifest sets an environment variable that the job kind sets, too. The kind's value
    /// is used.
    Overridden {
        /// The name of the variable.
        name: String,
        /// The number of other places that set the variable.
        others: usize,
    },
    /// The value is invalid and has no effect. A submission with it is refused; a stored object may
    /// keep it.
    Unusable {
        /// The value, as JSON.
        value: String,
        /// What to write instead.
        advice: String,
    },
    /// Anything else, as a sentence.
    Note(String),
}

impl Warning {
    /// Returns the error that this is in a submission, if it is one.
    pub(crate) fn as_error(&self) -> Option<FieldError> {
        let WarningKind::Unusable { value, advice } = &self.kind else { return None };
        Some(FieldError::new(self.path.clone(), Problem::Invalid { value: value.clone() }, advice))
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = &self.path;
        let more = |others: &usize| match others {
            0 => String::new(),
            1 => " (and in 1 more place)".to_owned(),
            others => format!(" (and in {others} more places)"),
        };
        match &self.kind {
            WarningKind::UnknownField { suggestion } => {
                write!(f, "unknown field \"{path}\"")?;
                match suggestion {
                    Some(known) => write!(f, "; did you mean {known:?}?"),
                    None => Ok(()),
                }
            }
            WarningKind::NotActedOn { others, advice } => {
                write!(f, "{path}{}: accepted, but not acted on", more(others))?;
                if advice.is_empty() { Ok(()) } else { write!(f, "; {advice}") }
            }
            WarningKind::Overridden { name, others } => write!(
                f,
                "{path}{}: this value is ignored, because Muster sets {name} for this kind of job",
                more(others)
            ),
            WarningKind::Unusable { value, advice } => {
                write!(f, "{path}: {value} cannot be used; {advice}")
            }
            WarningKind::Note(sentence) => write!(f, "{path}: {sentence}"),
        }
    }
}

/// Collects errors and warnings while a manifest is read.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Decides which findings matter.
    platform: Platform,
    errors: Vec<FieldError>,
    unlisted: u64,
    warnings: Vec<Warning>,
    /// The index in `warnings` of the warning for each type and field name.
    not_acted_on: BTreeMap<(&'static str, &'static str), usize>,
    /// The index in `warnings` of the warning for each variable.
    overridden: BTreeMap<String, usize>,
}

impl Findings {
    pub(crate) fn on(platform: Platform) -> Self {
        Self { platform, ..Self::default() }
    }

    pub(crate) fn platform(&self) -> Platform {
        self.platform
    }

    pub(crate) fn is_on_kubernetes(&self) -> bool {
        self.platform != Platform::Muster
    }

    /// Calls `read`, and drops its findings on Kubernetes, where other components judge those
    /// fields.
    pub(crate) fn on_muster_only<T>(&mut self, read: impl FnOnce(&mut Self) -> T) -> T {
        if self.is_on_kubernetes() { read(&mut Self::default()) } else { read(self) }
    }

    /// Returns the errors if there are any, otherwise the warnings.
    pub(crate) fn finish(mut self) -> Result<Vec<Warning>, Vec<FieldError>> {
        if self.errors.is_empty() {
            return Ok(self.warnings);
        }
        // Report unknown fields as errors too: a missing field may just be mistyped.
        for warning in std::mem::take(&mut self.warnings) {
            if let WarningKind::UnknownField { suggestion } = warning.kind
                && self.errors.iter().all(|error| error.path != warning.path)
            {
                let advice = suggestion.map(|known| format!("did you mean {known:?}?"));
                self.error(&warning.path, Problem::Unknown, advice.unwrap_or_default());
            }
        }
        if self.unlisted > 0 {
            let advice = format!("{} more problems are not listed", self.unlisted);
            let limit = MAX_LISTED as u64;
            let problem = Problem::TooLong { limit };
            self.errors.push(FieldError::new(FieldPath::root(), problem, advice));
        }
        Err(self.errors)
    }

    /// Wraps the errors and warnings of another admission.
    pub(crate) fn of(errors: Vec<FieldError>, warnings: Vec<Warning>) -> Self {
        Self { errors, warnings, ..Self::default() }
    }

    /// Merges `other`, skipping duplicates. `map_path` maps its paths to those in the
    /// author's manifest.
    pub(crate) fn absorb(&mut self, other: Self, map_path: impl Fn(FieldPath) -> FieldPath) {
        for error in other.errors {
            let error = FieldError { path: map_path(error.path), ..error };
            if !self.errors.contains(&error) {
                self.error(&error.path, error.problem, error.advice);
            }
        }
        self.unlisted += other.unlisted;
        for warning in other.warnings {
            let warning = Warning { path: map_path(warning.path), ..warning };
            if !self.warnings.contains(&warning) {
                self.warn(&warning.path, warning.kind);
            }
        }
    }

    /// Turns the errors that `earlier` has too into warnings.
    pub(crate) fn tolerate(&mut self, earlier: &Self) {
        for error in std::mem::take(&mut self.errors) {
            if earlier.errors.contains(&error) {
                self.note(&error.path, error.description());
            } else {
                self.errors.push(error);
            }
        }
    }

    pub(crate) fn error(&mut self, path: &FieldPath, problem: Problem, advice: impl Into<String>) {
        if self.errors.len() < MAX_LISTED {
            self.errors.push(FieldError::new(path.clone(), problem, advice));
        } else {
            self.unlisted += 1;
        }
    }

    pub(crate) fn required(&mut self, path: &FieldPath, advice: impl Into<String>) {
        self.error(path, Problem::Required, advice);
    }

    pub(crate) fn forbidden(&mut self, path: &FieldPath, advice: impl Into<String>) {
        self.error(path, Problem::Forbidden, advice);
    }

    /// Reports an invalid value, which is shown as JSON.
    pub(crate) fn invalid(
        &mut self,
        path: &FieldPath,
        value: impl Into<Value>,
        advice: impl Into<String>,
    ) {
        let value = shorten(&value.into().to_string(), 80);
        self.error(path, Problem::Invalid { value }, advice);
    }

    pub(crate) fn duplicate(&mut self, path: &FieldPath, value: &str, advice: impl Into<String>) {
        let value = shorten(value, 80);
        self.error(path, Problem::Duplicate { value }, advice);
    }

    /// Returns the number of errors, including those that are not listed.
    pub(crate) fn errors(&self) -> usize {
        self.errors.len() + self.unlisted as usize
    }

    /// Whether further errors are only counted, so that callers can skip building their advice.
    pub(crate) fn lists_no_more_errors(&self) -> bool {
        self.errors.len() >= MAX_LISTED
    }

    pub(crate) fn not_supported(&mut self, path: &FieldPath, value: &str, supported: &[&str]) {
        let advice = nearest(value, supported.iter().copied())
            .map(|known| format!("did you mean {known}?"))
            .unwrap_or_default();
        let problem = Problem::NotSupported {
            value: shorten(value, 80),
            supported: supported.iter().map(|&known| known.to_owned()).collect(),
        };
        self.error(path, problem, advice);
    }

    /// Reports a value that should be a string.
    pub(crate) fn not_a_string(&mut self, path: &FieldPath, found: &Value) {
        let advice = match found {
            Value::Bool(_) | Value::Number(_) => {
                format!("put it in quotes: \"{}\"", shorten(&found.to_string(), 40))
            }
            _ => String::new(),
        };
        self.type_error(path, "a string", found, &advice);
    }

    /// Reports a value of the wrong type. For an expected string, use [`Self::not_a_string`].
    pub(crate) fn wrong_type(&mut self, path: &FieldPath, expected: &str, found: &Value) {
        let is_quoted_number = found.as_str().is_some_and(|text| text.parse::<i64>().is_ok());
        self.type_error(
            path,
            expected,
            found,
            if is_quoted_number { "leave out the quotes" } else { "" },
        );
    }

    fn type_error(&mut self, path: &FieldPath, expected: &str, found: &Value, advice: &str) {
        let problem = Problem::WrongType {
            expected: expected.to_owned(),
            found: match found {
                Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                    format!("{} ({})", type_name(found), shorten(&found.to_string(), 40))
                }
                _ => type_name(found).to_owned(),
            },
        };
        self.error(path, problem, advice);
    }

    pub(crate) fn note(&mut self, path: &FieldPath, sentence: impl Into<String>) {
        self.warn(path, WarningKind::Note(sentence.into()));
    }

    /// Reports a value that is invalid and has no effect. See [`WarningKind::Unusable`].
    pub(crate) fn unusable(&mut self, path: &FieldPath, value: &str, advice: impl Into<String>) {
        let value = Value::from(shorten(value, 80)).to_string();
        self.warn(path, WarningKind::Unusable { value, advice: advice.into() });
    }

    /// Warns about an unknown field. `name` is the last part of the path, and `known` lists the
    /// valid names.
    pub(crate) fn unknown_field<'k>(
        &mut self,
        path: &FieldPath,
        name: &str,
        known: impl IntoIterator<Item = &'k str>,
    ) {
        if self.warnings.len() < MAX_LISTED {
            let suggestion = nearest(name, known).map(str::to_owned);
            self.warn(path, WarningKind::UnknownField { suggestion });
        }
    }

    /// Warns about a field without effect, once per `subject`: a type and field name.
    pub(crate) fn not_acted_on(
        &mut self,
        path: &FieldPath,
        subject: (&'static str, &'static str),
        advice: &str,
    ) {
        if let Some(&index) = self.not_acted_on.get(&subject) {
            if let Some(WarningKind::NotActedOn { others, .. }) = self.kind_at(index) {
                *others += 1;
            }
            return;
        }
        self.not_acted_on.insert(subject, self.warnings.len());
        let advice = advice.to_owned();
        self.warn(path, WarningKind::NotActedOn { others: 0, advice });
    }

    /// Replaces the warnings that the fields called `name` have no effect.
    pub(crate) fn acted_on_in_part(&mut self, name: &str, sentence: &str) {
        for warning in &mut self.warnings {
            if matches!(warning.kind, WarningKind::NotActedOn { .. })
                && warning.path.to_string().rsplit('.').next() == Some(name)
            {
                warning.kind = WarningKind::Note(sentence.to_owned());
            }
        }
    }

    /// Warns about an overridden variable, once per name.
    pub(crate) fn overridden(&mut self, path: &FieldPath, name: &str) {
        if let Some(&index) = self.overridden.get(name) {
            if let Some(WarningKind::Overridden { others, .. }) = self.kind_at(index) {
                *others += 1;
            }
            return;
        }
        self.overridden.insert(name.to_owned(), self.warnings.len());
        let name = name.to_owned();
        self.warn(path, WarningKind::Overridden { name, others: 0 });
    }

    fn kind_at(&mut self, index: usize) -> Option<&mut WarningKind> {
        self.warnings.get_mut(index).map(|warning| &mut warning.kind)
    }

    fn warn(&mut self, path: &FieldPath, kind: WarningKind) {
        if self.warnings.len() < MAX_LISTED {
            let path = path.clone();
            self.warnings.push(Warning { path, kind });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_warnings_are_counted_and_long_lists_cut() {
        let mut findings = Findings::default();
        let path = |index| FieldPath::root().field("a").index(index);
        for index in 0..3 {
            findings.not_acted_on(&path(index), ("PodSpec", "affinity"), "");
            findings.overridden(&path(index), "RANK");
        }
        let warnings: Vec<String> =
            findings.finish().unwrap().iter().map(Warning::to_string).collect();
        assert_eq!(
            warnings,
            [
                "a[0] (and in 2 more places): accepted, but not acted on",
                "a[0] (and in 2 more places): this value is ignored, because Muster sets RANK for \
                 this kind of job",
            ]
        );
        let mut findings = Findings::default();
        for index in 0..1_000 {
            findings.required(&path(index), "");
            findings.note(&path(index), "x");
        }
        let errors = findings.finish().unwrap_err();
        assert_eq!(errors.len(), MAX_LISTED + 1);
        assert_eq!(
            errors[MAX_LISTED].to_string(),
            "(document): too long, at most 100 are allowed: 900 more problems are not listed"
        );
    }
}
