//! What tells the runs of one program apart, and the choice of the run that `--resume` continues.

use std::collections::BTreeSet;
use std::path::PathBuf;

use muster_folders::Digest;
use muster_model::run_summary::unescape;
use muster_model::secrets::{asterisks, without_secrets};
use muster_model::threads::RESUME_THREADS_VARIABLE;
use muster_model::{COMMIT_VARIABLE, DIRTY_VARIABLE, MOUNTS_VARIABLE};
use serde_json::Value;

use crate::saved::DescribedRun;

/// Lists the checkpoints of another job from which a job's trainings start, as a JSON array.
pub const RESUME_FROM_VARIABLE: &str = "MUSTER_RESUME_FROM";
/// A correction of the script changes the commit, and not the configuration. The mounts are set by
/// the node, so no manifest has them.
const IGNORED_VARIABLES: [&str; 5] = [
    COMMIT_VARIABLE,
    DIRTY_VARIABLE,
    RESUME_FROM_VARIABLE,
    RESUME_THREADS_VARIABLE,
    MOUNTS_VARIABLE,
];

/// The commands and the variables of a job's containers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// A set, so that the number and the roles of the replicas do not matter.
    commands: BTreeSet<Vec<String>>,
    variables: BTreeSet<(String, String)>,
}

impl Configuration {
    /// Reads the manifest of a job of any kind.
    pub fn of(manifest: &Value) -> Self {
        let mut configuration = Self::default();
        configuration.collect(&manifest["spec"]);
        configuration
    }

    /// Reads the description of a checkpoint. It has only digests, so the words and values that
    /// match them are taken from `wanted`.
    pub(crate) fn of_description(run: &DescribedRun, wanted: &Self) -> Self {
        let has_digest =
            |text: &str, digest: &str| Digest::of(text.as_bytes()).digits().starts_with(digest);
        let is_command = |words: &&Vec<String>| has_digest(&words.join("\0"), &run.command_digest);
        let command = wanted.commands.iter().find(is_command).cloned();
        let command =
            command.unwrap_or_else(|| run.command.iter().map(|word| unescape(word)).collect());

        let mut variables = BTreeSet::new();
        for (name, digest) in &run.variables {
            let is_same = |(other, value): &&(String, String)| {
                other == name && digest.as_ref().is_none_or(|digest| has_digest(value, digest))
            };
            if !IGNORED_VARIABLES.contains(&name.as_str()) {
                let unknown = || (name.clone(), format!("\0{}", digest.as_deref().unwrap_or("")));
                variables
                    .insert(wanted.variables.iter().find(is_same).cloned().unwrap_or_else(unknown));
            }
        }
        Self { commands: BTreeSet::from([command]), variables }
    }

    fn collect(&mut self, value: &Value) {
        let mut command = Vec::new();
        for word in items(&value["command"]).iter().chain(items(&value["args"])) {
            command.extend(word.as_str().map(unescape));
        }
        if !command.is_empty() {
            self.commands.insert(command);
        }

        for variable in items(&value["env"]) {
            let Some(name) = variable["name"].as_str() else { continue };
            if !IGNORED_VARIABLES.contains(&name) {
                let source = match &variable["valueFrom"] {
                    Value::Null => variable["value"].as_str().unwrap_or_default().to_owned(),
                    // A stored pod has an `apiVersion` here, which a manifest may leave out.
                    reference => {
                        reference.pointer("/fieldRef/fieldPath").unwrap_or(reference).to_string()
                    }
                };
                self.variables.insert((name.to_owned(), source));
            }
        }

        let fields = value.as_object().into_iter().flat_map(|fields| fields.values());
        for child in fields.chain(items(value)) {
            self.collect(child);
        }
    }

    pub fn has_same_arguments(&self, other: &Self) -> bool {
        self.commands == other.commands
    }

