//! Commands that need the runs of other Slurm jobs, or the default data directory.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Gpus, SlurmSite, until};

use super::contains;

const JOBS: &str = "~/.local/share/muster-slurm";
/// `prep.py TEXT` writes its text once the file `go` exists.
const PREP: &str = r#"cat > prep.py <<'END'
import os, sys, time
while not os.path.exists("/home/guest/project/go"):
    time.sleep(0.1)
os.makedirs("out", exist_ok=True)
open("out/text", "w").write(sys.argv[1] + "\n")
print("wrote", sys.argv[1])
END"#;

fn run_job(site: &SlurmSite, script: &str) -> String {
    site.wait_for_end(&site.submit("", script))
}

fn wait_for_output(site: &SlurmSite, job: &str, part: &str) {
    until(&format!("job {job} prints {part:?}"), || site.output(job).contains(part).then_some(()));
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_run_waits_for_mounts_and_repeats_the_runs_of_other_jobs() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    site.sh(PREP).ok();
    let first = site.submit("-w n1", "muster run -- python3 prep.py one");
    until("prep is listed", || site.sh("muster get runs").stdout.contains("prep@s1").then_some(()));
    let script = "muster run --after prep --volume job://prep/out:/in -- cat /in/text";
    let second = site.submit("-w n2", script);
    wait_for_output(&site, &second, "waiting for prep@s1");
    site.sh("touch go").ok();
    site.wait_for_end(&first);
    let output = site.wait_for_end(&second);
    contains(&output, "this is cat@s2");
    contains(&output, "[worker-0] one\n");

    run_job(&site, "muster run --workspace private -- python3 prep.py two");
    site.sh("echo 'raise SystemExit(1)' > prep.py").ok();
    let script = "muster run --volume job://prep/out/text:./in -- cat in/text
        muster run --after failure:prep@s1 -- echo never
        muster run --from prep@s1";
    let output = run_job(&site, script);
    contains(&output, "[worker-0] two\n");
    contains(&output, "prep@s1 has succeeded, so nothing is submitted");
    contains(&output, "this is prep-repeat@s4");
    contains(&output, "[worker-0] wrote one\n");

    let refused = site.sh("muster run --from prep@s1 --dry-run");
    contains(&refused.stderr, "use --dry-run in the job that runs it");
    assert!(!refused.stderr.contains("starting a coordinator"), "{}", refused.stderr);
    contains(&site.sh("muster cp code://prep@s1 ~/old && cat ~/old/prep.py").ok().stdout, "wrote");
    let script = "muster run --from prep@s1 --dry-run > ~/again.yaml && muster run ~/again.yaml";
    contains(&run_job(&site, script), "[worker-0] wrote one\n");

    let line = "muster run --no-install --after prep@s3 --volume job://prep@s3:/in -- \
        cat /in/out/text && muster run --from prep@s1 && muster down";
    assert_eq!(site.sh(line).ok().stdout, "[worker-0] two\n[worker-0] wrote one\n");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_repetition_uses_an_unchanged_environment_that_is_read_only() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    site.sh("python3 -m venv --without-pip ~/site && chmod -R a-w ~/site").ok();
    site.sh("echo 'import sys; print(\"in\", sys.prefix)' > where.py").ok();
    run_job(&site, ". ~/site/bin/activate; muster run -- python where.py");

    let output = run_job(&site, "muster run --from where@s1");
    contains(&output, "environment: that of the run, which has not changed");
    contains(&output, "[worker-0] in /home/guest/site\n");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_service_gets_a_copy_of_the_model_of_a_job() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let script = "mkdir out; echo one > out/model.pt; echo > out/labels";
    run_job(&site, &format!("muster run --name train -- sh -c '{script}'"));
    site.sh("printf 'def load(path): pass\\ndef predict(model, rows): pass' > api.py").ok();

    for (arguments, name, file) in [
        ("job://train/out/model.pt", "train", ""),
        ("train:out", "train", "/model.pt"),
        ("api.py job://train@s1/out/model.pt", "api", ""),
    ] {
        let manifest = site.sh(&format!("muster serve {arguments} --dry-run -o json")).ok();
        assert_eq!(manifest.json()["metadata"]["name"], name);
        let (_, path) = manifest.stdout.split_once("file://").unwrap();
        let path = format!("{}{file}", path.split_once('"').unwrap().0);
        assert!(path.contains("/copies/") && path.ends_with("/model.pt"), "{path}");
        assert_eq!(site.sh(&format!("cat {path}")).ok().stdout, "one\n");
    }

    // No node has such a GPU, so no environment is built.
    let serve = "muster serve job://train/out/model.pt --gpus 64 -d -o name && muster down";
    contains(&site.sh(serve).ok().stdout, "inferenceservice/train\n");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_run_of_another_job_is_resumed() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    for (index, option) in
        ["", "--resume count", "--resume", "--resume count@s3"].iter().enumerate()
    {
        let first = site.steps("a").last().map_or(1, |last| last + 1);
        let job = site.submit("-w n1", &format!("muster run {option} -- python3 count.py a"));
        contains(&site.wait_for_starts("a", index + 1)[index], &format!("first={first} "));
        if index == 0 {
            until("it is listed", || {
                site.sh("muster get").stdout.contains("count@s1").then_some(())
            });
            let refused = site.sh("muster run --resume count -- python3 count.py a");
            contains(&refused.stderr, "count@s1 is still running");
        }
        site.wait_until_it_can_save(&format!("count@s{job}"));
        site.sh(&format!("scancel {job}")).ok();
        site.wait_for_end(&job);
    }
    contains(&site.sh("muster run --after count -- true").stderr, "was stopped before its end");
}

