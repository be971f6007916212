//! Recording, comparing and repeating runs in place.

use std::fs;
use std::process::{Command, Stdio};

use muster_tests::{Job, Members, Outcome, Role, ShellPipeline, has_programs, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::Project;

const FIT: &str = "--image busybox -- sh fit.sh";

/// Runs a command in the project's folder. Its arguments are separated by spaces.
fn muster(project: &Project, line: &str) -> Outcome {
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    command.current_dir(&project.folder).env("HUB_TOKEN", "private");
    Outcome::of(command.output().unwrap())
}

fn shell(project: &Project, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(&project.folder).output();
    Outcome::of(output.unwrap()).ok();
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in parts {
        assert!(words.contains(part), "{part} is not in:\n{text}");
    }
}

#[test]
fn a_run_in_place_is_repeated_with_its_edits_and_without_its_secrets() {
    if !has_programs(&["git"]) {
        return;
    }
    let project = Project::new("fit.sh", "committed");
    shell(
        &project,
        "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a
        mkdir checkpoints; echo {} > checkpoints/state.json
        mkdir data; echo rows > data/a.txt; echo data > .gitignore; touch .env secrets.py model.pt
        echo 'password: private' > db.yaml; seq 99999 > big.json; echo 'a: 1' > config.yaml",
    );
    project
        .write("fit.sh", "echo step 1 loss $2\necho has * $SEED ${HUB_TOKEN:-unset}; touch out\n");
    let script = project.folder.join("fit.sh").display().to_string();
    let options = "-e SEED=7 -e API_KEY=private --secret HUB_TOKEN --image busybox";
    muster(&project, &format!("run {options} -- sh {script} --rate 3")).ok();
    shell(&project, "rm out; echo 'echo step 1 loss $2' > fit.sh");
    muster(&project, &format!("run {FIT} --rate 2")).ok();

    let compared = muster(&project, "diff fit@1 fit -o wide").ok().stdout;
    assert_has(&compared, &["rate 3 2", "SEED 7 -", "loss 3 2", "-dirty", "threads", "-echo has"]);
    assert!(!compared.contains("private"), "{compared}");

    let again = project.instance.muster(&["run", "--from", "fit@1"]).ok();
    assert_has(&again.stdout, &["loss 3", "has config.yaml db.yaml fit.sh 7 unset"]);
    assert_has(
        &again.stderr,
        &[
            "--secret",
            "secrets in db.yaml, .env, big.json, checkpoints, data, model.pt, secrets.py",
        ],
    );
    assert!(!project.folder.join("out").exists());

    let changed = muster(&project, "run --from fit@1 --share data -e SEED=8 --secret HUB_TOKEN");
    assert_has(&changed.ok().stdout, &["has config.yaml data db.yaml fit.sh 8 private"]);
    let refused = muster(&project, "run --from fit@1 -dN2 --workspace shared job.yaml");
    assert_has(&refused.stderr, &["--nodes", "--workspace shared", "a manifest"]);
}

#[test]
fn a_record_has_the_root_marker_and_what_it_lacks_is_no_difference() {
    let project = Project::new("fit.sh", "test -e .project-root");
    shell(&project, "mkdir .github; touch .project-root .github/ci.yaml rows.csv");
    muster(&project, &format!("run {FIT}")).ok();
    muster(&project, "run --from fit").ok();

    project.write("rows.csv.py", "pass");
    muster(&project, &format!("run --workspace private {FIT}")).ok();
    for (runs, change) in [("fit@1 fit@2", "added"), ("fit@2 fit@1", "removed")] {
        let output = muster(&project, &format!("diff {runs} -o json")).ok().stdout;
        let compared: Value = output.parse().unwrap();
        let files = compared["code"][0]["files"].as_array().unwrap();
        assert_eq!(files.len(), 1, "{output}");
        assert_eq!(files[0]["path"], "rows.csv.py");
        assert_eq!(files[0]["change"], change);
    }
}

#[test]
fn a_comparison_shows_that_a_run_was_not_observed() {
    let project = Project::new("fit.sh", "true");
    muster(&project, &format!("run {FIT}")).ok();
    muster(&project, &format!("run --no-observe {FIT}")).ok();
    let compared = muster(&project, "diff fit@1 fit@2").ok().stdout;
    assert_has(&compared, &["muster.dev/observe - false"]);
    let observed = muster(&project, "diff fit@1 fit@1 -o json").ok().stdout;
    assert!(!observed.contains("muster.dev/observe"), "{observed}");
}

#[test]
fn a_run_without_its_code_is_not_repeated() {
    let project = Project::new("fit.sh", "true");
    muster(&project, &format!("run --name expired {FIT}")).ok();
    fs::remove_dir_all(project.instance.data().join("coordinator/folders/parts")).unwrap();
    muster(&project, &format!("run --name flag --no-record {FIT}")).ok();
    let mut command = project.instance.command(&["run", "--name", "variable"]);
    command.args(FIT.split(' ')).current_dir(&project.folder).env("MUSTER_RECORD", "0");
    Outcome::of(command.output().unwrap()).ok();

    shell(&project, "for name in $(seq 60); do truncate -s 900000 $name.py; done");
    let large = muster(&project, &format!("run --name large {FIT}")).ok();
    assert_has(&large.stderr, &["warning: the code of this run is not recorded", "50 MB"]);

    for name in ["expired", "flag", "variable", "large"] {
        let reason = if name == "expired" { "has expired" } else { "was not recorded" };
        let refused = muster(&project, &format!("run --from {name}"));
        assert!(refused.code == 3 && refused.stderr.contains(reason), "{refused:#?}");
        assert_has(&muster(&project, &format!("diff {name} flag")).ok().stderr, &[reason]);
    }
}

#[test]
fn a_repetition_mounts_the_outputs_that_its_run_had() {
    let project = Project::new("fit.sh", "echo $1 > made");
    let prepare = |text| muster(&project, &format!("run --workspace private {FIT} {text}")).ok();
    prepare("one");
    muster(&project, "run -d --image busybox --volume job://fit:/in -- cat /in/made").ok();
    muster(&project, "wait cat").ok();
    prepare("two");
    assert_has(&muster(&project, "run --from cat --dry-run").ok().stdout, &["job://fit@1:/in"]);

    muster(&project, "delete fit@1").ok();
    assert_has(&muster(&project, "run --from cat").stderr, &["had at /in was deleted"]);
    let other = muster(&project, "run --from cat --dry-run --volume job://fit:/in").ok();
    assert_has(&other.stdout, &["job://fit:/in"]);
}

#[test]
fn jobs_of_manifests_are_repeated() {
    let project = Project::new("fit.sh", "echo first $A");
    let path = Job::new("pods", 1, &["sh", "fit.sh"]).write(&project.folder);
    muster(&project, &format!("run {}", path.display())).ok();
    let trainer = json!({"image": "busybox", "command": ["sh", "fit.sh"]});
    let job = json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob",
        "metadata": {"name": "trainer"},
        "spec": {"runtimeRef": {"name": "torch-distributed"}, "trainer": trainer},
    });
    project.write("job.json", &job.to_string());
    muster(&project, "apply -f job.json").ok();
    muster(&project, "wait trainer").ok();

    fs::remove_dir_all(&project.folder).unwrap();
    for name in ["pods", "trainer"] {
        let again = project.instance.muster(&["run", "--from", name, "-e", "A=again"]).ok();
        assert_has(&again.stdout, &["first again"]);
    }
}

