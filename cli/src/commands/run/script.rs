//! `muster run -- PROGRAM`: a job for a program, without a manifest.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_model::{JobOrigin, NameError, is_dns1035_label};
use muster_shim::names_file_in;
use serde_json::Value;

use super::attachments::Attachments;
use super::environment;
use super::frozen;
use super::hints;
use super::limits::Limits;
use super::manifest::TrainingSpec;
use super::nodes::{self, LabelledNode};
use super::program::Program;
use super::refusals::with_flags;
use super::scheduling::{KnownNames, Scheduling};
use super::search::SearchSpec;
use super::selection::Selection;
use super::shell_variables::{self, Rules};
use super::size::{DefaultGpus, Size};
use super::variables;
use crate::args::{Format, Global, Run};
use crate::commands::submit::{ApplyOptions, is_bad_manifest, refused, show_warnings, submit};
use crate::commands::{folder, git};
use crate::connect::connect;
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{print_message, print_value};

/// Returns the program's working directory if it must be uploaded, because the nodes do not share
/// it.
pub(super) async fn directory_to_send(
    client: &Client,
    global: &Global,
    args: &Run,
) -> Result<Option<PathBuf>, Failure> {
    let directory = std::fs::canonicalize(args.workdir.as_deref().unwrap_or(Path::new(".")));
    // A missing directory is reported later, together with all other problems.
    let Ok(directory) = directory else { return Ok(None) };
    let is_shared = folder::is_shared(client, &global.namespace, &directory).await?;
    Ok((!is_shared).then_some(directory))
}

/// Uploads the program's working directory, and adapts the training to it.
pub(super) async fn send(
    client: &Client,
    global: &Global,
    mut training: TrainingSpec,
    directory: &Path,
) -> Result<TrainingSpec, Failure> {
    // The folder has a different path on the nodes.
    let values = training.env.iter_mut().map(|(_, value)| value);
    for word in training.command.iter_mut().chain(values) {
        *word = make_relative(word, &directory.to_string_lossy());
    }
    if folder::contains_home(directory) && !names_file_in(directory, &training.command) {
        print_message("the program starts in an empty directory: a home directory is not sent");
        return Ok(training);
    }
    let scratch = tempfile::tempdir()?;
    let packages = training.local_packages.stage(scratch.path())?;
    training.folder = Some(folder::send_with(client, global, directory, packages).await?);
    Ok(training)
}

/// Makes the paths under `directory` in a word relative to that directory.
fn make_relative(word: &str, directory: &str) -> String {
    let mut text = String::new();
    let mut rest = word;
    while let Some(at) = rest.find(directory) {
        let before = &rest[..at];
        let after = &rest[at + directory.len()..];
        let starts = !before.ends_with(|c: char| c.is_alphanumeric() || "/._-".contains(c));
        let ends = !after.starts_with(|c: char| c.is_alphanumeric() || "._-".contains(c));
        text.push_str(before);
        text.push_str(if starts && ends { "." } else { directory });
        rest = after;
    }
    text + rest
}

/// Builds the training from the flags, and reports all problems at once. `is_shared` is whether the
/// nodes share this machine's files.
pub(super) fn training(
    args: &Run,
    cluster_nodes: &[LabelledNode],
    known: &KnownNames,
    is_shared: bool,
) -> Result<TrainingSpec, Failure> {
    let flags = &args.program;
    let mut problems = Vec::new();
    let directory = args.workdir.as_deref().unwrap_or(Path::new("."));
    let directory = std::fs::canonicalize(directory).unwrap_or_else(|error| {
        problems.push(format!("--workdir {}: {error}", directory.display()));
        directory.to_owned()
    });
    let mut program = Program::new(&flags.command, flags.module.as_deref());

    // With an image, the script may be one of the image's files.
    let has_no_image = flags.image.is_none() && directory.is_dir();
    let script = program.script(&directory).filter(|script| has_no_image && !script.exists());
    if let Some(script) = script {
        problems.push(format!(
            "{} does not exist; --workdir names another directory",
            script.display()
        ));
    }

    let outside = program.script(&directory).and_then(|script| std::fs::canonicalize(script).ok());
    if let Some(script) = outside.filter(|script| !is_shared && !script.starts_with(&directory)) {
        problems.push(format!(
            "{} is outside of {}, the only folder that is sent to the nodes; use --workdir to \
             choose a folder that contains it",
            script.display(),
            directory.display()
        ));
    }

    let is_launcher = muster_kinds::is_launcher(&program.command);
    if let Some(number) = flags.nproc_per_node.as_ref()
        && is_launcher
    {
        let program = &program.command[0];
        problems.push(format!(
            "--nproc-per-node {number}: {program} starts the processes itself; pass their number \
             to it instead"
        ));
    }

    if let Some(number) = flags.nproc_per_node.as_ref()
        && flags.pty
    {
        problems.push(format!(
            "--nproc-per-node {number}: with --pty, the program runs once, in the terminal; --gpus \
             says how many GPUs it has, and torchrun starts processes there"
        ));
    }

    let per_gpu = program.python().is_some() && !is_launcher;
    let selection = Selection::read(flags, cluster_nodes, &mut problems);
    let scheduling = Scheduling::read(flags, known, cluster_nodes, &mut problems);
    let sizes = selection.sizes(cluster_nodes);
    let default_gpus = DefaultGpus::of(flags, known.default_gpus.as_deref(), &sizes);
    let Size { nodes, min_nodes, processes, gpus, gpu_share, cpus, memory } =
        Size::read(&default_gpus.apply(flags), &sizes, per_gpu, &mut problems);
    let given = variables::read(&flags.env, &flags.env_file, &mut problems);
    let attachments = Attachments::read(flags, &mut problems);
    if let Some(name) = flags.name.as_ref().filter(|name| !is_dns1035_label(name)) {
        problems.push(format!("--name: {}", NameError::Label(name.clone())));
    }

    let limits = Limits::read(flags, &mut problems).with_self_deletion(args.detach && args.rm);
    let resolved =
        environment::find(flags, program.interpreter(), &directory, is_shared, &mut problems);
    if !problems.is_empty() {
        return Err(Failure::usage(problems.join("\n")));
    }

    hints::print(flags, &directory);
    if let Some(message) = default_gpus.describe(gpus) {
        print_message(message);
    }

    let is_local = is_shared
        && !cluster_nodes.is_empty()
        && cluster_nodes.iter().all(LabelledNode::is_this_machine);
    let rules = Rules { export: flags.export, directory: &directory, is_local };
    let env = all_variables(given, &attachments, rules);
    match &resolved.project {
        Some(project) if !flags.dry_run => project.sync()?,
        Some(project) if !project.is_installed() => print_message("`uv sync` installs it"),
        _ => {}
    }

    let resolved = match resolved.prefix.as_deref().filter(|_| !is_shared) {
        Some(prefix) => frozen::freeze(prefix, &directory, &resolved.description)?,
        None => resolved,
    };
    print_message(format!("environment: {}", resolved.description));
    if !is_shared && program.python().is_some_and(|python| python.contains('/')) {
        // The local path does not exist on the nodes; use the interpreter of the environment that
        // they build.
        "python3".clone_into(&mut program.command[0]);
    }

    let name = flags.name.clone().unwrap_or_else(|| match scheduling.array {
        // An array is a job of another kind, and one name for two jobs would be ambiguous.
        Some(_) => format!("{}-array", program.name()),
        None => program.name(),
    });

    Ok(TrainingSpec {
        run: name.clone(),
        name,
        directory: directory.to_string_lossy().into_owned(),
        folder: None,
        command: program.command,
        is_launcher,
        nodes,
        min_nodes,
        processes,
        gpus,
        gpu_share,
        cpus,
        memory,
        env,
        environment: resolved.environment,
        local_packages: resolved.local_packages,
        limits,
        selection,
        scheduling,
        attachments,
        // A user who saves the printed manifest works with its fields from then on, and not with
        // flags.
        origin: if flags.dry_run { JobOrigin::Manifest } else { JobOrigin::CommandLine },
    })
}

