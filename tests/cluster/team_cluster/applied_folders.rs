//! `muster apply` sends the folder of a manifest to nodes that do not share it.

use muster_tests::{Job, TeamCluster};

#[test]
#[ignore = "verify: needs root"]
fn apply_sends_the_folder_without_secrets_when_it_creates_a_job() {
    let Some(cluster) = TeamCluster::up() else { return };
    let job = |name: &str| Job::new(name, 0, &["sh", "work.sh"]).image("busybox").manifest();
    cluster.write("jobs.yaml", &job("first").to_string());
    cluster.write("work.sh", "ls -A; echo version 1");
    cluster.write(".env", "TOKEN=1");
    cluster.write("config/token.yaml", "apiVersion: v1\nkind: Secret\n");

    let created = cluster.muster(&["apply", "-f", "jobs.yaml"]).ok();
    assert!(created.stderr.contains("without .env, config/token.yaml (may"), "{created:#?}");
    assert!(!cluster.wait_for_logs("first", "version 1", 1).contains(".env"));

    // Only a new job gets the edit.
    cluster.write("work.sh", "echo version 2");
    let again = cluster.muster(&["apply", "-f", "jobs.yaml"]).ok();
    assert_eq!(again.stdout, "pytorchjob/first unchanged\n");
    let both =
        cluster.apply("jobs.yaml", &format!("{}\n---\n{}", job("first"), job("second"))).ok();
    assert_eq!(both.stdout, "pytorchjob/first unchanged\npytorchjob/second created\n");
    cluster.wait_for_logs("second", "version 2", 1);

    cluster.write("jobs.yaml", &job("third").to_string());
    cluster.shell("truncate -s 5G large").ok();
    let unsent = cluster.muster(&["apply", "-f", "jobs.yaml"]);
    assert!(unsent.code != 0 && unsent.stderr.contains("large (5"), "{unsent:#?}");
}
