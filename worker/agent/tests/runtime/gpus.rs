//! Each GPU is allocated to one replica at a time, even across agent restarts.

use std::collections::BTreeSet;

use muster_model::{ContainerSpec, ExitStatus, LaunchSpec, Resources};

use crate::lab::{Lab, Node};
use crate::replica::{at_rank, replica, script};

fn with_gpus(mut container: ContainerSpec, count: u64) -> ContainerSpec {
    container.limits = Resources::new().with("nvidia.com/gpu", count);
    container.requests = container.limits.clone();
    container
}

/// Returns a replica that prints its GPUs and keeps running.
fn holder(lab: &Lab, rank: u32, count: u64) -> LaunchSpec {
    let main = script("main", "echo \"<$CUDA_VISIBLE_DEVICES>\"; exec sleep 1000");
    at_rank(replica(&lab.job, with_gpus(main, count)), rank)
}

async fn devices(node: &Node, spec: &LaunchSpec) -> String {
    let deadline = tokio::time::Instant::now() + crate::traces::TEST_TIMEOUT;
    loop {
        let output = node.output(spec).await;
        if output.ends_with('\n') {
            return output.trim().to_owned();
        }
        assert!(tokio::time::Instant::now() < deadline, "it does not tell its GPUs");
        tokio::task::yield_now().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_gpu_is_given_twice_not_even_after_a_restart() {
    let mut lab = Lab::new();
    lab.options.gpus = vec![0, 1, 2, 3];
    let mut node = lab.open().await;
    let double = holder(&lab, 1, 2);
    let single = holder(&lab, 2, 1);
    let none = holder(&lab, 3, 0);
    for spec in [&double, &single, &none] {
        node.start(spec).await;
    }
    let mut held = BTreeSet::new();
    for (spec, count) in [(&double, 2), (&single, 1)] {
        let visible = devices(&node, spec).await;
        let indices: Vec<String> =
            visible.trim_matches(['<', '>']).split(',').map(str::to_owned).collect();
        assert_eq!(indices.len(), count, "{visible}");
        for index in indices {
            assert!(held.insert(index.clone()), "GPU {index} was given twice");
        }
    }
    assert_eq!(devices(&node, &none).await, "<>", "no GPU was asked for");

    node.close().await;
    let mut node = lab.open().await;
    let more = holder(&lab, 4, 2);
    let (why, permanent) = node.fail(&more).await;
    assert!(why.contains("needs 2 GPUs, and 1 of the node's 4 are free"), "{why}");
    assert!(!permanent);
    let last = holder(&lab, 5, 1);
    node.start(&last).await;
    let visible = devices(&node, &last).await;
    assert!(held.insert(visible.trim_matches(['<', '>']).to_owned()), "{visible} was given twice");

    // The GPUs of an exited replica are free before it is removed.
    node.stop(&double, 0);
    assert!(matches!(node.exit(&double).await.status, ExitStatus::Signal(_)));
    let next = holder(&lab, 6, 2);
    node.start(&next).await;
    for spec in [&single, &none, &last, &next] {
        node.stop(spec, 0);
        node.exit(spec).await;
    }
    // They are also free for a runtime that adopts the replica after its exit.
    node.close().await;
    let mut node = lab.open().await;
    let whole_node = holder(&lab, 7, 4);
    node.start(&whole_node).await;
    assert_eq!(devices(&node, &whole_node).await, "<0,1,2,3>");
    node.stop(&whole_node, 0);
    node.exit(&whole_node).await;
    for spec in [&double, &single, &none, &more, &last, &next] {
        node.remove(spec);
    }
    node.finish(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_container_of_a_replica_has_its_own() {
    let mut lab = Lab::new();
    lab.options.gpus = vec![0, 1, 2, 3];
    let mut node = lab.open().await;

    // The others are stopped when the main container ends.
    let marker = |name: &str| lab.path(name).display().to_string();
    let print_gpus = |name: &str| {
        script(name, &format!("echo \"<$CUDA_VISIBLE_DEVICES>\"; : > {}", marker(name)))
    };
    let wait = format!(
        "while ! [ -e {} -a -e {} ]; do sleep 0.01; done; echo $CUDA_VISIBLE_DEVICES",
        marker("side"),
        marker("bare")
    );

    let mut spec = replica(&lab.job, with_gpus(script("main", &wait), 2));
    spec.role.pod.containers.push(with_gpus(print_gpus("side"), 1));
    spec.role.pod.containers.push(print_gpus("bare"));
    spec.role.pod.init_containers.push(with_gpus(print_gpus("init"), 3));
    assert!(node.run(&spec).await.is_success());

    let entries = node.entries(&spec).await;
    let output_of = |name: Option<&str>| {
        let entry = entries.iter().find(|entry| entry.container.as_deref() == name);
        String::from_utf8(entry.expect("it has said something").text.clone()).unwrap()
    };
    assert_eq!(output_of(Some("init")), "<0,1,2>");
    assert_eq!(output_of(None), "0,1");
    assert_eq!(output_of(Some("side")), "<2>");
    assert_eq!(output_of(Some("bare")), "<>");
    node.finish(&lab).await;
}