/// Returns the job's variables: those of the shell, the commit, and the `given` ones, which take
/// precedence.
fn all_variables(
    given: Vec<(String, String)>,
    attachments: &Attachments,
    rules: Rules<'_>,
) -> Vec<(String, String)> {
    for (name, _) in
        given.iter().filter(|(name, value)| shell_variables::may_be_secret(name, value))
    {
        print_message(format!(
            "warning: everyone who may read the job sees {name}; if it is secret, export it and \
             use --secret {name}"
        ));
    }
    let is_given = |name: &str| {
        attachments.secret_variables.contains(name) || given.iter().any(|(other, _)| other == name)
    };
    let mut env = rules.select(is_given);
    env.extend(
        git::commit_variables(rules.directory).into_iter().filter(|(name, _)| !is_given(name)),
    );
    env.extend(given);
    env
}

/// Prints the manifest for `--dry-run`. If a coordinator is running, it validates the manifest.
pub(super) async fn print(
    global: &Global,
    args: &Run,
    search: Option<&SearchSpec>,
) -> Result<(), Failure> {
    let client = connect(global).ok();
    let (cluster_nodes, known) = match &client {
        Some(client) => (
            nodes::of(client).await?,
            KnownNames::look_up(client, &global.namespace, &args.program).await,
        ),
        None => (nodes::this_machine(), KnownNames::default()),
    };

    let training = training(args, &cluster_nodes, &known, true)?;
    if !training.attachments.secret_variables.is_empty() {
        let name = &training.attachments.own_secret;
        print_message(format!(
            "the manifest needs the Secret {name}, which is not created or printed"
        ));
    }

    let manifest = match search {
        Some(search) => search.manifest(&SearchSpec::name(args, &training), &training),
        None => training.manifest(),
    };
    if let Some(client) = client {
        check(&client, global, &manifest).await?;
    }

    let format = if args.output.output == Format::Json { Format::Json } else { Format::Yaml };
    print_value(&manifest, format)
}

/// Validates a manifest with the coordinator and prints its warnings. Conflicts with an existing
/// job are ignored.
async fn check(client: &Client, global: &Global, manifest: &Value) -> Result<(), Failure> {
    let bytes = manifest.to_string().into_bytes();
    let manifest =
        Manifest { name: "the manifest".into(), bytes, directory: ".".into(), folder: None };
    let options = ApplyOptions { dry_run: true, ..ApplyOptions::default() };
    let mut reply = submit(client, &manifest, &global.namespace, options).await?;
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
    fn paths_in_the_folder_become_relative() {
        for (word, expected) in [
            ("/home/me/x/train.py", "./train.py"),
            ("--data=/home/me/x/data:/home/me/x", "--data=./data:."),
            ("cat '/home/me/x/a b'", "cat './a b'"),
            ("/home/me/xy/z", "/home/me/xy/z"),
            ("/mnt/home/me/x/z", "/mnt/home/me/x/z"),
            ("--lr", "--lr"),
        ] {
            assert_eq!(make_relative(word, "/home/me/x"), expected);
        }
    }
}
