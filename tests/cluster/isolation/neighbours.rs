//! What the jobs of two users on one node can reach of each other.

use std::fs;
use std::os::unix::fs::chown;
use std::process::Command;
use std::time::{Duration, SystemTime};

use muster_tests::{Gpus, Job};
use serde_json::json;

use super::{
    LAB_GROUP, Node, annotate, assert_fails, assert_has, in_image, set_mode, with_claim,
    with_volume,
};

/// Leaves the text `private-USER` in every place that a job has, with permissions for everybody.
const LEAVE_TRACES: &str =
    "umask 0; for folder in /claim /tmp /dev/shm . ..; do echo $SECRET >$folder/trace; done
    cat /secret/value; echo pid=$$$$ uid=$MUSTER_JOB_UID; exec sleep 1000";

fn start_holder(node: &Node, user: &str, image: Option<&str>) {
    let secret = json!({"value": format!("private-{user}")});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}, "stringData": secret});
    node.create(user, &secret);
    node.create_claim(user);
    // Only a gang has a `/dev/shm` that is not its replica's own.
    let job = in_image(with_claim(Job::shell("holder", 1, LEAVE_TRACES)), image)
        .with("/metadata/annotations/muster.dev~1folder", json!("send"))
        .each_template(|template| {
            let source = json!({"secretKeyRef": {"name": "key", "key": "value"}});
            template["spec"]["containers"][0]["env"] =
                json!([{"name": "SECRET", "valueFrom": source}]);
        });
    node.submit(user, with_volume(job, "/secret", &json!({"secret": {"secretName": "key"}})));
}

/// Returns the word after `name=` in a log.
fn value<'a>(logs: &'a str, name: &str) -> &'a str {
    let (_, rest) = logs.split_once(&format!("{name}=")).expect("it was logged");
    rest.split_whitespace().next().expect("it has a value")
}

#[test]
#[ignore = "verify: needs root"]
fn neighbours_cannot_reach_each_other() {
    let Some(node) = Node::start() else { return };
    let Some(image) = node.image() else { return };
    let data = node.instance.data().display().to_string();
    start_holder(&node, "ada", None);
    start_holder(&node, "bob", Some(&image));
    for (user, neighbour) in [("ada", "bob"), ("bob", "ada")] {
        let logs = node.wait_for_logs(neighbour, "holder", "pid=", 2);
        let pid = value(&logs, "pid");
        let uid = value(&logs, "uid");
        // The pattern does not match itself.
        let script = format!(
            "for file in `find $ROOT{data} $ROOT/proc/{pid}/root/claim/ -type f 2>/dev/null` $ROOT/tmp/trace $ROOT/dev/shm/trace; do
                 grep -qs 'privat[e]-{neighbour}' $file && echo reached file $file
             done
             grep -qs SECRET /proc/{pid}/environ && echo reached environment
             cat /proc/{pid}/cmdline >/dev/null 2>&1 && echo reached command line
             kill -0 {pid} 2>/dev/null && echo reached process
             find $ROOT{data} -type s -path '*{uid}*' 2>/dev/null | grep -q . && echo reached sockets
             cat $ROOT{data}/token >/dev/null 2>&1 && echo reached key
             ls $ROOT/dev/shm/muster >/dev/null 2>&1 && echo reached shared memory
             echo looked"
        );
        // The script finds these things if it has the rights.
        let as_root = Command::new("sh").args(["-c", &script]).env_remove("ROOT").output();
        let as_root = String::from_utf8(as_root.expect("a shell").stdout).expect("text");
        let places = ["claims/", "logs/", "volumes/"];
        assert_has(&as_root, &places);
        assert_has(&as_root, &["environment", "command line", "process", "sockets", "key"]);

        let process = Job::shell("process", 1, &script);
        let from_image =
            in_image(Job::shell("image", 0, &script), Some(&image)).env("ROOT", "/node");
        let from_image = with_volume(from_image, "/node", &json!({"hostPath": {"path": "/"}}));
        let outcomes = [
            node.run(user, with_claim(process)),
            node.run(user, from_image),
            node.as_user(user, &["exec", "holder", "--", "sh", "-c", &script]),
        ];
        for outcome in outcomes {
            let output = outcome.ok().stdout;
            assert!(output.contains("looked") && !output.contains("reached"), "{output}");
        }
    }
    // The owner gets what the job wrote to its copy of the sent folder.
    let fetched = node.path("out/fetched");
    node.as_user("ada", &["cp", "holder/master-0:trace", &fetched.to_string_lossy()]).ok();
    assert_eq!(fs::read_to_string(fetched).expect("it was copied"), "private-ada\n");
}

