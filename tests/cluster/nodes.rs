//! Node administration with real agents.

use std::process::Stdio;

use muster_tests::{Instance, Job, Members, Outcome, Role, replica_processes, skip, until};
use serde_json::{Value, json};

/// A coordinator with an agent, and a second agent that acts as another machine.
struct TwoNodes {
    instance: Instance,
    other: Instance,
}

const FIRST: &str = "first";
const SECOND: &str = "second";

impl TwoNodes {
    fn up() -> Self {
        let mut instance = Instance::new();
        let flags = |name: &str| {
            ["--node-name", name, "--capacity", "example.com/slot=2"].map(String::from)
        };
        instance.flags = flags(FIRST).to_vec();
        instance.start(Role::Up);
        instance.wait_until_ready();
        let mut other = Instance::new();
        other.flags = flags(SECOND).to_vec();
        other.servers = Some(instance.server());
        other.token = Some(instance.data().join("token"));
        other.start(Role::Agent);
        let cluster = Self { instance, other };
        until("both nodes are there", || {
            cluster.node(SECOND).filter(|node| node["status"]["conditions"][0]["status"] == "True")
        });
        cluster
    }

    fn node(&self, name: &str) -> Option<Value> {
        let found = self.instance.muster(&["get", "node", name, "-o", "json"]);
        (found.code == 0).then(|| found.json())
    }

    fn nodes(&self, arguments: &[&str]) -> Outcome {
        self.instance.muster(&[&["nodes"], arguments].concat())
    }

    /// Submits a gang in which each rank takes one slot.
    fn submit(&self, name: &str, workers: u32, change: impl Fn(&mut Value)) {
        let script = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
        let job = Job::shell(name, workers, script).each_template(|template| {
            let spec = &mut template["spec"];
            spec["containers"][0]["resources"] = json!({"limits": {"example.com/slot": 1}});
            change(spec);
        });
        self.instance.submit(job).ok();
    }

    fn nodes_of(&self, name: &str) -> Vec<String> {
        let job = self.instance.job(name).expect("the job is there");
        let replicas = job["replicas"].as_array().cloned().unwrap_or_default();
        let node = |replica: &Value| replica["node"].as_str().map(ToOwned::to_owned);
        replicas.iter().filter_map(node).collect()
    }

    fn wait_for_reason(&self, name: &str, reason: &str) -> String {
        let job = until(&format!("{name} waits: {reason}"), || {
            self.instance.job(name).filter(|job| job["waitReason"] == reason)
        });
        job["wait"].as_str().unwrap_or_default().to_owned()
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_manifest_that_has_moved_expires_unless_its_first_node_has_its_files() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /var/tmp");
    }
    let cluster = TwoNodes::up();
    let instance = &cluster.instance;
    cluster.nodes(&["cordon", SECOND]).ok();
    // Jobs are inspected in the order of their creation.
    for (name, work) in [("export", "echo >/var/tmp/model"), ("quiet", "true")] {
        let script = format!("[ $MUSTER_GENERATION = 1 ] || exit 0; {work}; echo ready; sleep 600");
        instance.submit(Job::shell(name, 0, &script)).ok();
        until("the job has done its work", || {
            instance.muster(&["logs", name]).stdout.contains("ready").then_some(())
        });
    }

    cluster.nodes(&["uncordon", SECOND]).ok();
    cluster.nodes(&["taint", FIRST, "upkeep:NoExecute"]).ok();
    for name in ["export", "quiet"] {
        instance.wait_for_phase(name, "Succeeded");
        assert_eq!(cluster.nodes_of(name), [SECOND]);
    }

    instance.muster(&["retention", "1s"]).ok();
    until("the later job expires", || instance.job("quiet").is_none().then_some(()));
    assert!(instance.job("export").is_some());
}

