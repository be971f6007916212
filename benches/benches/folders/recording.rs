//! Measures what recording adds to a run in place, in a git repository of 2,000 Python files.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_benches::{Cluster, Samples, compare, rounds, timed};

use super::FILE_COUNT;

/// Writes a module of 8 kB.
fn write_module(project: &Path, file: usize, round: usize) {
    let function = format!("def scale(x: float) -> float:\n    return x * {file:4} + {round}\n");
    let package = project.join(format!("package{}", file % 100));
    fs::create_dir_all(&package).expect("room");
    fs::write(package.join(format!("module{file}.py")), function.repeat(150)).expect("room");
}

pub(super) fn measure() {
    let cluster = Cluster::start(1, "cpu=1");
    let project = cluster.path().join("project");
    for file in 0..FILE_COUNT {
        write_module(&project, file, 0);
    }
    let commit = "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm first";
    timed(Command::new("sh").args(["-ec", commit]).current_dir(&project));

    let run = |switch: &str| {
        let mut command = cluster.muster(&["run", "--quiet", "--no-install", "--", "true"]);
        timed(command.current_dir(&project).env("MUSTER_RECORD", switch)).0
    };
    run("0");
    println!("the first recorded run: {:.3} s", run("1").as_secs_f64());

    let mut plain = Samples::default();
    let mut recorded = Samples::default();
    for round in 1..=rounds(31) {
        write_module(&project, round, round);
        plain.add(run("0"));
        recorded.add(run("1"));
    }
    compare("not recorded", &plain, "recorded, with one file changed", &recorded);
}
