//! Checks the Python and JavaScript files, the manual and the licences of dependencies, with pinned
//! tools that are installed below `target/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Findings;
use crate::git::git;

const UNCHECKED: &str = include_str!("../scripts/unchecked.txt");
const CARGO_DENY: &str = "cargo-deny=0.19.0";
const NODE_PACKAGES: [&str; 2] = ["oxlint@1.101.0", "typescript@7.1.2"];
const TSC_OPTIONS: &str = "--allowJs --checkJs --noEmit --strict false --target es2022 \
    --module es2022 --moduleResolution bundler --lib es2024,dom,dom.iterable --pretty false";

/// A virtual environment with pinned packages. Paths are relative to the workspace.
struct PythonTools {
    folder: &'static str,
    requirements: &'static str,
}

const PYTHON_TOOLS: PythonTools =
    PythonTools { folder: "target/python-tools", requirements: "xtask/scripts/requirements.txt" };
/// Separate, so that a change to a page does not install the libraries of the tests.
const MANUAL_TOOLS: PythonTools =
    PythonTools { folder: "target/manual-tools", requirements: "xtask/manual/requirements.txt" };

/// Runs ruff, mypy and pytest.
pub(crate) fn python(root: &Path) -> Findings {
    check_python(root).unwrap_or_else(|error| vec![error])
}

/// Runs oxlint and the TypeScript compiler.
pub(crate) fn javascript(root: &Path) -> Findings {
    check_javascript(root).unwrap_or_else(|error| vec![error])
}

/// Tests the hook of the manual, and builds the manual, which checks its links.
pub(crate) fn manual(root: &Path) -> Findings {
    let lines = ["unittest discover --start-directory xtask/manual/tests", "mkdocs build --strict"];
    lines.iter().filter_map(|line| run_manual_tool(root, line).err()).collect()
}

/// Serves the manual until it is interrupted.
pub(crate) fn serve_manual(root: &Path) -> Findings {
    run_manual_tool(root, "mkdocs serve --livereload").err().into_iter().collect()
}

/// Runs the checks of cargo-deny that need no database of advisories.
pub(crate) fn licenses(root: &Path) -> Findings {
    check_licenses(root).err().into_iter().collect()
}

/// Runs a Python module. Its name and its arguments are separated by spaces.
fn run_manual_tool(root: &Path, line: &str) -> Result<(), String> {
    let tools = install_python_tools(root, &MANUAL_TOOLS)?;
    let mut command = super::command(tools.join("bin/python"));
    command.arg("-m").args(line.split(' ')).current_dir(root);
    run(command.env("PYTHONPYCACHEPREFIX", tools.join("bytecode")))
}

fn check_licenses(root: &Path) -> Result<(), String> {
    let tools = root.join("target/cargo-deny");
    let prefix = tools.join("environment");
    install_once(&tools, CARGO_DENY, || {
        let mut create = Command::new("micromamba");
        create.args(["create", "--yes", "--quiet", "--override-channels", "--channel=conda-forge"]);
        create.env("MAMBA_ROOT_PREFIX", tools.join("cache"));
        run(create.arg("--prefix").arg(&prefix).arg(CARGO_DENY))
    })?;

    let mut command = super::command(prefix.join("bin/cargo-deny"));
    command.args(["--workspace", "--locked", "check", "licenses", "bans", "sources"]);
    run(command.current_dir(root))
}

fn check_python(root: &Path) -> Result<Findings, String> {
    let files = checked_files(root, &["*.py"])?;
    let sources: Vec<String> = files.iter().filter(|file| is_source(file)).cloned().collect();

    let mut findings = Vec::new();
    for (line, paths) in [
        ("ruff format --no-cache --diff", files.as_slice()),
        ("ruff check --no-cache", files.as_slice()),
        ("mypy --cache-dir target/mypy", sources.as_slice()),
        ("pytest -q -p no:cacheprovider", &[]),
    ] {
        if run(python_tool(root, line)?.args(paths)).is_err() {
            findings.push(format!("{line} has failed"));
        }
    }
    Ok(findings)
}

/// Returns the command for one of the Python tools. Its name and its arguments are separated by
/// spaces.
fn python_tool(root: &Path, line: &str) -> Result<Command, String> {
    let tools = install_python_tools(root, &PYTHON_TOOLS)?;
    let mut command = super::command(tools.join("bin/python"));
    command.arg("-m").args(line.split(' ')).current_dir(root);
    // Threads gain nothing on the tests' small models, and spin on a busy machine.
    command.env("OMP_NUM_THREADS", "1");
    command.env("PYTHONPYCACHEPREFIX", tools.join("bytecode"));
    Ok(command)
}

