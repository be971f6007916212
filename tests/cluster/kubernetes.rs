//! The HTTP API with real clients: kubectl and the Python clients of Kubernetes and Kubeflow.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use muster_tests::{Instance, Job, Members, Outcome, Role, cache, free_port, skip, until};
use serde_json::Value;

use crate::experiments::serve_experiments;

/// The exit code of `clients_environment.py` when this machine cannot build an environment.
const EXIT_UNAVAILABLE: i32 = 75;

pub(crate) fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts").join(name)
}

/// Returns the `bin` directory of the Kubernetes clients. Records a skip and returns `None` if they
/// cannot be installed.
pub(crate) fn programs() -> Option<PathBuf> {
    clients("kubernetes-clients")
}

/// Installs a named set of compatible clients, and returns its `bin` directory.
pub(crate) fn clients(which: &str) -> Option<PathBuf> {
    let mut command = Command::new("python3");
    let built = command.arg(script("clients_environment.py")).arg(cache()).arg(which).output();
    let built = match built {
        Ok(built) => built,
        Err(error) => {
            skip!(Package, "{which}: python3: {error}");
            return None;
        }
    };
    if built.status.code() == Some(EXIT_UNAVAILABLE) {
        skip!(Package, "{}", String::from_utf8_lossy(&built.stderr).trim());
        return None;
    }
    let text = Outcome::of(built).ok().stdout;
    Some(PathBuf::from(text.lines().last().expect("it prints a folder")))
}

/// Builds a kubectl command that uses `config` and caches discovery in `home`.
pub(crate) fn kubectl(programs: &Path, config: &Path, home: &Path) -> Command {
    let mut command = Command::new(programs.join("kubectl"));
    command.arg("--kubeconfig").arg(config).env("HOME", home).stdin(Stdio::null());
    command
}

/// A running instance, and clients that are configured for it.
pub(crate) struct Clients {
    pub(crate) instance: Instance,
    programs: PathBuf,
}

impl Clients {
    /// Records a skip and returns `None` if the clients cannot be installed.
    pub(crate) fn of(instance: Instance) -> Option<Self> {
        let programs = programs()?;
        let clients = Self { instance, programs };
        clients.write_config(&[]);
        Some(clients)
    }

    fn config(&self) -> PathBuf {
        self.instance.data().join("kubeconfig")
    }

    fn write_config(&self, flags: &[&str]) {
        let arguments = [flags, &["kubeconfig"]].concat();
        let config = self.instance.muster(&arguments).ok().stdout;
        std::fs::write(self.config(), config).expect("the data directory is writable");
    }

