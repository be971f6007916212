//! `muster run -- PROGRAM`: training without a manifest.

mod as_without_muster;
mod comparison;
mod deep_folders;
mod earlier_runs;
mod idle;
mod in_place;
mod interrupts;
mod marks;
mod nodes;
pub(crate) mod private_tmp;
mod project_paths;
mod records;
mod run_list;
mod settings;
mod threads;

use std::path::PathBuf;
use std::process::Stdio;

use muster_tests::{Instance, Outcome, until};
use rustix::process::{Pid, Signal, kill_process};

/// A folder with a program, in which `muster run` is invoked.
struct Project {
    instance: Instance,
    folder: PathBuf,
}

impl Project {
    fn new(file: &str, program: &str) -> Self {
        let instance = Instance::up();
        let folder = instance.data().join("project");
        std::fs::create_dir(&folder).expect("the file system is writable");
        let project = Self { instance, folder };
        project.write(file, program);
        project
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.folder.join(file), text).expect("the file system is writable");
    }

    /// Runs `muster run` in the folder.
    fn run(&self, words: &[&str]) -> Outcome {
        let mut command = self.instance.command(&[&["run"], words].concat());
        command.current_dir(&self.folder);
        Outcome::of(command.output().expect("muster runs"))
    }
}

#[test]
#[ignore = "long: needs torch"]
fn a_script_for_torchrun_trains_with_one_command_and_its_manifest_does_the_same() {
    let script = "import os, sys, torch, torch.distributed as dist\n\
                  dist.init_process_group('gloo')\n\
                  total = torch.ones(1)\n\
                  dist.all_reduce(total)\n\
                  print(f'rank {dist.get_rank()} local {os.environ[\"LOCAL_RANK\"]} of \
                  {total.item():.0f}', *sys.argv[1:])\n\
                  dist.destroy_process_group()\n";
    let project = Project::new("train.py", script);
    let image = ["--image", "pytorch/pytorch:latest", "--nproc-per-node", "2"];
    let words = [&image[..], &["--", "python", "train.py", "--lr", "$(RANK)"]].concat();
    let printed = project.run(&[&["--dry-run"], &words[..]].concat()).ok();
    project.write("job.yaml", &printed.stdout);
    let elsewhere = project.instance.data().join("project/job.yaml");
    for outcome in
        [project.run(&words), project.instance.muster(&["run", &elsewhere.to_string_lossy()])]
    {
        let outcome = outcome.ok();
        for rank in 0..2 {
            let line = format!("[worker-0 {rank}] rank {rank} local {rank} of 2 --lr $(RANK)\n");
            assert!(outcome.stdout.contains(&line), "{outcome:#?}");
        }
    }
}

