//! Reports the settings that the program has parsed, without their secrets.

use std::collections::BTreeSet;

use muster_agent_core::launch::secret_texts;
use muster_model::may_be_secret;
use muster_model::run_record::ParsedSettings;
use muster_model::secrets::{asterisks, setting_without_secrets};
use serde_json::Value;

use super::Supervisor;
use crate::protocol::Report;
use crate::training::{ReportedSettings, records_settings};

const MAX_VALUE_CHARS: usize = 200;
/// A shorter secret, such as a user's name, is hidden only where it is the whole value.
const MIN_EMBEDDED_SECRET_BYTES: usize = 8;

#[derive(Debug, Default)]
pub(super) struct SettingsReporter {
    /// Whether the reported settings are those of a process that has trained.
    has_trained: bool,
    /// The last process of `muster exec` that has sent settings. It sends more as it exits.
    visitor: Option<i32>,
}

impl Supervisor {
    /// Of several programs in a replica, the last one that has trained counts, or else the last.
    pub(super) fn poll_settings(&mut self) {
        for (pid, reported) in std::mem::take(&mut self.training.observers.settings) {
            let is_visitor =
                |pid| self.settings.visitor == Some(pid) || !self.children.is_in_program(pid);
            if pid.is_some_and(is_visitor) {
                self.settings.visitor = pid;
            } else if (reported.trained || !self.settings.has_trained)
                && records_settings(&self.launch.spec)
                && let Some(mut software) = self.control.software().cloned()
            {
                self.settings.has_trained = reported.trained;
                let secrets = secret_texts(&self.launch.spec);
                software.settings = Some(without_secrets(reported, &secrets));
                self.control.report_change(Report::Software(Box::new(software)));
            }
        }
    }
}

/// `secrets` are the entries of the Secrets that the replica uses.
fn without_secrets(reported: ReportedSettings, secrets: &[String]) -> ParsedSettings {
    let ReportedSettings { mut values, variables, .. } = reported;
    let from_secret_variable: BTreeSet<String> = variables
        .into_iter()
        .filter(|(name, variable)| {
            values.get(name).and_then(Value::as_str).is_some_and(|it| may_be_secret(variable, it))
        })
        .map(|(name, _)| name)
        .collect();
    for (name, value) in &mut values {
        if from_secret_variable.contains(name) {
            *value = asterisks("").into();
        }
        hide(name, value, secrets);
    }
    values
}

fn hide(name: &str, value: &mut Value, secrets: &[String]) {
    let text = match value {
        Value::Null | Value::Bool(_) => return,
        Value::Array(items) => return hide_in_list(name, items, secrets),
        // The hook flattens objects, so the program itself has sent this.
        Value::Object(_) => return *value = asterisks("").into(),
        Value::Number(number) => number.to_string(),
        Value::String(text) => text.clone(),
    };

    let has_secret = |secret: &String| {
        let is_long = secret.len() >= MIN_EMBEDDED_SECRET_BYTES;
        if is_long { text.contains(secret) } else { value.as_str() == Some(secret) }
    };
    let mut shown = if secrets.iter().any(has_secret) {
        asterisks(&text)
    } else {
        setting_without_secrets(name, &text, asterisks)
    };
    if shown.chars().count() > MAX_VALUE_CHARS {
        shown = shown.chars().take(MAX_VALUE_CHARS).chain(['…']).collect();
    }
    if shown != text {
        *value = shown.into();
    }
}

/// A list may be a command, in which one word names the secret in the next.
fn hide_in_list(name: &str, items: &mut [Value], secrets: &[String]) {
    let words: Vec<&str> = items.iter().filter_map(Value::as_str).collect();
    let shown = muster_model::secrets::without_secrets(words, asterisks);
    for (item, word) in items.iter_mut().filter(|item| item.is_string()).zip(shown) {
        *item = word.into();
    }
    for item in items {
        hide(name, item, secrets);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_hidden_by_name_form_variable_and_value() {
        let harmless = json!({
            "eos_token": "</s>", "max_tokens": 9, "key_dim": 8, "use_auth": true, "hub_token": null,
            "betas": [0.9, 0.99], "data": "/home/ada/data", "epochs": 3,
        });
        let mut values = harmless.clone();
        let mut expected = harmless;
        for (name, value, shown) in [
            ("hf_token", json!("abc"), json!("***")),
            ("db.password", json!(1234), json!("***")),
            ("auth", json!("ada:abc"), json!("***")),
            ("wandb", json!("from a variable"), json!("***")),
            ("header", json!("Bearer mounted-text"), json!("***")),
            ("user", json!("3"), json!("***")),
            ("command", json!(["up", "--api-key", "abc"]), json!(["up", "--api-key", "***"])),
            ("store", json!("s3://ada:abc@host/a"), json!("s3://ada:***@host/a")),
        ] {
            values[name] = value;
            expected[name] = shown;
        }
        let variables = [["wandb", "WANDB_API_KEY"], ["data", "DATA"]];
        let reported = json!({"values": values, "variables": variables, "trained": false});
        let secrets = ["mounted-text", "3"].map(String::from);
        let shown = without_secrets(serde_json::from_value(reported).unwrap(), &secrets);
        assert_eq!(json!(shown), expected);
    }
}
