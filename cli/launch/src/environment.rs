//! Chooses the environment for a program. Without an image, this is the one that the same command
//! would use in this shell, or else one that Muster builds.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_environments::{PythonMinor, Requirement};
use muster_kinds::{RAY_PACKAGES, packages_of_ray_image};
use muster_model::annotations::{ENVIRONMENT, IMAGE, PACKAGES, VIRTUAL_ENVIRONMENT};

use crate::local_packages::LocalPackages;
use crate::manifest::Environment;
use crate::program::Program;
use crate::{options, uv};

/// The image from which Muster builds its default environment with PyTorch.
const PYTORCH_IMAGE: &str = "pytorch/pytorch:latest";
/// The packages of that image, for environments with other versions of Python.
const PYTORCH_PACKAGES: &str = "torch, torchvision, numpy";
/// The requirements file that is used by default.
pub(crate) const REQUIREMENTS_FILE: &str = "requirements.txt";
/// The prefixes of the system's Python, which is found without activating an environment.
const SYSTEM_PREFIXES: [&str; 2] = ["/usr", "/usr/local"];

/// A script that prints where Python is installed, and which of the named packages are missing.
const PROBE_SCRIPT: &str = "import importlib.metadata as m, sys
def has(name):
    try: return bool(m.distribution(name))
    except m.PackageNotFoundError: return False
print(sys.prefix)
print(*(name for name in sys.argv[1:] if not has(name)))";

const LACKS_TORCH_SCRIPT: &str = include_str!("../../../python/scripts/lacks_torch.py");

/// An environment, and a description of it for the user.
pub(crate) struct ResolvedEnvironment {
    pub(crate) environment: Environment,
    pub(crate) description: String,
    /// The uv project that must be installed first, if any.
    pub(crate) project: Option<uv::Project>,
    /// The environment's directory, if it is on this machine and is not the system's Python.
    pub(crate) prefix: Option<PathBuf>,
    pub(crate) local_packages: LocalPackages,
}

/// The shell in which the command would otherwise run.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Shell<'a> {
    /// The interpreter that the program may use.
    pub(crate) python: Option<&'a str>,
    /// Whether it runs a Slurm job's script. Its node may have no index, so an environment is built
    /// only for packages that the program is known to need.
    pub(crate) is_batch_script: bool,
}

/// Chooses an environment from the flags, or else from the shell and the directory. `is_shared` is
/// whether the nodes share this machine's files.
pub(crate) fn find(
    flags: &options::Program,
    shell: Shell<'_>,
    directory: &Path,
    is_shared: bool,
    problems: &mut Vec<String>,
) -> ResolvedEnvironment {
    let Shell { python, is_batch_script } = shell;
    if flags.no_install {
        return as_installed(python);
    }

    let is_explicit = flags.image.is_some()
        || flags.python.is_some()
        || !flags.packages.is_empty()
        || !flags.requirements.is_empty();
    if is_explicit {
        return from_flags(flags, directory, is_shared, problems);
    }

    // An interpreter that is given by its path is always used.
    if let Some(python) = python.filter(|python| python.contains('/')) {
        return match prefix_of(&directory.join(python)) {
            Some(prefix) => host(&prefix, "the Python of the command"),
            None => as_installed(Some(python)),
        };
    }

    let active = virtual_environment();
    // Conda activates `base` in every shell, so the user may never have chosen it.
    let is_passed_over = is_conda_base(&active)
        && lacks_imported_torch(&Path::new(&active).join("bin/python"), flags, directory);
    if !active.is_empty() && !is_passed_over {
        let mut resolved = host(Path::new(&active), "the active virtual environment");
        if !flags.ray && !may_have_torch(Path::new(&active), directory) {
            resolved.description.push_str(
                " (it has no torch: if the program needs it, install it there, or use --image \
                 pytorch/pytorch)",
            );
        }
        return resolved;
    }

    let needs_packages = |python: &str| {
        is_passed_over
            || flags.ray
            || directory.join(REQUIREMENTS_FILE).is_file()
            || lacks_imported_torch(python.as_ref(), flags, directory)
    };
    let mut resolved = match (uv::Project::containing(directory), python) {
        (Some(project), _) => {
            let resolved = host(&project.environment(), "the uv project");
            ResolvedEnvironment { project: Some(project), ..resolved }
        }
        (None, Some(python)) if !is_batch_script || needs_packages(python) => {
            from_requirements(flags, python, directory, is_shared, problems)
        }
        (None, _) => as_installed(None),
    };
    if is_passed_over {
        resolved.description.push_str(" (the program imports torch, which conda's base lacks)");
    }
    resolved
}

