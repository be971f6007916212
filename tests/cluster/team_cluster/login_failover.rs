//! A login with the address of one coordinator, which then dies.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Stdio;

use muster_tests::{TeamCluster, until};
use serde_json::{Value, json};

const LOGIN_FILE: &str = "/home/ada/.config/muster/login.json";

#[test]
#[ignore = "long: needs root, and starts three coordinators"]
fn a_login_with_one_address_outlives_that_coordinator() {
    let Some(mut cluster) = TeamCluster::up_with_three_coordinators() else { return };
    let servers = cluster.machines.servers();
    let urls: Vec<&str> = servers.split(',').collect();

    let invited = cluster.admin(&["user", "invite", TeamCluster::MEMBER]).ok();
    assert!(urls.iter().all(|url| invited.stderr.contains(url)), "{invited:?}");
    let invitation = cluster.write("invitation", &invited.stdout);
    fs::set_permissions(invitation, Permissions::from_mode(0o600)).expect("root may");
    cluster.muster(&["login", urls[0], "--token-file", "invitation"]).ok();

    // A login of 0.3 has only these fields and no list of members. Any command adds the list.
    let saved: Value = serde_json::from_str(&cluster.read(LOGIN_FILE)).expect("it is JSON");
    assert_eq!(saved["server"], urls[0]);
    assert!(cluster.read("/home/ada/.config/muster/members.json").contains(urls[2]));
    cluster.write(LOGIN_FILE, &json!({"server": urls[0], "token": saved["token"]}).to_string());
    cluster.shell("rm /home/ada/.config/muster/members.json").ok();

    // The job ends when the test creates a file, after the coordinator's death.
    let script = "echo started; until test -e /tmp/go; do sleep 0.1; done; echo finished";
    cluster.write("wait.sh", script);
    let output = File::create(cluster.write("run.out", "")).expect("root may");
    let arguments = ["run", "--name", "wait", "--image", "busybox", "--", "sh", "wait.sh"];
    let mut command = cluster.command(&arguments);
    let mut run = command.stdin(Stdio::null()).stdout(output).spawn().expect("muster runs");
    until("the job has started", || cluster.read("run.out").contains("started").then_some(()));

    cluster.machines.kill(TeamCluster::COORDINATOR);
    cluster.machines.leader(&[1, 2]);
    until("the job has been told to end", || {
        (cluster.muster(&["exec", "wait", "--", "touch", "/tmp/go"]).code == 0
            || cluster.read("run.out").contains("finished"))
        .then_some(())
    });
    let status = until("muster run has ended", || run.try_wait().expect("it is a child"));
    assert!(status.success(), "{}", cluster.read("run.out"));
    assert!(cluster.read("run.out").contains("finished"));

    assert!(cluster.muster(&["get"]).ok().stdout.contains("wait"));
    let me = cluster.muster(&["--server", urls[2], "whoami", "-o", "name"]).ok();
    assert_eq!(me.stdout.trim(), TeamCluster::MEMBER);
    let config = cluster.muster(&["kubeconfig", "--json"]).ok().json();
    assert_eq!(config["clusters"][0]["cluster"]["server"], urls[1]);
    let saved: Value = serde_json::from_str(&cluster.read(LOGIN_FILE)).expect("it is JSON");
    assert_eq!(saved["server"], urls[0]);
    cluster.muster(&["logout"]).ok();
}