#[test]
#[ignore = "long: installs packages"]
fn the_packages_of_the_users_own_python_are_restored() {
    let project = Project::new("fit.py", "import six; print('six', six.__version__)");
    shell(&project, "python3 -m venv .venv");
    for version in ["1.16.0", "1.17.0"] {
        shell(&project, &format!(".venv/bin/pip install -q six=={version}"));
        muster(&project, "run -- .venv/bin/python fit.py").ok();
    }
    assert_has(&muster(&project, "diff fit@1 fit@2").ok().stdout, &["six 1.16.0 1.17.0"]);
    assert_has(&muster(&project, "run --from fit@2").ok().stderr, &["has not changed"]);
    assert_has(&muster(&project, "run --from fit@1").ok().stdout, &["six 1.16.0"]);
    let as_it_is = muster(&project, "run --from fit@1 --no-install").ok();
    assert_has(&as_it_is.stderr, &["did not have the recorded versions of six"]);
}

#[test]
fn a_repetition_needs_neither_an_unused_environment_nor_the_files_below_a_mount() {
    if !has_programs(&["python3"]) {
        return;
    }
    let project = Project::new("fit.py", "pass");
    shell(&project, "python3 -m venv --without-pip other; mkdir data; touch data/rows.pt");
    project.write(".musterignore", "data\n");
    muster(&project, "data add set ./fit.py").ok();
    let line = "run --name fit --no-install --volume set@1:data -- other/bin/python fit.py";
    let mut command = project.instance.command(&line.split(' ').collect::<Vec<_>>());
    command.current_dir(&project.folder).env("VIRTUAL_ENV", "/nowhere");
    Outcome::of(command.output().unwrap()).ok();

    let planned = muster(&project, "run --from fit --dry-run").ok();
    assert_has(&planned.stdout, &["muster.dev/environment: host"]);
    assert!(!planned.stderr.contains(" data"), "{planned:#?}");
}

