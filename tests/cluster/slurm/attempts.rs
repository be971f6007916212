//! A training that outlives the attempts of its Slurm job.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use muster_tests::{
    Outcome, SlurmSite, TeamCluster, TorchOnGpus, environment_with, has_programs, script_path,
    until,
};

use super::contains;

const TRAIN: &str = "muster run --nodes all --requeue -- python3 count.py train; echo exit $?";

#[track_caller]
fn assert_no_step_is_repeated(site: &SlurmSite, tag: &str) {
    let steps = site.steps(tag);
    assert_eq!(steps, (1..=steps.len() as u64).collect::<Vec<_>>());
}

/// Lets the training end, and checks that the script's next line has run once. Returns the output.
fn finish(site: &SlurmSite, job: &str) -> String {
    site.finish("train");
    let output = site.wait_for_end(job);
    let exits: Vec<&str> = output.lines().filter(|line| line.starts_with("exit ")).collect();
    assert_eq!(exits, ["exit 0"], "{output}");
    contains(&output, "finished train");
    output
}

#[test]
#[ignore = "verify: starts Slurm"]
fn a_requeued_job_saves_its_training_and_continues_it() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let script = format!("export SAVE_SECONDS=2 STARTED=$(date +%s%N)\n{TRAIN}");
    let job = site.submit("--nodes=2", &script);
    let mut starts = site.wait_for_starts("train", 2);
    starts.sort();
    contains(&starts[0], "rank=0 host=n1 first=1 ");
    contains(&starts[1], "rank=1 host=n2 first=1 ");

    site.wait_until_it_can_save("count");
    site.sh(&format!("scontrol requeue {job}")).ok();
    site.wait_for_starts("train", 4);

    let output = finish(&site, &job);
    assert_no_step_is_repeated(&site, "train");
    contains(&output, "continues with other values of STARTED;");
    assert_eq!(output.matches(&format!("this is count@s{job}, on n[1-2]")).count(), 2, "{output}");
    for node in ["n1", "n2"] {
        site.wait_until_clean(node);
    }
}

#[test]
#[ignore = "long: waits for a time limit"]
fn a_training_is_saved_before_the_time_limit_and_requeues_its_job() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    let job = site.submit("--nodes=2 --time=2", TRAIN);
    site.wait_for_starts("train", 4);

    let output = finish(&site, &job);
    assert_no_step_is_repeated(&site, "train");
    contains(&output, "before Slurm's time limit\nrequeueing");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_job_that_may_not_be_requeued_ends_at_the_signal_and_the_next_one_resumes() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let job = site.submit("--no-requeue", TRAIN);
    site.wait_for_starts("train", 1);
    site.sh(&format!("scancel --signal=USR1 {job}")).ok();
    let output = site.wait_for_end(&job);
    contains(&output, "is not requeued: Slurm does not allow it");
    contains(&output, "exit 1");

    let job = site.submit("--nodelist=n2", &TRAIN.replace("--requeue", "--resume"));
    contains(&site.wait_for_starts("train", 2)[1], "host=n2");
    finish(&site, &job);
    assert_no_step_is_repeated(&site, "train");
}

#[test]
#[ignore = "long: waits for a grace time"]
fn a_preempted_script_does_not_go_on_in_its_grace_time() {
    let partition = "PartitionName=grace Nodes=ALL MaxTime=60 PriorityTier=1 GraceTime=10";
    let Some(site) = SlurmSite::start(&["--conf", partition]) else { return };
    let job = site.submit("--partition=grace --nodes=2 --exclusive", TRAIN);
    site.wait_for_starts("train", 2);
    site.wait_until_it_can_save("count");

    site.submit("--partition=urgent --nodes=2 --exclusive", "true");
    site.wait_for_starts("train", 4);

    finish(&site, &job);
    assert_no_step_is_repeated(&site, "train");
}

