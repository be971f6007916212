//! Hints about what a program expects and does not get, such as standard input or a GPU.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use rustix::fs::{FileType, fstat};

use crate::options::Program;
use crate::sbatch::Directives;
use crate::scheduling::KnownNames;
use crate::shell::shell_line;
use crate::size::DefaultGpus;

/// Larger files are not scripts.
const MAX_SCRIPT_BYTES: u64 = 1 << 20;

/// Gives the hints for a command that runs in `directory`.
pub(crate) fn give(flags: &Program, directory: &Path, notify: &dyn Fn(&str)) {
    if !flags.pty && has_input() {
        notify("warning: the program does not get standard input; use --pty, or read from a file");
    }
    // The script is the program itself, or the first file among the arguments of an interpreter.
    let script = flags.command.iter().find_map(|word| Some((word, read(&directory.join(word))?)));
    let Some((name, text)) = script else { return };
    let directives = Directives::parse(&text);
    if !directives.options.is_empty() {
        notify(&format!(
            "hint: the #SBATCH lines of {name} have no effect; the equivalent options are: {}",
            shell_line(&directives.options)
        ));
    }
    if !directives.unsupported.is_empty() {
        notify(&format!(
            "hint: these #SBATCH options of {name} have no equivalent: {}",
            shell_line(&directives.unsupported)
        ));
    }
    if !flags.pty && text.lines().any(starts_debugger) {
        notify(&format!("hint: {name} has a breakpoint; a debugger needs --pty"));
    }
}

/// Names the option with which the `given` values of torchrun's variables take effect.
pub(crate) fn about_rank_variables(
    flags: &Program,
    given: &[(String, String)],
    notify: &dyn Fn(&str),
) {
    let is_rank_variable = |name: &str| matches!(name, "RANK" | "LOCAL_RANK" | "WORLD_SIZE");
    let has_own = !flags.no_torchrun_env && flags.array.is_none();
    if has_own && given.iter().any(|(name, _)| is_rank_variable(name)) {
        notify("hint: with --no-torchrun-env, Muster does not set RANK, LOCAL_RANK or WORLD_SIZE");
    }
}

/// Warns if the command names a folder in `/tmp` that a restart or a resume does not bring back.
/// Only the node knows for certain, and its warning is an event that a detached client never shows.
pub(crate) fn about_tmp(flags: &Program, nodes: u32, is_shared: bool, notify: &dyn Fn(&str)) {
    let can_come_back = nodes == 1 && flags.image.is_none();
    if can_come_back && flags.restart_args.is_some() {
        return;
    }
    let words = flags.command.iter().filter(|word| !word.contains(' '));
    let values = words.map(|word| word.split_once('=').map_or(&**word, |(_, value)| value));
    let mut folders = values.filter_map(|value| {
        let name = Path::new(value).strip_prefix("/tmp").ok()?.iter().next()?;
        Some(PathBuf::from("/tmp").join(name))
    });
    // A replica sees a folder that its command names and its node has.
    let Some(folder) = folders.find(|folder| !(is_shared && folder.exists())) else { return };
    let advice = if can_come_back {
        "if the program resumes from it, add --restart-args ''"
    } else {
        "to continue from checkpoints, write them to the working directory"
    };
    notify(&format!(
        "warning: in an image, or where the agent is root, the job has its own {}, and finds it \
         empty after a restart or a resume; {advice}",
        folder.display()
    ));
}

/// Warns of a secret in the command of a job or a service.
pub(crate) fn about_secrets(subject: &str, command: &[String], notify: &dyn Fn(&str)) {
    if let Some(word) = muster_model::secrets::word_before_secret(command) {
        notify(&format!(
            "warning: everyone who may read the {subject} sees the value after {word} in its \
             manifest; if it is secret, export it as a variable and use --secret NAME"
        ));
    }
}

/// Says which GPUs a run gets without having asked for any.
pub(crate) fn about_default_gpus(
    known: &KnownNames,
    default: DefaultGpus<'_>,
    gpus: u64,
    notify: &dyn Fn(&str),
) {
    if default == DefaultGpus::UnknownNodes && known.has_no_gpus {
        return;
    }
    if default == DefaultGpus::UnknownNodes && known.has_unused_gpus {
        notify(
            "warning: this job gets no GPU, although the nodes have some, because your queue has \
             no default; add --nproc-per-node gpu to use all GPUs of a node, --gpus N for some, or \
             --gpus 0 to stay on the cores",
        );
    } else if let Some(message) = default.describe(gpus) {
        notify(&message);
    }
}

/// Warns a user who may not list nodes that none of them can provide the `gpus`.
pub(crate) fn about_missing_gpus(known: &KnownNames, gpus: u64, notify: &dyn Fn(&str)) {
    if known.has_no_gpus && gpus > 0 {
        notify(
            "warning: no ready node has a GPU, so the job waits until one has; to train on the \
             cores, use --gpus 0",
        );
    }
}

/// Whether standard input is a pipe or file with data. An empty pipe is usual in scripts, and means
/// nothing.
fn has_input() -> bool {
    let stdin = std::io::stdin();
    let kind = fstat(&stdin).map(|status| FileType::from_raw_mode(status.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::RegularFile))
        && rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0)
}

/// Returns the text of a file that may be a script.
pub(crate) fn read(path: &Path) -> Option<String> {
    // Opening a pipe would block.
    path.metadata().ok().filter(|file| file.is_file() && file.len() <= MAX_SCRIPT_BYTES)?;
    let mut bytes = Vec::new();
    File::open(path).ok()?.read_to_end(&mut bytes).ok()?;
    muster_environments::decode_text(bytes).ok()
}

fn starts_debugger(line: &str) -> bool {
    let code = line.split('#').next().unwrap_or_default().trim_end();
    code.ends_with("breakpoint()") || code.ends_with("pdb.set_trace()")
}