#[test]
#[ignore = "verify: needs Chromium"]
fn pipeline_runs_differ_in_the_inputs_and_the_curves_of_steps() {
    let Some(browser) = muster_tests::Browser::start() else { return };
    let project = Project::new("fit.sh", "");
    let script = "touch $0; echo step 1 loss {{$.inputs.parameters['lr']}}1";
    let text = ShellPipeline::new("fit").step("fit", &[], script).to_yaml();
    let mut spec: Value = text.lines().next().unwrap().parse().unwrap();
    spec["components"]["fit"]["inputDefinitions"]["parameters"]["lr"] =
        json!({"parameterType": "NUMBER_DOUBLE"});
    for (name, rate) in [("a", 0.1), ("b", 0.5)] {
        spec["root"]["dag"]["tasks"]["fit"]["inputs"]["parameters"]["lr"] =
            json!({"runtimeValue": {"constant": rate}});
        spec["deploymentSpec"]["executors"]["fit"]["container"]["args"] = json!([name]);
        project.write("pipeline.yaml", &spec.to_string());
        muster(&project, &format!("pipeline run pipeline.yaml --name {name}")).ok();
    }
    for command in ["diff a b", "pipeline compare a b"] {
        let rows = ["fit: input lr 0.1 0.5", "fit: last loss 0.11 0.51"];
        assert_has(&muster(&project, command).ok().stdout, &rows);
    }
    assert_has(&muster(&project, "diff a b").ok().stdout, &["fit: program"]);

    let tab = crate::web::log_in(&browser, &project.instance);
    tab.resize(1440);
    tab.go("/runs");
    tab.wait_for_text("th", "fit.lr");
    tab.wait_for_text("td", "0.51");
}

#[test]
fn recorded_code_outlives_the_leader() {
    let mut cluster = Members::start(3);
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("fit.sh"), "echo recorded").unwrap();
    let line = format!("run --workdir {} {FIT}", folder.path().display());
    cluster.muster(&line.split(' ').collect::<Vec<_>>()).ok();
    drop(folder);
    for member in &cluster.instances {
        let complete = member.data().join("coordinator/folders/folders");
        until("the member has the code", || fs::read_dir(&complete).unwrap().next().map(drop));
    }

    let leader = cluster.leader();
    cluster.instances[leader].kill(Role::Coordinator);
    assert_has(&cluster.muster(&["run", "--from", "fit"]).ok().stdout, &["recorded"]);
}

#[test]
fn a_repetition_writes_to_a_shared_path_only_if_it_is_shared_again() {
    let project = Project::new("fit.sh", "mkdir -p results; echo first > results/model");
    shell(&project, "mkdir results");
    muster(&project, &format!("run --workspace private --share results {FIT}")).ok();
    shell(&project, "echo later > results/model");

    muster(&project, "run --from fit").ok();
    shell(&project, "grep later results/model");
    muster(&project, "run --from fit --share results").ok();
    shell(&project, "grep first results/model");
}

#[test]
fn a_repeated_pod_takes_options() {
    let container = json!({"name": "c", "image": "busybox", "command": ["sh", "-c", "echo a=$A"]});
    let spec = json!({"restartPolicy": "Never", "containers": [container]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "one"}, "spec": spec});
    let project = Project::new("pod.json", &pod.to_string());
    muster(&project, "run pod.json").ok();
    assert_has(&muster(&project, "run --from one -e A=1").ok().stdout, &["a=1"]);
}

