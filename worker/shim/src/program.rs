//! Resolves the executable, arguments, environment and working directory of a container.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use muster_agent_core::launch::{self, Inputs, StartDirectory, value_of};
use muster_model::annotations::EnvironmentChoice;
use muster_model::{ContainerSpec, GenerationContext, JobOrigin};

use crate::driver::LIBRARY_PATH;
use crate::failure::{Failure, OrFailure};
use crate::files;
use crate::image::{self, User};
use crate::imports;
use crate::machine::programs::{is_executable, is_on_noexec_mount};
use crate::mounts::{Namespaces, View};
use crate::mpi;
use crate::record::{ContainerPlan, ImagePlan, Launch, TRAINING_DIR};
use crate::training;

/// The maximum number of paths that an error message lists.
const MAX_LISTED_PATHS: usize = 3;

/// The size limit of one argument or variable, including its NUL terminator (`MAX_ARG_STRLEN` in
/// Linux's `binfmts.h`).
const MAX_ARG_BYTES: usize = 128 << 10;

/// A container of a replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct Container<'a> {
    /// Its index among the init containers followed by the containers.
    pub(super) index: usize,
    pub(super) spec: &'a ContainerSpec,
    pub(super) plan: &'a ContainerPlan,
}

/// A resolved program, ready to execute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Program {
    pub(super) file: PathBuf,
    pub(super) argv: Vec<String>,
    pub(super) environment: Vec<(String, String)>,
    pub(super) directory: String,
    /// The user to run as, if not the shim's.
    pub(super) user: Option<User>,
    /// A remark for the job's events.
    pub(super) notice: Option<String>,
    /// Set if `directory` replaces a submit directory that the node lacks.
    pub(super) directory_warning: Option<String>,
}

/// Resolves the program of a container. `work_dir` is the fallback working directory.
pub(super) fn resolve(
    launch: &Launch,
    container: Container<'_>,
    namespaces: &Namespaces,
    work_dir: &Path,
    process: ProcessContext<'_>,
) -> Result<Program, Failure> {
    let root = files::root(launch, work_dir, namespaces.has_job_files());
    let mut environment = launch::compose(&inputs(launch, container, process, &root))?;
    let argv = match &container.plan.image {
        None => launch::argv(container.spec, &environment)?,
        Some(image) => {
            let (command, args) = launch::command_and_args(container.spec, &environment)?;
            image::command_line(image, command, args).ok_or_else(|| {
                let name = &container.spec.name;
                let image = &container.spec.image;
                Failure::permanent(format!(
                    "container {name} has no command, and its image {image} names none: set command"
                ))
            })?
        }
    };
    // After the arguments are expanded, so that none of them can hold the token.
    crate::ray::add_token(launch, process.opened, &mut environment);
    locate(launch, container, namespaces, work_dir, process, argv, environment)
}

/// Finds the program of a command that a user runs in a container.
pub(super) fn resolve_command(
    launch: &Launch,
    container: Container<'_>,
    namespaces: &Namespaces,
    work_dir: &Path,
    process: ProcessContext<'_>,
    command: Command<'_>,
) -> Result<Program, Failure> {
    let root = files::root(launch, work_dir, namespaces.has_job_files());
    let mut environment = launch::compose(&inputs(launch, container, process, &root))?;
    environment.retain(|(name, _)| !command.overrides.contains_key(name));
    environment.extend(command.overrides);
    crate::ray::add_token(launch, process.opened, &mut environment);
    for (name, value) in command.defaults {
        if value_of(&environment, name).is_none() {
            environment.push((name.into(), value));
        }
    }
    locate(launch, container, namespaces, work_dir, process, command.argv.to_vec(), environment)
}

/// Finds the file of another program with the variables and in the directory of `context`.
pub(super) fn find_in(
    launch: &Launch,
    container: Container<'_>,
    namespaces: &Namespaces,
    context: &Program,
    name: &str,
) -> Result<PathBuf, Failure> {
    let find =
        || find_executable(launch, container, name, &context.environment, &context.directory);
    namespaces.within(container.index, find).or_transient("cannot enter the mount namespace")?
}

/// A command that a user runs.
pub(super) struct Command<'a> {
    /// The program and its arguments; not empty.
    pub(super) argv: &'a [String],
    /// Variables that are set unless the container sets them.
    pub(super) defaults: Vec<(&'static str, String)>,
    /// Variables that replace the container's.
    pub(super) overrides: BTreeMap<String, String>,
}