#[test]
#[ignore = "long: starts Slurm"]
fn each_command_of_a_script_continues_its_own_run() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let run = |tag| format!("muster run -- python3 count.py {tag}");
    let job = site.submit("", &format!("{}\n{}; echo exit $?", run("first"), run("train")));
    site.wait_for_starts("first", 1);
    site.finish("first");
    site.wait_for_starts("train", 1);
    until("the second run is listed", || {
        site.sh("muster get runs").stdout.contains("@s1.2").then_some(())
    });
    site.wait_until_it_can_save("count");

    site.sh(&format!("scontrol requeue {job}")).ok();
    site.wait_for_starts("train", 2);

    finish(&site, &job);
    assert_no_step_is_repeated(&site, "train");
    // It has saved nothing, so it must not have started from the other's checkpoint.
    contains(site.read("first.starts").lines().nth(1).unwrap(), "first=1 ");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_loop_that_skips_finished_runs_does_not_continue_from_their_checkpoints() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let script = "for TAG in first train last; do
            export TAG SAVE_EVERY=1; [ -e $TAG.done ] && continue
            muster run --name loop --requeue -- sh -c 'exec python3 count.py $TAG' && touch $TAG.done
        done; echo exit 0";
    let job = site.submit("", script);
    until("it has saved", || (site.sh("ls -d checkpoints/*/step-*").code == 0).then_some(()));
    site.finish("first");
    site.finish("last");
    site.wait_for_starts("train", 1);
    until("the second run is listed", || {
        site.sh("muster get runs").stdout.contains("@s1.2").then_some(())
    });
    site.wait_until_it_can_save("loop");

    // Slurm leaves the job running after this signal.
    site.sh(&format!("scancel --signal=TERM {job}")).ok();
    site.wait_for_starts("train", 2);

    finish(&site, &job);
    assert_no_step_is_repeated(&site, "train");
    contains(&site.read("last.starts"), "first=1 ");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_run_that_cannot_save_goes_on_at_the_signal_and_says_so() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let program = "echo started; until [ -e end ]; do sleep 0.1; done";
    let job = site.submit("", &format!("muster run -- sh -c '{program}'; echo exit $?"));
    let wait_for = |text: &str| until(text, || site.output(&job).contains(text).then_some(()));
    wait_for("[worker-0] started");
    site.sh(&format!("scancel --signal=USR1 {job}")).ok();
    wait_for("Trainer and Lightning need --auto-resume");
    site.sh("touch end").ok();
    contains(&site.wait_for_end(&job), "exit 0");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_killed_rank_or_coordinator_restarts_inside_the_allocation() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    let job = site.submit("--nodes=2", TRAIN);
    site.wait_for_starts("train", 2);

    let daemon = "pkill -9 -f '^[^ ]*muster slurm-task'";
    let kills = [("n2", "kill -9 $(<train.pid1)"), ("n1", daemon)];
    for (count, (node, kill)) in (2..).zip(kills) {
        site.sh(&format!("srun --overlap --jobid={job} -N1 -n1 -w {node} bash -c \"{kill}\"")).ok();
        site.wait_for_starts("train", 2 * count);
    }

    let output = finish(&site, &job);
    assert_eq!(output.matches("this is count@").count(), 1, "{output}");
    assert!(!output.contains("slurm-1.out"), "{output}");
    assert_eq!(site.sh("find . -path '*/.muster-saved/*' -name 'slurm-*'").ok().stdout, "");
}

#[test]
#[ignore = "long: waits a minute for a node"]
fn a_job_that_outlives_a_node_requeues_itself() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    let script = format!("export SAVE_EVERY=1\n{TRAIN}");
    let job = site.submit("--nodes=2 --no-kill", &script);
    site.wait_for_starts("train", 2);
    until("it has saved", || (site.sh("ls -d checkpoints/*/step-*").code == 0).then_some(()));

    site.sh("site crash n2").ok();
    until("it requeues", || site.output(&job).contains("requeueing").then_some(()));
    let before = site.read("train.starts").lines().count();
    site.sh("site boot n2").ok();
    site.wait_for_starts("train", before + 2);

    contains(&finish(&site, &job), "before a node was lost");
}

fn results(output: &str) -> Vec<&str> {
    output.lines().filter_map(|line| Some(line.split_once("result {")?.1)).collect()
}