    pub fn is_known(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Returns the part of the command between the common start and the common end, or `None` if
    /// the arguments are the same.
    pub fn changed_words(&self, new: &Self) -> Option<ChangedWords> {
        if self.has_same_arguments(new) {
            return None;
        }
        let before = without_secrets(self.commands.iter().flatten(), asterisks);
        let after = without_secrets(new.commands.iter().flatten(), asterisks);
        let start = before.iter().zip(&after).take_while(|(one, other)| one == other).count();
        let ends = before[start..].iter().rev().zip(after[start..].iter().rev());
        let end = ends.take_while(|(one, other)| one == other).count();

        let removed = before[start..before.len() - end].to_vec();
        let added = after[start..after.len() - end].to_vec();
        Some(match (removed.is_empty(), added.is_empty()) {
            (true, true) => ChangedWords::Hidden,
            (true, false) => ChangedWords::Added(added),
            (false, true) => ChangedWords::Removed(removed),
            (false, false) => ChangedWords::Replaced { removed, added },
        })
    }

    /// Returns the commands without their secrets.
    pub fn commands(&self) -> impl Iterator<Item = Vec<String>> {
        self.commands.iter().map(|words| without_secrets(words, asterisks))
    }

    /// Returns the variables without their secrets, as `NAME=VALUE`.
    pub fn variables(&self) -> Vec<String> {
        let shown = |(name, value): &(String, String)| {
            let is_secret = muster_model::may_be_secret(name, value);
            format!("{name}={}", if is_secret { "***" } else { value })
        };
        self.variables.iter().filter(|(name, _)| !name.starts_with("MUSTER_")).map(shown).collect()
    }

    /// Names the variables that differ, if any. Their values are left out, because they may be
    /// secret.
    pub fn differing_variables(&self, other: &Self) -> Option<String> {
        let differing = self.variables.symmetric_difference(&other.variables);
        let names: BTreeSet<&str> = differing.map(|(name, _)| name.as_str()).collect();
        if names.is_empty() {
            return None;
        }
        Some(Vec::from_iter(names).join(", "))
    }
}

/// How the arguments of a command have changed.
#[derive(Debug, PartialEq, Eq)]
pub enum ChangedWords {
    /// Only values that may be secret differ.
    Hidden,
    Added(Vec<String>),
    Removed(Vec<String>),
    Replaced {
        removed: Vec<String>,
        added: Vec<String>,
    },
}

/// Returns the checkpoints of another job from which a job has started.
pub fn initial_checkpoints(manifest: &Value) -> Option<Vec<PathBuf>> {
    let path = "/spec/pytorchReplicaSpecs/Worker/template/spec/containers/0/env";
    let mut variables = manifest.pointer(path)?.as_array()?.iter();
    let variable = variables.find(|variable| variable["name"] == RESUME_FROM_VARIABLE)?;
    serde_json::from_str(variable["value"].as_str()?).ok()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The earlier run that a command continues.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Choice {
    NoRun,
    /// The run at this position.
    Run(usize),
    /// The runs at these positions fit equally well, and differ from each other.
    Ambiguous(Vec<usize>),
}

/// Chooses among the runs of a program, which are ordered by their newest checkpoint, latest first.
///
/// Runs with the same arguments and variables are preferred, then those with the same arguments.
pub(crate) fn choose(wanted: &Configuration, runs: &[&Configuration]) -> Choice {
    if let Some(position) = runs.iter().position(|run| *run == wanted) {
        return Choice::Run(position);
    }

    let mut closest: Vec<usize> = (0..runs.len()).collect();
    if runs.iter().any(|run| run.has_same_arguments(wanted)) {
        closest.retain(|position| runs[*position].has_same_arguments(wanted));
    }

    let Some(&first) = closest.first() else { return Choice::NoRun };
    if closest.iter().all(|position| runs[*position] == runs[first]) {
        Choice::Run(first)
    } else {
        Choice::Ambiguous(closest)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Reads a line such as `SEED=1 train big`.
    fn configuration(line: &str) -> Configuration {
        let mut env = Vec::new();
        let mut command = Vec::new();
        for word in line.split(' ') {
            match word.split_once('=') {
                Some((name, value)) => env.push(json!({"name": name, "value": value})),
                None => command.push(word),
            }
        }
        let pod = json!({"containers": [{"command": command, "env": env}]});
        Configuration::of(&json!({"spec": {"template": {"spec": pod}}}))
    }

    fn choice(wanted: &str, runs: &[&str]) -> Choice {
        let runs: Vec<Configuration> = runs.iter().copied().map(configuration).collect();
        choose(&configuration(wanted), &runs.iter().collect::<Vec<_>>())
    }

    #[test]
    fn the_newest_run_with_the_same_arguments_is_chosen() {
        assert_eq!(choice("train big", &["train small", "train big", "train big"]), Choice::Run(1));
        assert_eq!(choice("train big", &["train small", "FAIL_AT=9 train big"]), Choice::Run(1));
    }

    #[test]
    fn changed_arguments_choose_a_run_only_if_all_runs_are_alike() {
        assert_eq!(choice("train 20", &[]), Choice::NoRun);
        assert_eq!(choice("train 20", &["train 10"]), Choice::Run(0));
        assert_eq!(choice("train 20", &["train 10", "train 10"]), Choice::Run(0));
        assert_eq!(choice("train 20", &["train 10", "train 15"]), Choice::Ambiguous(vec![0, 1]));
    }

    #[test]
    fn variables_decide_among_runs_with_the_same_arguments() {
        let runs = ["SEED=1 train", "train other", "SEED=2 train"];
        assert_eq!(choice("SEED=2 train", &runs), Choice::Run(2));
        assert_eq!(choice("SEED=3 train", &runs), Choice::Ambiguous(vec![0, 2]));
    }

    #[test]
    fn differing_variables_are_named_without_their_values_or_the_commit() {
        let earlier = configuration("A=1 B=secret MUSTER_GIT_COMMIT=1 train");
        let wanted = configuration("A=1 B=other C=1 MUSTER_GIT_COMMIT=2 train");
        assert_eq!(earlier.differing_variables(&wanted).as_deref(), Some("B, C"));
        assert_eq!(earlier.differing_variables(&earlier), None);
    }

    #[test]
    fn a_change_of_the_arguments_is_narrowed_to_its_words() {
        let change = |old, new| configuration(old).changed_words(&configuration(new));
        let word = |word: &str| vec![word.to_owned()];
        let replaced = ChangedWords::Replaced { removed: word("1"), added: word("2") };
        assert_eq!(change("train --lr 1 big", "train --lr 2 big"), Some(replaced));
        assert_eq!(change("train a", "train a a"), Some(ChangedWords::Added(word("a"))));
        assert_eq!(
            change("train --fast a", "train a"),
            Some(ChangedWords::Removed(word("--fast")))
        );
        assert_eq!(change("train a", "SEED=1 train a"), None);
    }

    #[test]
    fn the_arguments_of_a_manifest_include_args_and_ignore_the_roles() {
        let role = json!({"containers": [{"command": ["train"], "args": ["big"]}]});
        let manifest = json!({"spec": {"Master": role, "Worker": role}});
        assert_eq!(Configuration::of(&manifest), configuration("train big"));
    }
}
