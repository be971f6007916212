//! Measures what a long history costs: the coordinator's memory after 10,000 trials, and its start,
//! its memory and `muster get` with 100,000 finished jobs. It also measures how long the web page
//! takes to sort 10,000 earlier runs, and `muster get runs` to list them. An argument of `trials`,
//! `jobs`, `sorting` or `runs` runs only that part.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use muster_benches::{
    Cluster, Experiment, Samples, describe_machine, is_measurement, is_selected, resident_bytes,
    rounds, timed,
};
use muster_client::{Client, Credentials, api};
use muster_tests::{Browser, until, until_within};
use serde_json::{Value, json};

use agent::{COMMAND_PREFIX, JobRecord, Record};

#[path = "queues/agent.rs"]
mod agent;

const PARALLEL_TRIALS: usize = 32;
const JOBS_PER_REQUEST: usize = 500;
const BATCH_TIMEOUT: Duration = Duration::from_secs(600);

fn job_spec(command: Value) -> Value {
    json!({"template": {"spec": {"restartPolicy": "Never", "containers": [{
        "name": "main",
        "image": "busybox",
        "command": command,
        "env": [{"name": "LEARNING_RATE", "value": "0.001"}, {"name": "DATA", "value": "/data/imagenet"}],
    }]}}})
}

fn coordinator_megabytes(cluster: &Cluster) -> u64 {
    resident_bytes(cluster.pids()[0]) / 1_000_000
}

/// Runs experiments one after the other, each followed by a client.
fn trials(experiments: usize, trials: usize) {
    let mut cluster = Cluster::start(1, "cpu=64");
    let file = cluster.path().join("experiment.json");
    let job_spec = &job_spec(json!(["sh", "-c", "echo loss=${trialParameters.rate}"]));
    for number in 0..experiments {
        let name = &format!("search-{number}");
        let experiment = Experiment { name, trials, parallel: PARALLEL_TRIALS, job_spec };
        fs::write(&file, experiment.manifest().to_string()).expect("room for a file");
        timed(&mut cluster.muster(&["run", "--quiet", &file.to_string_lossy()]));
    }
    let before = coordinator_megabytes(&cluster);
    cluster.recover();
    timed(&mut cluster.muster(&["get", "experiments"]));
    let after = coordinator_megabytes(&cluster);
    println!(
        "{} trials: the coordinator has {before} MB, and {after} MB after a restart",
        experiments * trials
    );
}

/// Runs jobs on a simulated agent until all have finished. `keep_run` makes them earlier runs.
fn run_jobs(cluster: &Cluster, jobs: usize, keep_run: bool) {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.expect("a runtime");

    // Clients need a runtime context to connect.
    let _within = runtime.enter();
    let job = |_| JobRecord { run_time: Duration::ZERO, admitted: None, has_finished: false };
    let record =
        Arc::new(Mutex::new(Record { jobs: (0..jobs).map(job).collect(), ..Record::default() }));
    let server = cluster.server();
    let token = cluster.secret();
    let client =
        Client::new(server, Credentials::plain(&token).expect("a token")).expect("an address");
    runtime.spawn(agent::run(server.to_owned(), token, 0, 1_000, Arc::clone(&record)));

    let manifest = |number: usize| {
        let spec = job_spec(json!([
            format!("{COMMAND_PREFIX}{number}"),
            "train.py",
            "--seed",
            number.to_string()
        ]));
        let metadata = json!({"name": format!("job-{number}"), "labels": {"team": "vision"}});
        format!(
            "{}\n",
            json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec})
        )
    };

    for first in (0..jobs).step_by(JOBS_PER_REQUEST) {
        let end = jobs.min(first + JOBS_PER_REQUEST);
        let manifest = (first..end).map(manifest).collect::<String>().into_bytes();
        let request = api::ApplyRequest { manifest, ..api::ApplyRequest::default() };
        let reply = runtime.block_on(client.apply(request)).expect("the coordinator answers");
        assert!(reply.refused.is_empty(), "{:?}", reply.refused);
        until_within(BATCH_TIMEOUT, "the jobs have finished", || {
            (record.lock().expect("no thread panics").finished == end).then_some(())
        });
        if keep_run {
            for name in (first..end).map(|number| format!("job-{number}")) {
                let request = api::DeleteRequest { name, keep_run, ..Default::default() };
                until("the job has stopped", || {
                    runtime.block_on(client.delete(request.clone())).ok()
                });
            }
        }
    }

    // The coordinator archives jobs every 5 s.
    let mut applied = 0;
    until_within(BATCH_TIMEOUT, "the coordinator is idle", || {
        std::thread::park_timeout(Duration::from_secs(if is_measurement() { 6 } else { 0 }));
        let now = runtime.block_on(client.status()).ok()?.applied;
        (std::mem::replace(&mut applied, now) == now).then_some(())
    });
}