#[test]
fn a_comparison_hides_the_secrets_of_a_script_and_shows_that_they_differ() {
    let project = Project::new("fit.sh", "");
    let script = "true\nTOKEN=swordfish sh fit.sh --api-key \\\n  swordfish";
    for script in [script, &format!("{script}2")] {
        project.run(&["--name", "fit", "--image", "busybox", "--", "sh", "-c", script]).ok();
    }
    let compared = muster(&project, "diff fit@1 fit").ok().stdout;
    assert!(!compared.contains("swordfish"), "{compared}");
    assert_has(&compared, &["command", "(hidden:"]);
}

#[test]
fn a_key_is_in_no_view_and_its_files_keep_their_other_lines() {
    const KEY: &str = "0123456789abcdef0123456789abcdef01234567";
    let project = Project::new("fit.sh", &format!(": wandb login {KEY}\ntee net <config.yaml"));
    for rate in ["0.1", "0.2"] {
        project.write("config.yaml", &format!("lr: {rate}\nwandb:\n  api_key: {KEY}\n"));
        let run = muster(&project, &format!("run {FIT} --wandb_api_key {KEY}")).ok();
        assert_has(&run.stderr, &["--wandb_api_key", "config.yaml, fit.sh"]);
        assert!(!run.stderr.contains(KEY), "{run:#?}");
    }
    muster(&project, "model add net job://fit/net").ok();
    // A sent folder has to keep its keys.
    project.write("config.yaml", &format!("lr: 0.3\nwandb:\n  api_key: {KEY}\n"));
    muster(&project, &format!("run --workspace private {FIT} --wandb_api_key {KEY}")).ok();

    let views = "get runs -o wide, get runs -o json, describe fit -o json, model show net, \
        diff fit@1 fit@2 -o wide, diff fit@2 fit@3 -o wide";
    for view in views.split(", ") {
        let shown = muster(&project, view).ok().stdout;
        assert!(shown.contains("--wandb_api_key") && !shown.contains(KEY), "{view}: {shown}");
    }
    let compared = muster(&project, "diff fit@1 fit@2 -o json").ok().json();
    assert_has(compared["code"][0]["files"][0]["diff"].as_str().unwrap(), &["-lr: 0.1 +lr: 0.2"]);

    let repeated = muster(&project, "run --from fit@1").ok();
    assert_has(&repeated.stdout, &["lr: 0.1", "api_key: REDACTED"]);
    assert_has(&repeated.stderr, &["secrets in config.yaml"]);
}

#[test]
fn after_an_interrupt_a_manifest_is_resumed_unless_its_code_was_edited() {
    for workspace in ["private", "shared"] {
        // Its result, which looks like settings, a secret and a new mode are no edits.
        let script = "echo $$ > result.json; echo start $MUSTER_GENERATION; exec sleep 1000";
        let project = Project::new("fit.sh", &format!("API_KEY=sesame true; {script}"));
        project.write("db.yaml", "password: private\n");
        project.write("result.json", "0\n");
        let manifest = Job::shell("fit", 0, "sh fit.sh").write(&project.folder);
        let words = ["run", "--workspace", workspace, manifest.to_str().unwrap()];
        let interrupt = |generation: u32| {
            let mut command = project.instance.command(&words);
            let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
            project.instance.wait_for_phase("fit", "Running");
            project.instance.wait_for_logs("fit", &format!("start {generation}"), 1);
            kill_process(Pid::from_child(&child), Signal::INT).unwrap();
            let outcome = Outcome::of(child.wait_with_output().unwrap());
            assert_has(&outcome.stderr, &["this is fit@1;"]);
        };

        interrupt(1);
        shell(&project, "chmod +x fit.sh");
        interrupt(2);
        project.write("fit.sh", "API_KEY=sesame echo corrected");
        assert_has(&project.instance.muster(&words).ok().stderr, &["this is fit@2;"]);
        let compared = muster(&project, "diff fit@1 fit").ok().stdout;
        assert_has(&compared, &["echo corrected", "phase Interrupted Succeeded"]);
        assert!(!compared.contains("sesame"), "{compared}");
    }
}
