//! Finds how the Python processes of a replica were started, and how its next generation will start
//! them. A wrong forecast only makes that start cold.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use muster_agent_core::launch::value_of;
use serde::{Deserialize, Serialize};

use super::Forecast;
use crate::machine::processes::Process;

type Variables = Vec<(String, String)>;

const MAX_CALLS: usize = 64;
/// The cards are numbered only when a generation starts, so a standby takes the earlier numbers.
const VISIBLE_GPUS: [&str; 2] = ["CUDA_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES"];

/// One start of Python.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PythonCall {
    /// The process of the main container from which it descends.
    pub(crate) local_rank: u32,
    /// The interpreter and its arguments.
    pub(crate) command: Vec<String>,
    pub(crate) directory: String,
    /// Its variables in their order. Those without a value have the container's.
    pub(super) variables: Vec<(String, Option<String>)>,
    /// Its [record](super::ImportRecords::Compiler), or nothing.
    #[serde(default)]
    pub(crate) compiler_import: String,
}

impl PythonCall {
    /// Whether two calls are equal, apart from the directory, which a process may change.
    pub(crate) fn is_same_start(&self, other: &Self) -> bool {
        self.local_rank == other.local_rank
            && self.command == other.command
            && self.variables == other.variables
    }

    /// Whether the standby of an earlier call also suits this one.
    pub(crate) fn is_served_by(&self, earlier: &Self) -> bool {
        self.is_same_start(earlier) && self.compiler_import == earlier.compiler_import
    }

    /// Returns the variables of this call in a container that has `inherited`.
    pub(crate) fn variables(&self, inherited: &Variables, renaming: &Renaming) -> Variables {
        let mut variables = Vec::new();
        for (name, own) in &self.variables {
            let value = match own {
                Some(own) => Some(renaming.apply(own)),
                None => value_of(inherited, name).map(str::to_owned),
            };
            variables.extend(value.map(|value| (name.clone(), value)));
        }
        variables
    }
}

/// Returns the calls among `processes`, which are listed parents first. The container starts in
/// `container_directory`, and `inherited` returns its variables for a local rank.
pub(crate) fn python_calls(
    processes: &[Process],
    mut compiler_imports: BTreeMap<i32, String>,
    container_directory: &str,
    inherited: impl Fn(u32) -> Option<Variables>,
) -> Vec<PythonCall> {
    let mut calls = Vec::new();
    let mut pythons = Vec::new();
    for process in processes {
        let Some(command) = python_command(process) else { continue };
        pythons.push(process.pid.as_raw_pid());
        if pythons.contains(&process.parent) && is_helper(&command) {
            continue;
        }

        // A fork looks like its parent.
        if let Some(call) = describe(process, command, container_directory, &inherited)
            && !calls.iter().any(|other| call.is_same_start(other))
        {
            let compiler_import =
                compiler_imports.remove(&process.pid.as_raw_pid()).unwrap_or_default();
            calls.push(PythonCall { compiler_import, ..call });
        }
    }
    calls.truncate(MAX_CALLS);
    calls
}

/// Whether a library has started a Python for itself, as multiprocessing and torch.compile do. Its
/// arguments name pipes, which differ at each start.
fn is_helper(command: &[String]) -> bool {
    let mut arguments = command.iter().skip(1);
    let program = arguments.find(|word| *word == "-c" || !word.starts_with('-'));
    program.is_some_and(|word| word == "-c" || word.contains("-packages/"))
}

fn read_list(process: &Process, file: &str) -> Option<Vec<String>> {
    let text = fs::read_to_string(format!("/proc/{}/{file}", process.pid.as_raw_pid())).ok()?;
    Some(text.split_terminator('\0').map(str::to_owned).collect())
}

fn python_command(process: &Process) -> Option<Vec<String>> {
    let command = read_list(process, "cmdline")?;
    crate::program::is_python(command.first()?).then_some(command)
}

