//! A replicated coordinator must lose no acknowledged change when members fail.

use muster_tests::{Instance, Job, Members, Role, until};
use rustix::process::Signal;

fn apply(members: &Members, name: &str) {
    let job = Job::shell(name, 0, "true").write(members.agent.data());
    until("the job is accepted", || {
        (members.muster(&["apply", "-f", &job.to_string_lossy()]).code == 0).then_some(())
    });
}

/// Returns a job that appends to a count file until a gate file exists, and the paths of both
/// files.
fn counting(members: &Members) -> (Job, std::path::PathBuf, std::path::PathBuf) {
    let data = members.agent.data();
    let count = data.join("count");
    let gate = data.join("gate");
    let script = format!(
        "while [ ! -e {} ]; do echo tick >> {}; sleep 0.1; done",
        gate.display(),
        count.display()
    );
    (Job::shell("counting", 1, &script), count, gate)
}

#[test]
fn a_job_trains_through_the_death_of_every_leader_and_nothing_acknowledged_is_lost() {
    let mut members = Members::start(3);
    let (job, count, gate) = counting(&members);
    let file = job.write(members.agent.data());
    members.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    members.agent.wait_for_phase("counting", "Running");
    let ticks = || std::fs::read_to_string(&count).map_or(0, |text| text.lines().count());
    for round in 0..4 {
        let leader = members.leader();
        let before = ticks();
        members.instances[leader].kill(Role::Coordinator);
        apply(&members, &format!("after-{round}"));
        until("the job goes on", || (ticks() > before).then_some(()));
        members.instances[leader].start(Role::Coordinator);
    }
    std::fs::write(&gate, "").expect("the file system is writable");
    members.agent.wait_for_phase("counting", "Succeeded");
    assert_eq!(members.agent.job("counting").expect("it exists")["restarts"], 0);
    for round in 0..4 {
        members.agent.wait_for_phase(&format!("after-{round}"), "Succeeded");
    }
    members.wait_for_agreement(&[0, 1, 2]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_leader_that_hangs_is_replaced_and_learns_of_it() {
    let mut members = Members::start(3);
    let old = members.leader();
    members.signal(old, Signal::STOP);
    apply(&members, "meanwhile");
    members.signal(old, Signal::CONT);
    until("it follows", || (members.leader() != old).then_some(()));
    members.agent.wait_for_phase("meanwhile", "Succeeded");
    members.wait_for_agreement(&[0, 1, 2]);
}

#[test]
fn a_leader_that_is_stopped_in_order_hands_over() {
    let mut members = Members::start(3);
    let leader = members.leader();
    members.instances[leader].stop(Role::Coordinator);
    let next = members.leader();
    assert_ne!(next, leader);
    apply(&members, "afterwards");
    members.agent.wait_for_phase("afterwards", "Succeeded");
}

#[test]
#[ignore = "verify: starts daemons"]
fn without_a_majority_nothing_is_accepted_and_what_runs_goes_on() {
    let mut members = Members::start(3);
    let (job, count, gate) = counting(&members);
    let file = job.write(members.agent.data());
    members.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    members.agent.wait_for_phase("counting", "Running");

    let leader = members.leader();
    let others: Vec<usize> = (0..3).filter(|member| *member != leader).collect();
    for other in &others {
        members.instances[*other].kill(Role::Coordinator);
    }

    until("the leader has stepped down", || members.leader_now().is_none().then_some(()));
    let ticks = || std::fs::read_to_string(&count).map_or(0, |text| text.lines().count());
    let before = ticks();
    until("the job goes on", || (ticks() > before + 3).then_some(()));

    let refused = members.agent.command(&["apply", "-f", &file.to_string_lossy()]);
    let mut refused = spawn_silently(refused);
    assert_eq!(
        refused.try_wait().expect("the child can be awaited").and_then(|status| status.code()),
        None
    );

    for other in others {
        members.instances[other].start(Role::Coordinator);
    }

    assert!(
        refused.wait().expect("it ends").success(),
        "the retry succeeds once there is a leader"
    );

    std::fs::write(&gate, "").expect("the file system is writable");
    members.agent.wait_for_phase("counting", "Succeeded");
    assert_eq!(members.agent.job("counting").expect("it exists")["restarts"], 0);
}

/// Starts a command in the background and discards its output.
fn spawn_silently(mut command: std::process::Command) -> std::process::Child {
    command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
    command.spawn().expect("muster runs")
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_member_with_an_old_copy_of_its_directory_is_refused_and_joins_anew() {
    let mut members = Members::start(3);
    let leader = members.leader();
    let old = (0..3).find(|member| *member != leader).expect("there are two");
    let files = members.instances[old].data().join("coordinator");
    let copy = members.agent.data().join("copy");
    let copied = |from: &std::path::Path, to: &std::path::Path| {
        let status = std::process::Command::new("cp").arg("-a").args([from, to]).status();
        assert!(status.expect("cp runs").success());
    };
    members.instances[old].stop(Role::Coordinator);

    copied(&files, &copy);
    members.instances[old].start(Role::Coordinator);
    apply(&members, "acknowledged");
    members.agent.wait_for_phase("acknowledged", "Succeeded");
    members.wait_for_agreement(&[0, 1, 2]);
    members.instances[old].kill(Role::Coordinator);
    std::fs::remove_dir_all(&files).expect("it was there");
    copied(&copy, &files);
    members.instances[old].start(Role::Coordinator);
    until("it says what it has lost", || {
        members.instances[old].logs().contains("acknowledged entries were lost").then_some(())
    });

    // The healthy follower cannot be removed, because the leader alone has no quorum.
    let id_of = |index: usize| {
        let server = members.instances[index].own_server();
        let has_address = |entry: &&serde_json::Value| {
            entry["address"].as_str().is_some_and(|address| server.ends_with(address))
        };
        let list = members.list().expect("there is a leader");
        list.iter().find(has_address).expect("it is a member")["id"].to_string()
    };

    let other = (0..3).find(|member| ![leader, old].contains(member)).expect("there are three");
    until("the lost one is missed", || {
        members.list()?.iter().any(|entry| entry["active"] == false).then_some(())
    });

    let refused = members.muster(&["members", "remove", &id_of(other)]);
    assert_eq!(refused.code, 3, "{refused:?}");
    assert!(refused.stderr.contains("too few would be left"), "{refused:?}");

    // Follow the advice in the error: remove the member and join a new one.
    members.muster(&["members", "remove", &id_of(old)]).ok();
    members.wait_for_voters(2);
    members.join_through(leader);
    members.wait_for_voters(3);
    apply(&members, "afterwards");
    members.agent.wait_for_phase("afterwards", "Succeeded");
}

#[test]
#[ignore = "verify: starts daemons"]
fn members_come_and_go_while_it_runs() {
    let mut members = Members::start(1);
    apply(&members, "alone");
    members.agent.wait_for_phase("alone", "Succeeded");
    members.join();
    members.join();
    members.wait_for_voters(3);
    members.share_addresses();
    // Remove the first member, which is also the leader.
    members.muster(&["members", "remove", "1"]).ok();
    until("it has left", || {
        let list = members.list()?;
        list.iter().all(|entry| entry["id"] != 1).then_some(())
    });
    members.wait_for_voters(2);
    members.instances[0].kill(Role::Coordinator);
    apply(&members, "without-the-first");
    members.agent.wait_for_phase("without-the-first", "Succeeded");
    members.wait_for_agreement(&[1, 2]);
    let refused = members.muster(&["members", "remove", "77"]);
    assert_eq!(refused.code, 3, "{refused:#?}");
    assert!(refused.stderr.contains("M1005"), "{refused:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_backup_brings_the_cluster_back_when_every_member_is_lost() {
    let mut members = Members::start(3);
    apply(&members, "earlier");
    members.agent.wait_for_phase("earlier", "Succeeded");
    members.muster(&["delete", "earlier"]).ok();

    let (job, count, gate) = counting(&members);
    let file = job.write(members.agent.data());
    members.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    members.agent.wait_for_phase("counting", "Running");

    let uid = members.agent.object("counting")["metadata"]["uid"].clone();
    let backup = members.agent.data().join("backup").to_string_lossy().into_owned();
    members.muster(&["backup", &backup]).ok();
    for instance in &mut members.instances {
        instance.kill(Role::Coordinator);
    }

    // Simulate a new machine with the first member's address and an empty directory.
    let first = &mut members.instances[0];
    let token = std::fs::read(first.data().join("token")).expect("a token");
    std::fs::remove_dir_all(first.data().join("coordinator")).expect("it was there");
    let directory = first.data().to_string_lossy().into_owned();
    let restored = members.agent.muster(&["restore", &backup, "--data-dir", &directory]).ok();
    let output = restored.stdout + &restored.stderr;
    assert!(output.contains("counting; those that have ended since then run again"), "{output}");
    assert_eq!(
        members.agent.muster(&["restore", &backup, "--data-dir", &directory]).code,
        3,
        "a member's directory is not overwritten"
    );

    std::fs::write(members.instances[0].data().join("token"), token)
        .expect("the file system is writable");
    members.instances[0].coordinator_flags.clear();
    members.instances[0].start(Role::Coordinator);

    let ticks = || std::fs::read_to_string(&count).map_or(0, |text| text.lines().count());
    let before = ticks();
    until("the job goes on", || (ticks() > before + 3).then_some(()));
    members.agent.wait_for_phase("counting", "Running");
    assert_eq!(members.agent.object("counting")["metadata"]["uid"], uid);
    assert_eq!(members.agent.job("counting").expect("it exists")["restarts"], 0);

    std::fs::write(&gate, "").expect("the file system is writable");
    members.agent.wait_for_phase("counting", "Succeeded");
    apply(&members, "afterwards");
    members.agent.wait_for_phase("afterwards", "Succeeded");

    let usage = members.muster(&["usage", "--records", "-o", "json"]).ok().json();
    let jobs = usage["items"].as_array().expect("a list").iter().map(|record| &record["job"]);
    assert_eq!(jobs.collect::<Vec<_>>(), ["earlier", "counting", "afterwards"]);
}

#[test]
fn a_member_that_was_killed_before_it_had_the_state_catches_up() {
    let mut members = Members::start(1);
    let first = &members.instances[0];
    let token = first.data().join("token").to_string_lossy().into_owned();

    // The leader cannot send the state, because nothing listens at the advertised address yet.
    let mut second = Instance::new();
    let address = second.own_server().replace("http://", "");
    let mut joining = second.command(&["coordinator", "--advertise", &address]);
    joining.args(["--listen=127.0.0.1:0", "--http-listen=127.0.0.1:0"]);
    joining.args(["--join", &first.server(), "--join-token-file", &token]);
    let mut joining = joining.spawn().expect("muster starts");
    let has_exited = until("it has joined", || {
        let has_exited = joining.try_wait().expect("it is our child").is_some();
        (has_exited || second.data().join("endpoint.json").exists()).then_some(has_exited)
    });
    joining.kill().and_then(|()| joining.wait()).expect("it is our child");
    assert!(!has_exited);

    second.start(Role::Coordinator);
    members.instances.push(second);
    members.wait_for_voters(2);
}
