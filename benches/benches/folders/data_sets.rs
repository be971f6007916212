//! A data set's way to a node beside rsync, jobs that find it there, and a version with one change.

use std::path::Path;
use std::time::Instant;

use muster_benches::{Cluster, Samples, compare, rounds, timed};
use serde_json::Value;

use crate::rsync::Rsync;
use crate::transfers::{Client, flush_disks, peak_megabytes, scaled, write_random};

#[derive(Default)]
struct Measurements {
    add: Samples,
    rsync: Samples,
    plain_job: Samples,
    job_with_data: Samples,
    client_megabytes: Option<u64>,
    daemon_megabytes: Option<u64>,
}

impl Measurements {
    fn measure_muster(&mut self, source: &Path) {
        let cluster = Cluster::start(1, "");
        let (_, port) = cluster.server().rsplit_once(':').expect("a URL with a port");
        let port = port.parse().expect("a port");
        let mut client = Client { port, peak_megabytes: self.client_megabytes };
        let add =
            || cluster.muster(&["data", "add", "-o", "json", "set", &source.to_string_lossy()]);
        self.add.add(client.time(&mut add()));

        let project = cluster.path().join("project");
        write_random(&project.join("file"), 1);
        let job = |volume: &[&str]| {
            let mut command = cluster.muster(&["run", "--rm", "--quiet", "--image", "ubuntu"]);
            timed(command.args(volume).args(["--", "true", "/set"]).current_dir(&project)).0
        };
        job(&[]);
        for _ in 0..rounds(5) {
            self.plain_job.add(job(&[]));
            self.job_with_data.add(job(&["--volume", "set@1:/set"]));
        }

        write_random(&source.join("labels"), 1000);
        let (time, output) = timed(&mut add());
        let version: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        println!(
            "one file of 1000 bytes changed: {} bytes sent in {time:.2?}",
            version["sentBytes"]
        );

        self.client_megabytes = client.peak_megabytes;
        for pid in cluster.pids() {
            self.daemon_megabytes = self.daemon_megabytes.max(peak_megabytes(pid));
        }
    }

    /// A node flushes its copy before it confirms it, so the time of rsync includes that too.
    fn measure_rsync(&mut self, source: &Path, rsync: &Rsync) {
        let directory = tempfile::tempdir().expect("a temporary directory");
        flush_disks();
        let start = Instant::now();
        rsync.send(rsync.port(), source, &directory.path().join("sent"));
        flush_disks();
        self.rsync.add(start.elapsed());
    }
}

fn measure(what: &str, files: u64, bytes_each: u64) {
    let source = tempfile::tempdir().expect("a temporary directory");
    write_random(&source.path().join("labels"), 1000);
    for file in 0..files {
        write_random(&source.path().join(format!("{}/{file}", file / 1000)), bytes_each);
    }

    let rsync = Rsync::start();
    let mut all = Measurements::default();
    for _ in 0..rounds(3) {
        all.measure_muster(source.path());
        if let Some(rsync) = &rsync {
            all.measure_rsync(source.path(), rsync);
        }
    }

    compare(&format!("{what}: muster data add"), &all.add, "rsync and sync", &all.rsync);
    compare("a job without it", &all.plain_job, "with it", &all.job_with_data);
    let [client, daemon] =
        [all.client_megabytes, all.daemon_megabytes].map(|it| it.expect("the memory was read"));
    println!("{what}: at most {client} MB in the client, and {daemon} MB in a daemon");
}

fn size(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or_else(|_| scaled(default), |it| it.parse().expect("a number"))
}

pub(crate) fn measure_bytes() {
    let megabytes = size("MUSTER_BENCH_DATA_MB", 10_000);
    measure(&format!("{megabytes} MB in 100 files"), 100, megabytes * 10_000);
}

pub(crate) fn measure_files() {
    let files = size("MUSTER_BENCH_DATA_FILES", 500_000);
    measure(&format!("{files} files of 1 kB"), files, 1000);
}
