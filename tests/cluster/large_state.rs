//! A leader with a large state stays the leader on a busy machine while clients list everything.

use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use muster_tests::{Job, Members, Role, until};
use serde_json::{Value, json};

use crate::kubernetes::{kubectl, programs};

const REPLICAS_PER_JOB: u32 = 100;

/// Processes that keep all CPUs busy until this is dropped.
struct CpuLoad(Vec<Child>);

impl CpuLoad {
    fn start() -> Self {
        let spin = || {
            let mut command = Command::new("sh");
            command.args(["-c", "while :; do :; done"]).stdin(Stdio::null());
            command.spawn().expect("a shell")
        };
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Self((0..cores).map(|_| spin()).collect())
    }
}

impl Drop for CpuLoad {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn term(members: &Members) -> u64 {
    let list = until("somebody answers", || {
        let outcome = members.muster(&["members", "-o", "json"]);
        (outcome.code == 0).then(|| outcome.json())
    });
    list["term"].as_u64().expect("a term")
}

#[test]
#[ignore = "long: keeps all cores busy, so it runs alone"]
fn a_leader_with_a_large_state_keeps_its_leadership_on_a_busy_machine() {
    // `cargo xtask verify --all` raises this to 115,000 replicas.
    let jobs = std::env::var("MUSTER_WAITING_JOBS").ok().and_then(|text| text.parse().ok());
    let jobs = jobs.unwrap_or(150);
    let Some(programs) = programs() else { return };
    let mut members = Members::start(3);
    let data = members.agent.data().to_path_buf();
    let large = Job::shell("large", REPLICAS_PER_JOB - 1, "true").each_template(|template| {
        let resources = json!({"requests": {"cpu": "100000"}});
        template["spec"]["containers"][0]["resources"] = resources;
    });
    let text = std::fs::read_to_string(large.write(&data)).expect("it was written");
    let job: Value = serde_json::from_str(&text).expect("it is JSON");

    let mut items = vec![json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "settings"}, "data": {"a": "b"},
    })];
    items.extend((0..jobs).map(|number| {
        let mut job = job.clone();
        job["metadata"]["name"] = format!("large-{number}").into();
        job
    }));

    let file = data.join("all.json");
    for chunk in items.chunks(100) {
        let list = json!({"apiVersion": "v1", "kind": "List", "items": chunk});
        std::fs::write(&file, list.to_string()).expect("the file system is writable");
        members.muster(&["apply", "-f", &file.to_string_lossy()]).ok();
    }

    let config = data.join("kubeconfig");
    let printed = members.instances[0].muster(&["kubeconfig"]).ok().stdout;
    std::fs::write(&config, printed).expect("the file system is writable");
    let busy = CpuLoad::start();
    let first = term(&members);
    let leader = members.leader();

    // For 30 seconds, list pods and jobs continuously while another client writes.
    let deadline = Instant::now() + Duration::from_secs(30);
    while Instant::now() < deadline {
        let pods = ["get", "--raw", "/api/v1/namespaces/default/pods?limit=2000"];
        let mut kubectl = kubectl(&programs, &config, &data);
        let pods = kubectl.args(pods);
        let mut seen = members.agent.command(&["get", "jobs", "-o", "json"]);
        let readers = [pods, &mut seen]
            .map(|command| command.stdout(Stdio::piped()).spawn().expect("it is installed"));
        let small = Job::shell("small", 0, "true").write(&data);
        members.muster(&["apply", "-f", &small.to_string_lossy()]).ok();
        members.muster(&["delete", "pytorchjob", "small"]).ok();
        for (reader, expected) in readers.into_iter().zip([2000, jobs]) {
            let output = reader.wait_with_output().expect("the child can be awaited");
            let list: Value = serde_json::from_slice(&output.stdout).expect("a list");
            let seen = list["items"].as_array().map_or(0, Vec::len);
            assert!(output.status.success() && seen >= expected, "{seen} of {expected}");
        }
    }

    assert_eq!((term(&members), members.leader()), (first, leader), "nobody had to be elected");
    members.instances[leader].kill(Role::Coordinator);
    until("another one leads", || members.leader_now().filter(|next| *next != leader));
    drop(busy);
    assert!(term(&members) <= first + 3, "one election, and at most one that was not decided");
}
