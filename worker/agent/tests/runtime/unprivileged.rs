//! An agent run by an unprivileged user: without control groups, and with mounts only where the
//! kernel allows them.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::process::Command;

use muster_model::{ExitStatus, HostPathKind, LaunchSpec, Volume, VolumeMount, VolumeSource};
use muster_tests::{image_archive, skip};
use serde_json::json;

use crate::lab::Lab;
use crate::names::with_naming;
use crate::remote::{AgentMessage, Call, ReplicaState};
use crate::replica::{env, generation_context, in_generation, replica, script};
use crate::testbed::Testbed;
use crate::traces;

const NOBODY_UID: u32 = 65_534;

/// Returns a lab that an unprivileged user can use. Reports a skip and returns `None` if this
/// process cannot switch users.
fn lab() -> Option<Lab> {
    if !traces::is_root() {
        skip!(Machine, "an agent of another user (needs root to become one)");
        return None;
    }
    let mut lab = Lab::new();
    let root = lab.path(".");
    fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir_all(&lab.options.data).unwrap();
    chown(&lab.options.data, Some(NOBODY_UID), Some(NOBODY_UID)).unwrap();
    // The built binary may be in a directory that other users cannot enter.
    let program = lab.path("testbed");
    // Copy from a child process. A file that is open for writing cannot be executed, and processes
    // that other tests are spawning would inherit this process's descriptor.
    let copied = Command::new("cp").arg(&lab.options.shim).arg(&program).status().unwrap();
    assert!(copied.success());
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    lab.options.shim = program;
    Some(lab)
}

fn run(agent: &mut Testbed, spec: &LaunchSpec) -> ExitStatus {
    agent.call(&Call::Prepare(Box::new(spec.clone())));
    agent.call(&Call::Start(spec.id, spec.fence, generation_context(spec)));
    loop {
        match agent.next().expect("the agent goes on") {
            AgentMessage::State(id, _, ReplicaState::Exited(exit)) if id == spec.id => {
                return exit.status;
            }
            _ => {}
        }
    }
}

fn output(lab: &Lab, spec: &LaunchSpec) -> String {
    let name = format!("{}.g{}.log", spec.short_name, spec.fence.generation);
    let path = lab.options.data.join("logs").join(&lab.job.0).join(name);
    fs::read_to_string(path).unwrap()
}

fn mount(volume: &str, path: &str) -> VolumeMount {
    VolumeMount {
        volume: volume.into(),
        path: path.into(),
        sub_path: String::new(),
        read_only: false,
        expands: false,
    }
}

#[test]
#[ignore = "verify: needs root to become another user"]
fn an_ordinary_user_can_run_replicas_and_clean_up_after_them() {
    let Some(lab) = lab() else { return };
    let mut agent = Testbed::start(&lab.options, Some(NOBODY_UID));
    let text = "id -u; (setsid sleep 1000 &); sleep 1000 & exit 3";
    let spec = replica(&lab.job, script("main", text));
    assert_eq!(run(&mut agent, &spec), ExitStatus::Code(3));
    assert!(output(&lab, &spec).contains("65534"));
    assert_eq!(traces::processes(&lab.job), Vec::<i32>::new());
    agent.call(&Call::Remove(spec.id, spec.fence));
    let replicas = lab.options.data.join("replicas");
    traces::wait_for("the removal", || fs::read_dir(&replicas).unwrap().next().is_none());
}

