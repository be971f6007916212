//! Finds what a project's files name, and what a job does not get as it would in the user's shell.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use muster_folders::{Scan, source_root};
use muster_launch::manifest::TrainingSpec;
use muster_launch::options::Export;
use muster_launch::shell_variables::{may_be_secret, unforwarded};
use muster_model::annotations::Workspace;

use crate::cluster::folder::first_names;
use crate::cluster::workspace::Placement;
use crate::output::{print_message, printable};

const TMP_PREFIX: &str = "/tmp/";
const MAX_TMP_INPUTS: usize = 20;

#[derive(Debug, Default)]
struct Mentions {
    /// The first file that reads each of the variables.
    variables: BTreeMap<String, PathBuf>,
    /// The names of entries of `/tmp`.
    in_tmp: BTreeSet<String>,
    /// The files that have the absolute path of the working directory.
    with_directory: Vec<String>,
}

/// Warns of variables and paths. Only the node knows whether it hides those in `/tmp`.
pub(super) fn check(training: &mut TrainingSpec, placement: &Placement<'_>, export: Export) {
    let Some(root) = source_root(&placement.directory) else { return };
    let shell = unforwarded(export, training);
    let names: BTreeSet<&str> = shell.iter().map(|(name, _)| &**name).collect();
    let mut found = Mentions::default();
    // The recording reports a project that is too large.
    let _ = Scan::visit_sources(&root, |path, text| {
        found.add(path, text, &names, &training.directory);
    });

    for (name, value) in &shell {
        let Some(file) = found.variables.get(name) else { continue };
        let option = if may_be_secret(name, value) { "--secret" } else { "--env" };
        print_message(printable(&format!(
            "warning: {name} is set in this shell and {} names it, but the job does not get it; \
             add {option} {name}",
            file.display()
        )));
    }

    if !placement.is_shared {
        return;
    }
    if placement.workspace == Workspace::Private && !found.with_directory.is_empty() {
        print_message(printable(&format!(
            "warning: {} is named in {}; there the program reads and writes your folder, and not \
             its copy. Use relative paths",
            training.directory,
            first_names(&found.with_directory)
        )));
    }
    let existing = found.in_tmp.iter().filter(|name| Path::new(TMP_PREFIX).join(name).exists());
    let inputs: Vec<String> = existing.take(MAX_TMP_INPUTS).cloned().collect();
    if !inputs.is_empty() {
        training.note_tmp_inputs(&inputs);
    }
}

impl Mentions {
    fn add(&mut self, file: &Path, text: &str, variables: &BTreeSet<&str>, directory: &str) {
        // As in `environ["SEED"]`, `${SEED:-1}` and `${oc.env:SEED}`, but not a constant.
        for start in ["\"", "'", "$", "${", "env:"] {
            for (at, _) in text.match_indices(start) {
                let rest = &text[at + start.len()..];
                let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
                let (name, after) = rest.split_at(end.unwrap_or(rest.len()));
                let is_whole = !matches!(start, "\"" | "'") || after.starts_with(start);
                if is_whole && variables.contains(name) {
                    self.variables.entry(name.to_owned()).or_insert_with(|| file.to_owned());
                }
            }
        }

        let is_in_name = |c: char| c.is_alphanumeric() || "._-".contains(c);
        for (at, _) in text.match_indices(TMP_PREFIX) {
            let name = text[at + TMP_PREFIX.len()..].split(|c| !is_in_name(c)).next();
            if !text[..at].ends_with(is_in_name) {
                let name = name.filter(|it| !it.trim_matches('.').is_empty());
                self.in_tmp.extend(name.map(str::to_owned));
            }
        }

        let mut after = text.match_indices(directory).map(|(at, _)| &text[at + directory.len()..]);
        if after.any(|rest| !rest.starts_with(is_in_name)) {
            self.with_directory.push(file.display().to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_count_where_they_are_read_and_paths_where_they_are_whole() {
        let text = r#"environ["A"] getenv('B') $C ${D:-1} ${oc.env:E} F = 1; "G is" $HH
            /tmp/rows/a /var/tmp/b /tmp/ /project-2"#;
        let mut found = Mentions::default();
        let variables = ["A", "B", "C", "D", "E", "F", "G", "H"].into();
        found.add(Path::new("a.py"), text, &variables, "/project");
        found.add(Path::new("b.yaml"), "out: /project/out", &variables, "/project");

        assert_eq!(Vec::from_iter(found.variables.keys()), ["A", "B", "C", "D", "E"]);
        assert_eq!(Vec::from_iter(found.in_tmp), ["rows"]);
        assert_eq!(found.with_directory, ["b.yaml"]);
    }
}
