//! What a program runs in, if no image is named: what the same command would find in this shell, or else an environment that
//! Muster builds.

use std::path::{Path, PathBuf};
use std::process::Command;

use muster_environments::{PythonMinor, Requirement};
use muster_model::annotations::{ENVIRONMENT, IMAGE, PACKAGES, VIRTUAL_ENVIRONMENT};

use super::manifest::Environment;
use super::uv;
use crate::args;
use crate::commands::submit::virtual_environment;

/// The image of which Muster builds an environment with PyTorch.
const PYTORCH: &str = "pytorch/pytorch:latest";
/// What that has, for other versions of Python.
const PYTORCH_PACKAGES: &str = "torch, torchvision, numpy";
/// The file that most projects have.
const REQUIREMENTS: &str = "requirements.txt";
/// Python of the system, which `python` finds without help.
const SYSTEM: [&str; 2] = ["/usr", "/usr/local"];

/// Prints where Python is installed, and which of the named packages it does not have.
const PROBE: &str = "import importlib.metadata as m, sys
def has(name):
    try: return bool(m.distribution(name))
    except m.PackageNotFoundError: return False
print(sys.prefix)
print(*(name for name in sys.argv[1:] if not has(name)))";

/// An environment, and where it comes from.
pub(super) struct Found {
    pub(super) environment: Environment,
    pub(super) said: String,
    /// What must be installed before.
    pub(super) project: Option<uv::Project>,
    /// Where it lies, if it is one of this machine's, apart from the system's.
    pub(super) prefix: Option<PathBuf>,
}

/// Decides by the options, or else by what is there. `python`: the interpreter that the program uses, if it may use one.
/// `is_seen`: whether nodes have this machine's files.
pub(super) fn find(
    asked: &args::Program,
    python: Option<&str>,
    directory: &Path,
    is_seen: bool,
    wrong: &mut Vec<String>,
) -> Found {
    let is_asked = asked.image.is_some()
        || asked.python.is_some()
        || !asked.packages.is_empty()
        || !asked.requirements.is_empty();
    if is_asked {
        return by_options(asked, directory, is_seen, wrong);
    }
    // A program with a path stays that program.
    if let Some(python) = python.filter(|python| python.contains('/')) {
        let prefix = prefix_of(&directory.join(python)).unwrap_or_else(|| SYSTEM[0].into());
        return host(&prefix, "the Python of the command");
    }
    let active = virtual_environment();
    if !active.is_empty() {
        let mut found = host(Path::new(&active), "the active virtual environment");
        if !may_have_torch(Path::new(&active)) {
            found.said.push_str(
                " (it has no torch: if the program needs it, install it there, or use --image pytorch/pytorch)",
            );
        }
        return found;
    }
    if let Some(project) = uv::Project::around(directory) {
        let found = host(&project.environment(), "the uv project");
        return Found { project: Some(project), ..found };
    }
    match python {
        Some(python) => by_requirements(python, directory, is_seen, wrong),
        None => Found {
            said: "the machine's own programs".to_owned(),
            ..host(Path::new(SYSTEM[0]), "")
        },
    }
}

fn by_options(
    asked: &args::Program,
    directory: &Path,
    is_seen: bool,
    wrong: &mut Vec<String>,
) -> Found {
    let mut packages: Vec<String> = Vec::new();
    let mut image = asked.image.clone();
    if let Some(python) = &asked.python {
        if PythonMinor::parse(python).is_none() {
            let more = [("image", image.is_some()), ("packages", !asked.packages.is_empty())];
            let more = [&more[..], &[("requirements", !asked.requirements.is_empty())]].concat();
            for (option, _) in more.iter().filter(|(_, given)| *given) {
                wrong.push(format!(
                    "--{option} cannot be used with --python {python}, which has packages of its own; install them there"
                ));
            }
            return by_interpreter(python, directory, wrong);
        }
        if let Some(image) = &image {
            wrong.push(format!("--python {python}: the image {image} has its own; leave one out"));
        }
        packages.push(PYTORCH_PACKAGES.to_owned());
        image = Some(format!("python:{python}"));
    }
    for file in &asked.requirements {
        // Relative to the shell that it was typed in.
        match std::path::absolute(file) {
            Ok(file) if is_seen => packages.push(format!("-r {}", file.display())),
            Ok(path) => match path.strip_prefix(directory) {
                Ok(inside) => packages.push(format!("-r {}", inside.display())),
                Err(_) => wrong.push(format!(
                    "--requirements {}: the nodes get {} only; put the file there",
                    file.display(),
                    directory.display()
                )),
            },
            Err(error) => wrong.push(format!("--requirements {}: {error}", file.display())),
        }
    }
    packages.extend(asked.packages.iter().cloned());
    let list = packages.join(", ");
    if let Err(errors) = Requirement::parse_list(&list, Some(directory)) {
        wrong.extend(errors.iter().map(ToString::to_string));
    }
    let mut found = built(image.as_deref().unwrap_or(PYTORCH), &list);
    if image.is_some() {
        // Nothing else will do than what was named.
        found.environment.annotations.push((IMAGE, "required".to_owned()));
    }
    found
}