#[test]
#[ignore = "verify: needs root to become another user"]
fn an_ordinary_user_has_volumes_where_user_namespaces_are_allowed() {
    let Some(lab) = lab() else { return };
    let mut agent = Testbed::start(&lab.options, Some(NOBODY_UID));
    let folder = lab.path("host");
    fs::create_dir_all(&folder).unwrap();
    fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).unwrap();

    let text = "echo made > /no-such-root/v/file; cat /no-such-root/v/file; df /dev/shm | tail -1; \
                echo > /no-such-root/host/x; ls /etc/passwd; (echo > /no-such-root/y) 2>/dev/null \
                || echo refused";
    let mut main = script("main", text);
    main.mounts = vec![
        mount("v", "/no-such-root/v"),
        mount("shm", "/dev/shm"),
        mount("host", "/no-such-root/host"),
    ];

    let mut spec = replica(&lab.job, main);
    let empty = |memory| VolumeSource::EmptyDir { memory, size_limit: Some(1 << 20) };
    let host = VolumeSource::HostPath {
        path: folder.to_str().unwrap().into(),
        kind: HostPathKind::Directory,
    };
    spec.role.pod.volumes = vec![
        Volume { name: "v".into(), source: empty(false) },
        Volume { name: "shm".into(), source: empty(true) },
        Volume { name: "host".into(), source: host },
    ];

    match run(&mut agent, &spec) {
        ExitStatus::StartFailed { reason: why, .. } if why.contains("user.max_user_namespaces") => {
            skip!(Machine, "volumes of an ordinary user (this kernel does not let it): {why}");
        }
        status => {
            let output = output(&lab, &spec);
            assert_eq!(status, ExitStatus::Code(0), "{output}");
            assert!(output.contains("made") && output.contains("/etc/passwd"), "{output}");
            assert!(output.contains("1024"), "memory of one mebibyte: {output}");
            assert!(folder.join("x").exists());
        }
    }

    let mut other = traces::mounts(&lab.options.data);
    other.extend(traces::mounts(&folder));
    assert_eq!(other, Vec::<String>::new());
}

#[test]
#[ignore = "verify: needs root to become another user"]
fn an_ordinary_user_enters_a_user_namespace_only_for_names_in_the_manifest() {
    let Some(lab) = lab() else { return };
    let mut agent = Testbed::start(&lab.options, Some(NOBODY_UID));
    let own = fs::read_link("/proc/self/ns/user").unwrap();
    let text = "readlink /proc/self/ns/user; getent hosts $PEER | awk '{print $1}'";
    let plain = with_naming(replica(&lab.job, script("main", text)));
    assert_eq!(run(&mut agent, &plain), ExitStatus::Code(0));
    assert!(output(&lab, &plain).contains(own.to_str().unwrap()));
    let mut spec = in_generation(plain, 2);
    spec.role.pod.containers[0].env = vec![env("PEER", "test-worker-1.test")];
    let status = run(&mut agent, &spec);
    let output = output(&lab, &spec);
    if output.contains(own.to_str().unwrap()) {
        skip!(Machine, "names for an ordinary user (this kernel does not let it)");
        return;
    }
    assert_eq!(status, ExitStatus::Code(0), "{output}");
    assert!(output.contains("127.0.0.1"), "{output}");
}

#[test]
#[ignore = "verify: needs root to become another user"]
fn an_ordinary_user_runs_images() {
    let Some(mut lab) = lab() else { return };
    let archive = match image_archive(&lab.path("made"), json!({"Env": ["PATH=/bin"]})) {
        Ok(archive) => archive,
        Err(why) => return skip!(Package, "there is no image: {why}"),
    };
    for name in ["images", "environments"] {
        fs::create_dir(lab.path(name)).unwrap();
        chown(lab.path(name), Some(NOBODY_UID), Some(NOBODY_UID)).unwrap();
    }
    lab.options.environments = Some(lab.path("environments"));
    lab.options.images = true;
    let mut agent = Testbed::start(&lab.options, Some(NOBODY_UID));
    for (generation, size) in [(1, 1), (2, 2)] {
        let text = "id -u; ls / | grep -c usr; (sleep 1000 &); echo x > /own && exit 3";
        let mut spec = in_generation(replica(&lab.job, script("main", text)), generation);
        spec.gang_size = size;
        spec.role.pod.containers[0].image = archive.to_string_lossy().into_owned();
        let status = run(&mut agent, &spec);
        if matches!(&status, ExitStatus::StartFailed { reason: why, .. } if why.contains("user namespaces"))
        {
            return skip!(Machine, "images of an ordinary user (this kernel does not let it)");
        }
        assert_eq!(status, ExitStatus::Code(3), "{}", output(&lab, &spec));
        assert!(output(&lab, &spec).contains("65534"));
    }
    assert_eq!(traces::processes(&lab.job), Vec::<i32>::new());
}