#[test]
#[ignore = "long: installs PyTorch, and starts five times"]
fn an_unmodified_trainer_survives_time_limits_a_preemption_and_a_lost_node() {
    let environment = environment_with(TeamCluster::PACKAGES);
    let script = script_path("unmodified.py");
    let folder = tempfile::tempdir().unwrap();
    let mut torchrun = Command::new(environment.join("bin/torchrun"));
    torchrun.args(["--standalone", "--nproc-per-node", "2", &script, "transformers"]);
    let expected = Outcome::of(torchrun.current_dir(&folder).output().unwrap()).ok().stdout;

    let Some(site) = SlurmSite::with_environment(&environment, &[]) else { return };
    let environment = environment.display();
    fs::copy(script, site.path("train.py")).unwrap();
    site.sh("touch crawl").ok();
    let line = "muster run --nodes all --auto-resume --requeue -- python train.py transformers";
    let script =
        format!("export PATH={environment}/bin:$PATH OMP_NUM_THREADS=1\n{line}; echo exit $?");
    let job = site.submit("--nodes=2 --exclusive", &script);
    let wait_for_attempt = |number: u32| {
        let text = format!("crawls in attempt {number}");
        until(&text, || site.output(&job).contains(&text).then_some(()));
    };

    // The signal announces the time limit. A real one could pass while a busy machine imports.
    for number in 0..2 {
        wait_for_attempt(number);
        site.sh(&format!("scancel --signal=USR1 {job}")).ok();
    }
    wait_for_attempt(2);
    site.wait_until_it_can_save("train");
    site.submit("--partition=urgent --nodes=2 --exclusive", "true");
    wait_for_attempt(3);
    site.sh("site crash n1; rm crawl").ok();
    until("Slurm requeues the job", || {
        let state = site.sh(&format!("squeue -h -j {job} -o %T")).stdout;
        (state.trim() != "RUNNING").then_some(())
    });
    site.sh("site boot n1").ok();

    let output = site.wait_for_end(&job);
    assert!(output.matches("before Slurm's time limit").count() >= 2, "{output}");
    contains(&output, "exit 0");
    let found = results(&output);
    assert_eq!(found[found.len().saturating_sub(2)..], results(&expected), "{output}");
}

#[test]
#[ignore = "long: installs PyTorch, and builds simulated GPUs"]
fn an_unmodified_trainer_on_simulated_gpus_continues_after_a_requeue() {
    if !has_programs(&["g++", "readelf"]) {
        return;
    }
    let environment = environment_with(TeamCluster::PACKAGES);
    let torch = TorchOnGpus::new(&environment.join("bin/python"), 2);
    let variables = torch.variables("train");
    let folders = [torch.gpus().path(), torch.libraries()];
    fs::set_permissions(torch.gpus().path(), fs::Permissions::from_mode(0o755)).unwrap();
    let Some(site) = SlurmSite::with_environment(&environment, &folders) else { return };
    fs::copy(script_path("unmodified.py"), site.path("train.py")).unwrap();
    // The site's user cannot write the accounts.
    let variables = variables.iter().filter(|(name, _)| *name != "SIMGPU_ACCOUNTS");
    let variables: Vec<_> = variables.map(|(name, value)| format!("{name}={value}")).collect();
    let export = format!("export PATH={}/bin:$PATH {}", environment.display(), variables.join(" "));

    let line = "mkdir control; cd control
        torchrun --standalone --nproc-per-node 2 ../train.py transformers";
    let job = site.submit("--gres=gpu:2 --exclusive", &format!("{export}\n{line}"));
    let control = site.wait_for_end(&job);
    assert_eq!(results(&control).len(), 2, "{control}");

    site.sh("rm -r control; touch crawl").ok();
    let line = "muster run --auto-resume --requeue -- python train.py transformers; echo exit $?";
    let job = site.submit("--gres=gpu:2 --exclusive", &format!("{export}\n{line}"));
    until("it trains", || site.output(&job).contains("crawls in attempt 0").then_some(()));
    site.sh(&format!("scancel --signal=USR1 {job}")).ok();
    until("it requeues", || site.output(&job).contains("requeueing").then_some(()));
    site.sh("rm crawl").ok();

    let output = site.wait_for_end(&job);
    contains(&output, "before Slurm's time limit");
    contains(&output, "exit 0");
    assert_eq!(results(&output), results(&control), "{output}");
}