fn describe(
    process: &Process,
    command: Vec<String>,
    container_directory: &str,
    inherited: impl Fn(u32) -> Option<Variables>,
) -> Option<PythonCall> {
    let entries = read_list(process, "environ")?;
    let pairs = entries.iter().filter_map(|entry| entry.split_once('='));
    let own: Variables = pairs.map(|(name, value)| (name.into(), value.into())).collect();
    // On import, an MPI library would join the running generation.
    if own.iter().any(|(name, _)| name == "PMIX_RANK" || name == "PMI_RANK") {
        return None;
    }

    let local_rank = value_of(&own, "MUSTER_LOCAL_RANK")?.parse().ok()?;
    let inherited = inherited(local_rank)?;
    // A shell sets PWD for the commands that it runs.
    let named = value_of(&own, "PWD").unwrap_or(container_directory);
    let directory = start_directory(process, &command, named);
    let variables = own.into_iter().map(|(name, value)| {
        let is_own =
            VISIBLE_GPUS.contains(&name.as_str()) || value_of(&inherited, &name) != Some(&value);
        (name, is_own.then_some(value))
    });
    Some(PythonCall {
        local_rank,
        command,
        directory,
        variables: variables.collect(),
        compiler_import: String::new(),
    })
}

/// Returns the directory in which a process was started: `named`, unless its script is only in its
/// present directory. That may be another one, because programs such as Hydra change it.
fn start_directory(process: &Process, command: &[String], named: &str) -> String {
    let folder = format!("/proc/{}", process.pid.as_raw_pid());
    let script = command.iter().skip(1).find(|word| word.ends_with(".py"));
    let is_elsewhere = script.is_some_and(|script| {
        !script.starts_with('/') && !Path::new(&format!("{folder}/root{named}/{script}")).exists()
    });
    match fs::read_link(format!("{folder}/cwd")) {
        Ok(present) if is_elsewhere => present.display().to_string(),
        _ => named.to_owned(),
    }
}

/// Replaces the names and ports of one generation with those of the next.
#[derive(Debug)]
pub(crate) struct Renaming(Vec<(String, String)>);

impl Renaming {
    pub(crate) fn new(forecast: &Forecast, directory_name: &str, marker: &str) -> Self {
        let mut pairs = vec![
            (forecast.directory_name.clone(), directory_name.to_owned()),
            (forecast.marker.clone(), marker.to_owned()),
        ];
        let before = &forecast.started_with;
        let next = &forecast.next;
        for ports in [[before.store_port, next.store_port], [before.free_port, next.free_port]] {
            if let [Some(before), Some(next)] = ports {
                pairs.push((before.to_string(), next.to_string()));
            }
        }
        Self(pairs)
    }

    pub(crate) fn apply(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (before, next) in &self.0 {
            text = replace_word(&text, before, next);
        }
        text
    }
}

fn replace_word(text: &str, word: &str, replacement: &str) -> String {
    let mut replaced = String::new();
    let mut end = 0;
    for (start, _) in text.match_indices(word) {
        let continues = text[..start].ends_with(char::is_alphanumeric)
            || text[start + word.len()..].starts_with(char::is_alphanumeric);
        if !continues {
            replaced.push_str(&text[end..start]);
            replaced.push_str(replacement);
            end = start + word.len();
        }
    }
    replaced + &text[end..]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_words_are_renamed() {
        let text = "--port=29500 host:29500 129500 29500x 29500";
        assert_eq!(replace_word(text, "29500", "1"), "--port=1 host:1 129500 29500x 1");
    }

    #[test]
    fn the_pythons_of_libraries_are_helpers_and_those_of_launchers_are_not() {
        let check = |line: &str| is_helper(&line.split(' ').map(Into::into).collect::<Vec<_>>());
        assert!(check("python -B -c from"));
        assert!(check("python /env/lib/python3.11/site-packages/torch/worker.py --parent=1"));
        assert!(!check("python -u train.py -c config.yaml"));
        assert!(!check("python -u -m package.train"));
    }
}
