//! `muster run -- PROGRAM`: a job for a program, without a manifest.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_model::{JobOrigin, NameError, is_dns1035_label};
use muster_shim::names_file_in;
use serde_json::Value;

use super::environment;
use super::frozen;
use super::limits::Limits;
use super::manifest::Training;
use super::nodes::{self, Node};
use super::program::Program;
use super::refusals::with_flags;
use super::size::Size;
use super::variables;
use crate::args::{Format, Global, Run};
use crate::commands::folder;
use crate::commands::submit::{How, is_bad_manifest, refused, show_warnings, submit};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{print_value, say};

/// The directory that the program runs in, if nodes do not see it.
pub(super) async fn sent(
    client: &Client,
    global: &Global,
    args: &Run,
) -> Result<Option<PathBuf>, Failure> {
    let directory = std::fs::canonicalize(args.workdir.as_deref().unwrap_or(Path::new(".")));
    // One that does not exist is told with everything else that is wrong.
    let Ok(directory) = directory else { return Ok(None) };
    let is_seen = folder::is_seen(client, &global.namespace, &directory).await?;
    Ok((!is_seen).then_some(directory))
}

/// Sends the program's directory along.
pub(super) async fn send(
    client: &Client,
    global: &Global,
    mut training: Training,
    directory: &Path,
) -> Result<Training, Failure> {
    // Elsewhere the folder has another path.
    let values = training.env.iter_mut().map(|(_, value)| value);
    for word in training.command.iter_mut().chain(values) {
        *word = relative(word, &directory.to_string_lossy());
    }
    if folder::has_home(directory) && !names_file_in(directory, &training.command) {
        say("the program starts in an empty directory: a home directory is not sent");
        return Ok(training);
    }
    training.folder = Some(folder::send(client, global, directory).await?);
    Ok(training)
}

/// A word in which paths below a directory start there.
fn relative(word: &str, directory: &str) -> String {
    let mut text = String::new();
    let mut rest = word;
    while let Some(at) = rest.find(directory) {
        let (before, after) = (&rest[..at], &rest[at + directory.len()..]);
        let starts = !before.ends_with(|c: char| c.is_alphanumeric() || "/._-".contains(c));
        let ends = !after.starts_with(|c: char| c.is_alphanumeric() || "._-".contains(c));
        text.push_str(before);
        text.push_str(if starts && ends { "." } else { directory });
        rest = after;
    }
    text + rest
}

