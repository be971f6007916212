//! All-reduce checks of nodes, run manually or before a gang starts.

mod nccl;

use std::process::Command;

use muster_tests::{Instance, Job, Machines, Role, skip, until};
use serde_json::json;

/// Returns a job with a preflight check and three replicas on three nodes.
fn with_preflight() -> Job {
    Job::shell("proven", 2, "true").restart_policy("Never").each_template(|template| {
        template["metadata"]["annotations"] =
            json!({"muster.dev/preflight": "true", "muster.dev/spread": "true"});
    })
}

#[test]
#[ignore = "verify: starts daemons"]
fn healthy_nodes_pass_and_a_fault_that_all_have_blames_none() {
    let instance = Instance::up();
    let _others = ["second", "third"].map(|name| {
        let mut other = Instance::new();
        other.flags = vec!["--node-name".into(), name.into()];
        other.servers = Some(instance.server());
        other.token = Some(instance.data().join("token"));
        other.start(Role::Agent);
        other
    });
    until("all are there", || instance.sessions().filter(|count| *count == 3));
    let check = |more: &[&str]| {
        instance.muster(&[&["nodes", "check", "--timeout", "100", "-o", "json"], more].concat())
    };
    assert!(check(&[]).ok().json()["bandwidth"].as_u64() > Some(0));
    assert_eq!(check(&["third"]).ok().json()["nodes"], json!(["third"]));
    let third = instance.muster(&["get", "node", "third", "-o", "json"]).ok().json();
    assert_eq!(third["status"]["allReduces"][0]["nodes"], 3, "{third:#}");
    assert_eq!(check(&["fourth"]).code, 3);
    let slow = check(&["--min-bandwidth", "1000T", "--cordon"]);
    assert_eq!((slow.code, &slow.json()["bad"]), (1, &json!([])), "{slow:?}");

    instance.muster(&["run", &with_preflight().write(instance.data()).to_string_lossy()]).ok();
    let described = instance.muster(&["describe", "proven"]).ok().stdout;
    assert!(described.contains("Preflight: the all-reduce passed over TCP, at"), "{described}");
}

#[test]
#[ignore = "long: checks of a node that is cut off"]
fn a_node_that_its_peers_cannot_reach_is_cordoned_and_the_gang_starts_without_it() {
    let Some(machines) = Machines::start(1, 4) else { return };
    machines.net.partition(&[2], &[1, 3, 4]);
    let found = machines.muster(&["nodes", "check", "--timeout", "5", "-o", "json"]).json();
    let [bad] = &found["bad"].as_array().expect("a list")[..] else { panic!("{found}") };
    let node =
        || machines.muster(&["get", "node", bad.as_str().expect("a name"), "-o", "json"]).ok();
    assert!(node().stdout.contains(&muster_tests::Net::address(2)), "{found}");

    let job = with_preflight().with("/spec/pytorchReplicaSpecs/Worker/replicas", 3.into());
    machines.muster(&["apply", "-f", &job.write(machines.shared()).to_string_lossy()]).ok();
    machines.wait_for_phase("proven", "Succeeded");
    assert_eq!(node().json()["spec"]["unschedulable"], true);
    let described = machines.muster(&["describe", "proven"]).ok().stdout;
    for part in ["fails with nodes that pass", "the all-reduce passed", "(0 restarts)"] {
        assert!(described.contains(part), "{described}");
    }
}

#[test]
#[ignore = "long: needs root, and measures bandwidth"]
fn a_node_that_is_slower_than_it_used_to_be_fails_the_preflight() {
    let Some(machines) = Machines::start(1, 3) else { return };
    let limit = |machine: usize, rate: &str| {
        let words = format!("qdisc replace dev eth0 root tbf rate {rate} burst 128k latency 1s");
        let status = machines.net.on(machine, Command::new("tc").args(words.split(' '))).status();
        status.is_ok_and(|status| status.success())
    };
    // The rate is low enough that CPU load does not affect the result.
    if !machines.agents().all(|machine| limit(machine, "60mbit")) {
        return skip!(Machine, "tc cannot limit a rate here");
    }
    for _ in 0..3 {
        machines.muster(&["nodes", "check"]).ok();
    }
    assert!(limit(2, "15mbit"));
    let job = with_preflight().write(machines.shared());
    machines.muster(&["apply", "-f", &job.to_string_lossy()]).ok();
    until("the preflight has found it", || {
        machines.muster(&["describe", "proven"]).stdout.find("% of the usual")
    });
    let nodes = machines.muster(&["get", "nodes", "-o", "json"]).ok().json();
    for node in nodes["items"].as_array().expect("a list") {
        let is_slow = node["status"]["addresses"][0]["address"] == muster_tests::Net::address(2);
        assert_eq!(node["spec"]["unschedulable"] == true, is_slow, "{node:#}");
    }
}
