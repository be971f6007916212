//! Network faults in a TLS cluster of three coordinators and four agents on separate machines.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use muster_tests::{Instance, Job, Machines, Outcome, script_path, until};
use rustix::process::Signal;
use serde_json::{Value, json};

/// A job with one rank per node that appends to the file `count` until the file `gate` exists.
struct CountingJob {
    count: PathBuf,
    gate: PathBuf,
}

impl CountingJob {
    fn submit(machines: &Machines, workers: u32) -> Self {
        let shared = machines.shared();
        let count = shared.join("count");
        let gate = shared.join("gate");
        let script = format!(
            "while [ ! -e {} ]; do echo $RANK >> {}; sleep 0.1; done",
            gate.display(),
            count.display()
        );
        let job = one_rank_per_node(Job::shell("counting", workers, &script)).write(shared);
        machines.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
        machines.wait_for_phase("counting", "Running");
        Self { count, gate }
    }

    fn ticks(&self) -> usize {
        std::fs::read_to_string(&self.count).map_or(0, |text| text.lines().count())
    }

    /// Waits until the job makes progress.
    fn wait_for_progress(&self) {
        self.wait_for_ticks(8);
    }

    fn wait_for_ticks(&self, ticks: usize) {
        let before = self.ticks();
        until("the job goes on", || (self.ticks() > before + ticks).then_some(()));
    }

    /// Lets the job finish, and returns its number of restarts.
    fn end(&self, machines: &Machines) -> u64 {
        std::fs::write(&self.gate, "").expect("the file system is writable");
        machines.wait_for_phase("counting", "Succeeded");
        let job = machines.muster(&["explain", "counting", "-o", "json"]).ok().json();
        job["restarts"].as_u64().expect("a number")
    }

    /// Lets the job finish, and asserts that it never restarted.
    fn finish_without_restart(&self, machines: &Machines) {
        assert_eq!(self.end(machines), 0, "no rank was started anew");
    }
}

/// Makes each rank request all CPUs of a node, so that no two ranks share one.
fn one_rank_per_node(job: Job) -> Job {
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
    })
}

/// Submits a job from a machine and waits until it is accepted.
fn submit_from(machines: &Machines, from: usize, name: &str) {
    let job = Job::shell(name, 0, "true").write(machines.shared());
    until(&format!("{name} is accepted"), || {
        let outcome: Outcome = machines.muster_on(from, &["apply", "-f", &job.to_string_lossy()]);
        (outcome.code == 0).then_some(())
    });
}

#[test]
#[ignore = "long: needs root, and injects a series of faults"]
fn a_job_trains_through_everything_that_happens_to_leaders() {
    let Some(mut machines) = Machines::start(3, 4) else { return };
    let counting = CountingJob::submit(&machines, 3);
    let all = [0, 1, 2];
    let others =
        |excluded: usize| all.into_iter().filter(|other| *other != excluded).collect::<Vec<_>>();

    // The leader is killed.
    let leader = machines.leader(&all);
    machines.kill(leader);
    let next = machines.leader(&others(leader));
    submit_from(&machines, next, "after-kill");
    counting.wait_for_progress();
    machines.launch(leader);

    // The leader hangs and then resumes.
    let leader = machines.leader(&all);
    machines.signal(leader, Signal::STOP);
    let next = machines.leader(&others(leader));
    submit_from(&machines, next, "after-stop");
    machines.signal(leader, Signal::CONT);
    counting.wait_for_progress();

    // The leader is cut off from the other members, but not from the agents.
    let leader = next;
    machines.net.partition(&[leader], &others(leader));
    let next = machines.leader(&others(leader));
    submit_from(&machines, next, "after-partition");
    // A client that contacts the isolated member first still finds the leader.
    until("it knows that it is alone", || {
        machines.status(leader).filter(|status| status["leader"] == 0)
    });
    let servers = machines.servers();
    let mut servers: Vec<&str> = servers.split(',').collect();
    servers.rotate_left(leader);
    let client = |command| {
        machines.muster_on(3, &["--server", &servers.join(","), command, "-o", "json"]).ok().json()
    };
    let members = client("members");
    let mut members = members["items"].as_array().expect("a list").iter();
    assert!(members.any(|member| member["role"] == "Leader"), "the leader is shown");
    assert_ne!(client("status")["leader"], 0);
    counting.wait_for_progress();
    machines.net.heal(&[leader], &others(leader));

    // The leader can send to the other members, but receives nothing from them.
    let leader = machines.leader(&all);
    for other in others(leader) {
        machines.net.silence(other, leader);
    }
    let next = machines.leader(&others(leader));
    submit_from(&machines, next, "after-deafness");
    counting.wait_for_progress();
    for other in others(leader) {
        machines.net.restore(other, leader);
    }

    counting.finish_without_restart(&machines);
    for name in ["after-kill", "after-stop", "after-partition", "after-deafness"] {
        machines.wait_for_phase(name, "Succeeded");
    }
    machines.wait_for_agreement();
}

