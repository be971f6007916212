//! What a program of `muster run` leaves in its private `/tmp`, and a manifest in its `/var/tmp`.

use std::fs;

use muster_tests::{Instance, Job, Outcome, skip};

/// Returns the commands with which the end of a run says to copy the files.
pub(crate) fn advised_commands(outcome: &Outcome) -> Vec<Vec<&str>> {
    let line = outcome.stderr.lines().find(|line| line.contains("had a private /tmp"));
    let commands = line.and_then(|line| line.split('`').nth(1));
    let commands = commands.unwrap_or_else(|| panic!("no command is advised: {outcome:#?}"));
    commands.split("; ").map(|command| command.split(' ').skip(1).collect()).collect()
}

#[test]
#[ignore = "verify: needs root"]
fn files_in_tmp_outlast_restarts_failure_and_the_next_run() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /tmp");
    }
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    let muster = |words: &[&str]| {
        Outcome::of(instance.command(words).current_dir(&project).output().unwrap())
    };
    let run = |options: &[&str], script: &str| {
        fs::write(project.path().join("train.sh"), script).unwrap();
        muster(&[&["run", "--no-install"], options, &["--", "sh", "-e", "train.sh"]].concat())
    };
    let read = |path: &str| fs::read_to_string(project.path().join(path)).unwrap();
    let cache = "mkdir -p /tmp/torchinductor_root; echo >/tmp/torchinductor_root/kernel";

    let script = "echo >>starts; n=$(wc -l <starts); mkdir /tmp/out; cd /tmp/out
        echo $n >model; echo $n >start-$n; exit 1";
    let failed = run(&["--max-restarts", "1"], &format!("{cache}; {script}"));
    assert_eq!(failed.code, 1, "{failed:#?}");
    muster(&advised_commands(&failed)[0]).ok();
    assert_eq!(read("train-outputs/private-tmp/worker-0/out/model"), "2\n");
    muster(&["cp", "train:/tmp", "."]).ok();
    assert_eq!(["tmp/out/model", "tmp/out/start-1"].map(read), ["2\n", "1\n"]);
    assert_eq!(fs::read_dir(project.path().join("tmp")).unwrap().count(), 1);
    assert_ne!(muster(&["cp", "train:/tmp/..", "outside"]).code, 0);

    run(&["--name", "cached"], cache).ok();
    muster(&["disk", "--cluster"]).ok();
    muster(&["retention", "1s"]).ok();
    muster_tests::until("the later job expires", || instance.job("cached").is_none().then_some(()));
    assert!(instance.job("train").is_some());
    muster(&["retention", "forever"]).ok();

    let again = run(&[], cache).ok();
    assert!(!again.stderr.contains("private /tmp"), "{again:#?}");
    muster(&["cp", "job://train@1", "earlier"]).ok();
    assert_eq!(read("earlier/private-tmp/worker-0/out/model"), "2\n");

    run(&["--rm", "--fetch", "results"], "echo 3 >/tmp/model").ok();
    assert_eq!(read("results/private-tmp/worker-0/model"), "3\n");
    instance.muster(&["disk", "prune", "--outputs"]).ok();
    muster_tests::until("the files are deleted with their jobs", || {
        let mut folders = fs::read_dir(instance.data().join("agent/folders")).unwrap();
        folders.next().is_none().then_some(())
    });
}

#[test]
#[ignore = "verify: needs root"]
fn what_a_manifest_leaves_in_var_tmp_is_an_output() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /var/tmp");
    }
    let instance = Instance::up();
    let script = "cd /var/tmp; mkdir results && echo $RANK >results/model; echo >/tmp/scratch";
    let file = Job::shell("export", 1, script).write(instance.data());
    let run = instance.muster(&["run", file.to_str().unwrap()]).ok();

    let to = tempfile::tempdir().unwrap();
    let copy = |from: &str| instance.muster(&["cp", from, to.path().to_str().unwrap()]).ok();
    let read = |path: &str| fs::read_to_string(to.path().join(path)).unwrap();
    let address = "export:private-tmp/master-0-var-tmp";
    assert!(run.stderr.contains(address), "{run:#?}");
    copy(address);
    assert_eq!(read("master-0-var-tmp/results/model"), "0\n");

    copy("export/worker-0:/var/tmp/results");
    assert_eq!(read("results/model"), "1\n");
    copy("export:/var/tmp/results/model");
    assert_eq!(read("model"), "0\n");

    // No inventory has seen the files yet. Jobs are inspected in the order of their creation.
    let quiet = Job::shell("quiet", 1, "true").write(instance.data());
    instance.muster(&["run", quiet.to_str().unwrap()]).ok();
    instance.muster(&["retention", "1s"]).ok();
    muster_tests::until("the later job expires", || instance.job("quiet").is_none().then_some(()));
    instance.muster(&["retention", "forever"]).ok();

    copy("job://export");
    assert_eq!(read("private-tmp/worker-0-var-tmp/results/model"), "1\n");
    muster_tests::until("the job names its outputs", || {
        // This makes the node report its data at once.
        instance.muster(&["disk", "--cluster"]).ok();
        let job = instance.muster(&["describe", "export", "-o", "json"]).ok().json();
        (job["outputs"]["files"].as_array()?.len() == 2).then_some(())
    });

    let file = Job::shell("export", 1, "true").write(instance.data());
    instance.muster(&["run", file.to_str().unwrap()]).ok();
    copy("job://export@1");
    assert_eq!(read("private-tmp/worker-0-var-tmp/results/model"), "1\n");
}
