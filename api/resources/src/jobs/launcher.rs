//! Detects whether a container's command starts a launcher: a program that starts the ranks itself
//! and hosts their rendezvous on `MASTER_PORT`.
//!
//! This decides which port the gang gets: a launcher needs a free port, while any other program
//! finds the gang's store there. Commands are inspected as far as possible without running them:
//! through wrappers such as `env` and `numactl`, `python -m`, and the script of `sh -c`. Script
//! files are not read and count as no launcher.

mod shell;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use crate::jobs::roles::{self, ReplicaSpec};
use crate::parse::findings::Findings;

/// A program that starts ranks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Launcher {
    /// `torchrun`, `python -m torch.distributed.run` or `.launch`.
    Torchrun,
    /// `accelerate launch`.
    Accelerate,
    /// `deepspeed`.
    DeepSpeed,
}

impl Launcher {
    /// The name that users know.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Torchrun => "torchrun",
            Self::Accelerate => "accelerate",
            Self::DeepSpeed => "deepspeed",
        }
    }
}

/// Why a command that runs in several replicas does not join them into one group. Its ranks may
/// never start, so no finding can report this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SingleNodeLaunch {
    /// torchrun has this option.
    #[error("torchrun {0} does not connect the job's nodes; remove that option")]
    Torchrun(&'static str),
    /// torchrun looks for the other nodes on its own.
    #[error(
        "torchrun's --rdzv-endpoint is a loopback address, at which different machines cannot meet; \
         remove that option, because Muster sets the rendezvous"
    )]
    LoopbackRendezvous,
    /// `accelerate launch` is not told its node's rank.
    #[error(
        "accelerate launch has no --machine_rank that differs between the job's nodes; run the \
         script with python instead, or add the options in docs/guides/launchers.md"
    )]
    Accelerate,
}

/// Programs that start processes, and need none of torchrun's variables to do so.
pub const MPI_LAUNCHERS: [&str; 4] = ["horovodrun", "mpiexec", "mpirun", "prterun"];

/// The variable from which many launch scripts take the number of nodes. Not every job gets it,
/// because other programs, such as ms-swift and xtuner, start torchrun whenever it is set.
pub(crate) const NODE_COUNT_VARIABLE: &str = "NNODES";

/// The programs of LLaMA-Factory and OpenMMLab that start torchrun for a single node unless
/// [`NODE_COUNT_VARIABLE`] is set.
const NODE_COUNT_READERS: [&str; 4] = ["llamafactory-cli", "lmf", "dist_train.sh", "dist_test.sh"];

/// What a command does with [`NODE_COUNT_VARIABLE`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeCount {
    /// It needs the variable from its environment.
    Needed,
    /// It sets the variable itself.
    Assigned,
}

/// The result of inspecting a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Inspection {
    /// The first launcher that it starts.
    pub(crate) launcher: Option<Launcher>,
    /// Whether the command configures torchrun's rendezvous. `--rdzv-backend=c10d` and a rendezvous
    /// id alone do not count, because they work with any c10d store.
    pub(crate) own_rendezvous: bool,
    /// Whether the command passes a master port to the launcher.
    pub(crate) own_port: bool,
    /// Whether the command is known to give torchrun several processes.
    pub(crate) own_processes: bool,
    pub(crate) single_node: Option<SingleNodeLaunch>,
    /// Whether any of its launches can span nodes. A script may choose between several.
    pub(crate) can_span_nodes: bool,
    node_count: Option<NodeCount>,
}

/// Maximum nesting of wrappers and shells that is followed.
const MAX_NESTING_DEPTH: usize = 16;

/// Programs that run the program that is named among their arguments.
const WRAPPERS: [&str; 34] = [
    "catchsegv",
    "chrt",
    "command",
    "conda",
    "dumb-init",
    "env",
    "exec",
    "gosu",
    "ionice",
    "mamba",
    "micromamba",
    "ncu",
    "nice",
    "nohup",
    "nsys",
    "numactl",
    "pipenv",
    "pixi",
    "poetry",
    "prlimit",
    "setpriv",
    "setsid",
    "stdbuf",
    "strace",
    "su-exec",
    "sudo",
    "taskset",
    "tini",
    "time",
    "timeout",
    "unbuffer",
    "uv",
    "xvfb-run",
    "xargs",
];