fn locate(
    launch: &Launch,
    container: Container<'_>,
    namespaces: &Namespaces,
    work_dir: &Path,
    process: ProcessContext<'_>,
    mut argv: Vec<String>,
    mut environment: Vec<(String, String)>,
) -> Result<Program, Failure> {
    if let Some(image) = &container.plan.image {
        for (name, value) in &image.variables {
            // The driver's directories follow those of the manifest or the image.
            let value = match value_of(&environment, name) {
                Some(path) if name == LIBRARY_PATH && !path.is_empty() => format!("{path}:{value}"),
                _ => value.clone(),
            };
            environment.retain(|(existing, _)| existing != name);
            environment.push((name.clone(), value));
        }
    }

    training::announce(&mut environment, container.plan, &work_dir.with_file_name(TRAINING_DIR));
    crate::hosts::set_hostname(&mut environment, launch, namespaces.has_hosts);
    check_lengths(launch, &container.spec.name, &argv, &environment)?;
    let resolve_in_namespace = || -> Result<Program, Failure> {
        let (user, directory, directory_warning) = match &container.plan.image {
            Some(image) => {
                let security = &container.spec.security;
                let mut user = image::user(&image.user, security)
                    .map_err(|error| Failure::permanent(error.to_string()))?;
                let is_root = rustix::process::geteuid().is_root();
                if is_root && security.non_root && user.uid == 0 {
                    return Err(Failure::permanent(format!(
                        "container {} would run as root, which its runAsNonRoot forbids: set \
                         runAsUser",
                        container.spec.name
                    )));
                }

                if !is_root {
                    // The program keeps the shim's user, which has no home directory in the image.
                    user.home = work_dir.to_string_lossy().into_owned();
                    for name in ["USER", "LOGNAME"] {
                        if let Some(value) = value_of(&launch.node.portable, name) {
                            environment.push((name.to_owned(), value.to_owned()));
                        }
                    }
                }

                image::set_default_variables(&mut environment, &user);
                let user = is_root.then_some(user);
                (user, directory_in(image, container.spec, &argv)?, None)
            }
            None => {
                let (directory, warning) = directory(launch, container.spec, work_dir)?;
                (None, directory, warning)
            }
        };

        if training::is_observed(&launch.spec.role.pod) {
            if let Some(replica) = work_dir.parent() {
                crate::kernels::link(replica, container, &environment, user.as_ref());
            }
            training::precede_sitecustomize(&mut environment, Path::new(&directory));
        }
        if mpi::is_launcher(&launch.spec) {
            let root = files::root(launch, work_dir, namespaces.has_job_files());
            let inputs = inputs(launch, container, process, &root);
            mpi::launcher::add_variables(&mut environment, &inputs, work_dir)?;
            mpi::launcher::add_wrappers(&mut environment, &root);
        }

        let notice = replace_missing_python(launch, container, &mut argv[0]);
        let file = find_executable(launch, container, &argv[0], &environment, &directory)?;
        let mut program =
            Program { file, argv, environment, directory, user, notice, directory_warning };
        if let Some(project) = &namespaces.project
            && namespaces.project_view != View::Overlay
            && container.plan.image.is_none()
        {
            let notice = imports::redirect(&mut program, project);
            program.notice = program.notice.or(notice);
        }
        Ok(program)
    };

    namespaces
        .within(container.index, resolve_in_namespace)
        .or_transient("cannot enter the mount namespace")?
}

/// Replaces the interpreter of `muster run --image IMAGE -- /PATH/python` with that of the image if
/// the path does not exist, which only the node can tell. Returns a notice if it does so.
fn replace_missing_python(
    launch: &Launch,
    container: Container<'_>,
    program: &mut String,
) -> Option<String> {
    let options = launch.spec.role.pod.options();
    let runs_in_image = options.origin() == JobOrigin::CommandLine
        && options.environment() != Some(EnvironmentChoice::Host);
    let is_named = program.starts_with('/') && container.spec.command.first() == Some(program);
    if !runs_in_image || !is_named || !is_python(program) || Path::new(program).exists() {
        return None;
    }

    let named = std::mem::replace(program, "python3".to_owned());
    let image = &container.spec.image;
    Some(format!("{named} does not exist on its node, so the python3 of {image} runs instead"))
}

