//! Builds the settings of a training from a program and its options.

use std::path::Path;

use muster_machine::PREFERRED_GPUS_VARIABLE;
use muster_model::{JobOrigin, NameError, is_dns1035_label};

use crate::attachments::Attachments;
use crate::batch_script::{self, BatchScript};
use crate::environment::{self, ResolvedEnvironment, Shell};
use crate::error::Error;
use crate::limits::Limits;
use crate::manifest::TrainingSpec;
use crate::nodes::LabelledNode;
use crate::program::{Program, valid_name};
use crate::scheduling::{KnownNames, Scheduling};
use crate::selection::Selection;
use crate::shell_variables::{self, Rules};
use crate::size::{ChosenGpus, DefaultGpus, Size};
use crate::{frozen, git, hints, options, processes, variables};

/// What the user asks for.
#[derive(Debug, Clone, Copy)]
pub struct Request<'a> {
    pub flags: &'a options::Program,
    /// The program's working directory, if it is not the current one.
    pub workdir: Option<&'a Path>,
    /// Whether the job is deleted when it has ended, without a client that waits for that.
    pub deletes_itself: bool,
    /// Whether the client ends after the submission, and so shows none of the job's events.
    pub is_detached: bool,
    /// The script of the Slurm job in whose allocation the program runs, if any.
    pub script: Option<BatchScript<'a>>,
}

/// What is known about the cluster that will run the program.
#[derive(Debug, Clone, Copy)]
pub struct Cluster<'a> {
    pub nodes: &'a [LabelledNode],
    pub known: &'a KnownNames,
    /// Whether the nodes share this machine's files.
    pub is_shared: bool,
}

/// Builds the training from the flags, and reports all problems at once. `describe` gets the lines
/// about its set-up, and `notify` the warnings and hints.
pub fn build(
    request: Request<'_>,
    cluster: Cluster<'_>,
    notify: &dyn Fn(&str),
    describe: &dyn Fn(&str),
) -> Result<TrainingSpec, Error> {
    let Some(script) = request.script else {
        return from_flags(request, cluster, notify, describe);
    };
    let flags = &script.resolve_nodes(request.flags);
    let mut training = from_flags(Request { flags, ..request }, cluster, notify, describe)?;
    script.adapt(&mut training, flags, notify);
    Ok(training)
}

