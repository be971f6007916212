//! The last release: its binary for the tests of upgrades, and its own tests, which check that the
//! current program keeps what that release did.

mod differences;

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use self::differences::Differences;
use crate::Findings;
use crate::scripts::{self, install_once, run};
use crate::suite::{self, Results, Run, Selection, Tier};

/// The latest release, whose data, commands and members must keep working.
pub(crate) const RELEASED_COMMIT: &str = "0dc29627";
/// The Python that the release was written for. The scripts of its cluster tests assume that
/// loaders fork their workers, and some of their packages have no build for a current Python. The
/// release's standbys fail in a Python that was built for an old glibc, such as conda's.
const RELEASED_PYTHON: &str = "/usr/bin/python3.11";
const PROGRAM_TREE: &str = "target/released/program";
/// Outside the checkout, so that a new checkout does not compile the dependencies again.
const BUILD_TESTS: &str = "build --package=muster-tests --test=cluster --target-dir=../target";
/// Names the repository whose program and packages the [`ORIGIN_CHECKS`] expect.
const SOURCES_VARIABLE: &str = "MUSTER_TEST_SOURCES";
/// Files of the current tests that assert what the release's tests have loaded.
const ORIGIN_CHECKS: [&str; 2] = ["tests/cluster/under_test.rs", "python/tests/conftest.py"];

/// Returns the unoptimized binary of the release, building it if needed.
pub(crate) fn binary(root: &Path) -> Result<PathBuf, String> {
    let tree = root.join(PROGRAM_TREE);
    build(root, &tree, RELEASED_COMMIT, "dev")?;
    Ok(tree.join("target/debug/muster"))
}

/// Returns the unoptimized operator of the release, building it if needed.
pub(crate) fn operator(root: &Path) -> Result<PathBuf, String> {
    let operator = binary(root)?.with_file_name("muster-operator");
    if !operator.exists() {
        build_package(&root.join(PROGRAM_TREE), "muster-operator", "dev")?;
    }
    Ok(operator)
}

/// Returns the optimized binary of a commit, building it if needed.
pub(crate) fn optimized_binary(root: &Path, commit: &str) -> Result<PathBuf, String> {
    let tree = root.join("target/released/optimized");
    build(root, &tree, commit, "release")?;
    Ok(tree.join("target/release/muster"))
}

fn build(root: &Path, tree: &Path, commit: &str, profile: &str) -> Result<(), String> {
    install_once(tree, commit, || {
        println!("xtask: building {commit}");
        check_out(root, tree, commit)?;
        build_package(tree, "muster", profile)
    })
}

fn build_package(tree: &Path, package: &str, profile: &str) -> Result<(), String> {
    let mut build = crate::command("cargo");
    build.args(["build", "--package", package, "--target-dir=target", "--profile", profile]);
    run(build.current_dir(tree))
}

/// Runs the release's cluster tests up to a tier and, without filters, its Python tests.
pub(crate) fn run_tests(
    root: &Path,
    tier: Tier,
    filters: &[String],
    results: &mut Results,
) -> Result<Findings, String> {
    let tree = prepare_tests(root)?;

    let mut findings = Vec::new();
    if filters.is_empty() {
        let mut pytest = scripts::python_tool(root, scripts::PYTEST)?;
        if run(pytest.current_dir(&tree).env(SOURCES_VARIABLE, root)).is_err() {
            findings.push(format!("the Python tests of {RELEASED_COMMIT} have failed"));
        }
    }

    let cache = std::env::var_os("MUSTER_TEST_CACHE");
    let variables: Vec<(&str, OsString)> = vec![
        ("MUSTER_TEST_BINARY", suite::program_under_test(root, "build --bins")?.into()),
        ("MUSTER_TEST_CACHE", cache.unwrap_or_else(|| root.join("target/test-envs").into())),
        (SOURCES_VARIABLE, root.into()),
        ("PATH", path_with_released_python(root)?),
    ];
    let selection = Selection::UpTo(tier);
    let run = Run { build: BUILD_TESTS, selection, filters, variables, budget: None };
    findings.extend(suite::run(&tree, run, results)?);

    if !findings.is_empty() {
        findings.push(format!(
            "the program differs from the release {RELEASED_COMMIT}; restore the behaviour, or \
             give the reason in {}",
            differences::FILE
        ));
    }
    Ok(findings)
}

