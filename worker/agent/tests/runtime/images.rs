//! Containers that run with an image as their root file system, without an engine.

use muster_model::{ContainerSpec, ExitStatus, SecurityContext, Volume, VolumeMount, VolumeSource};
use serde_json::json;

use crate::lab::{Lab, until};
use crate::replica::{at_rank, replica, script};

fn image() -> serde_json::Value {
    json!({
        "Env": ["PATH=/bin", "COLOUR=blue"],
        "Entrypoint": ["/bin/echo", "from the image"],
        "Cmd": ["by itself"],
        "WorkingDir": "/srv/here",
        "User": "ann",
    })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn what_the_image_says_counts_unless_the_manifest_says_otherwise() {
    let Some(lab) = Lab::with_images(image()) else { return };
    let mut node = lab.open().await;
    let bare = || ContainerSpec { command: Vec::new(), args: Vec::new(), ..script("main", "") };
    let inspect = "id -un; id -gn; pwd; echo $COLOUR $HOME; ls /; echo 1 > /dev/stdout; test -w \
        /srv || echo read-only";
    for (rank, container, expected) in [
        (1, bare(), "from the image by itself\n"),
        (
            2,
            ContainerSpec { args: vec!["with words".into()], ..bare() },
            "from the image with words\n",
        ),
        (
            3,
            ContainerSpec {
                command: vec!["/bin/sh".into(), "-c".into(), inspect.into()],
                ..bare()
            },
            "ann\nusers\n/srv/here\nblue /home/ann\n",
        ),
    ] {
        let spec = at_rank(replica(&lab.job, container), rank);
        assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
        let output = node.output(&spec).await;
        assert!(output.starts_with(expected), "{output}");
        if rank == 3 {
            assert!(output.contains("\nbin\n") && !output.contains("\nusr\n"), "{output}");
            assert!(output.ends_with("1\nread-only\n"), "{output}");
        }
    }

    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn containers_write_for_themselves_and_share_volumes() {
    let Some(lab) = Lab::with_images(json!({"Env": ["PATH=/bin"]})) else { return };
    let mut node = lab.open().await;
    let text = "echo mine > /own; echo ours > /deep/in/it/shared; cat /etc/hosts > /dev/null; cat \
        /own /deep/in/it/shared";
    let mut spec = replica(&lab.job, script("main", text));
    spec.role
        .pod
        .init_containers
        .push(script("first", "echo first > /own; echo first > /deep/in/it/first"));
    spec.role.pod.volumes.push(Volume {
        name: "v".into(),
        source: VolumeSource::EmptyDir { memory: false, size_limit: None },
    });

    let pod = &mut spec.role.pod;
    for container in pod.init_containers.iter_mut().chain(&mut pod.containers) {
        container.mounts.push(VolumeMount {
            volume: "v".into(),
            path: "/deep/in/it".into(),
            sub_path: String::new(),
            read_only: false,
            expands: false,
        });
    }

    assert!(node.run(&spec).await.is_success(), "{}", node.output(&spec).await);
    assert!(node.output(&spec).await.ends_with("mine\nours\n"));
    let unknown = at_rank(replica(&lab.job, script("main", "")), 2);
    let mut unknown = unknown;
    unknown.role.pod.containers[0].command = vec!["/bin/nothing".into()];

    let (why, permanent) = node.fail(&unknown).await;
    assert!(permanent && why.contains("is not in image"), "{why}");
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_manifest_says_who_runs_a_container_and_whether_it_writes() {
    let without_engine = Lab::with_images(json!({"Env": ["PATH=/bin"]}));
    for lab in [without_engine, Lab::with_containers()].into_iter().flatten() {
        let mut node = lab.open().await;
        let text = "id -u; id -g; id -G; (echo > /here) 2> /dev/null || echo read-only";
        let mut spec = replica(&lab.job, script("main", text));
        let security = SecurityContext { non_root: true, ..SecurityContext::default() };
        spec.role.pod.containers[0].security = security.clone();
        let (why, permanent) = node.fail(&spec).await;
        assert!(permanent && why.contains("runAsNonRoot"), "{why}");
        let mut spec = at_rank(spec, 2);
        spec.role.pod.containers[0].security = SecurityContext {
            user: Some(7001),
            group: Some(7002),
            groups: vec![7003],
            read_only_root: true,
            ..security
        };
        assert_eq!(node.run(&spec).await, ExitStatus::Code(0), "{}", node.output(&spec).await);
        assert_eq!(node.output(&spec).await, "7001\n7002\n7002 7003\nread-only\n");
        node.finish(&lab).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_program_is_stopped_as_its_image_wants() {
    let config = json!({"Env": ["PATH=/bin"], "StopSignal": "SIGUSR1"});
    let Some(lab) = Lab::with_images(config) else { return };
    let mut node = lab.open().await;
    let mark = lab.path("mark");
    let text = "trap 'echo saved; exit 4' USR1; echo > $0; while :; do sleep 0.02; done";
    let text = text.replace("$0", &mark.to_string_lossy());
    let spec = replica(&lab.job, script("main", &text));
    node.start(&spec).await;
    until("the trap", || mark.exists()).await;
    node.stop(&spec, 600_000);
    assert_eq!(node.exit(&spec).await.status, ExitStatus::Code(4));
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "verify: needs root"]
async fn a_replica_alone_reaches_no_other_process() {
    let Some(lab) = Lab::with_images(json!({"Env": ["PATH=/bin"]})) else { return };
    let mut node = lab.open().await;
    let mut other = std::process::Command::new("sleep").arg("1000").spawn().expect("sleep exists");
    let text = format!(
        "kill {} 2> /dev/null || echo alone; (sleep 1000 &); \
         set -- /proc/[0-9]*; [ $# -lt 10 ] && exit 3",
        other.id()
    );
    let spec = replica(&lab.job, script("main", &text));
    let status = node.run(&spec).await;
    assert!(other.try_wait().expect("it is ours").is_none(), "it was killed");
    other.kill().expect("it runs");
    other.wait().expect("it is ours");
    assert_eq!((status, node.output(&spec).await), (ExitStatus::Code(3), "alone\n".into()));
    node.finish(&lab).await;
}
