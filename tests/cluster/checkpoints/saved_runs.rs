//! Runs that continue from a checkpoint folder, and the jobs that a new run leaves in place.

use std::fs;
use std::os::unix::fs::lchown;
use std::process::Stdio;

use muster_tests::{skip, until};
use rustix::process::Signal;

use super::folders::Disk;
use super::project::{Project, contents, progress};
use super::{contains, outcome, send_signal};

#[test]
fn a_deleted_run_is_resumed_by_arguments_name_path_or_pin_and_its_files_stay() {
    let project = Project::new();
    project.write("fail-big", "7");
    assert_eq!(project.train("", "big 8").code, 1);
    let folder = project.folder_of("train");
    let files = contents(&folder);
    project.delete("train");
    project.remove("fail-big");

    let path = folder.display();
    for (options, step) in [
        ("--resume train --name first".to_owned(), 6),
        ("--resume".to_owned(), 6),
        (format!("--resume {path}"), 6),
        (format!("--resume {path}/step-00000004-g1"), 4),
        (format!("--resume {path}:best"), 2),
    ] {
        let resumed = project.train(&options, "big 8").ok();
        let start = format!("big starts after {step} from [big]");
        assert_eq!(progress(&resumed), [&start, "big ends with 8 of 8 steps"], "{resumed:#?}");
        assert!(!resumed.stderr.contains("warning"), "{resumed:#?}");
    }

    let other = project.train(&format!("--resume {path}/latest"), "big 10").ok();
    contains(&other.stderr, "(`8` is now `10`)");
    assert_eq!(contents(&folder), files);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_replaced_run_makes_resume_with_new_arguments_ambiguous() {
    let project = Project::new();
    project.train("", "small 2").ok();
    let small = project.folder_of("train");
    project.train("", "big 2").ok();

    let refused = project.train("--resume", "small 4");
    assert_eq!(refused.code, 2, "{refused:#?}");
    contains(&refused.stderr, "train (Succeeded, checkpoint of step 2): python3 train.py big 2");
    let listed = format!("{} (checkpoint of step 2): python3 train.py small 2", small.display());
    contains(&refused.stderr, &listed);

    project.delete("train");
    let refused = project.train("--resume train", "small 4");
    contains(&refused.stderr, "continue with --resume PATH, or");

    // The kill comes before the new job's first checkpoint.
    project.write("kill-small", "3");
    let name = small.file_name().unwrap().to_string_lossy();
    let resumed = project.train(&format!("--resume {name}"), "small 4").ok();
    let start = "small starts after 2 from [small]";
    assert_eq!(progress(&resumed), [start, start, "small ends with 4 of 4 steps"]);
    contains(&resumed.stderr, "starts again as generation 2");
    assert!(!resumed.stderr.contains("knows no checkpoint"), "{resumed:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_resumed_program_that_never_asks_for_its_checkpoint_gets_a_warning() {
    const WARNING: &str = "has not called muster.init()";
    let project = Project::new();
    project.write("own.py", "print('from the beginning')");
    project.write("read.py", "import muster; assert muster.init().step == 2");
    project.train("", "a 2").ok();

    let by_path = format!("--resume {}", project.folder_of("train").display());
    for options in [&by_path, "--resume train"] {
        let reader = project.run(options, "python3 read.py").ok();
        assert!(!reader.stderr.contains(WARNING), "{reader:#?}");
        contains(&project.run(options, "python3 own.py").ok().stderr, WARNING);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_renamed_checkpoint_a_file_and_an_empty_name_are_refused_with_advice() {
    let project = Project::new();
    project.train("", "a 2").ok();
    let best = project.folder.join("best");
    fs::rename(project.folder_of("train").join("step-00000002-g1"), &best).unwrap();
    project.write("my_model.pt", "");

    for (option, advice) in [
        ("--resume ./best", "give it the name of the original"),
        ("--resume my_model.pt", "--restart-args"),
        ("--resume=", "the name of the run is empty"),
    ] {
        let refused = project.train(option, "a 4");
        assert_eq!(refused.code, 2, "{refused:#?}");
        contains(&refused.stderr, advice);
    }

    fs::rename(best, project.folder.join("step-00000002-g1")).unwrap();
    let resumed = project.train("--resume ./step-00000002-g1", "a 4").ok();
    assert_eq!(progress(&resumed)[0], "a starts after 2 from [a]");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_pinned_checkpoint_starts_a_new_job_beside_its_own() {
    let project = Project::new();
    project.train("", "a 6").ok();
    project.instance.muster(&["checkpoints", "pin", "train", "4", "--name", "good"]).ok();
    contains(&project.train("--resume train:bad", "a 8").stderr, "train has no pin or step bad");

    // The new job needs that checkpoint again if it fails before its first own one.
    project.write("fail-b", "5");
    contains(&project.train("--resume train:good", "b 8").stderr, "the name \"train-2\"");
    project.remove("fail-b");
    let resumed = project.train("--resume", "b 8").ok();
    assert_eq!(progress(&resumed), ["b starts after 4 from [a]", "b ends with 4 of 8 steps"]);
    project.instance.muster(&["checkpoints", "verify", "train"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_folder_of_an_earlier_version_is_resumed_by_its_path_only() {
    let project = Project::new();
    project.train("--nproc-per-node 2", "a 4").ok();
    let folder = project.folder_of("train");
    project.delete("train");
    for path in contents(&folder).into_keys().filter(|path| path.ends_with("description.json")) {
        fs::remove_file(path).unwrap();
    }

    let refused = project.train("--resume", "a 6");
    assert_eq!(refused.code, 2, "{refused:#?}");
    contains(&refused.stderr, &format!("{} (checkpoint of step 4): an unknown", folder.display()));

    let resumed = project.train(&format!("--resume {}", folder.display()), "a 6").ok();
    contains(&resumed.stderr, "has not recorded its command");
    contains(&resumed.stdout, "world size of 2");
    assert_eq!(progress(&resumed)[0], "a starts after 4 from [a]");
}

#[test]
#[ignore = "verify: needs root"]
fn unusable_paths_are_refused_and_nothing_is_deleted() {
    let project = Project::new();
    project.write("stall-a", "5");
    project.train("-d", "a 6").ok();
    project.instance.wait_for_logs("train", "starts after", 1);
    let folder = until("it has saved", || {
        Some(project.folder_of("train")).filter(|folder| folder.join("step-00000004-g1").exists())
    });
    let refusal = |path: &str| {
        let refused = project.train(&format!("--resume {path}"), "a 8");
        assert!(matches!(refused.code, 2 | 3), "{refused:#?}");
        refused.stderr
    };
    let path = folder.to_string_lossy();
    contains(&refusal(&path), "train is still running");

    project.remove("stall-a");
    project.instance.wait_for_phase("train", "Succeeded");
    let latest = folder.join("step-00000006-g1");
    fs::write(latest.join("weights-0"), "torn").unwrap();
    let files = contents(&folder);
    fs::create_dir(project.folder.join("empty")).unwrap();
    contains(&refusal("./missing"), "cannot read ./missing");
    contains(&refusal("./train.py"), "train.py is a file");
    contains(&refusal("./empty"), "holds no committed checkpoint");
    contains(&refusal("s3://bucket/runs"), "download the folder");
    contains(&refusal(&format!("{path}:7")), "has no pin or step 7");
    contains(&refusal(&format!("{path}/latest")), "weights-0 is missing, or has another size");

    if lchown(&latest, Some(61_234), None).is_err() {
        return skip!(Machine, "only root can give a folder to another user");
    }
    contains(&refusal(&path), "belongs to the user with the uid 61234");
    assert_eq!(contents(&folder), files);
    assert_ne!(project.instance.muster(&["describe", "train-2"]).code, 0);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_failed_run_with_checkpoints_stays_however_many_runs_follow() {
    let project = Project::new();
    project.write("fail-a", "5");
    assert_eq!(project.train("", "a 8").code, 1);
    project.remove("fail-a");
    for _ in 0..2 {
        let short = project.train("", "a 8").ok();
        contains(&short.stderr, "train has a checkpoint of step 4");
        contains(&short.stderr, "the name \"train-2\"");
    }
    assert_eq!(
        progress(&project.train("--resume train", "a 8").ok())[0],
        "a starts after 4 from [a]"
    );
}

#[test]
#[ignore = "verify: needs root"]
fn a_disk_that_is_too_small_for_keep_is_announced_and_a_lower_keep_makes_room() {
    const SCRIPT: &str = "
import sys, muster
resume = muster.init(sys.argv[1], keep=int(open('keep').read()))
for step in range(resume.step + 1 if resume else 1, 7):
    with muster.checkpoint(step) as checkpoint:
        checkpoint.path('weights').write_bytes(bytes(300_000))
    print('saved', step, file=sys.stderr)
";
    let Some(disk) = Disk::new() else { return };
    let project = Project::new();
    project.write("train.py", SCRIPT);
    project.write("keep", "3");
    let arguments = disk.path().to_string_lossy();

    let failed = project.train("", &arguments);
    assert_eq!(failed.code, 1, "{failed:#?}");
    let (before, after) = failed.stdout.split_once("saved 1").expect("the first one fits");
    contains(before, "has room for 3 of the 4 checkpoints of 0.3 MB that keep=3 needs");
    contains(before, "pass keep=2");
    contains(after, "`muster checkpoints rm train STEP`");
    let verified = project.instance.muster(&["checkpoints", "verify", "train"]).ok();
    assert_eq!(verified.stdout.lines().count(), 3);

    project.write("keep", "2");
    let resumed = project.train("--resume", &arguments).ok();
    contains(&resumed.stdout, "saved 6");
    assert!(!resumed.stdout.contains("has room"), "{resumed:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_without_checkpoints_is_replaced_after_ctrl_c_but_not_after_a_later_suspension() {
    let project = Project::new();
    let instance = &project.instance;
    project.write("wait.sh", "echo waits in $MUSTER_GENERATION $1; exec sleep $1");
    let interrupt_a_run = |seconds: &str| {
        let mut command = project.command("", &format!("sh wait.sh {seconds}"));
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        instance.wait_for_logs("wait", &format!("waits in 1 {seconds}"), 1);
        send_signal(&child.id().to_string(), Signal::INT);
        outcome(child).stderr
    };
    interrupt_a_run("600");
    contains(&interrupt_a_run("700"), "replacing wait from an earlier run (suspended)");

    instance.muster(&["resume", "wait"]).ok();
    instance.wait_for_logs("wait", "waits in 2", 1);
    instance.muster(&["suspend", "wait"]).ok();
    contains(&project.run("", "sh wait.sh 0").ok().stderr, "the name \"wait-2\"");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_damaged_description_hides_no_other_checkpoint_of_its_run() {
    let project = Project::new();
    project.train("", "a 2").ok();
    project.train("", "a 6").ok();
    let folder = project.folder_of("train");
    project.delete("train");
    let damaged = folder.join("step-00000006-g1/.muster/description.json");
    fs::write(&damaged, "").unwrap();

    let resumed = project.train("--resume", "a 6").ok();
    assert_eq!(progress(&resumed)[0], "a starts after 4 from [a]");
    contains(&resumed.stderr, &format!("cannot read {}", damaged.display()));
}

#[test]
#[ignore = "verify: starts daemons"]
fn printing_to_a_full_disk_fails_and_printing_to_a_closed_pipe_does_not() {
    let project = Project::new();
    project.train("", "a 2").ok();
    project.train("", "a 2").ok();

    for line in [
        "logs --previous train",
        "logs train",
        "get",
        "get train -o json",
        "completions bash",
        "--help",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let run = |stdout: Stdio| project.instance.command(&words).stdout(stdout).output().unwrap();

        let full = run(fs::File::create("/dev/full").unwrap().into());
        assert_eq!(full.status.code(), Some(3), "{line}: {full:?}");
        contains(&String::from_utf8_lossy(&full.stderr), "cannot write to standard output");

        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        assert!(run(writer.into()).status.success(), "{line}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_run_that_started_from_a_checkpoint_is_repeated_only_with_it() {
    let project = Project::new();
    project.train("", "small 2").ok();
    let folder = project.folder_of("train");
    project.train("", "big 2").ok();
    let resumed = project.train("--resume train@1", "small 4").ok();

    let repeat = |options: &[&str]| {
        let mut command = project.instance.command(&["run", "--from", "train"]);
        command.args(options).current_dir(folder.ancestors().nth(2).unwrap());
        muster_tests::Outcome::of(command.output().unwrap())
    };
    let refused = repeat(&[]);
    let (_, path) = refused.stderr.split_once("add --share ").expect(&refused.stderr);
    assert_eq!(progress(&repeat(&["--share", path.trim()]).ok()), progress(&resumed));
}
