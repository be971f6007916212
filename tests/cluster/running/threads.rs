//! The number of threads that a run's processes get.

use muster_tests::{Instance, Role};

use super::Project;

const PROGRAM: &str = "import os, muster
print('has', os.environ['OMP_NUM_THREADS'], 'threads')
print('loss=' + os.environ['OMP_NUM_THREADS'])
if 'SAVE' in os.environ:
    muster.init()
    with muster.checkpoint(1) as checkpoint:
        checkpoint.path('weights').write_text('1')
";

fn project() -> Project {
    let instance = Instance::up_with(&["--capacity", "cpu=64,nvidia.com/gpu=8"]);
    let folder = instance.data().join("project");
    std::fs::create_dir(&folder).unwrap();
    let project = Project { instance, folder };
    project.write("fit.py", PROGRAM);
    project
}

fn run(project: &Project, options: &str) -> muster_tests::Outcome {
    let line = format!("{options} --no-install -- python3 fit.py");
    project.run(&line.split(' ').collect::<Vec<_>>()).ok()
}

fn assert_threads(project: &Project, options: &str, count: u32) {
    let outcome = run(project, options);
    assert!(outcome.stdout.contains(&format!("has {count} threads")), "{options}: {outcome:#?}");
    assert!(outcome.stderr.contains(&format!("threads: {count} for")), "{options}: {outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn threads_follow_requests_gpus_and_parallel_trials() {
    let project = project();
    for (options, count) in [
        ("--gpus 2", 8),
        ("--gpus 0.5", 4),
        ("--gpus 0", 64),
        ("--gpus 8 --nproc-per-node 1", 64),
        ("--gpus 2 --cpus 6", 3),
        ("--gpus 1 --env OMP_NUM_THREADS=5", 5),
    ] {
        assert_threads(&project, options, count);
    }

    let search = run(&project, "--gpus 0 --search x=1,2,3 --minimize loss");
    assert!(search.stderr.contains("threads: 21 for"), "{search:#?}");
    let trials = project.instance.muster(&["get", "trials", "-o", "json"]).ok().json();
    assert_eq!(trials["items"][0]["status"]["observation"]["metrics"][0]["latest"], "21");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_launcher_with_several_processes_chooses_their_threads() {
    let project = project();
    for (processes, threads) in [(1, "64"), (2, "unset")] {
        let script = format!(
            "echo has ${{OMP_NUM_THREADS:-unset}}; exit; torchrun --nproc_per_node={processes} fit.py"
        );
        let output = project.run(&["--no-install", "--gpus", "0", "--", "sh", "-c", &script]).ok();
        assert!(output.stdout.contains(&format!("has {threads}")), "{output:#?}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_keeps_its_threads_on_a_node_that_has_changed() {
    let mut project = project();
    assert_threads(&project, "--gpus 1 --env SAVE=1", 8);

    project.instance.stop(Role::Up);
    for flag in &mut project.instance.flags {
        *flag = flag.replace("gpu=8", "gpu=4");
    }
    project.instance.start(Role::Up);
    project.instance.wait_until_ready();
    muster_tests::until("the node has fewer GPUs", || {
        let nodes = project.instance.muster(&["get", "nodes", "-o", "json"]).ok().json();
        (nodes["items"][0]["status"]["capacity"]["nvidia.com/gpu"] == "4").then_some(())
    });

    assert_threads(&project, "--gpus 1 --name other", 16);
    assert_threads(&project, "--gpus 1 --resume fit", 8);
    assert!(project.run(&["--from", "fit"]).ok().stdout.contains("has 8 threads"));
    assert_threads(&project, "--gpus 1 --resume fit --cpus 20", 20);
    project.instance.muster(&["delete", "fit"]).ok();
    assert_threads(&project, "--gpus 1 --resume fit", 8);
}