/// `--python PATH`.
fn by_interpreter(python: &str, directory: &Path, wrong: &mut Vec<String>) -> Found {
    let path = std::path::absolute(python).unwrap_or_else(|_| directory.join(python));
    let prefix = if path.is_dir() { prefix_of(&path.join("bin/python")) } else { prefix_of(&path) };
    if prefix.is_none() {
        wrong.push(format!(
            "--python {python}: this is neither a version such as 3.12 nor the path of a virtual environment or its Python"
        ));
    }
    host(&prefix.unwrap_or_default(), "--python")
}

/// Whether torch is installed in a virtual environment, or could be outside of it.
fn may_have_torch(environment: &Path) -> bool {
    let settings = std::fs::read_to_string(environment.join("pyvenv.cfg")).unwrap_or_default();
    let is_open = settings.lines().any(|line| {
        line.starts_with("include-system-site-packages") && line.trim_end().ends_with("true")
    });
    let mut versions = std::fs::read_dir(environment.join("lib")).into_iter().flatten().flatten();
    is_open || versions.any(|version| version.path().join("site-packages/torch").exists())
}

/// The environment of an interpreter.
fn prefix_of(python: &Path) -> Option<PathBuf> {
    let prefix = python.parent()?.parent()?;
    (python.exists() && prefix.join("bin/python").exists()).then(|| prefix.to_owned())
}

/// The shell's own Python if it has all packages, or else an environment with them.
fn by_requirements(
    python: &str,
    directory: &Path,
    is_seen: bool,
    wrong: &mut Vec<String>,
) -> Found {
    let has_file = directory.join(REQUIREMENTS).is_file();
    let list = if has_file { format!("-r {REQUIREMENTS}") } else { String::new() };
    let listed = Requirement::parse_list(&list, Some(directory));
    let names = listed.iter().flatten().filter(|one| !one.has_marker()).map(Requirement::name);
    if let Some(prefix) = probe(python, directory, names.chain(["torch"]))
        && (is_seen || !SYSTEM.iter().any(|system| Path::new(system) == prefix))
    {
        return host(&prefix, &format!("{python} of this shell"));
    }
    if let Err(errors) = listed {
        wrong.extend(errors.iter().map(ToString::to_string));
        wrong.push(format!(
            "{REQUIREMENTS} cannot be installed; install it in a virtual environment and activate that, or choose with \
             --packages or --python"
        ));
    }
    built(PYTORCH, &list)
}

/// Where a Python is installed, if it has these packages.
fn probe<'a>(
    python: &str,
    directory: &Path,
    packages: impl Iterator<Item = &'a str>,
) -> Option<PathBuf> {
    let mut command = Command::new(python);
    let output = command.args(["-c", PROBE]).args(packages).current_dir(directory).output().ok()?;
    let text = String::from_utf8(output.stdout).ok().filter(|_| output.status.success())?;
    let (prefix, missing) =
        text.trim_end_matches('\n').split_once('\n').unwrap_or((text.trim(), ""));
    missing.is_empty().then(|| prefix.into())
}

/// The machine's own programs, those of a virtual environment first.
fn host(prefix: &Path, what: &str) -> Found {
    let text = prefix.display().to_string();
    let mut annotations = vec![(ENVIRONMENT, "host".to_owned())];
    if !SYSTEM.contains(&&*text) {
        annotations.push((VIRTUAL_ENVIRONMENT, text.clone()));
    }
    let environment = Environment { image: PYTORCH.to_owned(), annotations };
    let prefix = Some(prefix.to_owned()).filter(|_| !SYSTEM.contains(&&*text));
    Found { environment, said: format!("{what}, {text}"), project: None, prefix }
}

/// An image, or the environment that stands for it, with packages.
pub(super) fn built(image: &str, packages: &str) -> Found {
    let mut annotations = Vec::new();
    let mut said = format!("that of the image {image}");
    if !packages.is_empty() {
        annotations.push((PACKAGES, packages.to_owned()));
        said = format!("{said} with {packages}");
    }
    let environment = Environment { image: image.to_owned(), annotations };
    Found { environment, said, project: None, prefix: None }
}