#[test]
#[ignore = "verify: needs root"]
fn an_agent_that_nobody_hears_keeps_its_ranks_and_tells_of_them_afterwards() {
    let lease = ["--lease", "2"];
    let Some(machines) = Machines::start_with(3, &lease, 4, &[]) else { return };
    let counting = CountingJob::submit(&machines, 3);
    let agent = machines.agents().start;
    let members: Vec<usize> = machines.coordinators().collect();
    machines.net.partition(&[agent], &members);
    until("the node counts as unreachable", || {
        let nodes = machines.muster(&["nodes"]).stdout;
        nodes
            .lines()
            .any(|line| line.contains(&format!("node-{agent} ")) && !line.contains(" Ready "))
            .then_some(())
    });
    counting.wait_for_progress();
    machines.net.heal(&[agent], &members);
    machines.wait_for_ready_nodes();
    counting.finish_without_restart(&machines);
}

/// Returns the machines that a job's ranks run on, derived from the node names.
fn machines_of(machines: &Machines, job: &str) -> BTreeSet<usize> {
    let pods = machines.muster(&["get", "pods", "-o", "json"]).ok().json();
    let items = pods["items"].as_array().expect("pods").clone();
    let of_job = items
        .iter()
        .filter(|pod| pod["metadata"]["name"].as_str().is_some_and(|name| name.starts_with(job)));
    let node = |pod: &Value| pod["spec"]["nodeName"].as_str()?.strip_prefix("node-")?.parse().ok();
    of_job.filter_map(node).collect()
}

#[test]
#[ignore = "verify: needs root"]
fn a_gang_of_a_node_that_is_cut_off_starts_elsewhere_once_nothing_runs_there() {
    let lease = ["--lease", "2"];
    let cut_off = ["--cut-off-after", "10s"];
    let Some(machines) = Machines::start_with(3, &lease, 4, &cut_off) else { return };
    let counting = CountingJob::submit(&machines, 1);
    let placed = machines_of(&machines, "counting");
    assert_eq!(placed.len(), 2, "each rank on a machine of its own");
    let lost = *placed.iter().next().expect("one of two");
    let members: Vec<usize> = machines.coordinators().collect();
    machines.net.partition(&[lost], &members);
    // Stop the agent as well: the shims must enforce its self-fencing deadline.
    machines.signal(lost, Signal::STOP);
    assert!(!machines.replica_processes(lost).is_empty());
    until("the gang starts elsewhere", || {
        let job = machines.muster(&["explain", "counting", "-o", "json"]).ok().json();
        let again = job["restarts"].as_u64().is_some_and(|restarts| restarts > 0);
        if again {
            assert_eq!(machines.replica_processes(lost), Vec::<i32>::new(), "two attempts at once");
        }
        (again && job["phase"] == "Running").then_some(())
    });
    assert!(!machines_of(&machines, "counting").contains(&lost));
    counting.wait_for_progress();
    machines.net.heal(&[lost], &members);
    machines.signal(lost, Signal::CONT);
    machines.wait_for_ready_nodes();
    assert_eq!(counting.end(&machines), 1);
}

#[test]
#[ignore = "long: runs alone, because the members must restart within the shortest cut-off time"]
fn without_any_coordinator_training_goes_on_for_longer_than_an_agent_may_be_cut_off() {
    // The agents must notice the outage long before this lease ends.
    let lease = ["--lease", "60"];
    let cut_off = ["--cut-off-after", "10s"];
    let Some(mut machines) = Machines::start_with(3, &lease, 4, &cut_off) else { return };
    let counting = CountingJob::submit(&machines, 3);
    for member in machines.coordinators() {
        machines.kill(member);
    }
    // Four ranks count ten times a second, for twice the cut-off time.
    counting.wait_for_ticks(2 * 10 * 4 * 10);
    for member in machines.coordinators() {
        machines.launch(member);
    }
    machines.wait_for_ready_nodes();
    // They must also find the new leader within the cut-off time.
    counting.wait_for_ticks(10 * 4 * 10);
    counting.finish_without_restart(&machines);
}