#[test]
fn a_drain_moves_gangs_whole_charges_nothing_and_ends_when_nothing_runs_there() {
    let cluster = TwoNodes::up();
    cluster.submit("ddp", 1, |_| {});
    let before = cluster.instance.wait_for_ranks("ddp");
    let from = cluster.nodes_of("ddp")[0].clone();
    let to = if from == FIRST { SECOND } else { FIRST };
    let data = if from == FIRST { cluster.instance.data() } else { cluster.other.data() };
    assert_eq!(shims(data).len(), 2);

    let drained = cluster.nodes(&["drain", &from, "--timeout", "100"]).ok();
    assert_eq!(drained.stdout, format!("node/{from} drained\n"));
    assert!(drained.stderr.contains("evicting pytorchjob/ddp"), "{drained:#?}");
    let gangs = cluster.nodes_of("ddp");
    assert!(!gangs.contains(&from), "{gangs:?}");
    assert!(shims(data).is_empty(), "something runs on {from}");

    let after = cluster.instance.wait_for_phase("ddp", "Running");
    assert_eq!(cluster.nodes_of("ddp"), [to, to]);
    assert_eq!((&after["restarts"], &after["attempt"]), (&before["restarts"], &json!(2)));

    // Draining the node again does nothing.
    cluster.nodes(&["drain", &from]).ok();
    assert!(cluster.nodes(&[]).ok().stdout.contains("Ready,SchedulingDisabled"));
    // Both nodes are cordoned now, so the gang waits in the queue and reports why.
    let drained = cluster.nodes(&["drain", to, "--grace-period", "1"]).ok();
    assert!(drained.stderr.contains("ddp evicted, now Queued"), "{drained:#?}");

    let wait = cluster.wait_for_reason("ddp", "NoUsableNode");
    assert!(wait.contains("2 nodes cordoned"), "{wait}");
    let back = cluster.nodes(&["uncordon", FIRST, SECOND]).ok();
    assert_eq!(back.stdout, "node/first uncordoned\nnode/second uncordoned\n");
    cluster.instance.wait_for_phase("ddp", "Running");
    cluster.instance.muster(&["delete", "ddp"]).ok();
}

