//! Measures how long an artifact of 1 GB takes to another node, compared with a plain TLS copy of
//! the same file between the same two machines: `curl` from `openssl s_server`.
//!
//! Four steps on the second node need the artifact at once. Muster's time is the one that the agent
//! logs, from its connection to the verified copy. `MUSTER_BENCH_MB` sets another size.

use std::fs;
use std::time::{Duration, Instant};

use muster_benches::{Peer, Samples, compare, describe_machine, is_measurement, rounds, version};
use muster_tests::{Net, ShellPipeline, TeamCluster, until};

const SOURCE: usize = TeamCluster::NODES[0];
const TARGET: usize = TeamCluster::NODES[1];
const READERS: usize = 4;

fn peak_megabytes(cluster: &TeamCluster, node: usize) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.machines.pid(node)));
    let status = status.expect("the agent runs");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it has memory");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number") / 1000
}

/// Returns the duration of each transfer that the target's agent has logged.
fn transfers(cluster: &TeamCluster) -> Vec<Duration> {
    let log = cluster.machines.log(TARGET);
    let duration = |line: &str| {
        let (_, rest) = line.split_once("milliseconds").expect("the line has a duration");
        let mut numbers = rest.split(|c: char| !c.is_ascii_digit());
        let number = numbers.find(|digits| !digits.is_empty()).expect("a number");
        Duration::from_millis(number.parse().expect("a number"))
    };
    log.lines().filter(|line| line.contains("copied artifacts")).map(duration).collect()
}

/// Runs `find` with an action on the artifact of a node, and returns its output.
fn find_artifact(cluster: &TeamCluster, node: usize, action: &str) -> String {
    let data = cluster.machines.data(node);
    let find = format!("find {} -name out -path '*/write/*' {action}", data.display());
    cluster.shell_on(node, &find).stdout.trim().to_owned()
}

fn copy_with_curl(cluster: &TeamCluster, bytes: u64) -> Duration {
    let artifact = find_artifact(cluster, SOURCE, "-print");
    let address = Net::address(SOURCE);
    let serve = format!(
        "cd $(dirname {artifact})
        openssl req -x509 -newkey ed25519 -nodes -subj /CN=peer -keyout /tmp/key -out /tmp/cert
        openssl s_server -WWW -quiet -naccept 2 -accept {address}:4433 -key /tmp/key \
            -cert /tmp/cert -ciphersuites TLS_AES_256_GCM_SHA384 > /dev/null 2>&1 &"
    );
    cluster.shell_on(SOURCE, &serve).ok();
    let curl = format!("curl -sSk --noproxy '*' https://{address}:4433");
    until("the server answers", || {
        (cluster.shell_on(TARGET, &format!("{curl}/missing")).code == 0).then_some(())
    });

    let copy = cluster.machines.data(TARGET).join("copy");
    cluster.shell_on(TARGET, "sync").ok();
    let started_at = Instant::now();
    cluster.shell_on(TARGET, &format!("{curl}/out -o {}", copy.display())).ok();
    let duration = started_at.elapsed();

    let copy = cluster.path(TARGET, copy);
    assert_eq!(fs::metadata(&copy).expect("it has arrived").len(), bytes);
    fs::remove_file(copy).expect("root may");
    duration
}

fn main() {
    println!("{}", describe_machine());
    let Some(cluster) = TeamCluster::up_with(&[], &["--log=info"]) else { return };
    let peer = Peer::find("openssl", || version("openssl", "version"));
    let megabytes: u64 = match std::env::var("MUSTER_BENCH_MB") {
        Ok(text) => text.parse().expect("MUSTER_BENCH_MB is a number"),
        Err(_) if is_measurement() => 1000,
        Err(_) => 10,
    };
    let bytes = megabytes * 1_000_000;

    let write = format!(r#"head -c {bytes} /dev/urandom > "$0"; sync"#);
    let read = format!(r#"test "$(stat -c %s "$1")" = {bytes}"#);
    let mut pipeline = ShellPipeline::new("copy").step("write", &[], &write).on("node-1");
    for reader in 0..READERS {
        pipeline = pipeline.step(&format!("read-{reader}"), &["write"], &read).on("node-2");
    }
    cluster.write("pipeline.yaml", &pipeline.to_yaml());

    let idle = TeamCluster::NODES.map(|node| peak_megabytes(&cluster, node));
    let mut theirs = Samples::default();
    let runs = rounds(5);
    for _ in 0..runs {
        cluster.muster(&["pipeline", "run", "pipeline.yaml", "--name=copy", "--no-cache"]).ok();
        if peer.is_present() {
            theirs.add(copy_with_curl(&cluster, bytes));
        }
        cluster.muster(&["delete", "pipelinerun", "copy"]).ok();
        // The cluster's own clean-up can take minutes.
        for node in TeamCluster::NODES {
            find_artifact(&cluster, node, "-delete");
        }
    }

    let mut ours = Samples::default();
    let transfers = transfers(&cluster);
    for duration in &transfers {
        ours.add(*duration);
    }
    compare(&format!("{megabytes} MB to another node"), &ours, "curl from openssl", &theirs);
    println!("transfers: {} in {runs} runs of {READERS} readers each", transfers.len());
    for (node, idle) in TeamCluster::NODES.into_iter().zip(idle) {
        let peak = peak_megabytes(&cluster, node);
        println!("peak memory of the agent of node-{node}: {peak} MB ({idle} MB before)");
    }
}
