//! The expected differences from the last release, as changes to its tests.
//!
//! An entry changes one expectation instead of excusing a whole test, so the other assertions of
//! that test still apply.

use std::fs;
use std::path::Path;

use serde_json::Value;

pub(super) const FILE: &str = "tests/released/differences.json";
const PRIVATE_DETAIL: &str = "private detail";
const KINDS: [&str; 3] = ["corrected result", "wording", PRIVATE_DETAIL];

#[derive(Debug)]
pub(super) struct Differences(Vec<Difference>);

#[derive(Debug)]
struct Difference {
    file: String,
    change: Change,
}

#[derive(Debug)]
enum Change {
    Replace { old: String, new: String },
    OmitFile,
}

impl Differences {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let entries: Vec<Value> =
            serde_json::from_str(text).map_err(|error| format!("{FILE}: {error}"))?;
        collect(entries.iter().map(Difference::parse)).map(Self)
    }

    /// Changes the tests in a checkout of the release.
    pub(super) fn apply(&self, tree: &Path) -> Result<(), String> {
        collect(self.0.iter().map(|difference| difference.apply(tree))).map(drop)
    }
}

/// Returns the result of each entry, or the errors of all entries.
fn collect<T>(results: impl Iterator<Item = Result<T, String>>) -> Result<Vec<T>, String> {
    let mut values = Vec::new();
    let mut errors = Vec::new();
    for (number, result) in (1..).zip(results) {
        match result {
            Ok(value) => values.push(value),
            Err(error) => errors.push(format!("{FILE}, entry {number}: {error}")),
        }
    }
    if errors.is_empty() { Ok(values) } else { Err(errors.join("\n")) }
}

impl Difference {
    fn parse(entry: &Value) -> Result<Self, String> {
        let field = |name: &str| match entry[name].as_str() {
            Some(text) => Ok(text.to_owned()),
            None => Err(format!("add the field {name:?}")),
        };

        let kind = field("kind")?;
        if !KINDS.contains(&kind.as_str()) {
            return Err(format!("the kind must be one of {KINDS:?}"));
        }
        if field("reason")?.trim().is_empty() {
            return Err("give a reason".into());
        }

        let change = if entry["omit"] != true {
            Change::Replace { old: field("old")?, new: field("new")? }
        } else if kind == PRIVATE_DETAIL {
            Change::OmitFile
        } else {
            return Err("only a private detail may omit a file; give \"old\" and \"new\"".into());
        };
        Ok(Self { file: field("file")?, change })
    }

    fn apply(&self, tree: &Path) -> Result<(), String> {
        let path = tree.join(&self.file);
        let describe = |error| format!("{}: {error}", self.file);
        let Change::Replace { old, new } = &self.change else {
            return fs::remove_file(path).map_err(describe);
        };

        let text = fs::read_to_string(&path).map_err(describe)?;
        let count = text.matches(old).count();
        if count != 1 {
            return Err(format!("{} has {old:?} {count} times instead of once", self.file));
        }
        fs::write(path, text.replace(old, new)).map_err(describe)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_list_of_this_repository_is_valid() {
        Differences::parse(&fs::read_to_string(crate::root().join(FILE)).unwrap()).unwrap();
    }

    #[test]
    fn each_entry_needs_an_accepted_kind_and_a_reason() {
        let entries = json!([
            {"file": "a", "kind": "new default", "reason": "r", "old": "1", "new": "2"},
            {"file": "a", "kind": "wording", "reason": " ", "old": "1", "new": "2"},
            {"file": "a", "kind": "wording", "reason": "r", "omit": true},
            {"file": "a", "kind": "private detail", "reason": "r"},
        ]);
        let errors = Differences::parse(&entries.to_string()).unwrap_err();
        assert_eq!(errors.lines().count(), 4, "{errors}");
    }

    #[test]
    fn an_entry_changes_exactly_one_place() {
        let tree = std::env::temp_dir().join(format!("xtask-differences-{}", std::process::id()));
        fs::create_dir_all(&tree).unwrap();
        fs::write(tree.join("a"), "one two two").unwrap();
        let replace = |old: &str| {
            let change = Change::Replace { old: old.into(), new: "new".into() };
            Difference { file: "a".into(), change }.apply(&tree)
        };

        assert!(replace("two").is_err() && replace("three").is_err());
        replace("one").unwrap();
        assert_eq!(fs::read_to_string(tree.join("a")).unwrap(), "new two two");
        fs::remove_dir_all(tree).unwrap();
    }
}