fn from_flags(
    request: Request<'_>,
    cluster: Cluster<'_>,
    notify: &dyn Fn(&str),
    describe: &dyn Fn(&str),
) -> Result<TrainingSpec, Error> {
    let Request { flags, workdir, deletes_itself, is_detached, script } = request;
    let Cluster { nodes: cluster_nodes, known, is_shared } = cluster;
    let mut problems = Vec::new();
    let directory = workdir.unwrap_or(Path::new("."));
    let directory = std::fs::canonicalize(directory).unwrap_or_else(|error| {
        problems.push(format!("--workdir {}: {error}", directory.display()));
        directory.to_owned()
    });
    let mut program = Program::new(&flags.command, flags.module.as_deref());

    check_script(&program, flags, &directory, is_shared, &mut problems);
    let is_launcher = muster_kinds::is_launcher(&program.command);
    check_processes(&program, flags, is_launcher, &mut problems);

    let runs_once = is_launcher || flags.no_torchrun_env || flags.ray;
    let per_gpu = program.python().is_some() && !runs_once;
    let selection = Selection::read(flags, cluster_nodes, known, &mut problems);
    let scheduling = Scheduling::read(flags, known, cluster_nodes, &mut problems);
    let sized_nodes =
        if cluster_nodes.is_empty() { &known.unnamed_nodes[..] } else { cluster_nodes };
    let sizes = selection.sizes(sized_nodes);
    let is_local = is_shared && are_like_this_machine(cluster_nodes, script);
    let vendor = selection.gpu_vendor;
    let chosen = if is_local { ChosenGpus::of_shell(cluster_nodes[0].size, vendor) } else { None };
    let are_slices = selection.has_slices(sized_nodes);
    // Slurm sets the variable to all of the job's GPUs, which is no choice.
    let chosen = chosen.filter(|chosen| script.is_none() || !chosen.is_all(cluster_nodes[0].size));
    let default_gpus = DefaultGpus::of(flags, known.default_gpus.as_deref(), &sizes)
        .narrow(are_slices, chosen.as_ref());
    if let Some(fault) = selection.gpu_fault(&default_gpus.apply(flags), cluster_nodes) {
        problems.push(fault);
        return Err(Error::InvalidOptions(problems));
    }
    let size = Size::read(&default_gpus.apply(flags), &sizes, per_gpu, &mut problems);
    size.check_share(vendor, &mut problems);
    if flags.ray && size.min_nodes < size.nodes {
        problems.push("--nodes: a Ray cluster has a fixed size; give one number".to_owned());
    }
    let given = variables::read(&flags.env, &flags.env_file, &mut problems);
    let attachments = Attachments::read(flags, Some(&directory), &mut problems);
    if let Some(name) = flags.name.as_ref().filter(|name| !is_dns1035_label(name)) {
        let error = NameError::Label(name.clone());
        problems.push(format!("--name: {error}; try --name {}", valid_name(name)));
    }

    let limits = Limits::read(flags, &mut problems).with_self_deletion(deletes_itself);
    // Ray itself needs Python, whatever its driver is.
    let interpreter = program.interpreter().or(flags.ray.then_some("python3"));
    let shell = Shell { python: interpreter, is_batch_script: script.is_some() };
    let resolved = environment::find(flags, shell, &directory, is_shared, &mut problems);
    if !problems.is_empty() {
        return Err(Error::InvalidOptions(problems));
    }

    hints::give(flags, &directory, notify);
    hints::about_default_gpus(known, default_gpus, size.gpus, notify);
    hints::about_missing_gpus(known, size.gpus, notify);
    warn_about_slices(are_slices, &size, notify);
    processes::announce(flags, &size, &program.command, &directory, notify, describe);
    hints::about_rank_variables(flags, &given, notify);
    hints::about_secrets("job", &program.command, notify);
    if is_detached {
        hints::about_tmp(flags, size.nodes, is_shared, notify);
    }

    let is_own_environment = is_shared && resolved.is_host();
    let export = batch_script::export(flags, script);
    let rules = Rules { export, directory: &directory, is_local, is_own_environment };
    let env = all_variables(given, &attachments, chosen, rules, notify, describe);

    let is_rebuilt = resolved.prefix.is_some();
    let resolved = prepare_environment(resolved, flags, &directory, is_shared, notify)?;
    describe(&format!("environment: {}", resolved.description));
    if !is_shared {
        adapt_interpreter(&mut program, flags, &directory, is_rebuilt, notify);
    }

    let name = job_name(flags, &program, &scheduling);
    let Size { nodes, min_nodes, processes, gpus, gpu_share, cpus, memory } = size;
    Ok(TrainingSpec {
        run: name.clone(),
        name,
        directory: directory.to_string_lossy().into_owned(),
        folder: None,
        subfolder: None,
        continued_since: None,
        continues: Vec::new(),
        workspace: None,
        command: program.command,
        is_launcher,
        is_ray_driver: flags.ray,
        has_torchrun_env: !flags.no_torchrun_env,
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
        node_sizes: sizes,
        scheduling,
        attachments,
        // A user who saves the printed manifest works with its fields from then on, and not with
        // flags.
        origin: if flags.dry_run { JobOrigin::Manifest } else { JobOrigin::CommandLine },
    })
}

/// Whether this machine's variables hold on the nodes. A batch script sets them for its nodes.
fn are_like_this_machine(nodes: &[LabelledNode], script: Option<BatchScript<'_>>) -> bool {
    !nodes.is_empty() && (script.is_some() || nodes.iter().all(LabelledNode::is_this_machine))
}

fn warn_about_slices(are_slices: bool, size: &Size, notify: &dyn Fn(&str)) {
    if are_slices && size.gpus > 0 && size.processes * size.nodes > 1 {
        notify(
            "warning: these GPUs are MIG slices, between which NCCL works only experimentally; use \
             gloo, or whole cards with --gpu-model",
        );
    }
}

fn job_name(flags: &options::Program, program: &Program, scheduling: &Scheduling) -> String {
    flags.name.clone().unwrap_or_else(|| match scheduling.array {
        // These are jobs of other kinds, and one name for two jobs would be ambiguous.
        Some(_) => format!("{}-array", program.name()),
        None if flags.ray => format!("{}-ray", program.name()),
        None => program.name(),
    })
}

/// Checks that the program's script exists, and that the nodes will have it.
fn check_script(
    program: &Program,
    flags: &options::Program,
    directory: &Path,
    is_shared: bool,
    problems: &mut Vec<String>,
) {
    // With an image, the script may be one of the image's files.
    let has_no_image = flags.image.is_none() && directory.is_dir();
    let script = program.script(directory).filter(|script| has_no_image && !script.exists());
    if let Some(script) = script {
        problems.push(format!(
            "{} does not exist; --workdir names another directory",
            script.display()
        ));
    }

    let outside = program.script(directory).and_then(|script| std::fs::canonicalize(script).ok());
    if let Some(script) = outside.filter(|script| !is_shared && !script.starts_with(directory)) {
        problems.push(format!(
            "{} is outside of {}, the only folder that is sent to the nodes; use --workdir to \
             choose a folder that contains it",
            script.display(),
            directory.display()
        ));
    }
}

