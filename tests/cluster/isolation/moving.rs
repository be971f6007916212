//! Nodes that ran all jobs as one user, and begin to isolate users.

use std::fs;
use std::process::Command;

use muster_tests::{Job, Outcome, Role, until};
use serde_json::json;

use super::{Node, assert_fails, assert_has, with_claim};

const WRITE: &str = "umask 077; echo by=`id -un` >>/claim/file; cat /claim/file; exec sleep 1000";

fn restart_agent(node: &mut Node, flags: &[&str]) {
    node.instance.stop(Role::Agent);
    until("the session has ended", || (node.instance.sessions()? == 0).then_some(()));
    node.instance.flags = flags.iter().map(ToString::to_string).collect();
    node.start_agent();
}

#[test]
#[ignore = "verify: needs root"]
fn an_agent_that_ran_as_root_keeps_its_jobs_and_claims() {
    let Some(mut node) = Node::start_with(None, |instance, _| instance.flags.clear()) else {
        return;
    };
    node.create_claim("ada");
    node.submit("ada", with_claim(Job::shell("old", 0, WRITE)));
    node.wait_for_logs("ada", "old", "by=root", 1);

    // Without --run-as, root isolates users, whatever it did with this directory before.
    node.instance.stop(Role::Agent);
    until("the session has ended", || (node.instance.sessions()? == 0).then_some(()));
    let mut plain = node.instance.command(&["agent", "--address", "127.0.0.1"]);
    let mut plain = plain.stderr(std::process::Stdio::null()).spawn().expect("muster runs");
    node.instance.wait_for_node();
    let nodes = node.instance.muster(&["nodes"]);
    plain.kill().expect("the child can be killed");
    plain.wait().expect("the child can be awaited");
    assert!(nodes.stdout.trim_end().ends_with("yes"), "{nodes:#?}");

    until("the session has ended", || (node.instance.sessions()? == 0).then_some(()));
    node.instance.flags = vec!["--isolate-users".into()];
    node.start_agent();
    assert_has(&node.as_user("ada", &["exec", "old", "--", "id", "-un"]).ok().stdout, &["root"]);
    node.submit("ada", with_claim(Job::shell("new", 0, WRITE)));
    assert_has(&node.wait_for_logs("ada", "new", "by=ada", 1), &["by=root"]);
}

#[test]
#[ignore = "verify: needs root"]
fn an_agent_that_ran_as_another_user_is_taken_over_once_it_is_drained() {
    let mut data = String::new();
    let Some(mut node) = Node::start_with(None, |instance, public| {
        // The agent has a data directory of its own, which it creates for the user.
        data = public.join("data").display().to_string();
        let token = instance.data().join("token").display().to_string();
        instance.flags = ["--data-dir", &data, "--token-file", &token, "--run-as", "bob"]
            .map(String::from)
            .into();
    }) else {
        return;
    };
    let token = node.instance.data().join("token").display().to_string();
    let isolating = ["--data-dir", &data, "--token-file", &token, "--isolate-users"];
    node.create_claim("ada");
    let job = with_claim(Job::shell("train", 0, WRITE))
        .restart_policy("OnFailure")
        .each_template(|template| template["spec"]["terminationGracePeriodSeconds"] = json!(1));
    let file = job.write(node.public.path());
    node.as_user("ada", &["apply", "-f", &file.to_string_lossy()]).ok();
    node.wait_for_logs("ada", "train", "by=bob", 1);

    node.instance.stop(Role::Agent);
    let mut early = Command::new(node.path("muster"));
    early.args(["agent", "--server", &node.instance.server()]).args(isolating);
    assert_fails(&Outcome::of(early.output().expect("muster runs")), &["muster nodes drain"]);

    until("the session has ended", || (node.instance.sessions()? == 0).then_some(()));
    node.start_agent();
    let name = node.admin(&["nodes", "-o", "json"]).json()["items"][0]["metadata"]["name"].take();
    let name = name.as_str().expect("a name");
    node.admin(&["nodes", "drain", name]);
    until("the replica has ended", || {
        let mut replicas = fs::read_dir(format!("{data}/agent/replicas")).ok()?;
        replicas.next().is_none().then_some(())
    });
    restart_agent(&mut node, &isolating);
    node.admin(&["nodes", "uncordon", name]);
    assert_has(&node.wait_for_logs("ada", "train", "by=ada", 1), &["by=bob"]);
}