/// What the options stand for. All that is wrong with them is told at once. `is_seen`: whether nodes have this machine's files.
pub(super) fn training(args: &Run, there: &[Node], is_seen: bool) -> Result<Training, Failure> {
    let asked = &args.program;
    let mut wrong = Vec::new();
    let directory = args.workdir.as_deref().unwrap_or(Path::new("."));
    let directory = std::fs::canonicalize(directory).unwrap_or_else(|error| {
        wrong.push(format!("--workdir {}: {error}", directory.display()));
        directory.to_owned()
    });
    let mut program = Program::new(&asked.command, asked.module.as_deref());
    // An image may have files of its own.
    let is_here = asked.image.is_none() && directory.is_dir();
    let script = program.script(&directory).filter(|script| is_here && !script.exists());
    if let Some(script) = script {
        wrong.push(format!(
            "{} does not exist; --workdir names another directory",
            script.display()
        ));
    }
    let outside = program.script(&directory).and_then(|script| std::fs::canonicalize(script).ok());
    if let Some(script) = outside.filter(|script| !is_seen && !script.starts_with(&directory)) {
        wrong.push(format!(
            "{} lies outside of {}, and the nodes get no other folder; name one around it with --workdir",
            script.display(),
            directory.display()
        ));
    }
    let is_launcher = muster_kinds::is_launcher(&program.command);
    if let Some(number) = asked.nproc_per_node.as_ref().filter(|_| is_launcher) {
        let program = &program.command[0];
        wrong.push(format!(
            "--nproc-per-node {number}: {program} starts the processes itself; name their number there"
        ));
    }
    if let Some(number) = asked.nproc_per_node.as_ref().filter(|_| asked.pty) {
        wrong.push(format!(
            "--nproc-per-node {number}: with --pty, the program runs once, in the terminal; --gpus says how many GPUs it has, \
             and torchrun starts processes there"
        ));
    }
    let per_gpu = program.python().is_some() && !is_launcher;
    let Size { nodes, least_nodes, processes, gpus, cpus, memory } =
        Size::read(asked, there, per_gpu, &mut wrong);
    let env = variables::read(&asked.env, &asked.env_file, &mut wrong);
    if let Some(name) = asked.name.as_ref().filter(|name| !is_dns1035_label(name)) {
        wrong.push(format!("--name: {}", NameError::Label(name.clone())));
    }
    let limits = Limits::read(asked, &mut wrong).deleting_itself(args.detach && args.rm);
    let found = environment::find(asked, program.interpreter(), &directory, is_seen, &mut wrong);
    if !wrong.is_empty() {
        return Err(Failure::usage(wrong.join("\n")));
    }
    match &found.project {
        Some(project) if !asked.dry_run => project.sync()?,
        Some(project) if !project.is_installed() => say("`uv sync` installs it"),
        _ => {}
    }
    let found = match found.prefix.as_deref().filter(|_| !is_seen) {
        Some(prefix) => frozen::copy_of(prefix, &found.said)?,
        None => found,
    };
    say(format!("environment: {}", found.said));
    if !is_seen && program.python().is_some_and(|python| python.contains('/')) {
        // The one of that environment.
        "python3".clone_into(&mut program.command[0]);
    }
    let name = asked.name.clone().unwrap_or_else(|| program.name());
    Ok(Training {
        run: name.clone(),
        name,
        directory: directory.to_string_lossy().into_owned(),
        folder: None,
        command: program.command,
        is_launcher,
        nodes,
        least_nodes,
        processes,
        gpus,
        cpus,
        memory,
        env,
        environment: found.environment,
        limits,
        // Whoever saves the printed manifest goes on with its fields.
        origin: if asked.dry_run { JobOrigin::Manifest } else { JobOrigin::CommandLine },
    })
}

/// `--dry-run`: prints the manifest. A coordinator that runs checks it.
pub(super) async fn print(global: &Global, args: &Run) -> Result<(), Failure> {
    let client = connect(global).ok();
    let there = match &client {
        Some(client) => nodes::of(client).await?,
        None => nodes::this_machine(),
    };
    let manifest = training(args, &there, true)?.manifest();
    if let Some(client) = client {
        check(&client, global, &manifest).await?;
    }
    let format = if args.output.output == Format::Json { Format::Json } else { Format::Yaml };
    print_value(&manifest, format)
}

/// Shows what the coordinator says about a manifest, apart from what has its name now.
async fn check(client: &Client, global: &Global, manifest: &Value) -> Result<(), Failure> {
    let bytes = manifest.to_string().into_bytes();
    let manifest =
        Manifest { name: "the manifest".into(), bytes, directory: ".".into(), folder: None };
    let how = How { dry_run: true, ..How::default() };
    let mut reply = submit(client, &manifest, &global.namespace, how).await?;
    reply.refused.retain(is_bad_manifest);
    if !reply.refused.is_empty() {
        return Err(refused(&manifest, &with_flags(reply.refused)));
    }
    reply.applied.iter().for_each(show_warnings);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_in_the_folder_start_there() {
        for (word, expected) in [
            ("/home/me/x/train.py", "./train.py"),
            ("--data=/home/me/x/data:/home/me/x", "--data=./data:."),
            ("cat '/home/me/x/a b'", "cat './a b'"),
            ("/home/me/xy/z", "/home/me/xy/z"),
            ("/mnt/home/me/x/z", "/mnt/home/me/x/z"),
            ("--lr", "--lr"),
        ] {
            assert_eq!(relative(word, "/home/me/x"), expected);
        }
    }
}
