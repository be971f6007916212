//! Real torch.distributed trainings.

use muster_tests::{Instance, Job, replica_processes, script_path, until};
use serde_json::json;

const EXAMPLE: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/pytorch-ddp/pytorchjob.yaml");

/// Returns a job whose ranks run `command` with torch.
fn torch_job(name: &str, workers: u32, command: &[&str]) -> Job {
    Job::new(name, workers, command).image("pytorch/pytorch:latest")
}

#[test]
#[ignore = "long: needs torch, and the README's test trains the same model"]
fn the_example_trains_and_its_result_is_the_exit_code() {
    let instance = Instance::up();
    let outcome = instance.muster(&["run", EXAMPLE, "-o", "json"]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    let accuracy = outcome.stdout.lines().find_map(|line| {
        line.split_once("test accuracy ")?.1.split(' ').next()?.parse::<f64>().ok()
    });
    assert!(accuracy.is_some_and(|accuracy| accuracy > 0.9), "{outcome:#?}");
    for rank in ["master-0", "worker-0", "worker-1", "worker-2"] {
        assert!(outcome.stdout.contains(&format!("[{rank}] rank ")), "{rank} said nothing");
    }
    let job = instance.object("digits");
    assert_eq!(job["status"]["replicaStatuses"]["Worker"]["succeeded"], 3);
    let types: Vec<&str> = job["status"]["conditions"]
        .as_array()
        .expect("conditions")
        .iter()
        .filter_map(|condition| condition["type"].as_str())
        .collect();
    assert_eq!(types, ["Created", "Running", "Succeeded"]);
    assert_eq!(replica_processes(instance.data()), Vec::<i32>::new());
}

#[test]
#[ignore = "long: Lightning and accelerate"]
fn lightning_and_accelerate_find_their_ranks() {
    let instance = Instance::up();
    let job = torch_job("trainers", 1, &["python", &script_path("trainers.py")]);
    let job = job.each_template(|template| {
        template["metadata"]["annotations"] =
            json!({"muster.dev/packages": "lightning, accelerate"});
    });
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    for trainer in ["lightning", "accelerate"] {
        for rank in 0..2 {
            let line = format!("{trainer}: rank {rank} of 2");
            assert!(outcome.stdout.contains(&line), "{line} is missing: {outcome:#?}");
        }
    }
}

#[test]
#[ignore = "verify: needs torch"]
fn torchrun_finds_its_rendezvous_through_muster() {
    let instance = Instance::up();
    let folder = instance.data().to_string_lossy().into_owned();
    let script = script_path("steps.py");
    let command = ["torchrun", &script, &folder, "3", "0"];
    let job = torch_job("elastic", 1, &command).with("/spec/nprocPerNode", "2".into());
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    for rank in 0..4 {
        let line = format!("rank {rank} finished all 3 steps");
        assert!(outcome.stdout.contains(&line), "{line} is missing: {outcome:#?}");
    }
}

#[test]
#[ignore = "verify: needs torch"]
fn torchruns_node_ranks_follow_the_replicas_and_not_their_addresses() {
    let instance = Instance::up();
    let script = "torchrun --local-addr 127.0.0.$((9 - RANK)) --nproc-per-node 1 --no-python \
                  sh -c 'echo node rank $GROUP_RANK'";
    let job = torch_job("order", 2, &["sh", "-c", script]);
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok();
    for (rank, replica) in ["master-0", "worker-0", "worker-1"].into_iter().enumerate() {
        let line = format!("[{replica}] node rank {rank}\n");
        assert!(outcome.stdout.contains(&line), "{line} is missing: {outcome:#?}");
    }
}

#[test]
#[ignore = "long: a further job with torch"]
fn muster_can_be_the_launcher_of_several_processes_per_replica() {
    let instance = Instance::up();
    let folder = instance.data().to_string_lossy().into_owned();
    let script = script_path("steps.py");
    let job = torch_job("agentlaunched", 1, &["python", &script, &folder, "3", "0"])
        .with("/spec/nprocPerNode", "2".into())
        .with("/metadata/annotations", json!({"muster.dev/launcher": "agent"}));
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    for rank in 0..4 {
        assert!(
            outcome.stdout.contains(&format!("rank {rank} finished all 3 steps")),
            "{outcome:#?}"
        );
    }
}

#[test]
#[ignore = "long: a further job with torch"]
fn a_job_without_a_master_gets_its_ranks_all_the_same() {
    let instance = Instance::up();
    let folder = instance.data().to_string_lossy().into_owned();
    let script = script_path("steps.py");
    let command = ["python", &script, &folder, "2", "0"];
    let path = torch_job("nomaster", 2, &command).without_master().write(instance.data());
    let outcome = instance.muster(&["run", &path.to_string_lossy()]);
    assert_eq!(outcome.code, 0, "{outcome:#?}");
    assert!(outcome.stdout.contains("[worker-0] rank 0 of 2"), "{outcome:#?}");
}

#[test]
#[ignore = "long: a further job with torch"]
fn a_killed_rank_restarts_the_gang_and_the_training_ends_well() {
    let instance = Instance::up();
    let folder = instance.data().to_string_lossy().into_owned();
    let script = script_path("steps.py");
    let job = torch_job("killed", 2, &["python", &script, &folder, "40", "0.1"]);
    instance.submit(job).ok();
    wait_for_steps(&instance);
    let victim = worker_pid(&instance, "killed-worker-1");
    rustix::process::kill_process(victim, rustix::process::Signal::KILL).expect("it runs");
    let job = instance.wait_for_phase("killed", "Succeeded");
    assert_eq!(job["generation"], 2, "{job:#}");
    let logs = instance.muster(&["logs", "killed"]).ok().stdout;
    assert!(logs.contains("rank 0 finished all 40 steps"), "{logs}");
    assert!(!logs.contains("starts at step 0"), "it went on from where it was: {logs}");
    let before = instance.muster(&["logs", "killed", "--previous"]).ok().stdout;
    assert!(before.contains("starts at step 0"), "{before}");
    until("nothing is left", || replica_processes(instance.data()).is_empty().then_some(()));
}

#[test]
#[ignore = "long: an elastic job under torchrun"]
fn an_elastic_job_goes_on_when_torchrun_has_lost_a_process() {
    let instance = Instance::up();
    let folder = instance.data().to_string_lossy().into_owned();
    let script = script_path("steps.py");
    let policy = json!({"minReplicas": 2, "maxReplicas": 2, "maxRestarts": 3});
    let job = torch_job("stretch", 2, &["torchrun", &script, &folder, "40", "0.1"])
        .without_master()
        .with("/spec/elasticPolicy", policy);
    instance.submit(job).ok();
    wait_for_steps(&instance);
    let victim = worker_pid(&instance, "stretch-worker-1");
    rustix::process::kill_process(victim, rustix::process::Signal::KILL).expect("it runs");
    let job = instance.wait_for_phase("stretch", "Succeeded");
    assert_eq!(job["generation"], 1, "torchrun starts its processes again: {job:#}");
    let logs = instance.muster(&["logs", "stretch"]).ok().stdout;
    assert!(logs.contains("rank 0 finished all 40 steps"), "{logs}");
}

fn wait_for_steps(instance: &Instance) {
    until("the training has begun", || {
        let written = std::fs::read_to_string(instance.data().join("step")).ok()?;
        written.parse::<u32>().ok().filter(|now| *now >= 5)
    });
}

/// Returns the PID of a replica's training process.
fn worker_pid(instance: &Instance, replica: &str) -> rustix::process::Pid {
    let wanted = format!("MUSTER_REPLICA={replica}");
    until("the replica runs", || {
        replica_processes(instance.data()).into_iter().find_map(|pid| {
            let read =
                |file: &str| std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
            let environ = read("environ");
            let has =
                |variable: &[u8]| environ.split(|byte| *byte == 0).any(|other| other == variable);
            // torchrun itself has no local rank.
            let ours = has(wanted.as_bytes()) && has(b"LOCAL_RANK=0");
            let python = String::from_utf8_lossy(&read("cmdline")).contains("steps.py");
            (ours && python).then(|| rustix::process::Pid::from_raw(pid)).flatten()
        })
    })
}