/// Whether a path names `python`, `python3`, `python3.11` or the like.
pub fn is_python(path: &str) -> bool {
    let version = path.rsplit('/').next().and_then(|name| name.strip_prefix("python"));
    // A build without the global lock has a name such as `python3.13t`.
    let version = version.map(|version| version.strip_suffix('t').unwrap_or(version));
    version.is_some_and(|version| version.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'))
}

/// Returns the working directory in an image. Like container engines, it creates a missing
/// directory.
fn directory_in(
    image: &ImagePlan,
    container: &ContainerSpec,
    argv: &[String],
) -> Result<String, Failure> {
    let named = container.working_dir.as_ref().filter(|directory| !directory.is_empty());
    let directory = match named {
        Some(named) => Path::new("/").join(named),
        None => image::directory(image, argv),
    };
    fs::create_dir_all(&directory).map_err(|error| {
        let name = &container.name;
        let directory = directory.display();
        Failure::permanent(format!("container {name} cannot start in {directory}: {error}"))
    })?;
    Ok(directory.to_string_lossy().into_owned())
}

/// Rejects an oversized argument or variable, for which the kernel would only report "argument list
/// too long".
fn check_lengths(
    launch: &Launch,
    container: &str,
    argv: &[String],
    environment: &[(String, String)],
) -> Result<(), Failure> {
    let arguments = argv.iter().enumerate();
    let arguments = arguments.map(|(index, word)| (word.len(), format!("argument {index}")));
    let variables = environment
        .iter()
        .map(|(name, value)| (name.len() + 1 + value.len(), format!("the variable {name}")));
    match arguments.chain(variables).find(|(length, _)| *length >= MAX_ARG_BYTES) {
        None => Ok(()),
        Some((length, subject)) => Err(Failure::permanent(format!(
            "{subject}{} has {length} bytes; Linux accepts at most {}: put the text into a file, \
             for instance with a ConfigMap as a volume",
            launch.spec.role.pod.options().origin().container_phrase("of", container),
            MAX_ARG_BYTES - 1
        ))),
    }
}

/// Expands the variables in the mount paths of all containers.
pub(super) fn expand_mounts(launch: &mut Launch) -> Result<(), Failure> {
    let pod = &launch.spec.role.pod;
    let process = ProcessContext { opened: None, local_rank: 0 };
    let mut expanded = Vec::new();
    for (index, spec) in pod.init_containers.iter().chain(&pod.containers).enumerate() {
        if spec.mounts.iter().any(|mount| mount.expands) {
            let container = Container { index, spec, plan: &launch.containers[index] };
            let environment = launch::compose(&inputs(launch, container, process, ""))?;
            expanded.push((index, launch::mounts(spec, &environment)?));
        }
    }
    let pod = &mut launch.spec.role.pod;
    for (index, mounts) in expanded {
        let mut all = pod.init_containers.iter_mut().chain(&mut pod.containers);
        if let Some(container) = all.nth(index) {
            container.mounts = mounts;
        }
    }
    Ok(())
}

/// Returns the inputs for a container's environment and files. `files_root` is the prefix of the
/// files' paths.
pub(super) fn inputs<'a>(
    launch: &'a Launch,
    container: Container<'a>,
    process: ProcessContext<'a>,
    files_root: &'a str,
) -> Inputs<'a> {
    Inputs {
        spec: &launch.spec,
        container: container.spec,
        node: &launch.node,
        toolbox: &container.plan.toolbox,
        opened: process.opened,
        local_rank: process.local_rank,
        gpus: &container.plan.gpus,
        marker: &launch.marker,
        files_root,
        reports: launch.reports.as_ref(),
    }
}

/// The values that differ between the processes of a container.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProcessContext<'a> {
    /// Addresses and ports of the generation; `None` before it is open.
    pub(super) opened: Option<&'a GenerationContext>,
    /// Its rank among the replica's processes.
    pub(super) local_rank: u32,
}

fn directory(
    launch: &Launch,
    container: &ContainerSpec,
    work_dir: &Path,
) -> Result<(String, Option<String>), Failure> {
    let work_dir = || work_dir.to_string_lossy().into_owned();
    let node = &launch.node.name;
    match launch::start_directory(container, launch.spec.submit_dir.as_deref()) {
        StartDirectory::Named(path) if Path::new(&path).is_dir() => Ok((path, None)),
        StartDirectory::Named(path) => Err(Failure::permanent(format!(
            "the workingDir {path} of container {} {} on node {node}; create it there, mount it as \
             a volume, or name another",
            container.name,
            if Path::new(&path).exists() { "is not a directory" } else { "does not exist" },
        ))),
        StartDirectory::Submitted(path) if Path::new(&path).is_dir() => Ok((path, None)),
        StartDirectory::Submitted(path) => {
            let problem = match &launch.isolation {
                Some(isolation) => {
                    format!(
                        "does not have, or {} may not enter,",
                        isolation.confinement.account.name
                    )
                }
                None => "does not have".to_owned(),
            };

            let notice = format!(
                "node {node} {problem} {path}, from where the job was submitted; container {} \
                 starts in an empty directory instead: set workingDir, or share the directory \
                 between the nodes",
                container.name
            );

            Ok((work_dir(), Some(notice)))
        }
        StartDirectory::Own => Ok((work_dir(), None)),
    }
}

