//! The time from a rank's exit with a fatal XID until all ranks of its gang have started on healthy
//! cards. The GPUs are stand-ins, and the ranks are shell scripts.

use std::fs;
use std::time::Duration;

use muster_benches::{Samples, describe_machine, rounds};
use muster_tests::{Gpus, Instance, Job, Role, until};
use serde_json::json;

const RANKS: u32 = 4;

/// Starts a node of a cluster, or a coordinator with its first node.
fn start_node(name: &str, gpus: &Gpus, cluster: Option<&Instance>) -> Instance {
    let mut instance = gpus.instance();
    instance.flags = vec!["--node-name".into(), name.into()];
    let Some(cluster) = cluster else {
        instance.start(Role::Up);
        instance.wait_until_ready();
        instance.wait_for_node();
        return instance;
    };
    instance.servers = Some(cluster.server());
    instance.token = Some(cluster.data().join("token"));
    instance.start(Role::Agent);
    until("both nodes are connected", || (cluster.sessions()? == 2).then_some(()));
    instance
}

/// Runs a gang on a node with these `cards`. If none is to spare, a second node joins.
fn measure(cards: u32) -> Duration {
    let gpus = Gpus::new(cards);
    let cluster = start_node("a", &gpus, None);
    let folder = gpus.path();
    let script = format!(
        "cd {}; date +%s.%N >started.$MUSTER_GENERATION.$RANK
         [ $MUSTER_GENERATION = 1 ] || exit 0
         [ $RANK = 0 ] || exec sleep 1000
         until [ -e go ]; do sleep 0.05; done
         echo 48 >new; mv new xid.0; date +%s.%N >exited; exit 1",
        folder.display()
    );
    // Rank 0 may hold any of the gang's cards, but card 0 is always one of them.
    let job = Job::shell("gang", RANKS - 1, &script).restart_policy("ExitCode");
    let job = job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
    });
    cluster.muster(&["apply", "-f", &job.write(cluster.data()).to_string_lossy()]).ok();
    cluster.wait_for_ranks("gang");

    let spare_gpus = Gpus::new(RANKS);
    let _spare = (cards == RANKS).then(|| start_node("b", &spare_gpus, Some(&cluster)));
    gpus.set("go", 1);

    let time = |name: &str| -> f64 {
        until(name, || fs::read_to_string(folder.join(name)).ok()?.trim().parse().ok())
    };
    let starts = (0..RANKS).map(|rank| time(&format!("started.2.{rank}")));
    Duration::from_secs_f64(starts.fold(0.0, f64::max) - time("exited"))
}

fn main() {
    println!("{}", describe_machine());
    for (destination, cards) in [("a spare card", RANKS + 1), ("another node", RANKS)] {
        let mut samples = Samples::default();
        for _ in 0..rounds(10) {
            samples.add(measure(cards));
        }
        println!("| from XID 48 until {RANKS} ranks run again, with {destination} | {samples} |");
    }
}