/// Returns a `PATH` in which `python3` and `python` are [`RELEASED_PYTHON`].
pub(crate) fn path_with_released_python(root: &Path) -> Result<OsString, String> {
    if !Path::new(RELEASED_PYTHON).exists() {
        return Err(format!("the release {RELEASED_COMMIT} needs {RELEASED_PYTHON}; install it"));
    }

    let programs = root.join("target/released/python");
    install_once(&programs, RELEASED_PYTHON, || {
        // These are not links, because an environment would record a link's path, which the
        // simulated machines do not have.
        let script = format!("#!/bin/sh\nexec {RELEASED_PYTHON} \"$@\"\n");
        for program in ["python", "python3"].map(|name| programs.join(name)) {
            fs::write(&program, &script)
                .and_then(|()| fs::set_permissions(&program, fs::Permissions::from_mode(0o755)))
                .map_err(|error| format!("{}: {error}", program.display()))?;
        }
        Ok(())
    })?;

    let mut path = programs.into_os_string();
    if let Some(inherited) = std::env::var_os("PATH") {
        path.push(":");
        path.push(inherited);
    }
    Ok(path)
}

/// Returns a checkout of the release that has the current Python packages, and whose tests expect
/// the listed differences.
fn prepare_tests(root: &Path) -> Result<PathBuf, String> {
    let tree = root.join("target/released/tests");
    let listed = read(&root.join(differences::FILE))?;
    let differences = Differences::parse(&listed)?;

    let mut inputs = format!("{RELEASED_COMMIT}\n{listed}");
    for file in ORIGIN_CHECKS {
        inputs += &read(&root.join(file))?;
    }
    let describe = |error| format!("{}: {error}", tree.display());
    install_once(&tree, &inputs, || {
        check_out(root, &tree, RELEASED_COMMIT)?;
        differences.apply(&tree)?;
        // The times of the tests are recorded there.
        fs::create_dir(tree.join("target")).map_err(describe)?;
        add_origin_checks(root, &tree).map_err(describe)
    })?;

    link_packages(&root.join("python"), &tree.join("python")).map_err(describe)?;
    Ok(tree)
}

fn check_out(root: &Path, tree: &Path, commit: &str) -> Result<(), String> {
    let mut clone = Command::new("git");
    run(clone.args(["clone", "--quiet", "--shared", "--no-checkout"]).arg(root).arg(tree))?;

    let mut checkout = Command::new("git");
    checkout.args(["checkout", "--quiet", "--detach", commit]).current_dir(tree);
    run(&mut checkout)
        .map_err(|error| format!("{error}; in a shallow clone, run `git fetch --unshallow` first"))
}

fn add_origin_checks(root: &Path, tree: &Path) -> io::Result<()> {
    for file in ORIGIN_CHECKS {
        fs::copy(root.join(file), tree.join(file))?;
    }

    let main = tree.join("tests/cluster/main.rs");
    let modules = fs::read_to_string(&main)?;
    let declaration = "mod under_test;\n";
    if !modules.contains(declaration) {
        fs::write(main, modules + declaration)?;
    }
    Ok(())
}

/// Replaces everything but the tests in the release's `python` with links to the current one.
fn link_packages(current: &Path, released: &Path) -> io::Result<()> {
    for entry in fs::read_dir(released)? {
        let entry = entry?;
        if entry.file_name() != "tests" {
            // This removes a link, and not its target.
            fs::remove_dir_all(entry.path())?;
        }
    }

    for entry in fs::read_dir(current)? {
        let entry = entry?;
        if entry.file_name() != "tests" {
            symlink(entry.path(), released.join(entry.file_name()))?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> Result<String, String> {
    fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))
}
