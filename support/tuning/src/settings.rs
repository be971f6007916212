//! Parses algorithm settings, with Katib's ranges and error messages.

use std::collections::{BTreeMap, BTreeSet};

use crate::description::Setting;
use crate::problem::{Place, Problem};

/// A reader that tracks which settings were used and collects their problems.
pub(crate) struct Settings<'a> {
    algorithm: &'a str,
    given: BTreeMap<&'a str, &'a str>,
    known: BTreeSet<&'a str>,
    problems: Vec<Problem>,
    warnings: Vec<Problem>,
}

impl<'a> Settings<'a> {
    /// If a name occurs twice, the last value wins.
    pub(crate) fn new(algorithm: &'a str, settings: &'a [Setting]) -> Self {
        let given = settings.iter().map(|setting| (&*setting.name, &*setting.value)).collect();
        Self {
            algorithm,
            given,
            known: BTreeSet::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Returns a setting's raw value and marks the setting as known.
    pub(crate) fn text(&mut self, name: &'a str) -> Option<&'a str> {
        self.known.insert(name);
        self.given.get(name).copied()
    }

    /// Reads a float setting. Reports `message` if it fails `check`.
    pub(crate) fn float(
        &mut self,
        name: &'a str,
        check: impl FnOnce(f64) -> bool,
        message: &str,
    ) -> Option<f64> {
        let text = self.text(name)?;
        match text.trim().parse::<f64>() {
            Ok(value) if check(value) => Some(value),
            Ok(_) => self.reject(name, message),
            Err(_) => self.report_unparsable(
                name,
                text,
                &format!("could not convert string to float: '{text}'"),
            ),
        }
    }

    /// Reads an integer setting. Reports `message` if it is below `min`.
    pub(crate) fn integer(&mut self, name: &'a str, min: i64, message: &str) -> Option<u64> {
        let text = self.text(name)?;
        match text.trim().parse::<i64>() {
            Ok(value) if value >= min => Some(value.unsigned_abs()),
            Ok(_) => self.reject(name, message),
            Err(_) => {
                let reason = format!("invalid literal for int() with base 10: '{text}'");
                self.report_unparsable(name, text, &reason)
            }
        }
    }

    /// Reads a setting that must be one of `allowed`.
    pub(crate) fn one_of(
        &mut self,
        name: &'a str,
        allowed: &[&str],
        search: &str,
    ) -> Option<&'a str> {
        let text = self.text(name)?;
        if allowed.contains(&text) {
            return Some(text);
        }
        self.reject(name, &format!("{name} {text} is not supported in {search} optimization"))
    }

    /// Accepts all remaining settings without validation.
    pub(crate) fn accept_all(&mut self) {
        self.known.extend(self.given.keys());
    }

    /// Reads the seed, which every algorithm accepts.
    pub(crate) fn random_state(&mut self) -> Option<u64> {
        self.integer("random_state", 0, "random_state should be great or equal than zero")
    }

    pub(crate) fn warn(&mut self, place: Place, text: impl Into<String>) {
        self.warnings.push(Problem::new(place, text));
    }

    /// Accepts a setting, with a warning that it has no effect.
    pub(crate) fn ignore(&mut self, name: &'a str, reason: &str) {
        if self.text(name).is_some() {
            self.warn(Place::Setting(name.to_owned()), format!("{name} has no effect: {reason}"));
        }
    }

    pub(crate) fn reject<T>(&mut self, name: &str, text: &str) -> Option<T> {
        self.problems.push(Problem::new(Place::Setting(name.to_owned()), text));
        None
    }

    fn report_unparsable<T>(&mut self, name: &str, value: &str, reason: &str) -> Option<T> {
        self.reject(name, &format!("failed to validate {name}({value}): {reason}"))
    }

    /// Appends all problems to `problems`, including one for each setting that was never read.
    /// Returns the warnings.
    pub(crate) fn finish(mut self, problems: &mut Vec<Problem>) -> Vec<Problem> {
        for name in self.given.keys().filter(|name| !self.known.contains(*name)) {
            let text = match self.algorithm {
                "enas" => format!("Unknown Algorithm Setting name: {name}"),
                algorithm => format!("unknown setting {name} for algorithm {algorithm}"),
            };
            self.problems.push(Problem::new(Place::Setting((*name).to_owned()), text));
        }
        problems.append(&mut self.problems);
        self.warnings
    }
}