/// Returns the PIDs of the shims of the agent with this data directory.
fn shims(data: &std::path::Path) -> Vec<i32> {
    let replicas = data.join("agent/replicas");
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").expect("a Linux machine").flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse() else { continue };
        let line = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        let line = String::from_utf8_lossy(&line);
        if line.contains("shim") && line.contains(&*replicas.to_string_lossy()) {
            found.push(pid);
        }
    }
    found
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_drain_with_a_grace_period_ends_ranks_that_do_not_listen() {
    let cluster = TwoNodes::up();
    let job = Job::shell("deaf", 1, "trap '' TERM; while :; do sleep 0.1; done");
    cluster
        .instance
        .submit(job.each_template(|template| {
            template["spec"]["terminationGracePeriodSeconds"] = 3600.into()
        }))
        .ok();
    cluster.instance.wait_for_phase("deaf", "Running");
    let from = cluster.nodes_of("deaf")[0].clone();
    let late = cluster.nodes(&["drain", &from, "--timeout", "1"]);
    assert_eq!(late.code, 5, "{late:#?}");
    assert!(late.stderr.contains("not drained within 1s"), "{late:#?}");
    // A second drain with a shorter grace period also applies to ranks that are already stopping.
    cluster.nodes(&["drain", &from, "--grace-period", "0", "--timeout", "100"]).ok();
    cluster.instance.wait_for_phase("deaf", "Running");
    assert!(!cluster.nodes_of("deaf").contains(&from));
    let to = cluster.nodes_of("deaf")[0].clone();
    cluster.nodes(&["drain", &to, "--grace-period", "0", "--timeout", "100"]).ok();
    cluster.instance.muster(&["delete", "deaf"]).ok();
    until("nothing is left", || {
        replica_processes(cluster.instance.data()).is_empty().then_some(())
    });
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_that_is_never_to_be_restarted_is_evicted_only_by_force() {
    let cluster = TwoNodes::up();
    let script = "trap 'exit 0' TERM; while :; do sleep 0.1; done";
    cluster.instance.submit(Job::shell("once", 1, script).restart_policy("Never")).ok();
    cluster.instance.wait_for_phase("once", "Running");
    let from = cluster.nodes_of("once")[0].clone();
    let refused = cluster.nodes(&["drain", &from]);
    assert_eq!(refused.code, 3, "{refused:#?}");
    assert!(refused.stderr.contains("M2009") && refused.stderr.contains("once"), "{refused:#?}");
    assert_eq!(cluster.instance.wait_for_phase("once", "Running")["attempt"], 1);
    cluster.nodes(&["drain", &from, "--force", "--parallel", "--timeout", "100"]).ok();
    assert_eq!(cluster.instance.wait_for_phase("once", "Running")["attempt"], 2);
    cluster.instance.muster(&["delete", "once"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn taints_and_selectors_say_where_gangs_go_and_why_they_wait() {
    let cluster = TwoNodes::up();
    let tainted = cluster.nodes(&["taint", FIRST, "gpu=a100:NoSchedule"]).ok();
    assert_eq!(tainted.stdout, "node/first tainted\n");
    let zone = |spec: &mut Value| spec["nodeSelector"] = json!({"zone": "a"});
    cluster.submit("zoned", 0, zone);

    let wait = cluster.wait_for_reason("zoned", "NoMatchingNode");
    assert_eq!(
        wait,
        "no node can take role Master: 1 node with taint gpu=a100:NoSchedule not tolerated, 1 \
         without label zone=a"
    );

    let labeled = cluster.nodes(&["label", SECOND, "zone=a", "disk=fast"]).ok();
    assert_eq!(labeled.stdout, "node/second labeled\n");
    cluster.instance.wait_for_phase("zoned", "Running");
    assert_eq!(cluster.nodes_of("zoned"), [SECOND]);

    let affine = |spec: &mut Value| {
        spec["tolerations"] = json!([{"key": "gpu", "operator": "Exists"}]);
        let term =
            json!({"matchExpressions": [{"key": "disk", "operator": "NotIn", "values": ["fast"]}]});
        spec["affinity"]["nodeAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!({"nodeSelectorTerms": [term]});
    };
    cluster.submit("tolerant", 1, affine);
    cluster.instance.wait_for_phase("tolerant", "Running");
    assert_eq!(cluster.nodes_of("tolerant"), [FIRST, FIRST]);

    // NoExecute evicts only the gangs that do not tolerate it.
    cluster.nodes(&["taint", FIRST, "gpu=a100:NoExecute"]).ok();
    cluster.nodes(&["taint", SECOND, "upkeep:NoExecute"]).ok();
    let wait = cluster.wait_for_reason("zoned", "NoMatchingNode");
    assert!(wait.contains("1 with taint upkeep:NoExecute not tolerated"), "{wait}");
    assert_eq!(cluster.instance.job("zoned").expect("it exists")["restarts"], 0);
    assert_eq!(cluster.instance.wait_for_phase("tolerant", "Running")["attempt"], 1);

    cluster.nodes(&["taint", SECOND, "upkeep-"]).ok();
    cluster.instance.wait_for_phase("zoned", "Running");
    cluster.instance.muster(&["delete", "zoned", "tolerant"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn labels_set_by_hand_survive_the_agent_and_what_is_wrong_is_told_at_once() {
    let mut cluster = TwoNodes::up();
    cluster.nodes(&["label", SECOND, "zone=a"]).ok();
    cluster.nodes(&["taint", SECOND, "odd:PreferNoSchedule"]).ok();
    cluster.nodes(&["cordon", SECOND]).ok();
    assert_eq!(cluster.nodes(&["cordon", SECOND]).ok().stdout, "node/second already cordoned\n");

    cluster.other.kill(Role::Agent);
    cluster.other.start(Role::Agent);
    until("the agent has a session again", || {
        (cluster.instance.muster(&["status", "-o", "json"]).json()["sessions"] == 2).then_some(())
    });

    let node = cluster.node(SECOND).expect("it exists");
    assert_eq!(node["metadata"]["labels"]["zone"], "a", "{node:#}");
    assert_eq!(node["spec"]["unschedulable"], true, "{node:#}");
    assert_eq!(
        node["spec"]["taints"],
        json!([{"key": "odd", "effect": "PreferNoSchedule"}]),
        "{node:#}"
    );

    let other = cluster.nodes(&["label", SECOND, "zone=b"]);
    assert_eq!(other.code, 3, "{other:#?}");
    assert!(other.stderr.contains("M2010") && other.stderr.contains("--overwrite"), "{other:#?}");
    let named = cluster.nodes(&["label", SECOND, "zone=b", "--overwrite", "-o", "name"]).ok();
    assert_eq!(named.stdout, "node/second\n");
    assert_eq!(cluster.nodes(&["label", SECOND, "zone-"]).ok().stdout, "node/second unlabeled\n");
    assert_eq!(cluster.nodes(&["label", SECOND, "zone-"]).ok().stdout, "node/second not labeled\n");

    let wrong = cluster.nodes(&["taint", SECOND, "a=b", "a b:NoExecute", "a:Never"]);
    assert_eq!(wrong.code, 2, "{wrong:#?}");
    for expected in [
        "\"a=b\" is not a valid taint",
        "\"a b\" is not a valid taint key",
        "\"Never\" is not a valid taint effect",
    ] {
        assert!(wrong.stderr.contains(expected), "{expected}: {wrong:#?}");
    }

    assert_eq!(cluster.nodes(&["taint", SECOND, "none-"]).code, 3);
    let some = cluster.nodes(&["cordon", FIRST, "nobody", "no-one"]);
    assert_eq!(some.code, 3, "{some:#?}");
    assert_eq!(some.stdout, "node/first cordoned\n");
    assert!(some.stderr.contains("nobody") && some.stderr.contains("no-one"), "{some:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn two_nodes_are_drained_together_and_their_gangs_do_not_go_from_one_to_the_other() {
    let cluster = TwoNodes::up();
    for name in ["a", "b"] {
        cluster.submit(name, 1, |_| {});
        cluster.instance.wait_for_phase(name, "Running");
    }
    assert_ne!(cluster.nodes_of("a"), cluster.nodes_of("b"));
    let drained = cluster.nodes(&["drain", FIRST, SECOND, "--timeout", "100", "-o", "json"]).ok();
    let items = drained.json()["items"].as_array().cloned().unwrap_or_default();
    let free = |node: &Value| node["status"]["free"]["example.com/slot"].clone();
    assert_eq!(items.iter().map(free).collect::<Vec<_>>(), [json!("2"), json!("2")]);
    for name in ["a", "b"] {
        let job = cluster.instance.wait_for_phase(name, "Queued");
        assert_eq!((&job["attempt"], &job["restarts"]), (&json!(1), &json!(0)), "{job:#}");
    }
    cluster.instance.muster(&["delete", "a", "b"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_node_that_cannot_be_reached_holds_a_drain_up_until_it_is_removed() {
    let mut cluster = TwoNodes::up();
    cluster.nodes(&["cordon", FIRST]).ok();
    cluster.submit("ddp", 1, |_| {});
    cluster.instance.wait_for_phase("ddp", "Running");
    assert_eq!(cluster.nodes_of("ddp"), [SECOND, SECOND]);
    cluster.nodes(&["uncordon", FIRST]).ok();
    cluster.other.kill(Role::Agent);
    until("the node is unreachable", || {
        cluster.nodes(&[]).ok().stdout.contains("Unreachable").then_some(())
    });
    let late = cluster.nodes(&["drain", SECOND, "--timeout", "2"]);
    assert_eq!(late.code, 5, "{late:#?}");
    assert!(late.stderr.contains("is unreachable"), "{late:#?}");
    assert!(late.stderr.contains("2 ranks of 1 jobs left: ddp"), "{late:#?}");
    cluster.nodes(&["remove", SECOND]).ok();
    cluster.instance.wait_for_phase("ddp", "Running");
    assert_eq!(cluster.nodes_of("ddp"), [FIRST, FIRST]);
    cluster.instance.muster(&["delete", "ddp"]).ok();
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_drain_goes_on_through_the_death_of_the_leader() {
    let mut members = Members::start(3);
    let folder = members.agent.data().join("slow");
    std::fs::create_dir(&folder).expect("the directory can be created");

    // The ranks exit after SIGTERM once the file `gate` exists.
    let script = "trap 'until [ -e gate ]; do sleep 0.1; done; exit 0' TERM; touch $RANK; while :; \
        do sleep 0.1; done";
    let script = format!("cd {}; {script}", folder.display());
    let path = Job::shell("slow", 1, &script).write(members.agent.data());
    members.muster(&["apply", "-f", &path.to_string_lossy()]).ok();
    until("both ranks know what to do at the end", || {
        ["0", "1"].iter().all(|rank| folder.join(rank).exists()).then_some(())
    });
    members.agent.wait_for_phase("slow", "Running");

    let nodes = members.muster(&["nodes", "-o", "name"]).ok().stdout;
    let node = nodes.trim().trim_start_matches("node/").to_owned();
    let drain = members
        .agent
        .command(&["nodes", "drain", &node, "--timeout", "100"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("muster runs");

    until("the gang leaves", || {
        members.agent.job("slow").filter(|job| job["gangPhase"] == "Stopping")
    });
    let leader = members.leader();
    members.instances[leader].kill(Role::Coordinator);
    std::fs::write(folder.join("gate"), "").expect("the file system is writable");

    let drained = Outcome::of(drain.wait_with_output().expect("the child can be awaited")).ok();
    assert_eq!(drained.stdout, format!("node/{node} drained\n"));
    let job = members.agent.wait_for_phase("slow", "Queued");
    assert_eq!((&job["attempt"], &job["restarts"]), (&json!(1), &json!(0)), "{job:#}");

    members.muster(&["nodes", "uncordon", &node]).ok();
    members.agent.wait_for_phase("slow", "Running");
    members.muster(&["delete", "slow"]).ok();
}