#[test]
fn a_run_makes_room_for_the_next_one_and_keeps_its_output() {
    let project = Project::new("fit.sh", "echo first; exit 3");
    let words = ["--image", "busybox", "--", "sh", "fit.sh"];
    assert_eq!(project.run(&words).code, 1);
    project.write("fit.sh", "echo second; until [ -e go ]; do sleep 0.05; done");
    let detached = [&["-d"], &words[..]].concat();
    assert_eq!(project.run(&detached).ok().stdout, "pytorchjob/fit\n");
    let earlier = project.instance.muster(&["logs", "fit", "--previous"]).ok();
    assert_eq!(earlier.stdout, "[worker-0] first\n");
    // The job keeps running beside the next one, unless that one requests the same name.
    assert_eq!(project.run(&detached).ok().stdout, "pytorchjob/fit-2\n");
    let refused = project.run(&[&["--name", "fit"], &words[..]].concat());
    assert_eq!(refused.code, 3, "{refused:#?}");
    assert!(refused.stderr.contains("the job fit is still running"), "{refused:#?}");
    project.instance.wait_for_logs("fit", "second", 1);
    project.instance.muster(&["suspend", "fit"]).ok();
    project.write("go", "");

    // A job that was suspended on purpose is replaced only by a run that names it.
    project.instance.wait_for_phase("fit-2", "Succeeded");
    let beside = project.run(&words).ok();
    assert!(beside.stderr.contains("fit is suspended and stays"), "{beside:#?}");
    project.instance.wait_for_phase("fit", "Suspended");
    project.run(&[&["--name", "fit"], &words[..]].concat()).ok();
    let earlier = project.instance.muster(&["logs", "fit", "--previous"]).ok();
    assert_eq!(earlier.stdout, "[worker-0] second\n");
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_last_runs_are_shown_also_when_their_jobs_are_gone() {
    let project = Project::new("fit.sh", "echo $1; exit $2");
    let run = |options: &[&str], words: &[&str]| {
        let program = ["--image", "busybox", "--", "sh", "fit.sh"];
        project.run(&[options, &program, words].concat())
    };
    run(&[], &["a", "0"]).ok();
    assert_eq!(run(&[], &["b", "3"]).code, 1);
    run(&["--rm"], &["c", "0"]).ok();
    let muster = |words: &[&str]| project.instance.muster(words).ok();
    let runs = muster(&["get", "runs", "-o", "json"]).json();
    let shown: Vec<String> = runs["items"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|run| format!("{} {}", run["command"][2], run["phase"]))
        .collect();
    assert_eq!(shown, [r#""c" "Succeeded""#, r#""b" "Failed""#, r#""a" "Succeeded""#]);
    let table = muster(&["get"]).stdout;
    assert!(table.contains("sh fit.sh b 3"), "{table}");
    // The last run's output was deleted with its job.
    let logs = muster(&["logs"]);
    assert_eq!(logs.stdout, "[worker-0] b\n");
    assert!(logs.stderr.contains("sh fit.sh b 3"), "{logs:#?}");
    run(&["--detach", "--rm"], &["d", "0"]).ok();
    let logs = muster(&["logs", "--follow"]);
    assert!(logs.stdout == "[worker-0] d\n" && logs.stderr.contains("is fit: sh"), "{logs:#?}");
    muster(&["wait", "fit", "--for", "delete"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn what_ranks_use_is_shown() {
    let project = Project::new("work.sh", "while :; do :; done");
    project.run(&["--image", "busybox", "--detach", "--", "sh", "work.sh"]).ok();
    let muster = |words: &[&str]| project.instance.muster(words).ok();
    muster(&["wait", "work", "--for", "condition=Running"]);
    // The node is left out if it takes more than a second to answer.
    let shown = until("the rank and the node use cores and memory", || {
        let shown = muster(&["top", "-o", "json"]).json();
        let is_positive = |field: &str| {
            let usages = [&shown["jobs"][0]["ranks"][0]["usage"], &shown["nodes"][0]["usage"]];
            usages.iter().all(|usage| usage[field].as_f64().is_some_and(|used| used > 0.0))
        };
        (is_positive("cores") && is_positive("memoryBytes")).then_some(shown)
    });
    assert_eq!(shown["jobs"][0]["ranks"][0]["name"], "worker-0", "{shown:#}");
    let table = until("the table has the rank", || {
        let table = muster(&["top"]).stdout;
        table.contains("worker-0").then_some(table)
    });
    assert!(table.starts_with("NODE"), "{table}");
}

#[test]
#[ignore = "verify: builds an environment"]
fn a_warning_is_printed_although_the_job_has_ended_before_the_client_reads_it() {
    let project = Project::new("work.py", "");
    let instance = &project.instance;
    let nodes = instance.muster(&["get", "nodes", "-o", "json"]).ok().json();
    let node = nodes["items"][0]["metadata"]["name"].as_str().unwrap();
    instance.muster(&["nodes", "cordon", node]).ok();

    let words = "run --name work --image python -- /opt/gone/bin/python work.py";
    let mut run = instance.command(&words.split(' ').collect::<Vec<_>>());
    run.current_dir(&project.folder).stdout(Stdio::piped()).stderr(Stdio::piped());
    let client = run.spawn().unwrap();
    instance.wait_for_phase("work", "Queued");

    kill_process(Pid::from_child(&client), Signal::STOP).unwrap();
    instance.muster(&["nodes", "uncordon", node]).ok();
    instance.wait_for_phase("work", "Succeeded");
    kill_process(Pid::from_child(&client), Signal::CONT).unwrap();

    let ran = Outcome::of(client.wait_with_output().unwrap()).ok();
    assert_eq!(ran.stderr.matches("/opt/gone/bin/python does not exist").count(), 1, "{ran:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_program_is_told_before_its_time_is_up() {
    let project = Project::new(
        "save.sh",
        "trap 'echo saved; exit 0' USR1\necho begun\nwhile :; do sleep 0.05; done",
    );
    let limits = ["--image", "busybox", "--time", "60s", "--signal", "USR1@57"];
    let outcome = project.run(&[&limits[..], &["--", "sh", "save.sh"]].concat()).ok();
    // The shell may add that its `sleep` got the signal, too.
    let lines: Vec<&str> = outcome.stdout.lines().collect();
    assert!(
        lines.contains(&"[worker-0] begun") && lines.contains(&"[worker-0] saved"),
        "{lines:?}"
    );
}

#[test]
#[ignore = "long: starts daemons"]
fn failures_name_flags_for_a_command_line_and_fields_for_its_manifest() {
    let project = Project::new("job.yaml", "");
    let fails = ["--", "false"];
    for (options, program, flag_text, field_text) in [
        (
            &[][..],
            &fails[..],
            "; it is not restarted without --max-restarts.",
            "; restartPolicy ExitCode takes",
        ),
        (&["--max-restarts", "0"], &fails, "; --max-restarts is 0.", "; restartPolicy is Never."),
        (&["--max-restarts", "1"], &fails, "as --max-restarts allows.", "as backoffLimit allows."),
        (
            &["--time", "1s"],
            &["--", "sleep", "600"],
            "longer than --time (",
            "longer than activeDeadlineSeconds (",
        ),
        (
            &[],
            &["--", "absent"],
            "`absent` is not in PATH on node",
            "`absent` of container pytorch is not in PATH",
        ),
    ] {
        let words = [options, program].concat();
        let outcome = project.run(&words);
        assert!(outcome.code == 1 && outcome.stderr.contains(flag_text), "{outcome:#?}");
        assert!(!outcome.stderr.contains("annotation"), "{outcome:#?}");

        let printed = project.run(&[&["--dry-run"], &words[..]].concat()).ok();
        project.write("job.yaml", &printed.stdout);
        let outcome = project.run(&["job.yaml"]);
        assert!(outcome.code == 1 && outcome.stderr.contains(field_text), "{outcome:#?}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_python_that_is_named_and_not_there_is_a_failure_at_once() {
    let project = Project::new("a.py", "print('with another Python')\n");
    let outcome = project.run(&["--python", "3.99", "--", "python", "a.py"]);
    assert_eq!((outcome.code, &*outcome.stdout), (1, ""), "{outcome:#?}");
    assert!(outcome.stderr.contains("Python 3.99 is not on this machine"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn mistakes_are_told_at_once_with_what_to_type() {
    let project = Project::new("a.env", "GOOD=1\nis broken\n");
    let refused = |words: &[&str], expected: &[&str]| {
        let outcome = project.run(words);
        assert_eq!(outcome.code, 2, "{outcome:#?}");
        let lines: Vec<&str> = outcome.stderr.trim().lines().collect();
        assert_eq!(lines.len(), expected.len(), "{outcome:#?}");
        for (line, part) in lines.iter().zip(expected) {
            assert!(line.contains(part), "{part:?} is not in {line:?}");
        }
    };
    refused(&["train.py"], &["type: muster run -- python train.py"]);
    refused(&["--lr", "1", "--", "python", "a.py"], &["muster run -- python a.py --lr 1"]);
    refused(
        &["--memory", "2", "--signal", "USR7", "--env-file", "a.env", "--", "python", "none.py"],
        &[
            "none.py does not exist",
            "--memory 2: write a number with its unit",
            "a.env, line 2",
            "USR7",
        ],
    );
    refused(&["--pty", "--nproc-per-node", "2", "--", "bash"], &["the program runs once"]);
    let jobs = project.instance.muster(&["get", "jobs", "-o", "json"]).ok().json();
    assert_eq!(jobs["items"].as_array().map(Vec::len), Some(0));
}

#[test]
#[ignore = "long: FSDP, Hugging Face's Trainer and DeepSpeed"]
fn fsdp_the_trainer_of_transformers_and_deepspeed_train_one_model_together() {
    let project = Project::new("train.py", include_str!("../scripts/sharded.py"));
    let options =
        "--nproc-per-node 2 --packages transformers,accelerate,deepspeed -- python train.py";
    for library in ["fsdp", "trainer", "deepspeed"] {
        let words: Vec<&str> = options.split(' ').chain([library]).collect();
        let stdout = project.run(&words).ok().stdout;
        assert_eq!(stdout.matches("slope 3.0 on 2 ranks").count(), 2, "{library}: {stdout}");
    }
}

#[test]
fn condas_base_is_passed_over_only_for_a_torch_that_it_lacks() {
    let project = Project::new("direct.py", "import os, torch.nn as nn");
    project.write("indirect.py", "from direct import nn");
    project.write("late.py", "def main():\n import torch\nif __name__ == '__main__':\n main()");
    project.write("plain.py", "# import torch\nimport late, plain");
    project.write("optional.py", "try:\n import torch\nexcept ImportError:\n pass");
    let base = project.instance.data().join("conda");
    let mut create = std::process::Command::new("python3");
    assert!(create.args(["-m", "venv", "--without-pip"]).arg(&base).status().unwrap().success());

    let is_used = |name: &str, program: &str| {
        let mut command = project.instance.command(&["run", "--dry-run", "--"]);
        command.args(program.split(' ')).current_dir(&project.folder);
        command.env("CONDA_PREFIX", &base).env("CONDA_DEFAULT_ENV", name);
        Outcome::of(command.output().unwrap()).ok().stdout.contains(base.to_str().unwrap())
    };
    for program in ["python -u direct.py", "indirect.py", "python -m late", "torchrun plain.py"] {
        assert!(!is_used("base", program), "{program}");
    }
    for program in ["python plain.py direct.py", "optional.py", "python -c pass", "hostname"] {
        assert!(is_used("base", program), "{program}");
    }
    assert!(is_used("chosen", "direct.py"));

    let library = std::fs::read_dir(base.join("lib")).unwrap().next().unwrap().unwrap();
    std::fs::write(library.path().join("site-packages/torch.py"), "").unwrap();
    assert!(is_used("base", "direct.py"));
}
