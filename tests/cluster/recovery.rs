//! The procedures with which the manual brings a cluster back.

use muster_tests::{Instance, Job, Members, Role, until};

fn apply(instance: &Instance, name: &str, script: &str) {
    instance.submit(Job::shell(name, 0, script)).ok();
}

#[track_caller]
fn assert_refused(instance: &Instance, arguments: &[&str], reason: &str) {
    let outcome = instance.muster(arguments);
    assert!(outcome.code == 3 && outcome.stderr.contains(reason), "{outcome:?}");
}

fn wait_for_log(instance: &Instance, text: &str) {
    until(&format!("the log says {text:?}"), || instance.logs().contains(text).then_some(()));
}

#[test]
#[ignore = "verify: starts daemons"]
fn one_member_rebuilds_the_cluster_and_the_old_ones_get_no_agents() {
    assert_refused(&Instance::new(), &["recover"], "holds no state");
    let mut members = Members::start_secure(3);
    let gate = members.agent.data().join("gate");
    let survivor = &mut members.instances[0];
    apply(survivor, "running", &format!("until [ -e {} ]; do sleep 0.1; done", gate.display()));
    survivor.wait_for_phase("running", "Running");

    assert_refused(survivor, &["recover"], "in use");
    survivor.stop(Role::Coordinator);
    assert_refused(survivor, &["recover"], "has a majority");
    members.instances[1].kill(Role::Coordinator);
    assert_refused(&members.instances[0], &["recover"], "has a majority");
    members.instances[2].kill(Role::Coordinator);

    let survivor = &mut members.instances[0];
    assert_refused(survivor, &["restore", &survivor.data().to_string_lossy()], "muster recover");
    let sent = survivor.data().join("coordinator/folders/sent");
    std::fs::create_dir_all(&sent).unwrap();
    survivor.muster(&["recover"]).ok();
    std::fs::remove_dir(&sent).expect("the folders of jobs are kept");
    // A crash between the command's two renames leaves this, and the start must complete it.
    let data = survivor.data();
    std::fs::rename(data.join("coordinator"), data.join("coordinator.new")).unwrap();
    survivor.start(Role::Coordinator);
    survivor.wait_for_node();
    std::fs::write(&gate, "").unwrap();
    let job = survivor.wait_for_phase("running", "Succeeded");
    assert_eq!(job["restarts"], 0);

    // While the recovered member is away, the old ones have a majority, but get no agent.
    survivor.stop(Role::Coordinator);
    for old in &mut members.instances[1..] {
        old.start(Role::Coordinator);
    }
    members.agent.stop(Role::Agent);
    members.agent.start(Role::Agent);
    wait_for_log(&members.agent, "has been replaced by a restored one");

    members.instances[0].start(Role::Coordinator);
    for old in &members.instances[1..] {
        wait_for_log(old, "restored or recovered without this member");
    }
    members.join();
    members.wait_for_voters(2);
    apply(&members.instances[0], "afterwards", "true");
    members.instances[0].wait_for_phase("afterwards", "Succeeded");

    // The way back to the old cluster is a recovery of one of its members.
    for new in [0, 3] {
        members.instances[new].kill(Role::Coordinator);
    }
    let old = &mut members.instances[1];
    old.muster(&["recover"]).ok();
    old.start(Role::Coordinator);
    old.wait_for_node();
    assert!(old.job("running").is_some() && old.job("afterwards").is_none());
}
