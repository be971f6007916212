//! The sizes of outputs: what a restart waits for, and what a job occupies.

use std::fs;

use muster_tests::{Instance, Outcome, TeamCluster, until};

/// Rank 0 writes a small file and fails, and then a file of more than 64 MiB.
const GROWING: &str = r#"
import os, time
import muster
resume = muster.init()
step = resume.step + 1 if resume else 1
rank = os.environ["RANK"]
print(f"rank {rank} has", sorted({"small", "large"} & set(os.listdir())), "at", step, flush=True)
if step < 3:
    if rank == "0":
        with open("small" if step == 1 else "large", "wb") as file:
            file.truncate(1 if step == 1 else 65 << 20)
    muster.step(step)
    with muster.checkpoint(step) as checkpoint:
        checkpoint.path(f"shard-{rank}").write_text("weights")
    if rank == "0":
        os.kill(os.getpid(), 9)
    time.sleep(600)
"#;

#[test]
#[ignore = "verify: needs root"]
fn a_job_with_the_module_restarts_without_waiting_for_large_outputs() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", GROWING);
    let ended = cluster.shell("muster run --nodes 2 --image python -- python train.py").ok();

    for line in ["1 has ['small'] at 2", "1 has ['small'] at 3", "0 has ['large', 'small'] at 3"] {
        assert!(ended.stdout.contains(line), "{ended:#?}");
    }
    let events = cluster.muster(&["describe", "train"]).ok().stdout;
    assert!(events.contains("stay on the nodes that wrote them"), "{events}");
    cluster.muster(&["cp", "job://train", "got"]).ok();
    assert_eq!(cluster.shell("stat -c %s got/large").ok().stdout.trim(), (65 << 20).to_string());
}

#[test]
#[ignore = "verify: needs root"]
fn jobs_divide_the_size_of_the_files_that_they_share() {
    if !rustix::process::geteuid().is_root() {
        return muster_tests::skip!(Machine, "it takes root to mount overlays");
    }
    let instance = Instance::up();
    let project = tempfile::tempdir().unwrap();
    fs::write(project.path().join("large"), vec![1; 20_000_000]).unwrap();
    for (name, bytes) in [("one", "1000000"), ("two", "2000000")] {
        let run = ["run", "--name", name, "--no-install", "--workspace", "private", "--", "sh"];
        let mut command = instance.command(&run);
        command.args(["-c", &format!("head -c {bytes} /dev/urandom >out")]).current_dir(&project);
        Outcome::of(command.output().unwrap()).ok();
    }

    until("each job has half of the folder, and its own file", || {
        let nodes = instance.muster(&["disk", "--cluster", "-o", "json"]).ok().json();
        let megabytes = |name: &str| {
            let job = nodes[0]["data"].as_array()?.iter().find(|data| data["name"] == name)?;
            Some(job["size"].as_u64()? / 1_000_000)
        };
        (megabytes("one")? == 11 && megabytes("two")? == 12).then_some(())
    });
}