#[test]
#[ignore = "long: starts Slurm"]
fn the_other_commands_of_a_script_have_a_coordinator() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    let script = "muster run --rm --nodes all -- true";
    contains(&site.wait_for_end(&site.submit("-N2", script)), "succeeded");
    assert_eq!(site.sh(&format!("find {JOBS} -mindepth 1")).ok().stdout, "");

    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {KEY: open}}";
    let pod =
        "{restartPolicy: Never, containers: [{name: a, image: none, command: [echo, applied]}]}";
    let job = format!(
        "{{apiVersion: batch/v1, kind: Job, metadata: {{name: plain}}, \
         spec: {{template: {{metadata: {{annotations: {{muster.dev/environment: host}}}}, \
         spec: {pod}}}}}}}"
    );
    let script = format!(
        "set -e; muster run --name prep -- true
        muster get secrets
        echo '{secret}' | muster apply -f -
        echo '{job}' | muster apply -f -
        muster wait plain; muster logs plain
        muster run --no-install --secret key --after prep -- printenv KEY
        muster delete --all; echo the end"
    );
    let output = run_job(&site, &script);
    for part in ["applied\n", "[worker-0] open\n", "/prep deleted", "/plain deleted", "the end"] {
        contains(&output, part);
    }
}

#[test]
#[ignore = "long: starts Slurm"]
fn one_job_at_a_time_has_the_default_directory_and_only_its_own_gpus() {
    let gpus = Gpus::new(4);
    fs::set_permissions(gpus.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let options = ["--local-locks", "--share", gpus.path().to_str().unwrap()];
    let Some(site) = SlurmSite::start(&options) else { return };
    let script = format!(
        "export LD_LIBRARY_PATH={}
        muster search --no-install x=1,2 --minimize loss -- \
            sh -c 'echo \"[$CUDA_VISIBLE_DEVICES]\" >> ~/project/gpus; echo loss={{x}}' || exit
        echo searched; until [ -e go ]; do sleep 0.1; done",
        gpus.libraries().display()
    );
    let jobs = ["n1", "n2"].map(|node| site.submit(&format!("-w {node} -c1"), &script));
    let outputs = || jobs.iter().map(|job| site.output(job)).collect::<String>();
    let refusal = "but that runs in the Slurm job";
    until("one job has searched, and the other was refused", || {
        (outputs().contains("searched") && outputs().contains(refusal)).then_some(())
    });
    assert_eq!(site.read("gpus"), "[]\n[]\n");
    contains(&site.sh("muster data add rates count.py").stderr, refusal);

    site.sh("touch go").ok();
    for job in &jobs {
        site.wait_for_end(job);
    }
    contains(&site.wait_for_end(&site.submit("-w n2", &script)), "searched");
}
