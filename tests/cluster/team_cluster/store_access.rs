//! Who may use the rendezvous store of a job.

use muster_tests::{TeamCluster, until};

use super::run;

/// Starts a job whose two ranks use its store, and returns the store's `HOST PORT`.
fn start_job(cluster: &TeamCluster, name: &str, options: &str) -> String {
    cluster.write("client.py", include_str!("store_client.py"));
    run(cluster, &format!("run -d --name {name} {options} --image python -- python client.py"));
    let logs = cluster.wait_for_logs(name, "store at ", 2);
    logs.lines().find_map(|line| line.split_once("store at ")).unwrap().1.to_owned()
}

fn ping_from_workstation(cluster: &TeamCluster, store: &str) -> String {
    cluster.shell(&format!("python3 client.py {store}")).ok().stdout
}

#[test]
#[ignore = "verify: needs root"]
fn a_store_refuses_other_machines_and_other_teams_on_its_own_nodes() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.admin(&["team", "create", "speech", "--owner", TeamCluster::MEMBER]).ok();
    let store = start_job(&cluster, "train", "--nodes 2");

    assert_eq!(ping_from_workstation(&cluster, &store), "refused\n");
    let neighbour = format!("run -n speech --nodes 2 --image python -- python client.py {store}");
    let output = run(&cluster, &neighbour).stdout;
    assert_eq!(output.matches("refused").count(), 2, "{output}");

    until("the job's events name each refusal", || {
        let events = run(&cluster, "describe train").stdout;
        let accounts = events.matches("the job's account on that node").count();
        (accounts == 2 && events.contains("does not come from a node of the job")).then_some(())
    });
}

#[test]
#[ignore = "long: needs root"]
fn a_job_can_open_its_store() {
    let Some(cluster) = TeamCluster::up() else { return };
    let store = start_job(&cluster, "open", "--nodes 2 --env MUSTER_OPEN_STORE=1");
    assert_eq!(ping_from_workstation(&cluster, &store), "served\n");
}
