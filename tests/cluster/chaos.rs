//! Kills random processes at random times. The job must finish and leave no orphaned processes.

use std::time::{Duration, Instant};

use muster_tests::{
    Instance, Job, Role, SeededRng, command_line, replica_processes, script_path, until,
    until_within,
};
use rustix::process::{Pid, Signal, kill_process};

/// Each step takes 100 ms.
const TRAINING_STEPS: u32 = 120;
const KILLS_PER_RUN: u32 = 12;

/// Kills a random shim if `shims` is set, and otherwise another replica process.
fn kill_a_process(instance: &Instance, rng: &mut SeededRng, shims: bool) -> Option<String> {
    let pids: Vec<i32> = replica_processes(instance.data())
        .into_iter()
        .filter(|pid| command_line(*pid).contains(" shim ") == shims)
        .collect();
    let pid = *pids.get(usize::try_from(rng.below(pids.len().max(1) as u64)).ok()?)?;
    let name = command_line(pid);
    kill_process(Pid::from_raw(pid)?, Signal::KILL).ok()?;
    Some(format!("{pid} {name}"))
}

fn step(instance: &Instance) -> u32 {
    let text = std::fs::read_to_string(instance.data().join("step")).unwrap_or_default();
    text.parse().unwrap_or(0)
}

#[test]
#[ignore = "long: trains with torch through a series of faults"]
fn a_job_trains_to_its_end_whatever_is_killed() {
    let mut rng = SeededRng::from_environment();
    let mut instance = Instance::up_separately();
    instance.muster(&["env", "build", "pytorch/pytorch:latest"]).ok();
    let folder = instance.data().to_string_lossy().into_owned();
    let script = script_path("steps.py");
    let steps = TRAINING_STEPS.to_string();
    let job = Job::new("chaos", 2, &["python", &script, &folder, &steps, "0.1"])
        .image("pytorch/pytorch:latest");
    instance.submit(job).ok();

    let mut history = Vec::new();
    for _ in 0..KILLS_PER_RUN {
        // The kill may hit any phase: placement, preparation, startup, training, stopping or
        // waiting.
        let pause = Duration::from_millis(rng.below(4000));
        let begun = Instant::now();
        until("the moment has come", || (begun.elapsed() >= pause).then_some(()));
        let killed = match rng.below(4) {
            0 => {
                instance.kill(Role::Coordinator);
                instance.start(Role::Coordinator);
                Some("coordinator".to_owned())
            }
            1 => {
                instance.kill(Role::Agent);
                instance.start(Role::Agent);
                Some("agent".to_owned())
            }
            2 => kill_a_process(&instance, &mut rng, true),
            _ => kill_a_process(&instance, &mut rng, false),
        };

        history.push(format!("{:?}: {killed:?} at step {}", begun.elapsed(), step(&instance)));
    }

    instance.wait_until_ready();
    let end = until_within(Duration::from_secs(240), "the job has ended", || {
        instance
            .job("chaos")
            .filter(|job| matches!(job["phase"].as_str(), Some("Succeeded" | "Failed")))
    });

    let context = format!("{}\n{end:#}\n{}", history.join("\n"), instance.logs());
    assert_eq!(end["phase"], "Succeeded", "{context}");
    assert_eq!(step(&instance), TRAINING_STEPS, "{context}");
    until("nothing is left", || replica_processes(instance.data()).is_empty().then_some(()));

    let job = instance.object("chaos");
    assert_eq!(job["status"]["replicaStatuses"]["Master"]["succeeded"], 1, "{context}");
    println!("{}", history.join("\n"));
}
