//! Behavior specific to replicas that a container engine runs.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use muster_agent::runtime::{EventKind, LeaseDeadline, Stream};
use muster_model::{
    Content, Datum, EnvSource, EnvVar, ExitStatus, HostPathKind, LaunchSpec, Millis, Projection,
    PullPolicy, Resources, SourceKind, SourceRef, Volume, VolumeMount, VolumeSource,
};
use muster_tests::{PODMAN_IMAGE, Podman, skip};
use rustix::process::Signal;

use crate::lab::{Lab, is_alive, key, kill, until};
use crate::replica::{at_rank, container, env, replica, script};
use crate::traces;

fn empty_dir(name: &str, memory: bool) -> Volume {
    let source = VolumeSource::EmptyDir { memory, size_limit: memory.then_some(1 << 20) };
    Volume { name: name.into(), source }
}

fn mount(volume: &str, path: &str) -> VolumeMount {
    let volume = volume.to_owned();
    let path = path.to_owned();
    VolumeMount { volume, path, ..VolumeMount::default() }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn a_container_is_its_image_and_what_the_manifest_says() {
    let Some(lab) = Lab::with_containers() else { return };
    let mut node = lab.open().await;
    // Without a command the image's entry point runs, with the manifest's arguments.
    let mut spec = replica(&lab.job, container("main", &[]));
    spec.role.pod.containers[0].args = vec!["with $(WHAT)".into()];
    spec.role.pod.containers[0].env = vec![env("WHAT", "arguments")];
    assert_eq!(node.run(&spec).await, ExitStatus::Code(0));
    assert_eq!(node.output(&spec).await, "from the image with arguments\n");

    let text = "cat made; pwd; echo $PATH $OWN $HOME; grep ' /cache ' /proc/mounts | cut -d' ' \
                -f3; echo to the other side >&2; exit 3";
    let mut main = script("main", text);
    main.working_dir = Some("/data".into());
    main.env = vec![env("OWN", "variable")];
    main.mounts = vec![mount("data", "/data"), mount("cache", "/cache")];
    let mut spec = at_rank(replica(&lab.job, main), 2);
    let mut init = script("init", "echo by the init container > /data/made; echo ready");
    init.mounts = vec![mount("data", "/data")];
    spec.role.pod.init_containers = vec![init];
    spec.role.pod.volumes = vec![empty_dir("data", false), empty_dir("cache", true)];
    assert_eq!(node.run(&spec).await, ExitStatus::Code(3));
    let entries = node.entries(&spec).await;
    let lines_of = |stream, container: Option<&str>| {
        let wanted = entries
            .iter()
            .filter(|entry| entry.stream == stream && entry.container.as_deref() == container);
        wanted.map(|entry| String::from_utf8_lossy(&entry.text).into_owned()).collect::<Vec<_>>()
    };
    assert_eq!(lines_of(Stream::Stdout, Some("init")), ["ready"]);
    assert_eq!(
        lines_of(Stream::Stdout, None),
        ["by the init container", "/data", "/bin variable /root", "tmpfs"]
    );
    assert_eq!(lines_of(Stream::Stderr, None), ["to the other side"]);
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn a_container_has_its_secrets_as_files_and_variables_and_shares_its_claim() {
    let Some(lab) = Lab::with_containers() else { return };
    let mut node = lab.open().await;
    let source = SourceRef { kind: SourceKind::Secret, name: "key".into() };
    let text = "cat /keys/token /one; echo $TOKEN; (echo x > /keys/new) 2>/dev/null || echo \
                refused; echo kept > /data/file";
    let mut main = script("main", text);
    let single_file = VolumeMount { sub_path: "token".into(), ..mount("keys", "/one") };
    main.mounts = vec![mount("keys", "/keys"), single_file, mount("data", "/data")];
    let key = EnvSource::Key { source: source.clone(), key: "token".into(), optional: false };
    main.env = vec![EnvVar { name: "TOKEN".into(), source: key }];
    let mut spec = replica(&lab.job, main);
    let files = Projection::Object { source: source.clone(), items: Vec::new(), optional: false };
    let files = VolumeSource::Projected { sources: vec![files], mode: 0o400 };
    let claim = VolumeSource::Claim { name: "data".into(), read_only: false, of_job: false };
    let volume = |name: &str, source| Volume { name: name.into(), source };
    spec.role.pod.volumes = vec![volume("keys", files), volume("data", claim)];
    let token = ("token".to_owned(), Datum::Base64("aHVudGVyMgo=".into()));
    spec.contents = vec![Content { source, entries: [token].into() }];
    assert_eq!(node.run(&spec).await, ExitStatus::Code(0));
    assert_eq!(node.output(&spec).await, "hunter2\nhunter2\nhunter2\nrefused\n");
    let kept = fs::read_to_string(lab.options.data.join("claims/default/data/file"));
    assert_eq!(kept.expect("the claim outlives the container"), "kept\n");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn what_cannot_run_says_why() {
    let Some(lab) = Lab::with_containers() else { return };
    let mut node = lab.open().await;
    let spec = replica(&lab.job, container("main", &["trainer", "--fast"]));
    let (why, permanent) = node.fail(&spec).await;
    assert!(permanent && why.starts_with("container main cannot be started"), "{why}");
    assert!(why.contains("\"trainer\": executable file not found"), "{why}");

    // If the engine does not report the OOM kill, the monitor does. Forwarded output shows that the
    // monitor has attached.
    let text = "echo here; until [ -e /gate/open ]; do sleep 0.1; done; tail -n 1 /dev/zero";
    let mut greedy = script("main", text);
    greedy.limits = Resources::new().with("memory", 32 << 20);
    greedy.mounts = vec![mount("gate", "/gate")];
    let mut spec = at_rank(replica(&lab.job, greedy), 2);
    let gate = lab.path("gate");
    let path = gate.to_string_lossy().into_owned();
    let source = VolumeSource::HostPath { path, kind: HostPathKind::DirectoryOrCreate };
    spec.role.pod.volumes = vec![Volume { name: "gate".into(), source }];
    node.start(&spec).await;
    while node.output(&spec).await != "here\n" {
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    fs::write(gate.join("open"), "").expect("the folder is the test's own");
    assert_eq!(node.exit(&spec).await.status, ExitStatus::OutOfMemory);
    node.finish(&lab).await;
}

/// A registry that requires a password.
struct Registry(Child);

impl Registry {
    fn serve(folder: &Path, port: u16) -> Option<Self> {
        fs::create_dir_all(folder).expect("the folder is the test's own");
        let config = serde_json::json!({
            "version": 0.1,
            "storage": {"filesystem": {"rootdirectory": folder.join("blobs")}},
            "http": {"addr": format!("127.0.0.1:{port}")},
            "auth": {"htpasswd": {"realm": "test", "path": folder.join("users")}},
        });
        fs::write(folder.join("users"), HTPASSWD).expect("the folder is there");
        fs::write(folder.join("config.yml"), config.to_string()).expect("the folder is there");
        let mut command = Command::new("docker-registry");
        command.arg("serve").arg(folder.join("config.yml")).stderr(Stdio::null());
        match command.stdout(Stdio::null()).spawn() {
            Ok(child) => Some(Self(child)),
            Err(error) => {
                skip!(Package, "Debian's docker-registry: {error}");
                None
            }
        }
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// An htpasswd entry for the user `muster` with the password `secret`.
const HTPASSWD: &str = "muster:$2y$04$BB56RNFzyBrjVJXvPqGKzeqwa3DawZrhRwob51vnom8VgHmJ6lOSW\n";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn an_image_is_pulled_with_the_login_of_its_registry() {
    let Some(podman) = Podman::start().map(Arc::new) else { return };
    let lab = Lab::with(podman.clone());
    let port = podman.registry;
    let Some(registry) = Registry::serve(&lab.path("registry"), port) else { return };
    until("the registry", || TcpStream::connect(("127.0.0.1", port)).is_ok()).await;
    let image = format!("127.0.0.1:{port}/team/trainer:1");
    let pushed = podman
        .command()
        .args([
            "push",
            "--quiet",
            "--creds",
            "muster:secret",
            PODMAN_IMAGE,
            &format!("docker://{image}"),
        ])
        .output()
        .expect("podman is there");
    assert!(pushed.status.success(), "{pushed:?}");

    let mut node = lab.open().await;
    let mut main = container("main", &[]);
    main.image = image;
    let spec = replica(&lab.job, main);
    let (why, permanent) = node.fail(&spec).await;
    assert!(permanent && why.contains("cannot be fetched"), "{why}");
    node.remove(&spec);

    let logins = serde_json::json!({"auths": {
        format!("127.0.0.1:{port}"): {"auth": "bXVzdGVyOnNlY3JldA=="},
    }});
    fs::create_dir(lab.path("logins")).expect("the folder is the test's own");
    fs::write(lab.path("logins/config.json"), logins.to_string()).expect("it is there");
    let spec = at_rank(spec, 2);
    assert_eq!(node.run(&spec).await, ExitStatus::Code(0));
    assert_eq!(node.output(&spec).await, "from the image\n");
    let fetched = |event: &EventKind| matches!(event, EventKind::Progress { text } if text.contains("fetching image"));
    assert!(node.received(key(&spec)).iter().any(fetched), "{:?}", node.received(key(&spec)));

    // The job can supply the credentials. Wrong credentials in another secret do no harm.
    fs::remove_file(lab.path("logins/config.json")).expect("it is there");
    let secret = |name: &str, password: &str| {
        let login = serde_json::json!({"username": "muster", "password": password});
        let text = serde_json::json!({"auths": {format!("http://127.0.0.1:{port}/v2/"): login}});
        let entry = (".dockerconfigjson".to_owned(), Datum::Text(text.to_string()));
        let source = SourceRef { kind: SourceKind::Secret, name: name.into() };
        Content { source, entries: [entry].into() }
    };
    let mut spec = at_rank(spec, 3);
    spec.role.pod.containers[0].pull = Some(PullPolicy::Always);
    let (why, permanent) = node.fail(&spec).await;
    assert!(permanent && why.contains("imagePullSecrets"), "{why}");
    node.remove(&spec);
    let mut spec = at_rank(spec, 4);
    spec.role.pod.pull_secrets = ["gone", "old", "new"].map(str::to_owned).to_vec();
    spec.contents = vec![secret("old", "wrong"), secret("new", "secret")];
    assert_eq!(node.run(&spec).await, ExitStatus::Code(0));

    // The image is now cached, so the registry is not contacted.
    drop(registry);
    spec.role.pod.containers[0].pull = None;
    assert_eq!(node.run(&at_rank(spec, 5)).await, ExitStatus::Code(0));
    node.finish(&lab).await;
}

/// Registers fake CDI devices, which only set a variable, until it is dropped.
struct FakeGpus(PathBuf);

impl FakeGpus {
    /// Returns `None` on a machine that has real GPUs.
    fn announce(indices: &[u32]) -> Option<Self> {
        let folders = [Path::new("/etc/cdi"), Path::new("/var/run/cdi")];
        let known =
            folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
        let texts = known.filter_map(|entry| fs::read_to_string(entry.path()).ok());
        if texts.into_iter().any(|text| text.contains("nvidia.com/gpu")) {
            skip!(Machine, "this machine has GPUs of its own for containers");
            return None;
        }
        let device = |index: &u32| {
            let edits = serde_json::json!({"env": [format!("GIVEN_{index}=yes")]});
            serde_json::json!({"name": index.to_string(), "containerEdits": edits})
        };
        let devices: Vec<_> = indices.iter().map(device).collect();
        let spec = serde_json::json!({
            "cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": devices,
        });
        fs::create_dir_all(folders[1]).expect("the test runs as root");
        let path = folders[1].join(format!("muster-test-{}.json", std::process::id()));
        fs::write(&path, spec.to_string()).expect("the test runs as root");
        Some(Self(path))
    }
}

impl Drop for FakeGpus {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn a_container_is_given_its_gpus_and_no_others() {
    let Some(mut lab) = Lab::with_containers() else { return };
    let Some(_gpus) = FakeGpus::announce(&[3, 5]) else { return };
    lab.options.gpus = vec![3, 5, 7];
    let mut node = lab.open().await;

    let text =
        "cat made; echo $GIVEN_3 $GIVEN_5 $CUDA_VISIBLE_DEVICES $NVIDIA_VISIBLE_DEVICES; exit 4";
    let with_gpus = |count: u64| {
        let mut main = script("main", text);
        main.limits = Resources::new().with("nvidia.com/gpu", count).with("memory", 64 << 20);
        main.working_dir = Some("/data".into());
        main.mounts = vec![mount("data", "/data")];
        let mut spec = replica(&lab.job, main);
        let mut init = script("init", "echo data > /data/made");
        init.mounts = vec![mount("data", "/data")];
        spec.role.pod.init_containers = vec![init];
        spec.role.pod.volumes = vec![empty_dir("data", false)];
        spec
    };

    for (rank, count, expected) in [(1, 2, "yes yes"), (2, 1, "yes"), (3, 0, "void")] {
        let spec = at_rank(with_gpus(count), rank);
        assert_eq!(node.run(&spec).await, ExitStatus::Code(4));
        assert_eq!(node.output(&spec).await, format!("data\n{expected}\n"));
        node.remove(&spec);
    }

    // The second replica asks for the card of the first, and its own comes after that.
    let first = at_rank(with_gpus(1), 5);
    node.runtime.prepare(first.clone());
    node.ready(&first).await;
    let mut second = at_rank(with_gpus(1), 6);
    second.role.pod.containers[0].env = vec![env("MUSTER_PEER_GPUS", "1")];
    assert_eq!(node.run(&second).await, ExitStatus::Code(4));
    assert_eq!(node.output(&second).await, "data\nyes yes 1\n");
    node.stop(&first, 0);
    node.exit(&first).await;
    node.remove(&first);
    node.remove(&second);

    // The engine does not know the third GPU.
    let (why, permanent) = node.fail(&at_rank(with_gpus(3), 4)).await;
    assert!(permanent && why.contains("nvidia.com/gpu=7"), "{why}");
    node.finish(&lab).await;
}

/// Returns a replica that runs until it is killed.
fn sleeper(lab: &Lab, rank: u32) -> LaunchSpec {
    let text = "trap '' TERM; echo armed; while :; do sleep 1; done";
    at_rank(replica(&lab.job, script("main", text)), rank)
}

/// Waits until the container's monitor has forwarded its first output.
async fn wait_for_output(lab: &Lab, rank: u32) {
    let log = format!("logs/{}/worker-{rank}.g1.log", lab.job);
    let log = lab.options.data.join(log);
    until("the container's output", || {
        fs::read_to_string(&log).is_ok_and(|text| text.contains("armed"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn a_container_ends_with_its_monitor_and_with_its_shim() {
    let Some(lab) = Lab::with_containers() else { return };
    let mut node = lab.open().await;
    let spec = sleeper(&lab, 1);
    node.start(&spec).await;
    wait_for_output(&lab, 1).await;
    let shims = traces::shims(&lab.options.data);
    let monitor = shims.into_iter().find(|pid| *pid != node.shim(&spec)).expect("it has one");
    kill(monitor, Signal::KILL);
    assert_eq!(node.exit(&spec).await.status, ExitStatus::Signal(9));
    assert_eq!(traces::processes(&lab.job), Vec::<i32>::new());

    node.remove(&spec);

    // Kill the shim while no agent is running to clean up.
    let spec = sleeper(&lab, 2);
    node.start(&spec).await;
    wait_for_output(&lab, 2).await;
    let shim = node.shim(&spec);
    node.close().await;
    kill(shim, Signal::KILL);
    until("the container to go", || traces::processes(&lab.job).is_empty()).await;
    let node = lab.open().await;
    let state = node.adopted.iter().find(|adopted| adopted.spec.id == spec.id);
    let state = state.and_then(|adopted| adopted.state.clone()).expect("it is known");
    assert!(format!("{state:?}").contains("Lost"), "{state:?}");
    node.remove(&spec);
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root and Podman"]
async fn a_lease_is_kept_without_an_engine_and_without_an_agent() {
    let Some(podman) = Podman::start().map(Arc::new) else { return };
    let lab = Lab::with(podman.clone());
    let mut node = lab.open().await;
    let spec = sleeper(&lab, 1);
    node.start(&spec).await;
    wait_for_output(&lab, 1).await;
    podman.stop();
    let clock = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let now = u64::try_from(clock.tv_sec).expect("it counts up") * 1000;
    // The replica ignores the immediate stop signal, and is killed within ten seconds.
    let lease =
        LeaseDeadline { stop: Millis(now), kill: Millis(now + 10_000), leader_contact: None };
    node.runtime.lease(spec.id, spec.fence, Some(lease));
    let notice = node.notice(&spec).await;
    assert!(notice.contains("cut off"), "{notice}");
    let shim = node.shim(&spec);
    node.close().await;
    assert_ne!(traces::processes(&lab.job), Vec::<i32>::new());
    until("the container to go", || traces::processes(&lab.job).is_empty()).await;
    until("the shim to go", || !is_alive(shim)).await;
    let node = lab.open().await;
    node.remove(&spec);
    node.finish(&lab).await;
}
