//! What teams and their files go through when the coordinator is restored.

use muster_tests::{TeamCluster, until};

use super::run;

/// Creates a team, and returns the uid of a job in it, which also writes a file into its folder.
fn uid_of_new_team(cluster: &TeamCluster, team: &str) -> String {
    cluster.admin(&["team", "create", team, "--owner", TeamCluster::MEMBER]).ok();
    until("the team's roles exist", || {
        (cluster.muster(&["get", "-n", team]).code == 0).then_some(())
    });
    let output = run(cluster, &format!("run -n {team} --image busybox -- sh job.sh")).stdout;
    let uid = output.lines().find_map(|line| line.split_once("uid="));
    uid.expect("the job prints its uid").1.to_owned()
}

#[test]
#[ignore = "verify: needs root"]
fn a_restore_reuses_no_account_keeps_newer_outputs_and_lists_tokens() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    cluster.write("job.sh", "echo weights > model.txt; echo uid=$(id -u)");
    cluster.admin(&["token", "create", "--user", "leaver"]).ok();
    cluster.admin(&["backup", "/tmp/state.backup"]).ok();
    let lost_uid = uid_of_new_team(&cluster, "lost");

    cluster.machines.kill(TeamCluster::COORDINATOR);
    let data = cluster.machines.data(TeamCluster::COORDINATOR);
    std::fs::remove_dir_all(cluster.path(TeamCluster::COORDINATOR, data.join("coordinator")))
        .unwrap();
    let restored = cluster.admin(&["restore", "/tmp/state.backup"]).ok();
    let tokens = restored.stderr.lines().find(|line| line.contains("tokens that are valid"));
    assert!(tokens.is_some_and(|line| line.contains("leaver")), "{restored:?}");
    cluster.machines.launch(TeamCluster::COORDINATOR);

    until("a node has set the output aside", || {
        let has_output = |node: &usize| {
            let data = cluster.machines.data(*node);
            let script = format!("cat {}/agent/orphaned/*/files/copy/*/model.txt", data.display());
            cluster.shell_on(*node, &script).stdout == "weights\n"
        };
        TeamCluster::NODES.iter().any(has_output).then_some(())
    });
    assert_ne!(uid_of_new_team(&cluster, "next"), lost_uid);
}
