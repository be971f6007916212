//! Measures the built-in model server on iris, beside MLServer and a server on the kserve SDK, and
//! the time from zero replicas to the first answer.

use std::process::Command;

use muster_benches::{Cluster, Peer, describe_machine};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/model_server.py");

fn main() {
    println!("{}", describe_machine());
    let peers = Peer::find("MLServer", || Some("MLServer 1.7.1 and kserve 0.21.0".to_owned()));
    if !peers.is_present() {
        return;
    }
    let cluster = Cluster::start(1, "cpu=64");
    let muster = cluster.muster(&[]);
    let mut script = Command::new("python3");
    script.arg(SCRIPT).arg(muster.get_program()).args(muster.get_args());
    script.envs(muster.get_envs().filter_map(|(name, value)| Some((name, value?))));
    assert!(script.current_dir(cluster.path()).status().expect("Python starts").success());
}
