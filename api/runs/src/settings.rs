//! The values that a run was given besides its files: by its parser, and by its command.

use std::path::Path;

use muster_model::run_record::ParsedSettings;
use serde_json::Value;

const FILE_VALUE_START: &str = " (file: ";

/// What a run is known to have got, whatever its files say.
#[derive(Debug, Clone, Default)]
pub struct Given {
    /// `None` if its parser is not observed, or the caller may not read its code.
    pub parsed: Option<ParsedSettings>,
    /// The options of its command.
    pub options: Vec<(String, String)>,
}

/// Whether two names are those of one setting. Parsers turn `--batch-size` into `batch_size`.
pub fn is_same_name(left: &str, right: &str) -> bool {
    let plain = |byte| if byte == b'-' { b'_' } else { byte };
    left.bytes().map(plain).eq(right.bytes().map(plain))
}

/// Returns the name and the value that a program has parsed for an option of its command.
pub fn parsed_option<'p>(parsed: &'p ParsedSettings, option: &str) -> Option<(&'p str, &'p Value)> {
    let found = parsed.iter().find(|(name, it)| is_same_name(name, option) && !it.is_null());
    found.map(|(name, value)| (name.as_str(), value))
}

/// Whether a parsed setting can be the one that a file has as `PATH:KEY`.
pub fn covers(parsed: &str, of_file: &str) -> bool {
    of_file.split_once(':').is_some_and(|(path, key)| {
        // This stands for the one file that each run has chosen, in whichever folder.
        let is_chosen = path == "*" && parsed.strip_suffix(key).is_some_and(|it| it.ends_with('.'));
        is_chosen || is_same_name(parsed, key) || is_key_of_group(parsed, Path::new(path), key)
    })
}

/// Hydra puts the key `lr` of `optimizer/adam.yaml` at `optimizer.lr`.
fn is_key_of_group(name: &str, path: &Path, key: &str) -> bool {
    let group = name.strip_suffix(key).and_then(|rest| rest.strip_suffix('.'));
    let last = group.and_then(|group| group.rsplit('.').next());
    last.is_some_and(|last| path.iter().any(|folder| folder == last))
}

impl Given {
    /// Returns what is shown for a value of a file: that value, unless the run has got another one
    /// with its name. Only the program knows which it has used, so both are shown.
    pub fn beside(&self, path: &Path, key: &str, value: &Value) -> Value {
        let parsed = self.parsed.iter().flatten().filter(|(_, it)| !it.is_null());
        let parsed = parsed.map(|(name, it)| (name.as_str(), setting_text(it, false)));
        let options = self.options.iter().rev().map(|(name, it)| (name.as_str(), it.clone()));
        let all: Vec<(&str, String)> = parsed.chain(options).collect();

        let find = |matches: &dyn Fn(&str) -> bool| all.iter().find(|(name, _)| matches(name));
        let last_part = key.rsplit('.').next().unwrap_or(key);
        let found = find(&|name| is_key_of_group(name, path, key))
            .or_else(|| find(&|name| is_same_name(name, key)))
            // `--lr` sets `optimizer.lr`, but `--name` rarely means `model.name`.
            .or_else(|| find(&|name| value.is_number() && is_same_name(name, last_part)));

        let of_file = setting_text(value, false);
        match found {
            Some((_, given)) if !is_same_value(given, &of_file) => {
                format!("{given}{FILE_VALUE_START}{of_file})").into()
            }
            _ => value.clone(),
        }
    }
}

/// Returns the part of a setting's text by which runs are sorted and filtered.
pub fn without_file_value(text: &str) -> &str {
    text.split_once(FILE_VALUE_START).map_or(text, |(given, _)| given)
}

/// Ignores how numbers, switches and lists are spelled.
pub fn is_same_value(left: &str, right: &str) -> bool {
    let words = |text: &str| -> Vec<String> {
        let words = text.split(['[', ']', ',', ' ', '"']).filter(|word| !word.is_empty());
        let plain = |word: &str| match word.parse::<f64>() {
            Ok(number) => number.to_string(),
            Err(_) if ["True", "False"].contains(&word) => word.to_lowercase(),
            Err(_) => word.to_owned(),
        };
        words.map(plain).collect()
    };
    words(left) == words(right)
}

/// Formats the value of a setting for a table.
pub fn setting_text(value: &Value, is_uncertain: bool) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    if is_uncertain { text + "?" } else { text }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_parsed_name_covers_the_key_of_its_own_group() {
        let names = ["a.yaml:opt.lr", "conf/opt/*:lr", "*:lr", "conf/data/*:lr", "*:r", "opt.lr"];
        assert_eq!(names.map(|it| covers("opt.lr", it)), [true, true, true, false, false, false]);
    }

    #[test]
    fn a_file_value_never_stands_alone_if_the_run_got_another() {
        let parsed = json!({"model.depth": 4, "depth": 9, "seed": null, "epochs": 8});
        let options = [("lr", "0.1"), ("lr", "0.9"), ("batch-size", "64"), ("name", "mine")];
        let options = options.into_iter().chain([("betas", "0.9 1e-2"), ("epochs", "2")]);
        let given = Given {
            parsed: serde_json::from_value(parsed).unwrap(),
            options: options.map(|(name, value)| (name.into(), value.into())).collect(),
        };
        for (path, key, value, shown) in [
            ("a.json", "lr", json!(0.2), json!("0.9 (file: 0.2)")),
            ("a.json", "optimizer.lr", json!(0.2), json!("0.9 (file: 0.2)")),
            ("a.json", "batch_size", json!(32), json!("64 (file: 32)")),
            ("a.json", "epochs", json!(2), json!("8 (file: 2)")),
            ("conf/model/small.yaml", "depth", json!(2), json!("4 (file: 2)")),
            ("a.json", "betas", json!([0.9, 0.01]), json!([0.9, 0.01])),
            ("a.json", "seed", json!(7), json!(7)),
            ("a.json", "model.name", json!("small"), json!("small")),
        ] {
            assert_eq!(given.beside(Path::new(path), key, &value), shown, "{key}");
        }
    }
}
