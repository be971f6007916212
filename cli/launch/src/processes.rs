//! Tells the user how many processes a run has, and who starts them.

use std::path::Path;

use muster_kinds::{MPI_LAUNCHERS, single_node_launch};

use crate::hints;
use crate::options::Program;
use crate::size::Size;

/// Says how many processes run `command`.
pub(crate) fn announce(
    flags: &Program,
    size: &Size,
    command: &[String],
    directory: &Path,
    notify: &dyn Fn(&str),
    print_set_up: &dyn Fn(&str),
) {
    if flags.ray {
        print_set_up(&format!("processes: 1 driver; Ray nodes: {}", size.nodes));
        return;
    }
    // A terminal always has one.
    if !flags.pty {
        print_set_up(&describe(flags, size, calls_launcher(command, directory)));
    }

    // The coordinator warns about the command itself, but cannot read its scripts.
    if size.nodes > 1
        && let Some(cause) = scripts(command, directory).find_map(|it| single_node_launch(&it))
    {
        notify(&format!("warning: {cause}"));
    }
}

/// Returns the shell scripts that a command names, each as a command.
fn scripts(command: &[String], directory: &Path) -> impl Iterator<Item = Vec<String>> {
    let texts = command.iter().filter_map(move |word| shell_script(&directory.join(word)));
    texts.map(|text| vec!["sh".to_owned(), "-c".to_owned(), text])
}

/// Whether a command, or the shell script that it runs in `directory`, calls a launcher.
fn calls_launcher(command: &[String], directory: &Path) -> bool {
    let mut commands = scripts(command, directory).chain([command.to_vec()]);
    commands.any(|command| muster_kinds::is_launcher(&command) || mentions_mpi(&command))
}

/// Returns the text of a file that is a shell script by its name or its first line.
fn shell_script(path: &Path) -> Option<String> {
    let text = hints::read(path)?;
    let interpreter = text.lines().next().and_then(|line| line.strip_prefix("#!"));
    let has_shell =
        interpreter.is_some_and(|line| line.split_whitespace().any(|word| word.ends_with("sh")));
    (has_shell || path.extension().is_some_and(|extension| extension == "sh")).then_some(text)
}

fn mentions_mpi(command: &[String]) -> bool {
    let lines = command.iter().flat_map(|word| word.lines());
    let code = lines.filter(|line| !line.trim_start().starts_with('#'));
    let mut names = code.flat_map(str::split_whitespace).filter_map(|word| word.rsplit('/').next());
    names.any(|name| MPI_LAUNCHERS.contains(&name))
}

/// Returns the line about the number of processes.
fn describe(flags: &Program, size: &Size, calls_launcher: bool) -> String {
    let is_array = flags.array.is_some();
    let count = if is_array { 1 } else { size.processes };
    let place = match size.nodes {
        _ if is_array => " for each index".to_owned(),
        1 => String::new(),
        nodes if size.min_nodes < nodes => {
            format!(" on each of {} to {nodes} nodes", size.min_nodes)
        }
        nodes => format!(" on each of {nodes} nodes"),
    };

    let gpus = size.gpus;
    let may_start_more = flags.nproc_per_node.is_none() && !is_array && !flags.no_torchrun_env;
    let remark = if calls_launcher && count > 1 {
        ", and each runs the launcher; to run it once, leave out --nproc-per-node".to_owned()
    } else if calls_launcher {
        ", which runs the launcher; its options set the number of ranks".to_owned()
    } else if count == 1 && gpus > 1 && may_start_more {
        format!(", with {gpus} GPUs; --nproc-per-node gpu starts one for each GPU")
    } else {
        String::new()
    };
    format!("processes: {count}{place}{remark}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn launchers_are_found_in_commands_and_in_shell_scripts() {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("a.sh", "set -e\nuv run torchrun train.py"),
            ("b", "#!/usr/bin/env bash\n/usr/bin/mpirun -np 2 train"),
            ("c.sh", "# not torchrun or mpirun\npython train.py"),
            ("d.py", "'''Usage:\n\ntorchrun d.py\n'''"),
        ] {
            std::fs::write(folder.path().join(name), text).unwrap();
        }

        for (command, expected) in [
            ("bash a.sh", true),
            ("./b", true),
            ("env A=1 accelerate launch d.py", true),
            ("mpiexec -n 2 train", true),
            ("sh c.sh", false),
            ("uv run d.py", false),
        ] {
            let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
            assert_eq!(calls_launcher(&words, folder.path()), expected, "{command}");
        }
    }
}
