//! Checks the Python and JavaScript files, with pinned tools that are installed below `target/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::Findings;

const UNCHECKED: &str = include_str!("../scripts/unchecked.txt");
const REQUIREMENTS: &str = include_str!("../scripts/requirements.txt");
const NODE_PACKAGES: [&str; 2] = ["oxlint@1.99.0", "typescript@5.9.3"];
const TSC_OPTIONS: &str = "--allowJs --checkJs --noEmit --target es2022 --module es2022 \
    --moduleResolution bundler --lib es2023,dom,dom.iterable --pretty false";

/// Runs ruff, mypy and pytest.
pub(crate) fn python(root: &Path) -> Findings {
    check_python(root).unwrap_or_else(|error| vec![error])
}

/// Runs oxlint and the TypeScript compiler.
pub(crate) fn javascript(root: &Path) -> Findings {
    check_javascript(root).unwrap_or_else(|error| vec![error])
}

fn check_python(root: &Path) -> Result<Findings, String> {
    let files = checked_files(root, &["*.py"])?;
    let sources: Vec<String> = files.iter().filter(|file| is_source(file)).cloned().collect();
    let tools = install_python_tools(root)?;

    let mut findings = Vec::new();
    for (line, paths) in [
        ("ruff format --no-cache --diff", files.as_slice()),
        ("ruff check --no-cache", files.as_slice()),
        ("mypy --cache-dir target/mypy", sources.as_slice()),
        ("pytest -q -p no:cacheprovider", &[]),
    ] {
        let mut command = Command::new(tools.join("bin/python"));
        command.arg("-m").args(line.split(' ')).args(paths).current_dir(root);
        // Threads gain nothing on the tests' small models, and spin on a busy machine.
        command.env("OMP_NUM_THREADS", "1");
        command.env("PYTHONPYCACHEPREFIX", tools.join("bytecode"));
        if run(&mut command).is_err() {
            findings.push(format!("{line} has failed"));
        }
    }
    Ok(findings)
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
    let output = Command::new("git")
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard", "--"])
        .args(patterns)
        .current_dir(root)
        .output()
        .map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        return Err(format!("git ls-files: {}", String::from_utf8_lossy(&output.stderr)));
    }

    Ok(String::from_utf8_lossy(&output.stdout)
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
fn install_python_tools(root: &Path) -> Result<PathBuf, String> {
    let tools = root.join("target/python-tools");
    install_once(&tools, REQUIREMENTS, || {
        let python = tools.join("bin/python");
        run(Command::new("python3").args(["-m", "venv"]).arg(&tools))?;

        let options = ["-m", "pip", "install", "--quiet", "--no-compile", "-r"];
        let requirements = root.join("xtask/scripts/requirements.txt");
        run(Command::new(&python).args(options).arg(requirements))
    })?;
    Ok(tools)
}

/// Fills `folder` anew, unless an installation of `versions` has finished there.
fn install_once(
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

fn run(command: &mut Command) -> Result<(), String> {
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
