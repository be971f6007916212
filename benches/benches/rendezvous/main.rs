//! Compares the rendezvous store with torch's own server (libuv), using the same client: counters
//! on many connections, batched reads, and connection bursts, also with slow name resolution. For
//! each load it reports the throughput and the server's CPU time per reply.

use std::process::Command;
use std::time::Duration;

mod load;
mod names;
mod servers;

use load::{Load, add, multi_get, prepare, set, storm};
use muster_benches::{Samples, compare, describe_machine, is_measurement, rounds};
use names::Names;
use servers::{Server, ours, torch};

/// The wall time and the server's CPU time per reply, over several runs.
#[derive(Default)]
struct Rates {
    /// Seconds for one answer, as a client sees it.
    wall: Samples,
    cpu_time: Samples,
}

/// A workload: its name, one request per connection, the length of a reply, and the setup requests.
struct Workload {
    name: &'static str,
    requests: Vec<Vec<u8>>,
    answer: usize,
    before: Vec<u8>,
}

fn counters(name: &'static str, connections: usize) -> Workload {
    let requests = (0..connections).map(|n| add(&format!("counter/{n}"))).collect();
    Workload { name, requests, answer: 8, before: Vec::new() }
}

fn batches(name: &'static str, connections: usize) -> Workload {
    let keys: Vec<String> = (0..100).map(|n| format!("store_based_barrier/rank/{n}")).collect();
    let value = [7; 64];
    let before = keys.iter().flat_map(|key| set(key, &value)).collect();
    let requests = vec![multi_get(&keys); connections];
    Workload { name, requests, answer: keys.len() * (8 + value.len()), before }
}

fn measure(workload: &Workload, server: &Server, rates: &mut Rates) {
    let length = Duration::from_millis(if is_measurement() { 1500 } else { 50 });
    prepare(server.port, &workload.before);
    let mut load = Load::connect(server.port, workload.requests.clone(), workload.answer);
    // Warm up.
    load.run(workload.answer, length / 10);
    let before = server.cpu_time();
    let (answers, took) = load.run(workload.answer, length);
    let count = u32::try_from(answers.max(1)).expect("a run is short");
    rates.wall.add_scaled(took / count, 1_000_000);
    rates.cpu_time.add_scaled((server.cpu_time() - before) / count, 1_000_000);
}

/// Returns whether the command line selects a load: `cargo bench --bench rendezvous -- MULTI_GET`.
fn is_wanted(name: &str) -> bool {
    let mut wanted =
        std::env::args().skip(1).filter(|argument| !argument.starts_with("--")).peekable();
    wanted.peek().is_none() || wanted.any(|part| name.contains(&part))
}

/// Returns the time from creating a server until 64 simultaneous clients are served.
fn served(server: &Server) -> Duration {
    server.made_in + storm(server.port, 64)
}

fn storms(what: &str, start: impl Fn(Command) -> Server, peer: &Option<(Command, String)>) {
    if !is_wanted(what) {
        return;
    }
    let [mut our_storms, mut their_storms] = [(); 2].map(|()| Samples::default());
    for _ in 0..rounds(7) {
        our_storms.add(served(&start(ours())));
        if peer.is_some() {
            their_storms.add(served(&start(torch().expect("it was there").0)));
        }
    }
    compare(what, &our_storms, "libuv", &their_storms);
}

fn main() {
    println!("{}", describe_machine());
    raise_open_files();
    let peer = torch();
    if let Some((_, version)) = &peer {
        println!("beside: {version}");
    }

    println!("the times of loads are for a million answers");
    let files = Names::from_files();
    if let Err(reason) = &files {
        eprintln!("names resolve as on this machine, which slows torch's server down: {reason}");
    }

    let start = |command| {
        Server::start(match &files {
            Ok(files) => files.seen_by(&command),
            Err(_) => command,
        })
    };

    let workloads = [
        counters("ADD, 64 connections", 64),
        counters("ADD, 500 connections", 500),
        counters("ADD, 4000 connections", if is_measurement() { 4000 } else { 40 }),
        batches("MULTI_GET of 100 keys, 8 connections", 8),
    ];

    for workload in workloads.iter().filter(|workload| is_wanted(workload.name)) {
        let [mut our_rates, mut their_rates] = [(); 2].map(|()| Rates::default());
        for _ in 0..rounds(5) {
            measure(workload, &start(ours()), &mut our_rates);
            if let Some((command, _)) = torch()
                && peer.is_some()
            {
                measure(workload, &start(command), &mut their_rates);
            }
        }
        compare(workload.name, &our_rates.wall, "libuv", &their_rates.wall);
        let what = format!("{}: server's processor time", workload.name);
        compare(&what, &our_rates.cpu_time, "libuv", &their_rates.cpu_time);
    }

    storms("a new server and 64 clients at once", start, &peer);
    match Names::slow() {
        Ok(slow) => {
            let start = |command| Server::start(slow.seen_by(&command));
            storms("a new server and 64 clients at once, slow resolver", start, &peer);
        }
        Err(reason) => eprintln!("skipped: slow resolver: {reason}"),
    }
}

/// 4,000 connections are 4,000 descriptors, here and in the server, which inherits the limit.
fn raise_open_files() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(1 << 16).min(1 << 16);
    // If this fails, the excess connections fail with a clear error.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum });
}