fn is_conda_base(environment: &str) -> bool {
    let has_value = |name, wanted: &str| std::env::var(name).is_ok_and(|value| value == wanted);
    has_value("CONDA_PREFIX", environment) && has_value("CONDA_DEFAULT_ENV", "base")
}

/// Whether the program is known to import a torch that an interpreter does not have.
fn lacks_imported_torch(python: &Path, flags: &options::Program, directory: &Path) -> bool {
    let command = Program::new(&flags.command, flags.module.as_deref()).command;
    if command.is_empty() {
        return false;
    }

    let ask = |python: &Path| {
        let mut python = Command::new(python);
        python.args(["-c", LACKS_TORCH_SCRIPT]).args(&command).current_dir(directory).output()
    };
    // The `base` of micromamba has no Python, and many systems have only `python3`.
    let answer = ask(python).or_else(|_| ask("python3".as_ref()));
    answer.is_ok_and(|output| output.stdout.ends_with(b"True\n"))
}

impl ResolvedEnvironment {
    /// Whether it consists of programs that are already installed.
    pub(crate) fn is_host(&self) -> bool {
        self.environment
            .annotations
            .iter()
            .any(|(key, value)| *key == ENVIRONMENT && value == "host")
    }
}

/// Returns the environment of the nodes as it is. `python` is the interpreter that the program may
/// use.
fn as_installed(python: Option<&str>) -> ResolvedEnvironment {
    let mut description = "the machine's own programs".to_owned();
    if let Some(python) = python.filter(|python| python.contains('/')) {
        description = format!("{description}, with {python}");
    }
    // The coordinator adds it to a job that names no other.
    let active = virtual_environment();
    if !active.is_empty() {
        description.push_str(&format!("; the active {active} comes first on nodes that have it"));
    }
    ResolvedEnvironment { description, ..host(Path::new(SYSTEM_PREFIXES[0]), "") }
}

fn from_flags(
    flags: &options::Program,
    directory: &Path,
    is_shared: bool,
    problems: &mut Vec<String>,
) -> ResolvedEnvironment {
    let mut packages: Vec<String> = Vec::new();
    if flags.ray && flags.image.is_none() {
        packages.push(RAY_PACKAGES.to_owned());
    }
    let mut image = flags.image.clone();
    if let Some(python) = &flags.python {
        if PythonMinor::parse(python).is_none() {
            let conflicting =
                [("image", image.is_some()), ("packages", !flags.packages.is_empty())];
            let conflicting =
                [&conflicting[..], &[("requirements", !flags.requirements.is_empty())]].concat();
            for (option, _) in conflicting.iter().filter(|(_, given)| *given) {
                problems.push(format!(
                    "--{option} cannot be used with --python {python}, which has packages of its \
                     own; install them there"
                ));
            }
            return from_interpreter(python, directory, problems);
        }

        if let Some(image) = &image {
            problems
                .push(format!("--python {python}: the image {image} has its own; leave one out"));
        }

        packages.push(PYTORCH_PACKAGES.to_owned());
        image = Some(format!("python:{python}"));
    }

    for file in &flags.requirements {
        // The path is relative to the shell's working directory.
        match std::path::absolute(file) {
            Ok(file) if is_shared => packages.push(format!("-r {}", file.display())),
            Ok(path) => match path.strip_prefix(directory) {
                Ok(inside) => packages.push(format!("-r {}", inside.display())),
                Err(_) => problems.push(format!(
                    "--requirements {}: the nodes get {} only; put the file there",
                    file.display(),
                    directory.display()
                )),
            },
            Err(error) => problems.push(format!("--requirements {}: {error}", file.display())),
        }
    }

    packages.extend(flags.packages.iter().cloned());
    let list = packages.join(", ");
    if let Err(errors) = Requirement::parse_list(&list, Some(directory)) {
        problems.extend(errors.iter().map(ToString::to_string));
    }

    let mut resolved = from_image(image.as_deref().unwrap_or(PYTORCH_IMAGE), &list);
    if image.is_some_and(|image| !(flags.ray && packages_of_ray_image(&image).is_some())) {
        // The user named this image, so no other environment may replace it.
        resolved.environment.annotations.push((IMAGE, "required".to_owned()));
    }

    resolved
}