    pub(crate) fn kubectl(&self, arguments: &[&str]) -> Command {
        let mut command = kubectl(&self.programs, &self.config(), self.instance.data());
        command.args(arguments);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Outcome {
        Outcome::of(self.kubectl(arguments).output().expect("kubectl is installed"))
    }

    /// Writes a kubeconfig that authenticates with `token`, and returns its path.
    pub(crate) fn with_token(&self, token: &str) -> PathBuf {
        let mut config = self.json(&["config", "view", "--raw", "--flatten"]);
        config["users"][0]["user"] = serde_json::json!({"token": token});
        let path = self.instance.data().join("token-config");
        std::fs::write(&path, config.to_string()).expect("the data directory is writable");
        path
    }

    pub(crate) fn run_with(&self, config: &Path, arguments: &[&str]) -> Outcome {
        let command =
            kubectl(&self.programs, config, self.instance.data()).args(arguments).output();
        Outcome::of(command.expect("kubectl is installed"))
    }

    pub(crate) fn json(&self, arguments: &[&str]) -> Value {
        self.run(&[arguments, &["-o", "json"]].concat()).ok().json()
    }

    /// Asserts that kubectl fails with an error that contains `expected`.
    pub(crate) fn assert_refused(&self, arguments: &[&str], expected: &str) {
        let outcome = self.run(arguments);
        assert_ne!(outcome.code, 0, "{arguments:?}: {outcome:?}");
        assert!(outcome.stderr.contains(expected), "{arguments:?}: {outcome:?}");
    }

    pub(crate) fn python(&self, what: &str) {
        self.python_script("kubernetes_clients.py", &[what]);
    }

    pub(crate) fn python_script(&self, file: &str, arguments: &[&str]) {
        let done: Output = Command::new(self.programs.join("python"))
            .arg(script(file))
            .arg(self.config())
            .args(arguments)
            .env("HOME", self.instance.data())
            .output()
            .expect("python is installed");
        Outcome::of(done).ok();
    }

    pub(crate) fn write(&self, job: Job) -> String {
        job.write(self.instance.data()).to_string_lossy().into_owned()
    }
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_drives_a_job_to_its_end() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let gate = clients.instance.data().join("gate");
    let script = "echo hello from $RANK; until [ -e GATE ]; do sleep 0.1; done; echo bye";
    let script = script.replace("GATE", &gate.to_string_lossy());
    let job = clients.write(Job::shell("drive", 1, &script));
    assert_eq!(
        clients.run(&["create", "-f", &job, "--dry-run=server"]).ok().stdout,
        "pytorchjob.kubeflow.org/drive created (server dry run)\n"
    );
    assert_eq!(clients.run(&["get", "pytorchjobs"]).ok().stdout, "");
    assert!(clients.run(&["apply", "-f", &job]).ok().stdout.contains("drive created"));

    clients.run(&["wait", "--for=create", "pod/drive-master-0", "--timeout=60s"]).ok();
    let ready = "--for=jsonpath={.status.containerStatuses[0].started}=true";
    clients.run(&["wait", ready, "pod/drive-master-0", "--timeout=60s"]).ok();
    let mut logs = clients.kubectl(&["logs", "-f", "drive-master-0"]);
    let mut logs = logs.stdout(Stdio::piped()).spawn().expect("kubectl is installed");
    let mut lines = BufReader::new(logs.stdout.take().expect("it is piped")).lines();
    let mut line = || lines.next().transpose().expect("it is text");
    assert_eq!(line().as_deref(), Some("hello from 0"));

    std::fs::write(&gate, "").expect("the data directory is writable");
    assert_eq!((line().as_deref(), line()), (Some("bye"), None));
    assert!(logs.wait().expect("the child can be awaited").success());
    clients.run(&["wait", "--for=condition=Succeeded", "pytorchjob/drive", "--timeout=60s"]).ok();

    // The job ends with its master, so the worker may still be running.
    let ended = "--for=jsonpath={.status.phase}=Succeeded";
    clients.run(&["wait", ended, "pod/drive-worker-0", "--timeout=60s"]).ok();
    let table = clients.run(&["get", "pytorchjobs"]).ok().stdout;
    let rows: Vec<Vec<&str>> =
        table.lines().map(|line| line.split_whitespace().collect()).collect();
    assert_eq!(rows[0], ["NAME", "STATE", "AGE"]);
    assert_eq!(rows[1][..2], ["drive", "Succeeded"]);

    let pods = clients.run(&["get", "pods", "-l", "training.kubeflow.org/job-name=drive"]).ok();
    assert!(
        pods.stdout.contains("drive-worker-0") && pods.stdout.contains("Completed"),
        "{pods:?}"
    );
    assert_eq!(clients.run(&["logs", "drive-worker-0", "--tail=1"]).ok().stdout, "bye\n");

    let described = clients.run(&["describe", "pytorchjob", "drive"]).ok().stdout;
    assert!(described.contains("PyTorchJobSucceeded"), "{described}");
    let all = clients.run(&["get", "all"]).ok().stdout;
    assert!(
        all.contains("pytorchjob.kubeflow.org/drive") && all.contains("pod/drive-master-0"),
        "{all}"
    );

    // Applying the manifest again changes nothing, and the diff is empty.
    assert!(clients.run(&["apply", "-f", &job]).ok().stdout.contains("unchanged"));
    clients.run(&["diff", "-f", &job]).ok();
    let deleted = clients.run(&["delete", "pytorchjob", "drive"]).ok().stdout;
    assert!(deleted.contains("deleted"), "{deleted}");
    assert_eq!(clients.run(&["get", "pytorchjobs,pods"]).ok().stdout, "");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_suspends_resumes_labels_and_says_what_cannot_be_done() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let job = clients.write(Job::shell("held", 1, "sleep 600"));
    clients.run(&["create", "-f", &job]).ok();
    clients.run(&["wait", "--for=condition=Running", "pytorchjob/held", "--timeout=60s"]).ok();
    let previous = clients.run(&["logs", "held-master-0", "--previous"]);
    assert!(previous.stderr.contains("previous terminated container"), "{previous:?}");
    let patch = |suspend: bool| format!(r#"{{"spec":{{"runPolicy":{{"suspend":{suspend}}}}}}}"#);
    let patched = |suspend| {
        clients.run(&["patch", "pytorchjob", "held", "--type=merge", "-p", &patch(suspend)]).ok()
    };
    assert!(patched(true).stdout.ends_with("held patched\n"));
    clients.run(&["wait", "--for=condition=Suspended", "pytorchjob/held", "--timeout=60s"]).ok();
    until("the pods are gone", || {
        clients.json(&["get", "pods"])["items"].as_array()?.is_empty().then_some(())
    });
    assert!(patched(true).stdout.ends_with("held patched (no change)\n"));
    assert!(patched(false).stdout.ends_with("held patched\n"));
    clients.run(&["wait", "--for=condition=Running", "pytorchjob/held", "--timeout=60s"]).ok();
    clients.run(&["label", "pytorchjob", "held", "team=a"]).ok();
    let found =
        clients.run(&["get", "pytorchjobs", "-l", "team in (a,b)", "-o", "name"]).ok().stdout;
    assert_eq!(found, "pytorchjob.kubeflow.org/held\n");
    assert_eq!(clients.run(&["get", "pytorchjobs", "-l", "team notin (a)"]).ok().stdout, "");

    let refused = |arguments: &[&str], expected: &str| clients.assert_refused(arguments, expected);
    refused(&["create", "-f", &job], "AlreadyExists");
    refused(&["get", "pytorchjob", "nope"], "pytorchjobs.kubeflow.org \"nope\" not found");
    refused(&["get", "deployments"], "the server doesn't have a resource type");
    refused(&["delete", "pod", "held-worker-0"], "start and stop together");
    let replicas = r#"{"spec":{"pytorchReplicaSpecs":{"Worker":{"replicas":7}}}}"#;
    refused(
        &["patch", "pytorchjob", "held", "--type=merge", "-p", replicas],
        "spec.pytorchReplicaSpecs.Worker.replicas",
    );
    let wrong =
        clients.write(Job::shell("wrong", 1, "true").with("/spec/runPolicy/nonsense", 1.into()));
    refused(&["create", "-f", &wrong], "nonsense");
    assert_eq!(clients.run(&["auth", "can-i", "create", "pytorchjobs"]).ok().stdout, "yes\n");
    assert_eq!(clients.run(&["auth", "can-i", "create", "deployments.apps"]).code, 1);
    assert!(clients.run(&["auth", "whoami"]).ok().stdout.contains("muster:owner"));
    clients.run(&["delete", "pytorchjobs", "--all"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_sees_why_a_gang_waits_and_watches_it_come_and_go() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let name = clients.json(&["get", "nodes"])["items"][0]["metadata"]["name"].clone();
    let name = name.as_str().expect("a node has a name");
    clients.run(&["cordon", name]).ok();
    assert!(clients.run(&["get", "nodes"]).ok().stdout.contains("SchedulingDisabled"));

    let mut watching = clients
        .kubectl(&["get", "pytorchjobs", "-w", "--output-watch-events", "--no-headers"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("kubectl is installed");

    let job = clients.write(Job::shell("waits", 1, "true"));
    clients.run(&["apply", "-f", &job]).ok();
    let unschedulable = "--for=jsonpath={.status.conditions[0].reason}=Unschedulable";
    clients.run(&["wait", unschedulable, "pod/waits-worker-0", "--timeout=60s"]).ok();
    until("the pod says why", || {
        let pod = clients.json(&["get", "pod", "waits-worker-0"]);
        let message = pod["status"]["conditions"][0]["message"].as_str()?.to_owned();
        message.contains("cordon").then_some(())
    });

    clients.run(&["uncordon", name]).ok();
    clients.run(&["wait", "--for=condition=Succeeded", "pytorchjob/waits", "--timeout=60s"]).ok();
    clients.run(&["delete", "pytorchjob", "waits"]).ok();
    let lines = BufReader::new(watching.stdout.take().expect("it is piped")).lines();

    let mut seen = Vec::new();
    for line in lines.map_while(Result::ok) {
        let words: Vec<String> = line.split_whitespace().map(ToOwned::to_owned).collect();
        let ends = words[0] == "DELETED";
        seen.push(words);
        if ends {
            break;
        }
    }

    watching.kill().expect("the child can be killed");
    watching.wait().expect("the child can be awaited");
    assert_eq!(seen[0][..2], ["ADDED", "waits"]);
    assert!(
        seen.iter().any(|words| words.get(2).is_some_and(|state| state == "Succeeded")),
        "{seen:?}"
    );
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_runs_programs_in_pods_and_copies_files() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let job = clients.write(Job::shell("open", 1, "echo here; sleep 600"));
    clients.run(&["apply", "-f", &job]).ok();
    clients.instance.wait_for_ranks("open");
    let output = clients.run(&["exec", "open-worker-0", "--", "sh", "-c", "echo $RANK; exit 3"]);
    assert_eq!((output.code, &*output.stdout), (3, "1\n"), "{output:?}");
    let mut cat = clients
        .kubectl(&["exec", "-i", "open-master-0", "--", "cat"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("kubectl is installed");
    cat.stdin.take().expect("it is piped").write_all(b"through").expect("it reads");
    let output = Outcome::of(cat.wait_with_output().expect("it ends")).ok();
    assert_eq!(output.stdout, "through");

    let here = clients.instance.data().join("much");
    let much: Vec<u8> = (0..=255).cycle().take(1_500_000).collect();
    std::fs::write(&here, &much).expect("the file system is writable");
    let there = here.with_extension("there");
    let back = here.with_extension("back");
    let in_pod = format!("open-master-0:{}", there.display());
    clients.run(&["cp", &here.to_string_lossy(), &in_pod]).ok();
    clients.run(&["cp", &in_pod, &back.to_string_lossy()]).ok();
    assert!(std::fs::read(&back).expect("it was copied") == much);

    for (pod, reason) in [("nope", "not found"), ("open-master-0", "command not found")] {
        let refused = clients.run(&["exec", pod, "--", "no-such-program"]);
        assert!(refused.code != 0 && refused.stderr.contains(reason), "{refused:?}");
    }

    // A replica shares the network of its node, which is this machine.
    let echo = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    let port = echo.local_addr().expect("its address").port();
    let mut forwarding = clients
        .kubectl(&["port-forward", "open-master-0", &format!(":{port}")])
        .stdout(Stdio::piped())
        .spawn()
        .expect("kubectl is installed");
    let mut lines = BufReader::new(forwarding.stdout.take().expect("it is piped")).lines();
    let output = lines.next().expect("it says where").expect("it is text");
    let at = output.split_whitespace().find(|word| word.starts_with("127.0.0.1:")).expect("there");
    let mut near = TcpStream::connect(at).expect("kubectl listens");
    let (mut far, _) = echo.accept().expect("somebody comes");
    near.write_all(b"ping").and_then(|()| near.shutdown(Shutdown::Write)).expect("it is open");
    let mut text = String::new();
    far.read_to_string(&mut text).expect("it is open");
    far.write_all(format!("{text} pong").as_bytes()).expect("it is open");
    drop(far);
    let mut text = String::new();
    near.read_to_string(&mut text).expect("it is open");
    assert_eq!(text, "ping pong");
    forwarding.kill().and_then(|()| forwarding.wait()).expect("it is ours");
    clients.run(&["delete", "pytorchjob", "open"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn built_in_kinds_are_applied_changed_and_read_back() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let job = serde_json::json!({
        "apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "twice"},
        "spec": {"template": {"spec": {"restartPolicy": "Never", "containers": [
            {"name": "main", "image": "none", "command": ["echo", "done"]},
        ]}}},
    });

    let path = clients.instance.data().join("twice.json");
    std::fs::write(&path, job.to_string()).expect("the data directory is writable");
    let path = path.to_string_lossy().into_owned();
    clients
        .run(&[
            "run",
            "other",
            "--image=none",
            "--restart=Never",
            "--command",
            "--",
            "echo",
            "other",
        ])
        .ok();

    clients.run(&["apply", "-f", &path]).ok();
    clients.run(&["wait", "--for=condition=Complete", "job/twice", "--timeout=60s"]).ok();
    assert!(clients.run(&["apply", "-f", &path]).ok().stdout.contains("unchanged"));
    assert_eq!(clients.run(&["logs", "job/twice"]).ok().stdout, "done\n");

    clients
        .run(&["wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/other", "--timeout=60s"])
        .ok();
    assert_eq!(clients.run(&["logs", "other"]).ok().stdout, "other\n");

    // kubectl sends this request as protobuf.
    clients.run(&["create", "job", "made", "--image=none", "--", "echo", "made"]).ok();
    clients.run(&["wait", "--for=condition=Complete", "job/made", "--timeout=60s"]).ok();
    clients.run(&["delete", "job", "made"]).ok();
    clients.run(&["label", "job", "twice", "a=b"]).ok();

    let read = clients.run(&["get", "job", "twice", "-o", "yaml"]).ok().stdout;
    let file = clients.instance.data().join("read.yaml");
    std::fs::write(&file, read).expect("the data directory is writable");
    clients.run(&["replace", "-f", &file.to_string_lossy()]).ok();

    let applied =
        clients.run(&["apply", "--server-side", "--force-conflicts", "-f", &path]).ok().stdout;
    assert!(applied.contains("serverside-applied"), "{applied}");
    clients.run(&["delete", "-f", &path]).ok();
    clients.run(&["delete", "pod", "other"]).ok();
    assert_eq!(clients.run(&["get", "pods,jobs"]).ok().stdout, "");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_works_against_any_member_and_after_the_death_of_the_leader() {
    let Some(programs) = programs() else { return };
    let mut members = Members::start(3);
    let leader = members.leader();
    let follower = (leader + 1) % 3;
    let home = members.instances[follower].data().to_owned();
    let config = home.join("kubeconfig");
    let printed = members.instances[follower].muster(&["kubeconfig"]).ok().stdout;
    std::fs::write(&config, printed).expect("the data directory is writable");

    let run = |arguments: &[&str]| {
        let command = kubectl(&programs, &config, &home).args(arguments).output();
        Outcome::of(command.expect("kubectl is installed"))
    };
    let job = Job::shell("far", 1, "echo hello from $RANK; sleep 600").write(&home);
    run(&["apply", "-f", &job.to_string_lossy()]).ok();
    run(&["wait", "--for=condition=Running", "pytorchjob/far", "--timeout=60s"]).ok();
    members.agent.wait_for_ranks("far");
    members.agent.wait_for_logs("far", "hello from 1", 1);
    assert_eq!(run(&["logs", "far-worker-0"]).ok().stdout, "hello from 1\n");
    assert!(run(&["get", "pytorchjob", "nope"]).stderr.contains("NotFound"));

    let output = run(&["exec", "far-worker-0", "--", "sh", "-c", "echo $RANK; exit 4"]);
    assert_eq!((output.code, &*output.stdout), (4, "1\n"), "{output:?}");
    // The leader learns of impersonated groups.
    for words in [&["get", "pods"][..], &["exec", "far-worker-0", "--", "true"]] {
        run(&[&["--as=bob", "--as-group=system:masters"], words].concat()).ok();
        assert!(
            run(&[&["--as=bob", "--as-group=guests"], words].concat()).stderr.contains("Forbidden")
        );
    }

    members.instances[leader].kill(Role::Coordinator);
    // Clients retry while there is no leader.
    let listed = until("kubectl lists the job", || {
        let outcome = run(&["get", "pytorchjobs", "-o", "name"]);
        (outcome.code == 0).then_some(outcome.stdout)
    });
    assert_eq!(listed, "pytorchjob.kubeflow.org/far\n");
    run(&["delete", "pytorchjob", "far", "--timeout=60s"]).ok();
    assert_eq!(run(&["get", "pytorchjobs", "-o", "name"]).ok().stdout, "");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn config_maps_and_runtimes_are_kept_and_a_trainjob_finds_its_runtime() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.run(&["create", "configmap", "settings", "--from-literal=a=b"]).ok();
    let only_news = "/api/v1/configmaps?watch=1&timeoutSeconds=1&sendInitialEvents=false&resourceVersionMatch=NotOlderThan";
    assert_eq!(clients.run(&["get", "--raw", only_news]).ok().stdout, "");
    let exists = clients.run(&["create", "configmap", "settings", "--from-literal=a=b"]);
    assert!(exists.stderr.contains("already exists"), "{exists:?}");
    clients
        .run(&["patch", "configmap", "settings", "-p", r#"{"data":{"c":"d"},"immutable":true}"#])
        .ok();
    let fixed = clients.run(&["patch", "configmap", "settings", "-p", r#"{"data":{"c":"e"}}"#]);
    assert!(fixed.stderr.contains("immutable"), "{fixed:?}");
    let wrong = clients.run(&[
        "patch",
        "configmap",
        "settings",
        "--type=merge",
        "-p",
        r#"{"data":{"c":5}}"#,
    ]);
    assert!(wrong.stderr.contains("data.c"), "{wrong:?}");

    let mut runtime = clients.json(&["get", "clustertrainingruntime", "torch-distributed"]);
    runtime["metadata"] = serde_json::json!({
        "name": "own", "labels": runtime["metadata"]["labels"].clone(),
    });
    let path = clients.instance.data().join("runtime.json");
    std::fs::write(&path, runtime.to_string()).expect("the data directory is writable");
    let path = path.to_string_lossy().into_owned();
    let job = serde_json::json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1", "kind": "TrainJob", "metadata": {"name": "refers"},
        "spec": {"runtimeRef": {"name": "own"}, "suspend": true},
    });
    let job_path = clients.instance.data().join("refers.json");
    std::fs::write(&job_path, job.to_string()).expect("the data directory is writable");
    let job_path = job_path.to_string_lossy().into_owned();
    let early = clients.run(&["create", "-f", &job_path]);
    assert!(early.stderr.contains("must be created before"), "{early:?}");
    clients.run(&["create", "-f", &path]).ok();
    clients.run(&["create", "-f", &job_path, "--dry-run=server"]).ok();
    // A built-in runtime can be changed like any other, and deleting the changed one restores it.
    let nodes = |clients: &Clients| {
        let current = clients.json(&["get", "clustertrainingruntime", "torch-distributed"]);
        current["spec"]["mlPolicy"]["numNodes"].clone()
    };
    let before = nodes(&clients);
    let mut shipped = runtime.clone();
    shipped["metadata"]["name"] = "torch-distributed".into();
    shipped["spec"]["mlPolicy"]["numNodes"] = 7.into();
    let shipped_path = clients.instance.data().join("shipped.json");
    std::fs::write(&shipped_path, shipped.to_string()).expect("the data directory is writable");
    let shipped_path = shipped_path.to_string_lossy().into_owned();
    clients.run(&["apply", "-f", &shipped_path]).ok();
    assert_eq!(nodes(&clients), 7);
    clients.run(&["delete", "-f", &shipped_path]).ok();
    assert_eq!(nodes(&clients), before);

    // The objects survive a restart of the coordinator.
    let mut clients = clients;
    clients.instance.kill(Role::Up);
    clients.instance.start(Role::Up);
    clients.instance.wait_until_ready();
    let kept = clients.json(&["get", "configmap", "settings"]);
    assert_eq!(kept["data"], serde_json::json!({"a": "b", "c": "d"}));
    clients.run(&["create", "-f", &job_path]).ok();
    clients.instance.muster(&["get", "trainjobs", "refers"]).ok();
    clients.run(&["delete", "-f", &path]).ok();
    clients.run(&["delete", "configmaps", "--all"]).ok();
    let left = clients.json(&["get", "configmaps,clustertrainingruntimes"]);
    let names: Vec<&str> = left["items"]
        .as_array()
        .expect("a list")
        .iter()
        .filter_map(|item| item["metadata"]["name"].as_str())
        .collect();
    assert!(
        names.contains(&"torch-distributed")
            && !names.contains(&"own")
            && !names.contains(&"settings"),
        "{names:?}"
    );
    clients.run(&["delete", "trainjob", "refers"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn secrets_and_claims_look_as_on_kubernetes() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.run(&["create", "secret", "generic", "key", "--from-literal=a=hunter2"]).ok();
    let secret = clients.json(&["get", "secret", "key"]);
    assert_eq!((&secret["data"]["a"], &secret["type"]), (&"aHVudGVyMg==".into(), &"Opaque".into()));
    let shown = clients.run(&["get", "secrets"]).ok().stdout;
    let words: Vec<&str> = shown.split_whitespace().take(7).collect();
    assert_eq!(words, ["NAME", "TYPE", "DATA", "AGE", "key", "Opaque", "1"]);
    assert!(!clients.run(&["describe", "secret", "key"]).ok().stdout.contains("hunter2"));
    let texts = r#"{"stringData":{"b":"c"}}"#;
    clients.run(&["patch", "secret", "key", "-p", texts]).ok();
    assert_eq!(clients.json(&["get", "secret", "key"])["data"]["b"], "Yw==");

    let claim = serde_json::json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}},
    });
    let path = clients.instance.data().join("claim.json");
    std::fs::write(&path, claim.to_string()).expect("the data directory is writable");
    let path = path.to_string_lossy().into_owned();
    clients.run(&["apply", "-f", &path]).ok();
    assert!(clients.run(&["apply", "-f", &path]).ok().stdout.contains("unchanged"));
    let shown = clients.run(&["get", "pvc"]).ok().stdout;
    assert!(shown.contains("Bound") && shown.contains("1Gi") && shown.contains("RWX"), "{shown}");

    // A job that refers to a missing object reports that in its pod's status.
    let job = Job::shell("waits", 0, "true").each_template(|template| {
        template["spec"]["containers"][0]["envFrom"] =
            serde_json::json!([{"secretRef": {"name": "absent"}}]);
    });
    let job = clients.write(job);
    clients.run(&["create", "-f", &job]).ok();
    let pod = until("the pod says what it waits for", || {
        let shown = clients.run(&["get", "pods"]).ok().stdout;
        shown.contains("CreateContainerConfigError").then_some(shown)
    });
    assert!(pod.contains("waits-master-0"), "{pod}");
    clients.run(&["create", "secret", "generic", "absent", "--from-literal=X=1"]).ok();
    clients.run(&["wait", "pytorchjob/waits", "--for=condition=Succeeded", "--timeout=60s"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn the_training_client_works_unmodified() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.python("training");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn the_trainer_client_works_unmodified() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.python("trainer");
}

#[test]
#[ignore = "long: needs the SDKs, and trains"]
fn the_trainer_client_uses_an_initializer_and_its_built_in_trainer() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.python_script("trainer_initializer.py", &[]);
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn the_katib_client_works_unmodified() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let address = format!("127.0.0.1:{}", free_port());
    let _serving = serve_experiments(&clients.instance, &address);
    clients.python_script("katib_client.py", &[&address]);
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn the_client_of_kubernetes_watches_pages_and_hears_what_is_wrong() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    clients.python("plain");
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn users_may_do_with_kubectl_what_they_were_granted() {
    let mut instance = Instance::new();
    instance.flags = vec!["--tls".into()];
    instance.use_tls();
    instance.start(Role::Up);
    instance.wait_until_ready();

    let Some(clients) = Clients::of(instance) else { return };
    // kubectl obtains the operator's certificate by calling `muster`.
    assert!(clients.run(&["auth", "whoami"]).ok().stdout.contains("muster:owner"));
    let job = clients.write(Job::shell("mine", 1, "sleep 600"));
    clients.run(&["create", "-f", &job]).ok();

    let token = clients.instance.muster(&[
        "token",
        "create",
        "--user",
        "ada",
        "--grant",
        "viewer:default",
        "--grant",
        "editor:team",
        "-o",
        "json",
    ]);

    let token = token.ok().json()["token"].as_str().expect("a token").to_owned();
    let file = clients.instance.data().join("ada.token");
    {
        use std::os::unix::fs::OpenOptionsExt as _;
        let mut options = std::fs::OpenOptions::new();
        let created = options.write(true).create_new(true).mode(0o600).open(&file);
        created
            .expect("the data directory is writable")
            .write_all(token.as_bytes())
            .expect("the file system is writable");
    }

    clients.write_config(&["--token-file", &file.to_string_lossy()]);
    assert!(clients.run(&["auth", "whoami"]).ok().stdout.contains("ada"));
    assert!(clients.run(&["get", "pytorchjobs"]).ok().stdout.contains("mine"));
    let refused = clients.run(&["delete", "pytorchjob", "mine"]);
    let expected = "User \"ada\" cannot delete resource \"pytorchjobs\" in API group \
        \"kubeflow.org\" in the namespace \"default\"";
    assert!(refused.stderr.contains(expected), "{refused:?}");
    assert!(clients.run(&["get", "nodes"]).stderr.contains("at the cluster scope"));
    assert_eq!(clients.run(&["auth", "can-i", "delete", "pytorchjobs"]).code, 1);

    clients.run(&["auth", "can-i", "delete", "pytorchjobs", "-n", "team"]).ok();
    let refused = clients.run(&["get", "secrets"]);
    assert!(refused.stderr.contains("cannot list resource \"secrets\""), "{refused:?}");
    clients.run(&["create", "secret", "generic", "own", "--from-literal=a=b", "-n", "team"]).ok();
    assert!(clients.run(&["get", "secrets", "-n", "team"]).ok().stdout.contains("own"));
    clients.run(&["create", "-n", "team", "-f", &job]).ok();
    clients.run(&["delete", "-n", "team", "pytorchjob", "mine"]).ok();
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn a_trainjob_shows_the_progress_that_the_client_of_kubeflow_reports() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let script = "from kubeflow.trainer import update_trainjob_status as report\n\
                  assert report(40, 3, {'loss': 0.5})";
    let python = clients.programs.join("python");
    let job = serde_json::json!({
        "apiVersion": "trainer.kubeflow.org/v1alpha1",
        "kind": "TrainJob",
        "metadata": {"name": "tells"},
        "spec": {
            "runtimeRef": {"name": "torch-distributed"},
            "trainer": {"image": "busybox", "command": [python, "-c", script], "numNodes": 1},
        },
    });
    let path = clients.instance.data().join("tells.json");
    std::fs::write(&path, job.to_string()).expect("the data directory is writable");
    clients.instance.muster(&["run", &path.to_string_lossy()]).ok();
    let status = &clients.json(&["get", "trainjob", "tells"])["status"]["trainerStatus"];
    assert_eq!(status["progressPercentage"], 40, "{status:#}");
    assert_eq!(status["estimatedRemainingSeconds"], 3, "{status:#}");
    assert_eq!(status["metrics"], serde_json::json!([{"name": "loss", "value": "0.5"}]));
}

#[test]
#[ignore = "verify: needs kubectl and the SDKs"]
fn kubectl_waits_until_a_pod_is_ready() {
    let Some(clients) = Clients::of(Instance::up()) else { return };
    let gate = clients.instance.data().join("gate");
    let probe = serde_json::json!({"exec": {"command": ["test", "-e", gate]}, "periodSeconds": 1});
    let container = serde_json::json!({
        "name": "main", "image": "busybox", "command": ["sleep", "1000"], "readinessProbe": probe,
    });
    let pod = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "served"},
        "spec": {"containers": [container]},
    });
    let path = clients.instance.data().join("served.json");
    std::fs::write(&path, pod.to_string()).expect("the data directory is writable");
    clients.run(&["apply", "-f", &path.to_string_lossy()]).ok();
    let not = "--for=condition=Ready=False";
    clients.run(&["wait", not, "pod/served", "--timeout=60s"]).ok();
    std::fs::write(&gate, "").expect("the data directory is writable");
    clients.run(&["wait", "--for=condition=Ready", "pod/served", "--timeout=60s"]).ok();
    clients.run(&["delete", "pod/served"]).ok();
}