/// Inspects a command and its arguments.
pub(crate) fn inspect(argv: &[String]) -> Inspection {
    let mut found = Inspection::default();
    let words: Vec<&str> = argv.iter().map(String::as_str).collect();
    found.command(&words, MAX_NESTING_DEPTH);
    found
}

/// Whether a command starts the ranks of its replica itself, as torchrun does.
pub fn is_launcher(command: &[String]) -> bool {
    inspect(command).launcher.is_some()
}

/// Returns why a command cannot span several nodes, if its words show that.
pub fn single_node_launch(command: &[String]) -> Option<SingleNodeLaunch> {
    let found = inspect(command);
    if found.can_span_nodes { None } else { found.single_node }
}

/// Whether a command is known to span nodes only if [`NODE_COUNT_VARIABLE`] is set.
fn needs_node_count(command: &[String]) -> bool {
    inspect(command).node_count == Some(NodeCount::Needed)
}

/// Whether a gang has several replicas, and the command of a role needs their number.
pub(crate) fn gang_needs_node_count(replica_specs: &[ReplicaSpec<'_>]) -> bool {
    roles::total(replica_specs) > 1
        && replica_specs.iter().any(|role| needs_node_count(&main_command(role)))
}

/// Warns about a gang of several replicas whose command would not connect them.
pub(crate) fn warn_about_single_node(replica_specs: &[ReplicaSpec<'_>], findings: &mut Findings) {
    // Under torchft, each replica is a group of its own.
    let has_lighthouse =
        |role: &ReplicaSpec<'_>| matches!(role.pod.options().lighthouse(), Ok(Some(_)));
    if findings.is_on_kubernetes()
        || roles::total(replica_specs) < 2
        || replica_specs.iter().any(has_lighthouse)
    {
        return;
    }

    for role in replica_specs {
        let command = main_command(role);
        let peers = replica_specs.iter().filter(|other| main_command(other) == command);
        if let Some(cause) = unconnected_launch(&command, peers.map(ReplicaSpec::count).sum()) {
            return findings.note(role.node.path(), cause.to_string());
        }
    }
}

pub(crate) fn main_command(role: &ReplicaSpec<'_>) -> Vec<String> {
    let main = role.pod.containers.get(role.pod.main);
    main.map(|main| [&main.command[..], &main.args[..]].concat()).unwrap_or_default()
}

/// Returns why a command does not connect a gang in which this many replicas run it.
fn unconnected_launch(command: &[String], replicas: u32) -> Option<SingleNodeLaunch> {
    let cause = single_node_launch(command)?;
    // One replica may host the rendezvous, or read its rank from the role's file.
    let minimum = if matches!(cause, SingleNodeLaunch::Torchrun(_)) { 1 } else { 2 };
    (replicas >= minimum).then_some(cause)
}

/// Whether the program of a command is the Python interpreter.
pub(crate) fn starts_python(command: &[String]) -> bool {
    command.first().is_some_and(|program| is_python(base_name(program)))
}

/// Returns the script of a command such as `sh -c SCRIPT`.
pub(crate) fn inline_script(command: &[String]) -> Option<&str> {
    let (program, arguments) = command.split_first()?;
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    if is_shell(base_name(program)) { shell::script_of(&arguments) } else { None }
}

/// Whether an environment variable configures torchrun's rendezvous. `value` is `None` if it is
/// known only on the node.
pub(crate) fn chooses_rendezvous(name: &str, value: Option<&str>) -> bool {
    match name {
        "PET_RDZV_ENDPOINT" | "PET_RDZV_CONF" => value != Some(""),
        "PET_RDZV_BACKEND" => value != Some("c10d"),
        "PET_STANDALONE" => !matches!(value, Some("" | "0")),
        _ => false,
    }
}

impl Inspection {
    fn command(&mut self, words: &[&str], levels: usize) {
        let Some(levels) = levels.checked_sub(1) else {
            return;
        };
        let start = words.iter().position(|word| assignment(word).is_none());
        let (assignments, words) = words.split_at(start.unwrap_or(words.len()));
        self.assignments(assignments);
        let [program, rest @ ..] = words else { return };
        match base_name(program) {
            "torchrun" => self.launch(Launcher::Torchrun, rest),
            "deepspeed" => self.launch(Launcher::DeepSpeed, rest),
            "accelerate" if rest.first() == Some(&"launch") => {
                self.launch(Launcher::Accelerate, rest);
            }
            "accelerate-launch" => self.launch(Launcher::Accelerate, rest),
            "export" | "declare" | "local" | "readonly" => self.assignments(rest),
            "eval" => self.script(&rest.join(" "), levels),
            name if is_shell(name) => match shell::script_of(rest) {
                Some(script) => self.script(script, levels),
                None => self.script_file(rest),
            },
            name if NODE_COUNT_READERS.contains(&name) => self.need_node_count(),
            name if is_python(name) => self.python(rest, levels),
            name if WRAPPERS.contains(&name) => self.wrapped(rest, levels),
            // `$PYTHON -m torch.distributed.run`
            name if name.starts_with('$') => self.python(rest, levels),
            _ => {}
        }
    }

    /// Skips a wrapper's options and continues at the first argument that is a known program.
    fn wrapped(&mut self, rest: &[&str], levels: usize) {
        let program = rest.iter().position(|word| {
            let name = base_name(word);
            is_launcher_name(name)
                || is_shell(name)
                || is_python(name)
                || WRAPPERS.contains(&name)
                || NODE_COUNT_READERS.contains(&name)
        });
        let (before, command) = rest.split_at(program.unwrap_or(rest.len()));
        self.assignments(before);
        self.command(command, levels);
    }

    /// Inspects the arguments of a Python interpreter.
    fn python(&mut self, rest: &[&str], levels: usize) {
        let mut words = rest.iter().enumerate();
        while let Some((index, word)) = words.next() {
            match *word {
                "-W" | "-X" | "--check-hash-based-pycs" => {
                    words.next();
                }
                "-c" | "-" => return,
                word if ["--", "-W", "-X"].iter().any(|flag| word.starts_with(flag)) => {}
                // Flags in one word may end with `m`, and the module may follow in the same word.
                word if word.starts_with('-') => {
                    let Some((_, module)) = word.split_once('m') else {
                        continue;
                    };
                    let (module, after) = match module {
                        "" => (rest.get(index + 1).copied().unwrap_or_default(), index + 2),
                        module => (module, index + 1),
                    };
                    let rest = rest.get(after..).unwrap_or_default();
                    if let Some(launcher) = launcher_of_module(module) {
                        self.launch(launcher, rest);
                    } else if module == "llamafactory.cli" {
                        self.need_node_count();
                    }
                    return;
                }
                script => {
                    let after = &rest[index + 1..];
                    let file =
                        |name: &str| script.ends_with(&format!("torch/distributed/{name}.py"));
                    if file("run") || file("launch") {
                        self.launch(Launcher::Torchrun, after);
                    } else if is_launcher_name(base_name(script)) {
                        self.command(&rest[index..], levels);
                    }
                    return;
                }
            }
        }
    }

    fn script(&mut self, script: &str, levels: usize) {
        for command in shell::simple_commands(script) {
            let words: Vec<&str> = command.iter().map(String::as_str).collect();
            self.command(&words, levels);
        }
    }

    /// Inspects the arguments of a shell that runs a file.
    fn script_file(&mut self, arguments: &[&str]) {
        let file = arguments.iter().find(|word| !word.starts_with('-'));
        if file.is_some_and(|file| NODE_COUNT_READERS.contains(&base_name(file))) {
            self.need_node_count();
        }
    }

    fn need_node_count(&mut self) {
        self.node_count.get_or_insert(NodeCount::Needed);
    }

    fn launch(&mut self, launcher: Launcher, arguments: &[&str]) {
        self.launcher.get_or_insert(launcher);
        // Arguments after the training script belong to the script.
        let end = arguments.iter().position(|word| word.ends_with(".py"));
        let launcher_args = &arguments[..end.unwrap_or(arguments.len())];
        let values = |name: &str| option_values(launcher_args, name);
        let has = |name: &str| !values(name).is_empty();
        let backends = values("--rdzv-backend");

        self.own_port |= has("--master-port");
        let is_several = |count: &str| count.parse::<u32>().is_ok_and(|count| count > 1);
        self.own_processes |= launcher == Launcher::Torchrun
            && values("--nproc-per-node").into_iter().any(is_several);
        self.own_rendezvous |= has("--standalone")
            || has("--rdzv-endpoint")
            || has("--rdzv-conf")
            || backends.iter().any(|backend| *backend != "c10d");

        // With these options, a launcher would wait for nodes that cannot reach it.
        let is_local =
            has("--standalone") || values("--rdzv-endpoint").into_iter().any(is_loopback);
        if !is_local && values("--nnodes").into_iter().any(expands_node_count) {
            self.need_node_count();
        }

        // A variable may hold the options that seem to be missing.
        let is_literal = !launcher_args.iter().any(|word| word.starts_with('$'));
        let varies = |name: &str| values(name).iter().any(|value| value.parse::<u32>().is_err());
        let cause = match launcher {
            Launcher::Torchrun if has("--standalone") => SingleNodeLaunch::Torchrun("--standalone"),
            Launcher::Torchrun if values("--nnodes") == ["1"] => {
                SingleNodeLaunch::Torchrun("--nnodes 1")
            }
            Launcher::Torchrun if values("--rdzv-endpoint").into_iter().any(is_loopback) => {
                SingleNodeLaunch::LoopbackRendezvous
            }
            Launcher::Accelerate
                if (has("--config-file") || has("--num-machines") || has("--machine-rank"))
                    && is_literal
                    && !varies("--machine-rank")
                    && backends != ["c10d"] =>
            {
                SingleNodeLaunch::Accelerate
            }
            _ => {
                self.can_span_nodes = true;
                return;
            }
        };
        self.single_node.get_or_insert(cause);
    }

    fn assignments(&mut self, words: &[&str]) {
        for (name, value) in words.iter().filter_map(|word| assignment(word)) {
            self.own_rendezvous |= chooses_rendezvous(name, Some(value));
            if name == NODE_COUNT_VARIABLE && !expands_node_count(value) {
                self.node_count.get_or_insert(NodeCount::Assigned);
            }
        }
    }
}

/// Whether a word is the value of [`NODE_COUNT_VARIABLE`], with no default other than 1.
fn expands_node_count(word: &str) -> bool {
    let name = word.strip_prefix('$').map(|rest| rest.trim_matches(['{', '}', '(', ')']));
    let default = name.and_then(|name| name.strip_prefix(NODE_COUNT_VARIABLE));
    matches!(default, Some("" | ":-1" | ":=1" | "-1"))
}

/// Whether `HOST` or `HOST:PORT` names the machine on which it is used.
fn is_loopback(endpoint: &str) -> bool {
    let host = match endpoint.strip_prefix('[') {
        Some(rest) => rest.split(']').next(),
        None => endpoint.split(':').next(),
    };
    host.is_some_and(|host| {
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    })
}

/// Returns the value of each occurrence of an option, which may be spelled with underscores. For a
/// flag, that is the next word or an empty text.
fn option_values<'w>(words: &[&'w str], name: &str) -> Vec<&'w str> {
    let mut values = Vec::new();
    for (index, &word) in words.iter().enumerate() {
        let next = words.get(index + 1).copied().unwrap_or_default();
        let (option, value) = word.split_once('=').unwrap_or((word, next));
        if option.replace('_', "-") == name {
            values.push(value);
        }
    }
    values
}

/// Parses a `NAME=value` prefix of a command.
fn assignment(word: &str) -> Option<(&str, &str)> {
    let (name, value) = word.split_once('=')?;
    let fits = name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_');
    fits.then_some((name, value))
}

fn base_name(program: &str) -> &str {
    program.rsplit('/').next().unwrap_or(program)
}

fn is_launcher_name(name: &str) -> bool {
    matches!(name, "torchrun" | "accelerate" | "accelerate-launch" | "deepspeed")
}

fn is_shell(name: &str) -> bool {
    matches!(name, "sh" | "bash" | "dash" | "ash" | "zsh" | "ksh")
}

/// `python`, `python3`, `python3.11`.
fn is_python(name: &str) -> bool {
    name.strip_prefix("python")
        .is_some_and(|version| version.bytes().all(|b| b.is_ascii_digit() || b == b'.'))
}

fn launcher_of_module(module: &str) -> Option<Launcher> {
    Some(match module {
        "torch.distributed.run" | "torch.distributed.launch" => Launcher::Torchrun,
        "accelerate.commands.launch" => Launcher::Accelerate,
        "deepspeed.launcher.runner" => Launcher::DeepSpeed,
        _ => return None,
    })
}