/// Resolves `--python PATH`.
fn from_interpreter(
    python: &str,
    directory: &Path,
    problems: &mut Vec<String>,
) -> ResolvedEnvironment {
    let path = std::path::absolute(python).unwrap_or_else(|_| directory.join(python));
    let prefix = if path.is_dir() { prefix_of(&path.join("bin/python")) } else { prefix_of(&path) };
    if prefix.is_none() {
        problems.push(format!(
            "--python {python}: this is neither a version such as 3.12 nor the path of a virtual \
             environment or its Python"
        ));
    }
    host(&prefix.unwrap_or_default(), "--python")
}

/// Whether torch is installed in a virtual environment, or may be visible through the system's site
/// packages or a `.pth` file.
fn may_have_torch(environment: &Path, directory: &Path) -> bool {
    // An environment that cannot be read is not known to lack it.
    let Ok(installed) = site_packages(environment) else { return true };
    let Ok(settings) = muster_disk::read_text_optional(&environment.join("pyvenv.cfg")) else {
        return true;
    };

    let uses_system_packages = settings.unwrap_or_default().lines().any(|line| {
        line.starts_with("include-system-site-packages") && line.trim_end().ends_with("true")
    });

    if uses_system_packages || installed.iter().any(|path| path.ends_with("torch")) {
        return true;
    }

    // A `.pth` file may run any code, so only the interpreter knows what it adds.
    let python = environment.join("bin/python");
    installed.iter().any(|path| path.extension().is_some_and(|extension| extension == "pth"))
        && probe(&python.to_string_lossy(), directory, ["torch"].into_iter()).is_some()
}

/// Returns the prefix of the environment that an interpreter belongs to.
fn prefix_of(python: &Path) -> Option<PathBuf> {
    let prefix = python.parent()?.parent()?;
    (python.exists() && prefix.join("bin/python").exists()).then(|| prefix.to_owned())
}

/// Uses the shell's Python if it has all required packages, or else an environment that is built
/// with them.
fn from_requirements(
    flags: &options::Program,
    python: &str,
    directory: &Path,
    is_shared: bool,
    problems: &mut Vec<String>,
) -> ResolvedEnvironment {
    let has_file = directory.join(REQUIREMENTS_FILE).is_file();
    let list = if has_file { format!("-r {REQUIREMENTS_FILE}") } else { String::new() };
    let requirements = Requirement::parse_list(&list, Some(directory));
    let names = requirements
        .iter()
        .flatten()
        .filter(|requirement| !requirement.has_marker())
        .map(Requirement::name);
    let framework = if flags.ray { "ray" } else { "torch" };
    if let Some(prefix) = probe(python, directory, names.chain([framework]))
        && (is_shared || !SYSTEM_PREFIXES.iter().any(|system| Path::new(system) == prefix))
    {
        return host(&prefix, &format!("{python} of this shell"));
    }
    if let Err(errors) = requirements {
        problems.extend(errors.iter().map(ToString::to_string));
        problems.push(format!(
            "{REQUIREMENTS_FILE} cannot be installed; install it in a virtual environment and \
             activate that, or choose with --packages or --python"
        ));
    }
    match (flags.ray, has_file) {
        (false, _) => from_image(PYTORCH_IMAGE, &list),
        (true, false) => from_image(PYTORCH_IMAGE, RAY_PACKAGES),
        (true, true) => from_image(PYTORCH_IMAGE, &format!("{RAY_PACKAGES}, {list}")),
    }
}

