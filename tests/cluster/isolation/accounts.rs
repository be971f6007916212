//! Which account a job runs as.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use muster_tests::{Job, Role, until};
use serde_json::json;

use super::{EVE, Node, assert_fails, assert_has, in_image, with_claim};

fn asking_for(uid: u32, job: Job) -> Job {
    job.each_template(|template| template["spec"]["securityContext"] = json!({"runAsUser": uid}))
}

#[test]
#[ignore = "verify: needs root"]
fn every_process_of_a_job_runs_as_its_account() {
    let Some(mut node) = Node::start() else { return };
    let Some(image) = node.image() else { return };
    let labels =
        node.admin(&["nodes", "-o", "json"]).json()["items"][0]["metadata"]["labels"].take();
    assert_eq!(labels["muster.dev/isolates-users"], "true");
    let report = "echo uid=`id -u` groups=`id -G`. `grep -E 'CapEff|NoNewPrivs' /proc/self/status`";
    let confined = ["uid=61001 groups=61001 61100 21", "CapEff: 0000000000000000 NoNewPrivs: 1"];

    node.create_claim("ada");
    for (name, image) in [("plain", None), ("mounts", None), ("image", Some(image.as_str()))] {
        let script = format!(
            "mkdir -p /tmp; until [ -s /tmp/probed ]; do sleep 0.1; done; cat /tmp/probed; \
             {report}; exec sleep 1000"
        );
        let job = Job::shell(name, 0, &script);
        let job = if name == "plain" { job } else { with_claim(job) };
        let job = asking_for(0, in_image(job, image)).each_template(|template| {
            let pod = &mut template["spec"];
            let image = pod["containers"][0]["image"].clone();
            pod["initContainers"] =
                json!([{"name": "first", "image": image, "command": ["sh", "-c", report]}]);
            let probe = "echo probe=`id -u` >/tmp/new && mv /tmp/new /tmp/probed";
            pod["containers"][0]["readinessProbe"] =
                json!({"exec": {"command": ["sh", "-c", probe]}, "periodSeconds": 1, "timeoutSeconds": 60});
        });
        node.submit("ada", job);
    }
    for name in ["plain", "mounts", "image"] {
        let logs = node.wait_for_logs("ada", name, "probe=61001", 1);
        assert!(!logs.contains("uid=0"), "{logs}");
        assert_has(&node.wait_for_logs("ada", name, "NoNewPrivs", 1), &confined);
    }

    // The replicas outlive their agent, and the next one runs programs in them.
    node.instance.kill(Role::Agent);
    until("the session has ended", || (node.instance.sessions()? == 0).then_some(()));
    node.start_agent();
    for name in ["plain", "mounts", "image"] {
        let outcome = node.as_user("ada", &["exec", name, "--", "sh", "-c", report]).ok();
        assert_has(&outcome.stdout, &confined);
    }
    node.as_user("ada", &["exec", "image", "--", "touch", "in-working-directory", "/claim/file"])
        .ok();
    let file = node.instance.data().join("agent/claims/ada/data/file");
    assert_eq!(fs::metadata(file).expect("it was written").uid(), 61_001);
    assert_has(&node.as_user("ada", &["describe", "plain"]).stdout, &["runs as ada"]);

    // Without a mapping, a job runs as its namespace's account, which has a name and a home.
    let own = node.run(EVE, Job::shell("own", 0, "touch ~/file && id -un && id -u")).ok();
    assert_has(&own.stdout, &["] muster-eve\n", "] 21"]);

    // That account cannot write to the user's folder, but it owns the job's copy of the folder.
    fs::write(node.path("project-eve/work.sh"), "touch result && echo written")
        .expect("it is ours");
    let copy = Job::new("copy", 0, &["sh", "work.sh"])
        .with("/metadata/annotations/muster.dev~1workspace", "private".into());
    assert_has(&node.run(EVE, copy).ok().stdout, &["written"]);
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_never_falls_back_to_another_account() {
    let Some(node) = Node::start() else { return };
    let name = node.admin(&["nodes", "-o", "json"]).json()["items"][0]["metadata"]["name"].take();
    let on_node = format!("node {}", name.as_str().expect("a name"));
    let who = |name: &str| Job::shell(name, 0, "echo uid=`id -u` home=$HOME");
    for (account, uid, problem) in [
        ("missing", "61009", "create it there with uid 61009"),
        ("bob", "61009", "it has uid 61002"),
        ("wheel", "61003", "root's group"),
    ] {
        node.admin(&["account", "map", EVE, "--to", account, "--uid", uid]);
        let refused = node.run(EVE, who(account));
        assert_fails(&refused, &[&on_node, problem]);
        assert!(!refused.stdout.contains("uid="), "{refused:#?}");
    }

    fs::remove_dir(node.path("home-bob")).expect("it is empty");
    let homeless = node.run("bob", who("homeless")).ok();
    assert_has(&homeless.stdout, &["uid=61002", "agent/homes/61002"]);
    assert_has(&node.as_user("bob", &["describe", "homeless"]).stdout, &[&on_node, "home-bob"]);

    // Only an admin lets a manifest choose.
    let namespace = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "ada"}});
    fs::write(node.path("namespace.json"), namespace.to_string()).expect("it is ours");
    node.admin(&["apply", "-f", &node.path("namespace.json").to_string_lossy()]);
    for (allowed, asked, expected) in [
        ("own-account", 61_002, "uid=61001 "),
        ("manifest-user", 61_002, "uid=61002 "),
        ("manifest-user", 0, "uid=61001 "),
        ("root", 0, "uid=0 "),
    ] {
        node.admin(&["account", "allow", "ada", allowed]);
        let job = asking_for(asked, who(&format!("{allowed}-{asked}")));
        assert_has(&node.run("ada", job).ok().stdout, &[expected]);
    }
}
