//! Measures what recording and keeping add to a repeated run in place, in a git repository of 1,000
//! Python files whose program writes a model of 100 MB to an ignored folder.
//!
//! The project and the node's data are in `TMPDIR`, whose file system decides about reflinks.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_benches::{Cluster, Samples, compare, is_measurement, rounds, timed};

const SOURCE_FILES: usize = 1000;
const PROGRAM: &str = "open('out/model.pt', 'wb').write(bytes(100_000_000))";

/// Writes a module of 8 kB.
fn write_module(project: &Path, file: usize, round: usize) {
    let function = format!("def scale(x: float) -> float:\n    return x * {file:4} + {round}\n");
    let package = project.join(format!("package{}", file % 100));
    fs::create_dir_all(&package).expect("room");
    fs::write(package.join(format!("module{file}.py")), function.repeat(150)).expect("room");
}

fn write_data(project: &Path, classes: usize) {
    for class in 0..classes {
        let folder = project.join(format!("data/train/{class}"));
        fs::create_dir_all(&folder).expect("room");
        for image in 0..1000 {
            fs::write(folder.join(format!("{image}.jpg")), "").expect("room");
        }
    }
}

pub(super) fn measure() {
    let cluster = Cluster::start(1, "cpu=1");
    let project = cluster.path().join("project");
    for file in 0..SOURCE_FILES {
        write_module(&project, file, 0);
    }
    fs::write(project.join("train.py"), PROGRAM).expect("room");
    let commit = "mkdir out; printf 'out\ndata\n' > .gitignore
        git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm first";
    timed(Command::new("sh").args(["-ec", commit]).current_dir(&project));

    let run = |switch: &str| {
        let words = ["run", "--quiet", "--no-install", "--", "python3", "train.py"];
        timed(cluster.muster(&words).current_dir(&project).env("MUSTER_RECORD", switch)).0
    };
    run("0");
    println!("the first recorded run: {:.3} s", run("1").as_secs_f64());

    let mut edits = 0;
    let mut compare_runs = |label: &str| {
        let mut plain = Samples::default();
        let mut recorded = Samples::default();
        for _ in 0..rounds(11) {
            edits += 1;
            write_module(&project, edits, edits);
            plain.add(run("0"));
            recorded.add(run("1"));
        }
        compare("not recorded", &plain, label, &recorded);
    };
    compare_runs("recorded and kept, with one file changed");
    write_data(&project, if is_measurement() { 1000 } else { 1 });
    compare_runs("the same beside a million ignored files");

    run("1");
    fs::remove_file(project.join("out/model.pt")).expect("the model");
    timed(cluster.muster(&["cp", "train:out/model.pt", "kept.pt"]).current_dir(&project));
}
