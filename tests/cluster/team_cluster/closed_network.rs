//! Nodes that reach no package index, or only through a mirror and a proxy.

use muster_tests::TeamCluster;

#[test]
#[ignore = "verify: needs root"]
fn an_interpreter_on_the_nodes_is_used_as_named_and_nothing_is_installed() {
    let Some(cluster) = TeamCluster::up() else { return };
    let install = "mkdir -p /etc/lab/bin; cd /etc/lab; \
                   printf '#!/bin/sh\\necho python of the lab' >bin/python; chmod -R a+rx .";
    for node in TeamCluster::NODES {
        cluster.shell_on(node, install).ok();
    }
    cluster.write("train.py", "");
    let run = |options: &[&str]| {
        let words = [&["run"], options, &["--", "/etc/lab/bin/python", "train.py"]].concat();
        let outcome = cluster.muster(&words).ok();
        assert!(outcome.stdout.contains("python of the lab"), "{outcome:?}");
    };
    run(&[]);

    // The workstation now has the same environment, which the nodes would otherwise rebuild.
    cluster.shell_on(TeamCluster::WORKSTATION, install).ok();
    run(&["--image", "python"]);
    run(&["--no-install"]);

    // Only the workstation has the home directory, so the Python of the image is used.
    let own = cluster.shell("cp -r /etc/lab ~/lab; echo ~/lab/bin/python").ok().stdout;
    let replaced = cluster.muster(&["run", "--image", "python", "--", own.trim(), "train.py"]).ok();
    assert!(replaced.stderr.contains("instead of"), "{replaced:?}");

    // No node has this path, so the Python of the image is used there.
    let missing = ["run", "--image", "python", "--", "/opt/gone/bin/python", "-c", "print(6 * 7)"];
    let outcome = cluster.muster(&missing).ok();
    assert!(outcome.stdout.contains("42"), "{outcome:?}");
    assert!(outcome.stderr.contains("/opt/gone/bin/python does not exist"), "{outcome:?}");

    let shell = cluster.muster(&["run", "--no-install", "--", "sh", "-c", "hostname"]).ok();
    assert!(shell.stdout.contains("node-"), "{shell:?}");
}

#[test]
#[ignore = "verify: needs root"]
fn jobs_get_the_agents_index_without_its_password_and_bypass_the_proxy_for_their_node() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let variables = [
        ("PIP_INDEX_URL", "http://lab:hunter2@127.0.0.1:9/simple"),
        ("UV_INDEX", "http://127.0.0.1:9/Xk3fPq9LmT2aB7/simple"),
        ("http_proxy", "http://127.0.0.1:9"),
        ("NO_PROXY", "storage.example"),
    ];
    for node in TeamCluster::NODES {
        cluster.machines.kill(node);
        cluster.machines.launch_with(node, &variables);
    }

    let output = cluster.muster(&["run", "--no-install", "--", "printenv"]).ok().stdout;
    assert!(output.contains("PIP_INDEX_URL=http://127.0.0.1:9/simple\n"), "{output}");
    assert!(!output.contains("hunter2") && !output.contains("UV_INDEX"), "{output}");
    for name in ["no_proxy", "NO_PROXY"] {
        let expected = format!("{name}=storage.example,localhost,127.0.0.1,");
        assert!(output.contains(&expected), "{output}");
    }

    let install = ["python", "-m", "pip", "install", "--retries", "0", "private-package"];
    let failed = cluster.muster(&[&["run", "--image", "python", "--"][..], &install].concat());
    assert!(failed.stderr.contains("PIP_INDEX_URL without its credentials"), "{failed:?}");
}