fn find_executable(
    launch: &Launch,
    container: Container<'_>,
    program: &str,
    environment: &[(String, String)],
    directory: &str,
) -> Result<PathBuf, Failure> {
    let path = value_of(environment, "PATH").unwrap_or_default();
    let candidates = launch::candidates(program, path, directory);
    let mut unusable = None;
    for candidate in &candidates {
        let file = Path::new(candidate);
        let Ok(found) = fs::metadata(file) else {
            continue;
        };
        if is_executable(file) {
            return check_interpreter(file, launch).map(|()| file.to_owned());
        }
        let reason = if found.is_dir() {
            "is a directory"
        } else if is_on_noexec_mount(file) {
            "is on a file system that is mounted with noexec; mount it without, or start a script \
             through its interpreter"
        } else {
            "is not executable; make it so with chmod +x"
        };
        unusable = unusable.or(Some(format!("{candidate} {reason}")));
    }

    let name = &container.spec.name;
    let node = &launch.node.name;
    let options = launch.spec.role.pod.options();
    let [in_container, of_container] =
        ["in", "of"].map(|word| options.origin().container_phrase(word, name));
    if let Some(unusable) = unusable {
        return Err(Failure::permanent(format!(
            "cannot run `{program}`{in_container}: {unusable}"
        )));
    }

    if program.contains(char::is_whitespace) {
        let words: Vec<&str> = program.split_whitespace().collect();
        return Err(Failure::permanent(format!(
            "command not found: `{program}`{of_container} is a single element of the list; write \
             one for each word: {words:?}"
        )));
    }

    let mut checked: Vec<&str> = candidates.iter().map(String::as_str).collect();
    // `PATH` often lists a directory twice.
    checked.dedup();
    if checked.len() > MAX_LISTED_PATHS {
        checked.truncate(MAX_LISTED_PATHS);
        checked.push("...");
    }

    let problem = if container.plan.image.is_some() {
        format!("is not in image {}", container.spec.image)
    } else if program.contains('/') {
        format!("does not exist on node {node}")
    } else if options.origin() == JobOrigin::CommandLine
        && options.environment() == Some(EnvironmentChoice::Host)
    {
        // The image in the generated manifest is a placeholder.
        format!("is not in PATH on node {node} (the machine's programs)")
    } else {
        format!(
            "is not in PATH on node {node} (image {}: {})",
            container.spec.image, container.plan.described
        )
    };

    Err(Failure::permanent(format!(
        "command not found: `{program}`{of_container} {problem}; checked: {}",
        checked.join(", ")
    )))
}

/// The kernel reports a missing interpreter like a missing script, so it is checked before.
fn check_interpreter(file: &Path, launch: &Launch) -> Result<(), Failure> {
    let mut head = [0; 256];
    let length = fs::File::open(file).and_then(|mut script| script.read(&mut head)).unwrap_or(0);
    let line = head[..length].split(|byte| *byte == b'\n').next();
    let interpreter = line
        .and_then(|line| line.strip_prefix(b"#!"))
        .and_then(|rest| std::str::from_utf8(rest).ok())
        .and_then(|rest| rest.trim_start_matches([' ', '\t']).split([' ', '\t']).next());
    match interpreter {
        Some(interpreter) if interpreter.ends_with('\r') => Err(Failure::permanent(format!(
            "cannot run {0}: it has Windows line endings, and so its first line asks for \
             {interpreter:?}; convert it with `sed -i 's/\\r$//' {0}`",
            file.display(),
        ))),
        Some(interpreter) if !Path::new(interpreter).exists() => Err(Failure::permanent(format!(
            "cannot run {}: its first line asks for {interpreter}, which does not exist on node {}",
            file.display(),
            launch.node.name
        ))),
        _ => Ok(()),
    }
}