fn check_javascript(root: &Path) -> Result<Findings, String> {
    let files = checked_files(root, &["*.js", "*.mjs"])?;
    if files.is_empty() {
        println!("every JavaScript file is listed in xtask/scripts/unchecked.txt");
        return Ok(Vec::new());
    }

    let tools = root.join("target/javascript-tools");
    install_once(&tools, &NODE_PACKAGES.join("\n"), || {
        let options = ["install", "--no-audit", "--no-fund", "--ignore-scripts", "--prefix"];
        run(Command::new("npm").args(options).arg(&tools).args(NODE_PACKAGES))
    })?;
    let programs = tools.join("node_modules/.bin");

    let mut oxlint = Command::new(programs.join("oxlint"));
    oxlint.arg("--deny-warnings").args(&files).current_dir(root);
    let mut findings: Findings = run(&mut oxlint).err().into_iter().collect();

    let mut tsc = Command::new(programs.join("tsc"));
    tsc.args(TSC_OPTIONS.split(' ')).args(&files).current_dir(root);
    let output = tsc.output().map_err(|error| format!("cannot run tsc: {error}"))?;
    let report = String::from_utf8_lossy(&output.stdout);
    if !output.status.success() && report.is_empty() {
        return Err(format!("tsc has failed: {}", String::from_utf8_lossy(&output.stderr)));
    }
    findings.extend(type_errors(&report));
    Ok(findings)
}

/// Returns the errors in a report of tsc, except those in unchecked files that were imported.
fn type_errors(report: &str) -> Findings {
    report
        .lines()
        .filter(|line| !line.starts_with(' '))
        .filter(|line| !line.split_once('(').is_some_and(|(file, _)| is_unchecked(file)))
        .map(str::to_owned)
        .collect()
}

/// Returns the matching files, including those that are not committed yet.
fn checked_files(root: &Path, patterns: &[&str]) -> Result<Vec<String>, String> {
    let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"];
    Ok(git(root, &[&list, patterns].concat())?
        .split_terminator('\0')
        .filter(|file| !is_unchecked(file) && root.join(file).exists())
        .map(str::to_owned)
        .collect())
}

fn is_unchecked(file: &str) -> bool {
    UNCHECKED.lines().any(|line| line == file)
}

/// Whether a file is product code, and not a test, a benchmark or an example.
fn is_source(file: &str) -> bool {
    !file.split('/').any(|folder| matches!(folder, "tests" | "benches" | "examples"))
}

/// Returns the virtual environment that has the requirements.
fn install_python_tools(root: &Path, tools: &PythonTools) -> Result<PathBuf, String> {
    let folder = root.join(tools.folder);
    let requirements = root.join(tools.requirements);
    let versions = fs::read_to_string(&requirements)
        .map_err(|error| format!("{}: {error}", requirements.display()))?;
    install_once(&folder, &versions, || {
        run(Command::new("python3").args(["-m", "venv"]).arg(&folder))?;

        let options = ["-m", "pip", "install", "--quiet", "--no-compile", "-r"];
        run(Command::new(folder.join("bin/python")).args(options).arg(&requirements))
    })?;
    Ok(folder)
}

/// Fills `folder` anew, unless an installation of `versions` has finished there.
pub(crate) fn install_once(
    folder: &Path,
    versions: &str,
    install: impl FnOnce() -> Result<(), String>,
) -> Result<(), String> {
    let marker = folder.join("installed.txt");
    if fs::read_to_string(&marker).is_ok_and(|installed| installed == versions) {
        return Ok(());
    }

    let describe = |error| format!("{}: {error}", folder.display());
    if folder.exists() {
        fs::remove_dir_all(folder).map_err(describe)?;
    }
    fs::create_dir_all(folder).map_err(describe)?;
    install()?;
    fs::write(marker, versions).map_err(describe)
}

pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(format!("{command:?} has failed")),
        Err(error) => Err(format!("cannot run {}: {error}", command.get_program().display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_errors_in_unchecked_imports_are_left_out() {
        let report = "coordinator/web/static/app.js(1,2): error TS1: old\n  detail\n\
                      new.js(3,4): error TS2: new\nerror TS3: general\n";
        assert_eq!(type_errors(report), ["new.js(3,4): error TS2: new", "error TS3: general"]);
    }
}
