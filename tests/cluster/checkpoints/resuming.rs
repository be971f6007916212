//! Trainings that continue after their job has ended.

use std::fs;
use std::path::PathBuf;

use muster_tests::{Instance, Job, Outcome, script_path, until};
use rustix::process::Signal;
use serde_json::json;

use super::storage::Nodes;
use super::{JOB, contains};

/// A folder with `counting.py` as `train.py`.
struct Project<'a> {
    instance: &'a Instance,
    folder: PathBuf,
}

impl<'a> Project<'a> {
    /// `marker` is the file that makes the script fail or stall.
    fn new(instance: &'a Instance, marker: &str) -> Self {
        let folder = instance.data().join("project");
        fs::create_dir(&folder).expect("the file system is writable");
        fs::copy(script_path("counting.py"), folder.join("train.py")).expect("the script exists");
        fs::write(folder.join(marker), "").expect("the file system is writable");
        Self { instance, folder }
    }

    fn remove(&self, marker: &str) {
        fs::remove_file(self.folder.join(marker)).expect("it exists");
    }

    fn run(&self, options: &[&str]) -> Outcome {
        self.run_with(options, &[])
    }

    /// `arguments` are those of the script, which ignores them.
    fn run_with(&self, options: &[&str], arguments: &[&str]) -> Outcome {
        let program = ["--image", "busybox", "--", "python3", "train.py"];
        let mut command =
            self.instance.command(&[&["run"], options, &program[..], arguments].concat());
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX").current_dir(&self.folder);
        Outcome::of(command.output().expect("muster runs"))
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_corrected_program_continues_from_the_checkpoint_of_a_failed_run() {
    let instance = Instance::up();
    let project = Project::new(&instance, "bug");
    contains(&project.run(&["--resume"]).stderr, "there is no run of train");
    contains(&project.run(&[]).stderr, "train has a checkpoint of step 30");

    // A run without the option leaves the earlier one in place.
    let fresh = project.run(&[]);
    contains(&fresh.stderr, "`--resume train` continues from it");
    contains(&fresh.stderr, "the name \"train-2\"");
    contains(&fresh.stdout, "starts after 0.");
    instance.muster(&["checkpoints", "rm", "train-2", "--all"]).ok();
    contains(&project.run(&["--resume", "train-2"]).stderr, "train-2 has no checkpoint");

    project.remove("bug");
    let resumed = project.run(&["--resume", "--nproc-per-node", "2"]).ok();
    for line in ["starts after 30.", "world size of 1", "rank 1 total 820"] {
        contains(&resumed.stdout, line);
    }
}

#[test]
fn resume_continues_the_run_with_the_same_arguments_and_refuses_to_guess() {
    let instance = Instance::up();
    let project = Project::new(&instance, "bug");
    let checkpoints = |job| instance.muster(&["checkpoints", "ls", job, "-o", "name"]).ok().stdout;
    contains(&project.run_with(&[], &["big"]).stderr, "`muster run --resume train`");
    let medium = project.run_with(&[], &["medium"]);
    contains(&medium.stderr, "`muster run --resume train-2`");
    assert!(!medium.stderr.contains("`--resume train`"), "{medium:#?}");

    // Both failed runs stay, although the run that succeeds has the newest checkpoint.
    project.remove("bug");
    contains(&project.run_with(&[], &["small"]).ok().stderr, "the name \"train-3\"");
    let of_small = checkpoints("train-3");
    assert_eq!(of_small.lines().count(), 3, "{of_small}");

    // A gap in the numbers hides no run.
    instance.muster(&["delete", "train-2"]).ok();
    let refused = project.run_with(&["--resume"], &["huge"]);
    assert_eq!(refused.code, 2, "{refused:#?}");
    contains(&refused.stderr, "train (Failed, checkpoint of step 30): python3 train.py big");
    contains(&refused.stderr, "train-3 (Succeeded, checkpoint of step 30): python3 train.py small");
    contains(&refused.stderr, "--resume RUN");

    let resumed = project.run_with(&["--resume"], &["big"]).ok();
    contains(&resumed.stderr, "resuming train from step 30");
    assert!(!resumed.stderr.contains("differ"), "{resumed:#?}");
    assert_eq!(checkpoints("train-3"), of_small);
}

#[test]
fn resume_with_other_arguments_warns_and_keeps_the_earlier_checkpoint() {
    const SCRIPT: &str = "
import sys, muster
resume = muster.init(keep=1)
for step in range(resume.step + 1 if resume else 1, int(sys.argv[1]) + 1):
    with muster.checkpoint(step) as checkpoint:
        checkpoint.path('state').write_text(sys.argv[1])
";
    let instance = Instance::up();
    let project = Project::new(&instance, "unused");
    fs::write(project.folder.join("train.py"), SCRIPT).unwrap();
    project.run_with(&[], &["1"]).ok();
    project.run_with(&[], &["2"]).ok();

    // The second run has replaced the first one, and is not resumed in its place.
    let folders = fs::read_dir(project.folder.join("checkpoints")).unwrap();
    let mut folders = folders.map(|entry| entry.unwrap().path());
    let first = folders.find(|folder| folder.join("step-00000001-g1").exists());
    fs::remove_dir_all(first.unwrap()).unwrap();
    let refused = project.run_with(&["--resume"], &["1"]);
    assert_eq!(refused.code, 2, "{refused:#?}");
    contains(&refused.stderr, "the run with these arguments was replaced");

    let resumed = project.run_with(&["--resume"], &["5"]).ok();
    contains(&resumed.stderr, "the arguments differ: train ran `python3 train.py 2`");
    contains(&resumed.stderr, "resuming train from step 2");

    let listing = instance.muster(&["checkpoints", "ls", "train", "-o", "json"]).ok().json();
    let kept = listing["checkpoints"].as_array().unwrap();
    let steps: Vec<_> = kept.iter().map(|checkpoint| checkpoint["step"].clone()).collect();
    assert_eq!(steps, [2, 5]);
    assert_eq!(kept[0]["pins"], json!(["resumed-2"]));
    instance.muster(&["checkpoints", "verify", "train", "2"]).ok();
    for (checkpoint, argument) in [("checkpoint://train:resumed-2", 2), ("checkpoint://train", 5)] {
        let model = format!("net-{argument}");
        instance.muster(&["model", "add", &model, checkpoint]).ok();
        let shown = instance.muster(&["model", "show", &model]).ok();
        contains(&shown.stdout, &format!("python3 train.py {argument}\n"));
    }

    let resumed = project.run_with(&["--resume", "-e", "SEED=2"], &["5"]).ok();
    contains(&resumed.stderr, "train ran with other values of SEED");
    contains(&resumed.stderr, "kept, with the pin resumed-5");

    let unchanged = project.run_with(&["--resume", "-e", "SEED=2"], &["5"]).ok();
    contains(&unchanged.stderr, "kept, with the pin resumed-5");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_saves_at_its_time_limit_and_continues_later() {
    let instance = Instance::up();
    let project = Project::new(&instance, "stall");
    project.run(&["-d", "--time", "1h"]).ok();
    instance.wait_for_logs("train", "saved 30.", 1);
    contains(&project.run(&["--resume"]).stderr, "train is still running");

    let set_time_limit = |seconds: u64| {
        let mut job = instance.object("train");
        job["spec"]["runPolicy"]["activeDeadlineSeconds"] = seconds.into();
        instance.apply("limit.json", &job.to_string()).ok();
    };
    set_time_limit(1);
    instance.wait_for_phase("train", "Failed");
    until("the gang has saved on its way out", || {
        let listing = instance.muster(&["checkpoints", "ls", "train", "-o", "json"]).ok().json();
        (listing["checkpoints"].as_array()?.last()?["step"].as_u64()? > 30).then_some(())
    });
    set_time_limit(3600);
    project.remove("stall");
    contains(&instance.muster(&["resume", "train"]).ok().stderr, "continues from step");
    instance.wait_for_phase("train", "Succeeded");
    instance.wait_for_logs("train", "total 820", 1);
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_module_handles_the_signal_before_the_time_limit() {
    let instance = Instance::up();
    let project = Project::new(&instance, "stall");
    project.run(&["-d", "--time", "1h", "--signal", "USR1@60"]).ok();
    instance.wait_for_logs("train", "saved 30.", 1);
    let logs = instance.muster(&["logs", "train"]).ok().stdout;
    let pid = logs.split_whitespace().skip_while(|word| *word != "pid").nth(1).expect("a pid");
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).expect("a mask");
    let caught = u64::from_str_radix(caught.trim(), 16).expect("it is hexadecimal");
    assert_ne!(caught & (1 << (Signal::USR1.as_raw() - 1)), 0);
    project.remove("stall");
    instance.wait_for_phase("train", "Succeeded");
}

#[test]
#[ignore = "verify: starts daemons"]
fn nodes_that_share_nothing_resume_without_an_upload() {
    let nodes = Nodes::start(2);
    let instance = &nodes.instance;
    // Each replica fills a node.
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    let project = Project::new(instance, "bug");
    let write_job = |workers| {
        let job = Job::new(JOB, workers, &["python3", "train.py"])
            .with("/metadata/annotations/muster.dev~1folder", json!("send"))
            .with("/spec/runPolicy/backoffLimit", json!(0))
            .each_template(|template| {
                template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
            });
        job.write(&project.folder).to_string_lossy().into_owned()
    };
    let job = write_job(1);
    assert_eq!(instance.muster(&["run", &job]).code, 1);
    project.remove("bug");
    let refused = instance.muster(&["apply", "-f", &job]);
    contains(&refused.stderr, "continue it from its checkpoints with `muster run --resume`");

    // Rank 1 reads the file that rank 0 wrote on the other node.
    let resumed = instance.muster(&["run", "--resume", &job]).ok();
    contains(&resumed.stdout, "rank 1 total 820");
    assert!(!resumed.stdout.contains("starts after 0."), "{resumed:#?}");

    let smaller = instance.muster(&["run", "--resume", &write_job(0)]).ok();
    contains(&smaller.stdout, "starts after 30.");
    contains(&smaller.stdout, "rank 0 total 820");
    // The node that the job has left still has its copy of the folder.
    contains(&instance.muster(&["run", &job]).stderr, "which is kept as");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_directory_for_fetching_is_checked_before_the_run() {
    let instance = Instance::up();
    let refused = Project::new(&instance, "bug").run(&["--fetch", "bug/results"]);
    contains(&refused.stderr, "--fetch bug/results: cannot write to");
    assert_ne!(instance.muster(&["describe", "train"]).code, 0);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_resumed_run_downloads_the_current_data_and_a_resumed_job_keeps_its_copy() {
    const PROGRAM: &str = "
import muster
resume = muster.init('/workspace/checkpoints')
if not resume:
    with muster.checkpoint(1):
        pass
rows = open('/workspace/dataset/rows').read()
print('resumes' if resume else 'starts', 'with', rows, flush=True)
assert rows != 'wrong'
";
    let project = super::project::Project::new();
    let instance = &project.instance;
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "tune"},
        "spec": {
            "runtimeRef": {"name": "torch-distributed"},
            "initializer": {"dataset": {"storageUri": "file://rows"}},
            "trainer": {"image": "busybox", "command": ["python3", "-c", PROGRAM]},
        },
    });
    project.write("job.json", &job.to_string());
    let manifest = project.folder.join("job.json");
    let manifest = manifest.to_str().unwrap();
    project.write("rows", "wrong");
    contains(&instance.muster(&["run", manifest]).stdout, "starts with wrong");

    project.write("rows", "corrected");
    instance.muster(&["resume", "tune"]).ok();
    instance.wait_for_phase("tune", "Failed");

    for rows in ["corrected", "extended"] {
        project.write("rows", rows);
        let resumed = instance.muster(&["run", "--resume", manifest]).ok();
        contains(&resumed.stdout, &format!("resumes with {rows}"));
    }
}
