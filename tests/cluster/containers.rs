//! Jobs whose replicas run in containers.

use std::io::Write as _;
use std::process::Stdio;

use muster_tests::{Instance, Job, PODMAN_IMAGE, Podman, Role, until};

#[test]
#[ignore = "verify: needs root and Podman"]
fn a_gang_in_containers_survives_its_agent() {
    let Some(podman) = Podman::start() else { return };
    let mut instance = Instance::new();
    let socket = podman.socket().to_string_lossy().into_owned();
    instance.flags = ["--runtime", "auto", "--engine", &socket].map(str::to_owned).to_vec();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance.start(Role::Agent);
    instance.wait_for_node();

    // The image is not in the image map, so the engine runs it.
    let gate = instance.data().join("gate");
    std::fs::create_dir(&gate).expect("the directory can be created");
    let script = "echo rank $RANK of $WORLD_SIZE in $(ls /bin | wc -l) programs; while [ ! -e \
                  /gate/open ]; do sleep 0.1; done; printf $HOSTNAME > /dev/termination-log; echo \
                  through the gate";
    let job = Job::shell("boxed", 1, script).image(PODMAN_IMAGE).each_template(|template| {
        template["spec"]["volumes"] =
            serde_json::json!([{"name": "gate", "hostPath": {"path": gate}}]);
        template["spec"]["containers"][0]["volumeMounts"] =
            serde_json::json!([{"name": "gate", "mountPath": "/gate"}]);
    });
    instance.submit(job).ok();
    let logs = |instance: &Instance| instance.muster(&["logs", "boxed"]).stdout;
    until("both ranks speak", || {
        let logs = logs(&instance);
        (logs.contains("rank 0 of 2") && logs.contains("rank 1 of 2")).then_some(())
    });

    let inside = "ls /; echo of $RANK >&2; exit 7";
    let outcome = instance.muster(&["exec", "boxed", "worker-0", "--", "sh", "-c", inside]);
    assert_eq!((outcome.code, outcome.stderr.trim()), (7, "of 1"), "{outcome:?}");
    assert!(outcome.stdout.contains("gate") && !outcome.stdout.contains("root"), "{outcome:?}");

    let mut cat = instance.command(&["exec", "-i", "boxed", "--", "cat"]);
    let mut cat = cat.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("muster runs");
    let mut stdin = cat.stdin.take().expect("it is a pipe");
    stdin.write_all(b"there and back").expect("it is read");
    drop(stdin);
    let echoed = cat.wait_with_output().expect("it ends with its input");
    assert_eq!(String::from_utf8_lossy(&echoed.stdout), "there and back");

    instance.kill(Role::Agent);
    std::fs::write(gate.join("open"), "").expect("it can be written");
    instance.start(Role::Agent);
    let job = instance.wait_for_phase("boxed", "Succeeded");
    let pod = instance.muster(&["get", "pod", "boxed-master-0", "-o", "json"]).ok().json();
    assert_eq!(
        pod["status"]["containerStatuses"][0]["state"]["terminated"]["message"],
        "boxed-master-0"
    );
    assert_eq!(job["generation"], 1, "{job:#}");
    instance.wait_for_logs("boxed", "through the gate", 2);
}

#[test]
#[ignore = "long: MPI in containers"]
fn the_launcher_of_an_mpijob_reaches_the_containers_of_its_workers() {
    let Some(podman) = Podman::start() else { return };
    let mut instance = Instance::new();
    let socket = podman.socket().to_string_lossy().into_owned();
    instance.flags = ["--runtime", "container", "--engine", &socket].map(str::to_owned).to_vec();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance.start(Role::Agent);
    instance.wait_for_node();

    // Imitate mpirun with programs that the image contains.
    let script = "for host in $(cut -d' ' -f1 /etc/mpi/hostfile); do echo there | \
                  $OMPI_MCA_plm_rsh_agent $host 'echo $K_MPI_JOB_ROLE $(cat) $(ls /bin | wc -l)'; \
                  done; $OMPI_MCA_plm_rsh_agent boxes-worker-1 exit 7; echo $?";
    let container = |command: &[&str]| serde_json::json!({"name": "mpi", "image": PODMAN_IMAGE, "command": command});
    let replicas = |count: u32, container: serde_json::Value| serde_json::json!({"replicas": count, "template": {"spec": {"containers": [container]}}});
    let manifest = serde_json::json!({
        "apiVersion": "kubeflow.org/v2beta1",
        "kind": "MPIJob",
        "metadata": {"name": "boxes"},
        "spec": {"mpiReplicaSpecs": {
            "Launcher": replicas(1, container(&["sh", "-c", script])),
            "Worker": replicas(2, container(&["sleep", "600"])),
        }},
    });

    let path = instance.data().join("boxes.json");
    std::fs::write(&path, manifest.to_string()).expect("the file system is writable");
    let outcome = instance.muster(&["run", &path.to_string_lossy()]).ok();
    assert_eq!(outcome.stdout.matches("worker there ").count(), 2, "{outcome:?}");
    assert!(outcome.stdout.lines().any(|line| line.ends_with("] 7")), "{outcome:?}");
}