#[test]
#[ignore = "long: a training without any coordinator"]
fn a_node_with_a_shorter_cut_off_than_its_gang_keeps_running_in_an_outage() {
    let long = ["--cut-off-after", "10m"];
    let Some(mut machines) = Machines::start_with(1, &["--lease", "60"], 2, &long) else { return };
    let hasty = machines.agents().start;
    machines.kill(hasty);
    machines.agent_flags = vec!["--cut-off-after=16s".to_owned()];
    machines.launch(hasty);
    until("the agent warns of the short time, and has registered it", || {
        let is_warned = machines.log(hasty).contains("--cut-off-after");
        (is_warned && machines.status(0)?["sessions"] == 2).then_some(())
    });
    let counting = CountingJob::submit(&machines, 1);

    // The member is silent, so only the other node can confirm the outage.
    let agents: Vec<usize> = machines.agents().collect();
    machines.net.partition(&[0], &agents);
    // Two ranks count ten times a second, for longer than the shorter time.
    counting.wait_for_ticks(20 * 2 * 10);
    assert!(!machines.replica_processes(hasty).is_empty());
}

#[test]
#[ignore = "long: a training with packet loss"]
fn torch_trains_across_machines_while_packets_are_lost_and_the_leader_dies() {
    let Some(mut machines) = Machines::start(3, 4) else { return };
    // The simulated machines have no package access, so build the environment first.
    Instance::new().muster(&["env", "build", "pytorch/pytorch:latest"]).ok();
    let folder = machines.shared().to_string_lossy().into_owned();
    let command = ["python", &script_path("steps.py"), &folder, "40", "0.1"];
    let job = Job::new("ddp", 3, &command).image("pytorch/pytorch:latest");
    let job = one_rank_per_node(job).write(machines.shared());
    machines.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
    machines.wait_for_phase("ddp", "Running");
    let _ = machines.net.drop_packets(5);
    let leader = machines.leader(&[0, 1, 2]);
    machines.kill(leader);
    machines.launch(leader);
    machines.wait_for_phase("ddp", "Succeeded");
    let nodes = machines_of(&machines, "ddp");
    assert_eq!(nodes.len(), 4, "each rank on a machine of its own: {nodes:?}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_silent_machine_is_replaced_early_and_a_stopped_agent_is_not() {
    let Some(machines) = Machines::start(1, 3) else { return };
    let counting = CountingJob::submit(&machines, 1);
    let placed = machines_of(&machines, "counting");
    let lost = *placed.first().expect("one of two");
    let watcher = *placed.last().expect("one of two");
    counting.wait_for_ticks(40);

    // Only the kernels answer, for longer than a silent machine is given.
    machines.signal(lost, Signal::STOP);
    machines.signal(watcher, Signal::STOP);
    let stopped = Instant::now();
    until("the timeout has passed", || (stopped.elapsed() > Duration::from_secs(11)).then_some(()));
    machines.signal(watcher, Signal::CONT);
    assert!(placed.iter().all(|machine| !machines.replica_processes(*machine).is_empty()));

    // The agent stays stopped, so the shim has to notice the isolation by itself.
    machines.net.partition(&[lost], &[watcher, 0]);
    until("the gang starts elsewhere", || {
        let job = machines.muster(&["explain", "counting", "-o", "json"]).ok().json();
        let has_restarted = job["restarts"].as_u64().is_some_and(|restarts| restarts > 0);
        if has_restarted {
            assert_eq!(machines.replica_processes(lost), Vec::<i32>::new(), "two attempts at once");
        }
        (has_restarted && job["phase"] == "Running").then_some(())
    });
    assert!(machines.log(0).contains("its watcher"), "it was given up only after --cut-off-after");
    machines.net.heal(&[lost], &[watcher, 0]);
    machines.signal(lost, Signal::CONT);
    assert_eq!(counting.end(&machines), 1);
}
