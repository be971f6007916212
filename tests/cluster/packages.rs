//! Installs the packages of `cargo xtask dist` in a clean environment.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{Outcome, Podman, environments, muster_binary};

/// Returns the file in `folder` whose name has this ending.
fn with_ending(folder: &Path, ending: &str) -> PathBuf {
    let mut paths = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("it").path());
    paths.find(|path| path.to_string_lossy().ends_with(ending)).expect("it was made")
}

fn run(program: impl AsRef<std::ffi::OsStr>, arguments: &[&str]) -> Outcome {
    Outcome::of(Command::new(program).args(arguments).output().expect("it runs")).ok()
}

/// Runs the README's first job from the binary's embedded examples, in an empty home directory.
fn assert_trains(programs: &Path) {
    let home = tempfile::tempdir().expect("the file system is writable");
    let muster = |arguments: &[&str]| {
        let mut command = Command::new(programs.join("muster"));
        command.args(arguments).current_dir(home.path()).env_clear().env("HOME", home.path());
        command.env("PATH", "/usr/local/bin:/usr/bin:/bin").env("MUSTER_RUNTIME", "process");
        command.env("MUSTER_ENVIRONMENTS", environments());
        Outcome::of(command.output().expect("muster runs"))
    };
    muster(&["examples", "examples"]).ok();
    let trained = muster(&["run", "examples/pytorch-ddp/pytorchjob.yaml"]);
    muster(&["down"]).ok();
    assert!(trained.ok().stdout.contains("test accuracy"));
}

/// Checks that the binary starts in the image, which must contain every library that it links.
fn assert_runs_in_container(dist: &Path, program: &str) {
    let version = env!("CARGO_PKG_VERSION");
    let image = dist.join(format!("{program}-{version}-{}-image.tar", std::env::consts::ARCH));
    let Some(podman) = Podman::start() else { return };
    let call = |arguments: &[&str]| {
        Outcome::of(podman.command().args(arguments).output().expect("podman runs")).ok().stdout
    };
    let loaded = call(&["load", "--quiet", "--input", &image.to_string_lossy()]);
    let name = loaded.trim().rsplit(' ').next().expect("podman names the image");
    // Podman cannot raise these limits on every machine.
    let limits = ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"];
    let begin = [&["run", "--rm", "--network=none"][..], &limits, &[name, "--version"]].concat();
    let shown = call(&begin);
    assert_eq!(shown.trim(), format!("{program} {version}"));
}

#[test]
#[ignore = "long: packages are made and installed"]
fn a_wheel_and_a_deb_are_all_that_training_needs() {
    let profile = if cfg!(debug_assertions) { &["--debug"][..] } else { &[] };
    // maturin moves the binary while packing, so use a separate target directory. The build cache
    // is shared.
    let target = muster_binary().ancestors().nth(2).expect("cargo's folder");
    let mut make = Command::new(env!("CARGO"));
    make.args(["xtask", "dist"]).args(profile);
    make.env("CARGO_BUILD_BUILD_DIR", target).env("CARGO_TARGET_DIR", target.join("packaged"));
    Outcome::of(make.output().expect("cargo runs")).ok();
    let dist = target.join("packaged/dist");
    let scratch = tempfile::tempdir().expect("the file system is writable");

    let environment = scratch.path().join("environment");
    run("python3", &["-m", "venv", &environment.to_string_lossy()]);
    let wheel = with_ending(&dist, ".whl");
    run(environment.join("bin/pip"), &["install", "--no-index", &wheel.to_string_lossy()]);
    run(environment.join("bin/python"), &["-c", "from muster import checkpoint"]);
    assert_trains(&environment.join("bin"));

    assert_runs_in_container(&dist, "muster");
    assert_runs_in_container(&dist, "muster-operator");

    let root = scratch.path().join("root");
    let package = with_ending(&dist, ".deb");
    run("dpkg-deb", &["--extract", &package.to_string_lossy(), &root.to_string_lossy()]);
    assert_trains(&root.join("usr/bin"));
    // Every user that a unit refers to must be created.
    run("systemd-sysusers", &["--root", &root.to_string_lossy(), "muster.conf"]);
    let users = fs::read_to_string(root.join("etc/passwd")).expect("users");
    let read = |path: &str| fs::read_to_string(root.join(path)).expect("it is in the package");
    // The agent starts as root, so that it isolates users.
    assert!(!read("usr/lib/systemd/system/muster-agent.service").contains("\nUser="));
    for unit in
        ["usr/lib/systemd/system/muster-coordinator.service", "usr/lib/muster/shared-account.conf"]
    {
        let unit = read(unit);
        let user = unit.lines().find_map(|line| line.strip_prefix("User=")).expect("a user");
        assert!(users.contains(&format!("\n{user}:")) || users.starts_with(&format!("{user}:")));
    }
}
