//! Measures pipelines with trivial steps, from the start of `muster pipeline run` to its end,
//! compared with kfp.local without its import time. The argument `steps` selects only the chains.

use std::process::Command;
use std::time::{Duration, Instant};

use muster_benches::{
    Cluster, Peer, Samples, compare, describe_machine, is_measurement, rounds, timed,
};

const PIPELINES_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/pipelines.py");

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "cpu=64");
    let python = |what: &str| {
        let mut command = Command::new("python3");
        command.args([PIPELINES_SCRIPT, what]).current_dir(cluster.path());
        command
    };

    let kfp = Peer::find("kfp (pip install kfp kfp-kubernetes)", || {
        python("compile").output().ok()?.status.success().then(|| "kfp.local".to_owned())
    });
    if !kfp.is_present() {
        return;
    }

    let run = |name: &str, more: &[&str]| {
        let mut command = cluster.muster(&["pipeline", "run", "--no-cache"]);
        timed(command.arg(cluster.path().join(format!("{name}.yaml"))).args(more)).0
    };
    let local = |name: &str| {
        let stdout = String::from_utf8_lossy(&timed(&mut python(name)).1.stdout).into_owned();
        let seconds = stdout.lines().last().and_then(|line| line.parse().ok());
        Duration::from_secs_f64(seconds.expect("it tells its time"))
    };

    // Builds the environment.
    run("chain", &[]);
    // The difference between two lengths leaves out the start of the command and of the run.
    for (what, short, long) in
        [("a Python step", "chain", "long"), ("a step that runs `true`", "true5", "true25")]
    {
        let mut step = Samples::default();
        for _ in 0..rounds(7) {
            step.add(run(long, &[]).saturating_sub(run(short, &[])) / 20);
        }
        println!("{what}: {step}");
    }

    let only_steps = std::env::args().any(|argument| argument == "steps");
    for (what, name, peer, their_name) in [
        ("chain of 5", "chain", "kfp.local, the same components", "chain"),
        ("chain of 5", "chain", "kfp.local, components without pip", "bare"),
        ("chain of 5, from a fork server", "forked", "kfp.local, components without pip", "bare"),
        ("8 sleeps of 1 s", "naps", "kfp.local, components without pip", "naps"),
    ] {
        if only_steps && their_name != "bare" {
            continue;
        }
        let [mut ours, mut theirs] = [(); 2].map(|()| Samples::default());
        for _ in 0..rounds(5) {
            ours.add(run(name, &[]));
            theirs.add(local(their_name));
        }
        compare(what, &ours, peer, &theirs);
    }

    if only_steps {
        return;
    }
    let (tasks, runs) = if is_measurement() { (1_000, 100) } else { (10, 3) };
    let took = run("wide", &["-p", &format!("numbers={:?}", Vec::from_iter(0..tasks))]);
    println!("{tasks} tasks fanned out: {:.1} s", took.as_secs_f64());

    let began = Instant::now();
    std::thread::scope(|scope| (0..runs).for_each(|_| drop(scope.spawn(|| run("chain", &[])))));
    println!("{runs} chains of 5 at once: {:.1} s", began.elapsed().as_secs_f64());
}