fn finished_jobs(jobs: usize) {
    let mut cluster = Cluster::start(0, "");
    run_jobs(&cluster, jobs, false);
    let before = coordinator_megabytes(&cluster);
    let mut starts = Samples::default();
    let mut lists = Samples::default();
    for _ in 0..rounds(3) {
        starts.add(cluster.recover());
        until("it serves", || {
            cluster.muster(&["get"]).output().ok().filter(|output| output.status.success())
        });
        for _ in 0..rounds(5) {
            lists.add(timed(&mut cluster.muster(&["get"])).0);
        }
    }
    let after = coordinator_megabytes(&cluster);
    println!(
        "{jobs} finished jobs: the coordinator has {before} MB, and {after} MB after a restart"
    );
    println!("  start after kill -9: {starts}");
    println!("  muster get: {lists}");
    let took = timed(&mut cluster.muster(&["delete", "--older-than", "0s"])).0;
    println!("  deleting all: {:.1} s", took.as_secs_f64());
}

/// Clicks the heading of a column, and yields the milliseconds until the sorted rows are painted.
const SORT_BY_CLICK: &str = "title => new Promise(done => {
    const head = () =>
        [...document.querySelectorAll('th')].find(one => one.innerText.trim() == title);
    const before = head().ariaSort;
    const start = performance.now();
    const check = () => head().ariaSort == before
        ? requestAnimationFrame(check)
        : setTimeout(() => done(performance.now() - start));
    head().querySelector('a').click();
    check();
})";

/// Sorts finished jobs in Chromium. All but the newest 1,000 are archived.
fn sorting(jobs: usize) {
    let Some(browser) = Browser::start() else {
        println!("sorting is not measured, because chromium is not on PATH");
        return;
    };
    let cluster = Cluster::start(0, "");
    run_jobs(&cluster, jobs, true);
    let mut web = cluster.muster(&["web", "--no-open", "-o", "json"]);
    web.env("MUSTER_DATA_DIR", cluster.path().join("coordinator"));
    web.env_remove("MUSTER_SERVER").env_remove("MUSTER_TOKEN_FILE");
    let link: Value = serde_json::from_slice(&timed(&mut web).1.stdout).expect("JSON");
    let tab = browser.open(link["url"].as_str().expect("a link"));
    tab.resize(1440);
    tab.wait_for_text(".status", "live");

    let start = Instant::now();
    tab.go("/jobs");
    tab.wait_for_text("th", "seed");
    let first_rows = start.elapsed().as_secs_f64();
    tab.wait_for_text("h1", &format!("Jobs {jobs} total"));
    let all_rows = start.elapsed().as_secs_f64();
    println!("{jobs} earlier runs in the web page");
    println!("  the first visit has rows after {first_rows:.1} s, and all after {all_rows:.1} s");

    for title in ["Name", "Duration", "seed"] {
        let mut samples = Samples::default();
        for _ in 0..rounds(9) {
            let took = tab.run(&format!("({SORT_BY_CLICK})('{title}')")).as_f64().expect("a time");
            samples.add(Duration::from_secs_f64(took / 1000.0));
        }
        println!("  from a click on {title} to the sorted rows: {samples}");
    }
    // An odd number of clicks sorts in ascending order, and the oldest job has the lowest seed.
    assert_eq!(tab.run("document.querySelector('td.name a').innerText"), "job-0@1");

    for command in [&["get"][..], &["disk", "prune", "--outputs"]] {
        let took = timed(&mut cluster.muster(command)).0;
        println!("  muster {}: {:.2} s", command.join(" "), took.as_secs_f64());
    }
}

/// Lists earlier runs. All but the newest 1,000 are archived.
fn listed_runs(runs: usize) {
    let cluster = Cluster::start(0, "");
    run_jobs(&cluster, runs, true);
    let mut first_rows = Samples::default();
    let mut all_rows = Samples::default();
    for _ in 0..rounds(5) {
        let start = Instant::now();
        let mut command = cluster.muster(&["get", "runs"]);
        let mut child = command.stdout(Stdio::piped()).spawn().expect("muster starts");
        let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines();
        lines.nth(1).expect("a row follows the header").expect("text");
        first_rows.add(start.elapsed());
        assert_eq!(lines.count(), runs - 1);
        all_rows.add(start.elapsed());
        assert!(child.wait().expect("muster ends").success());
    }
    println!("muster get runs with {runs} runs");
    println!("  the first rows: {first_rows}");
    println!("  all rows: {all_rows}");
}

fn main() {
    println!("{}", describe_machine());
    if is_selected("trials") {
        let (experiments, each) = if is_measurement() { (20, 500) } else { (2, 5) };
        trials(experiments, each);
    }
    if is_selected("jobs") {
        finished_jobs(if is_measurement() { 100_000 } else { 50 });
    }
    if is_selected("runs") {
        listed_runs(if is_measurement() { 10_000 } else { 120 });
    }
    if is_selected("sorting") {
        sorting(if is_measurement() { 10_000 } else { 60 });
    }
}