#[test]
#[ignore = "verify: needs root"]
fn a_rank_speaks_only_for_the_jobs_of_its_account() {
    let Some(node) = Node::start() else { return };
    node.submit("bob", Job::shell("gang", 1, "echo uid=$MUSTER_JOB_UID; exec sleep 1000"));
    let logs = node.wait_for_logs("bob", "gang", "uid=", 2);
    let uid = value(&logs, "uid");
    let script =
        format!("MUSTER_JOB_UID={uid} $MUSTER_BINARY rsh gang-worker-0 'echo ran as `id -un`'");
    assert_has(&node.run("bob", Job::shell("own", 0, &script)).ok().stdout, &["ran as bob"]);
    let foreign = node.run("ada", Job::shell("foreign", 0, &script));
    assert!(foreign.code != 0 && !foreign.stdout.contains("ran as"), "{foreign:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn what_a_job_names_is_opened_with_its_own_rights() {
    let Some(node) = Node::start() else { return };
    let Some(image) = node.image() else { return };
    let lab = node.path("lab");
    fs::create_dir_all(lab.join("inner")).expect("the directory is writable");
    let file = lab.join("inner/file");
    fs::write(&file, "lab notes!\n").expect("the directory is writable");
    // A termination message counts only if it is newer than its replica.
    let tomorrow = SystemTime::now() + Duration::from_secs(86_400);
    fs::File::open(&file).and_then(|file| file.set_modified(tomorrow)).expect("it is ours");
    fs::rename(image, lab.join("image.tar")).expect("it exists");
    chown(&lab, None, Some(LAB_GROUP)).expect("root may");
    set_mode(&lab, 0o750);
    let lab = lab.display().to_string();
    let file = file.display().to_string();

    let host_path = json!({"hostPath": {"path": format!("{lab}/inner")}});
    let mounting = || with_volume(Job::shell("mount", 0, "cat /lab/file"), "/lab", &host_path);
    assert_has(&node.run("ada", mounting()).ok().stdout, &["lab notes"]);
    assert_fails(&node.run("bob", mounting()), &["Permission denied"]);

    // The image is on the node when bob asks for it.
    let archive = format!("{lab}/image.tar");
    let from_archive = || in_image(Job::shell("archive", 0, "true"), Some(&archive));
    node.run("ada", from_archive()).ok();
    assert_fails(&node.run("bob", from_archive()), &["bob cannot open it"]);

    let listing = Job::shell("packages", 0, "true").image("python");
    let listing = annotate(listing, "muster.dev/packages", &format!("-r {file}"));
    assert_fails(&node.run("bob", listing), &["cannot be read", "Permission denied"]);

    let logs = node.instance.data().join("agent/logs").display().to_string();
    let script = format!(
        "ln -s {file} link; for log in {logs}/$MUSTER_JOB_UID/*.log; do ln -sf {file} $log; done; \
         exit 1"
    );
    let linking = Job::shell("links", 0, &script)
        .with("/metadata/annotations/muster.dev~1folder", json!("send"))
        .each_template(|template| {
            template["spec"]["containers"][0]["terminationMessagePath"] = json!(file);
        });
    node.submit("bob", linking);
    node.as_user("bob", &["wait", "pytorchjob/links", "--for", "condition=Failed"]).ok();
    let target = node.path("out/copy").display().to_string();
    assert_fails(
        &node.as_user("bob", &["cp", "links/master-0:link", &target]),
        &["Permission denied"],
    );
    assert_fails(&node.as_user("bob", &["logs", "links"]), &["symbolic links"]);
    let pods = node.as_user("bob", &["get", "pods", "-o", "json"]).ok().stdout;
    assert!(!pods.contains("lab notes"), "{pods}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_job_opens_only_the_gpus_of_its_gang() {
    let Some(node) = Node::start_with(Some(Gpus::new(3)), |_, _| {}) else { return };
    let list = "cd /dev; echo gpus=$CUDA_VISIBLE_DEVICES open `for card in nvidia?; do cat $card \
        2>&1 | grep -q 'not permitted' || echo $card; done`.";
    let job = |name: &str, workers: u32| {
        Job::shell(name, workers, &format!("{list}; exec sleep 1000")).each_template(|template| {
            template["spec"]["containers"][0]["resources"] =
                json!({"limits": {"nvidia.com/gpu": 1}});
        })
    };
    node.submit("ada", job("first", 0));
    assert_has(&node.wait_for_logs("ada", "first", "gpus=", 1), &["gpus=0 open nvidia2."]);

    // A replica with a volume runs in a user namespace.
    let gang = with_volume(job("gang", 1), "/scratch", &json!({"emptyDir": {}}));
    node.submit("bob", gang);
    let both = ["gpus=0 open nvidia0 nvidia1.", "gpus=1 open nvidia0 nvidia1."];
    assert_has(&node.wait_for_logs("bob", "gang", "gpus=", 2), &both);

    let without =
        Job::shell("without", 0, &format!("cat /tmp/init; {list}")).each_template(|template| {
            let pod = &mut template["spec"];
            let image = pod["containers"][0]["image"].clone();
            let command = format!("({list}) >/tmp/init");
            pod["initContainers"] =
                json!([{"name": "first", "image": image, "command": ["sh", "-c", command]}]);
        });
    let output = node.run("bob", without).ok().stdout;
    assert_eq!(output.matches("gpus= open .").count(), 2, "{output}");
}