/// Checks that `--nproc-per-node` applies to the program.
fn check_processes(
    program: &Program,
    flags: &options::Program,
    is_launcher: bool,
    problems: &mut Vec<String>,
) {
    let Some(number) = &flags.nproc_per_node else { return };
    if is_launcher {
        let program = &program.command[0];
        problems.push(format!(
            "--nproc-per-node {number}: {program} starts the processes itself; pass their number \
             to it instead"
        ));
    }

    if flags.pty {
        problems.push(format!(
            "--nproc-per-node {number}: with --pty, the program runs once, in the terminal; --gpus \
             says how many GPUs it has, and torchrun starts processes there"
        ));
    }
}

/// Replaces an interpreter that is named by its path, if the nodes build an environment in its
/// place. `is_rebuilt` is whether they build a copy of one of this machine.
fn adapt_interpreter(
    program: &mut Program,
    flags: &options::Program,
    directory: &Path,
    is_rebuilt: bool,
    notify: &dyn Fn(&str),
) {
    let Some(python) = program.python().filter(|python| python.contains('/')) else { return };
    // Virtual environments in the folder are not sent, and only a built one has further packages.
    let is_in_folder = directory.join(python).starts_with(directory);
    let is_private = is_in_folder || is_in_home(Path::new(python));
    let asks_for_packages =
        flags.python.is_some() || !flags.packages.is_empty() || !flags.requirements.is_empty();
    if flags.no_install || !(is_rebuilt || is_private || asks_for_packages) {
        return;
    }

    notify(&format!(
        "the nodes run the Python of that environment instead of {python}; if they have this \
         path, use --no-install"
    ));
    "python3".clone_into(&mut program.command[0]);
}

/// Returns whether a file is in the user's home directory on this machine.
fn is_in_home(file: &Path) -> bool {
    std::env::home_dir().is_some_and(|home| file.starts_with(home)) && file.exists()
}

/// Installs a uv project, and freezes an environment of this machine that the nodes do not share.
pub(crate) fn prepare_environment(
    mut resolved: ResolvedEnvironment,
    flags: &options::Program,
    directory: &Path,
    is_shared: bool,
    notify: &dyn Fn(&str),
) -> Result<ResolvedEnvironment, Error> {
    match &resolved.project {
        Some(project) if !flags.dry_run => project.sync()?,
        Some(project) if !project.is_installed() => notify("`uv sync` installs it"),
        _ => {}
    }

    // A dry run installs nothing, so there may be no packages to list yet.
    let is_missing =
        flags.dry_run && resolved.project.as_ref().is_some_and(|project| !project.is_installed());
    if !is_shared && is_missing {
        notify(
            "warning: the manifest names an environment that the nodes do not see; install the \
             project and repeat the dry run to list its packages",
        );
    } else if !is_shared && let Some(prefix) = &resolved.prefix {
        resolved = frozen::freeze(prefix, directory, &resolved.description, notify)?;
    }
    Ok(resolved)
}

/// Returns the job's variables: those of the shell, the commit, and the `given` ones, which take
/// precedence.
pub(crate) fn all_variables(
    given: Vec<(String, String)>,
    attachments: &Attachments,
    chosen: Option<ChosenGpus>,
    rules: Rules<'_>,
    notify: &dyn Fn(&str),
    describe: &dyn Fn(&str),
) -> Vec<(String, String)> {
    for (name, _) in
        given.iter().filter(|(name, value)| shell_variables::may_be_secret(name, value))
    {
        notify(&format!(
            "warning: everyone who may read the job sees {name}; if it is secret, export it and \
             use --secret {name}"
        ));
    }
    let is_given = |name: &str| {
        attachments.secret_variables.contains(name) || given.iter().any(|(other, _)| other == name)
    };
    let choice_variable = chosen.as_ref().map(|chosen| chosen.variable);
    let is_used = |name: &str| is_given(name) || choice_variable == Some(name);
    let mut env = rules.select(is_used, describe);
    if let Some(chosen) = chosen
        && !is_given(PREFERRED_GPUS_VARIABLE)
    {
        env.push((PREFERRED_GPUS_VARIABLE.to_owned(), chosen.list));
    }
    env.extend(
        git::commit_variables(rules.directory).into_iter().filter(|(name, _)| !is_given(name)),
    );
    env.extend(given);
    env
}
