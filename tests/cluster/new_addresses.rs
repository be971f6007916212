//! Members that start at new addresses.

use std::fs;
use std::process::Command;

use muster_tests::{Instance, Job, Members, Outcome, Role, until};

/// Starts a stopped member again on other ports.
fn start_elsewhere(member: &mut Instance) {
    let moved = Instance::new();
    for name in ["coordinator", "token"] {
        fs::rename(member.data().join(name), moved.data().join(name)).unwrap();
    }
    *member = moved;
    member.start(Role::Coordinator);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_moved_member_announces_itself_and_a_moved_cluster_is_recovered() {
    let mut members = Members::start(3);
    members.instances[2].stop(Role::Coordinator);
    start_elsewhere(&mut members.instances[2]);
    members.instances[2].wait_until_ready();
    let server = members.instances[2].own_server();
    let address = server.trim_start_matches("http://");
    until("the member is listed at its new address", || {
        members.list()?.into_iter().find(|member| member["address"] == address)
    });

    let file = Job::shell("before", 0, "true").write(members.agent.data());
    members.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    members.agent.wait_for_phase("before", "Succeeded");
    let leader = members.leader();
    for member in &mut members.instances {
        member.kill(Role::Coordinator);
    }
    members.instances.swap(0, leader);
    members.instances.truncate(1);

    let first = &mut members.instances[0];
    start_elsewhere(first);
    until("it names the fix", || first.logs().contains("this member has moved").then_some(()));
    first.stop(Role::Coordinator);
    first.muster(&["recover"]).ok();
    first.start(Role::Coordinator);
    first.wait_until_ready();
    members.join();
    members.share_addresses();
    members.wait_for_voters(2);

    members.agent.stop(Role::Agent);
    members.agent.start(Role::Agent);
    members.agent.wait_for_node();
    members.agent.wait_for_phase("before", "Succeeded");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_copy_of_a_running_member_exits_for_good_and_the_original_keeps_its_place() {
    let mut members = Members::start(3);
    let original = &mut members.instances[2];
    original.stop(Role::Coordinator);
    let copy = Instance::new();
    let mut cp = Command::new("cp");
    cp.args(["-a", "coordinator", "token"]).arg(copy.data()).current_dir(original.data());
    Outcome::of(cp.output().unwrap()).ok();
    original.start(Role::Coordinator);
    original.wait_until_ready();
    let address = original.own_server().replace("http://", "");
    // The members have joined at the same time, so their ids may be in any order.
    let listed = until("the members are listed", || members.list());
    let id = &listed.iter().find(|member| member["address"] == address).unwrap()["id"];

    let refused =
        copy.muster(&["coordinator", "--listen", "127.0.0.1:0", "--http-listen", "127.0.0.1:0"]);
    let reason = format!("a copy of member {id}, which still runs at {address}");
    assert!(refused.stderr.contains(&reason) && refused.stderr.contains("--join"), "{refused:?}");
    let listed = until("the members are listed", || members.list());
    assert!(listed.iter().any(|member| member["address"] == address));

    let units = [
        include_str!("../../deploy/systemd/muster-coordinator.service"),
        include_str!("../../deploy/systemd/muster.service"),
    ];
    let setting = format!("\nRestartPreventExitStatus={}\n", refused.code);
    assert!(units.iter().all(|unit| unit.contains(&setting)), "{refused:?}");
}