/// Returns the prefix of a Python installation, if it has all of these packages.
fn probe<'a>(
    python: &str,
    directory: &Path,
    packages: impl Iterator<Item = &'a str>,
) -> Option<PathBuf> {
    let mut command = Command::new(python);
    let output =
        command.args(["-c", PROBE_SCRIPT]).args(packages).current_dir(directory).output().ok()?;
    if !output.status.success() {
        return None;
    }
    let text = String::from_utf8(output.stdout).ok()?;
    let (prefix, missing) =
        text.trim_end_matches('\n').split_once('\n').unwrap_or((text.trim(), ""));
    missing.is_empty().then(|| prefix.into())
}

/// Returns an environment that uses the machine's own programs, with those under `prefix` first.
fn host(prefix: &Path, label: &str) -> ResolvedEnvironment {
    let text = prefix.display().to_string();
    let mut annotations = vec![(ENVIRONMENT, "host".to_owned())];
    if !SYSTEM_PREFIXES.contains(&&*text) {
        annotations.push((VIRTUAL_ENVIRONMENT, text.clone()));
    }
    let environment = Environment { image: PYTORCH_IMAGE.to_owned(), annotations };
    let prefix = if !SYSTEM_PREFIXES.contains(&&*text) { Some(prefix.to_owned()) } else { None };
    ResolvedEnvironment {
        environment,
        description: format!("{label}, {text}"),
        project: None,
        prefix,
        local_packages: LocalPackages::default(),
    }
}

/// Returns the environment of an image, with additional packages.
pub(crate) fn from_image(image: &str, packages: &str) -> ResolvedEnvironment {
    let mut annotations = Vec::new();
    let mut description = format!("based on image {image}");
    if !packages.is_empty() {
        annotations.push((PACKAGES, packages.to_owned()));
        description = format!("{description} with {packages}");
    }
    let environment = Environment { image: image.to_owned(), annotations };
    ResolvedEnvironment {
        environment,
        description,
        project: None,
        prefix: None,
        local_packages: LocalPackages::default(),
    }
}

/// Returns the virtual or conda environment that is active in the caller's shell.
pub fn virtual_environment() -> String {
    let named = |name| std::env::var(name).ok().filter(|path| !path.is_empty());
    named("VIRTUAL_ENV").or_else(|| named("CONDA_PREFIX")).unwrap_or_default()
}

/// Lists what is installed in an environment.
fn site_packages(environment: &Path) -> io::Result<Vec<PathBuf>> {
    let mut installed = Vec::new();
    for version in muster_disk::entries(&environment.join("lib"))? {
        if version.path().is_dir() {
            let packages = muster_disk::entries(&version.path().join("site-packages"))?;
            installed.extend(packages.iter().map(std::fs::DirEntry::path));
        }
    }
    Ok(installed)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_ray_job_does_not_require_the_image_of_a_ray_release() {
        let is_required = |ray: bool, image: &str| {
            let flags = options::Program {
                ray,
                image: Some(image.to_owned()),
                ..options::Program::default()
            };
            let resolved = from_flags(&flags, Path::new("/"), true, &mut Vec::new());
            resolved.environment.annotations.iter().any(|(key, _)| *key == IMAGE)
        };

        assert!(!is_required(true, "rayproject/ray:2.52.0"));
        assert!(!is_required(true, "rayproject/ray"));
        assert!(is_required(true, "rayproject/ray:nightly"));
        assert!(is_required(true, "team/ray:2.52.0"));
        assert!(is_required(false, "rayproject/ray:2.52.0"));
    }

    #[test]
    fn torch_is_found_through_a_pth_file() {
        let folder = tempfile::tempdir().unwrap();
        let environment = folder.path().join("environment");
        let mut create = Command::new("python3");
        create.args(["-m", "venv", "--without-pip"]).arg(&environment);
        assert!(create.status().unwrap().success());

        let shared = folder.path().join("shared");
        let version = fs::read_dir(environment.join("lib")).unwrap().next().unwrap().unwrap();
        let line = format!("import site; site.addsitedir('{}')", shared.display());
        fs::write(version.path().join("site-packages/shared.pth"), line).unwrap();
        assert!(!may_have_torch(&environment, folder.path()));

        let package = shared.join("torch-2.0.dist-info");
        fs::create_dir_all(&package).unwrap();
        fs::write(package.join("METADATA"), "Name: torch").unwrap();
        assert!(may_have_torch(&environment, folder.path()));
    }
}
