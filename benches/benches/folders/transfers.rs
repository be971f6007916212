//! Sends and fetches of large folders beside rsync, and many jobs of one folder.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use muster_benches::{Cluster, Samples, compare, is_measurement, rounds, timed};
use muster_tests::{until, until_within};

use crate::long_link;
use crate::rsync::Rsync;

const JOB_COUNT: usize = 20;

/// Divides a size by `MUSTER_BENCH_DIVISOR`, which is 1 in a measurement and 50 in a test run.
pub(crate) fn scaled(size: u64) -> u64 {
    let default = if is_measurement() { 1 } else { 50 };
    let divisor = std::env::var("MUSTER_BENCH_DIVISOR");
    size / divisor.map_or(default, |text| text.parse().expect("the divisor is a number"))
}

pub(crate) fn write_random(path: &Path, bytes: u64) {
    fs::create_dir_all(path.with_file_name("")).expect("room");
    let mut random = File::open("/dev/urandom").expect("a source of bytes").take(bytes);
    io::copy(&mut random, &mut File::create(path).expect("room")).expect("room");
}

/// Returns the command that submits a job of `folder`, and does not wait for it.
fn submit(cluster: &Cluster, folder: &Path, name: &str, program: &[&str]) -> Command {
    let mut command = cluster.muster(&["run", "--workspace", "private", "--image", "ubuntu"]);
    command.args(["--detach", "--name", name, "--"]).args(program).current_dir(folder);
    command
}

fn run(cluster: &Cluster, folder: &Path, name: &str, program: &[&str]) -> Duration {
    let submitted = timed(&mut submit(cluster, folder, name, program)).0;
    submitted + timed(&mut cluster.muster(&["wait", name])).0
}

/// Returns the highest memory use of a process so far, or `None` if it has ended.
pub(crate) fn peak_megabytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kibibytes: u64 = peak.split_whitespace().next()?.parse().expect("a number");
    Some(kibibytes * 1024 / 1_000_000)
}

/// Runs the commands of a client that reaches the coordinator through a port.
pub(crate) struct Client {
    pub(crate) port: u16,
    pub(crate) peak_megabytes: Option<u64>,
}

impl Client {
    pub(crate) fn time(&mut self, command: &mut Command) -> Duration {
        command.env("MUSTER_SERVER", format!("http://127.0.0.1:{}", self.port));
        command.stdout(Stdio::null()).stderr(Stdio::null());
        flush_disks();

        let start = Instant::now();
        let mut child = command.spawn().expect("it starts");
        let status = until_within(Duration::from_secs(1800), "the command ends", || {
            self.peak_megabytes = self.peak_megabytes.max(peak_megabytes(child.id()));
            child.try_wait().expect("it is our child")
        });
        assert!(status.success(), "{command:?} failed");
        start.elapsed()
    }
}

/// Keeps the writes of one step from slowing the next.
pub(crate) fn flush_disks() {
    timed(&mut Command::new("sync"));
}

/// What lies between the user's machine and the cluster.
#[derive(Debug, Clone, Copy)]
enum Link {
    Loopback,
    Long,
}

impl Link {
    fn to_port(self, port: u16) -> u16 {
        match self {
            Self::Loopback => port,
            Self::Long => long_link::to_port(port),
        }
    }
}

/// The times of one tool.
#[derive(Default)]
struct Times {
    /// The first and the repeated transfer.
    send: [Samples; 2],
    fetch: [Samples; 2],
}

/// The measurements of one folder over one link.
#[derive(Default)]
struct Comparison {
    ours: Times,
    theirs: Times,
    /// From the start of the upload until a job has run in the folder on its node.
    send_and_run: Samples,
    client_megabytes: Option<u64>,
    daemon_megabytes: u64,
}

impl Comparison {
    fn measure_muster(&mut self, project: &Path, link: Link) {
        let cluster = Cluster::start(1, "");
        let (_, port) = cluster.server().rsplit_once(':').expect("a URL with a port");
        let port = link.to_port(port.parse().expect("a port"));
        let mut client = Client { port, peak_megabytes: self.client_megabytes };

        let sent = client.time(&mut submit(&cluster, project, "first", &["true"]));
        self.ours.send[0].add(sent);
        self.send_and_run.add(sent + timed(&mut cluster.muster(&["wait", "first"])).0);

        let mut writer = submit(&cluster, project, "writer", &["cp", "-r", "data", "out"]);
        self.ours.send[1].add(client.time(&mut writer));
        timed(&mut cluster.muster(&["wait", "writer"]));

        for samples in &mut self.ours.fetch {
            let mut fetch = cluster.muster(&["cp", "writer:out", "."]);
            samples.add(client.time(fetch.current_dir(cluster.path())));
        }

        self.client_megabytes = client.peak_megabytes;
        for pid in cluster.pids() {
            let peak = peak_megabytes(pid).expect("the daemon runs");
            self.daemon_megabytes = self.daemon_megabytes.max(peak);
        }
    }

    fn measure_rsync(&mut self, project: &Path, link: Link, rsync: &Rsync) {
        let port = link.to_port(rsync.port());
        let directory = tempfile::tempdir().expect("a temporary directory");
        let sent = directory.path().join("sent");
        for samples in &mut self.theirs.send {
            flush_disks();
            samples.add(rsync.send(port, project, &sent));
        }
        for samples in &mut self.theirs.fetch {
            flush_disks();
            samples.add(rsync.fetch(port, &sent, &directory.path().join("fetched")));
        }
    }

    fn print(&self, what: &str) {
        let Self { ours, theirs, .. } = self;
        for (step, ours, theirs) in [
            ("send", &ours.send[0], &theirs.send[0]),
            ("send, and run a job on a node", &self.send_and_run, &theirs.send[0]),
            ("send again", &ours.send[1], &theirs.send[1]),
            ("fetch", &ours.fetch[0], &theirs.fetch[0]),
            ("fetch again", &ours.fetch[1], &theirs.fetch[1]),
        ] {
            compare(&format!("{what}: {step}"), ours, "rsync", theirs);
        }

        let client = self.client_megabytes.expect("the client's memory was read");
        let daemon = self.daemon_megabytes;
        println!("{what}: at most {client} MB in the client, and {daemon} MB in a daemon");
    }
}

/// Measures a folder of `files` files with `bytes` each.
fn measure_folder(what: &str, files: u64, bytes: u64, rsync: Option<&Rsync>) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let project = directory.path().join("project");
    for file in 0..files {
        write_random(&project.join(format!("data/{}/{file}", file % 100)), bytes);
    }

    let distant = format!("{what}, {} ms", long_link::ROUND_TRIP.as_millis());
    for (link, what) in [(Link::Loopback, what), (Link::Long, &distant)] {
        let mut comparison = Comparison::default();
        for _ in 0..rounds(3) {
            comparison.measure_muster(&project, link);
            if let Some(rsync) = rsync {
                comparison.measure_rsync(&project, link, rsync);
            }
        }
        comparison.print(what);
    }
}

pub(crate) fn measure_large_file() {
    let bytes = scaled(2_000_000_000);
    let what = format!("{} MB in one file", bytes / 1_000_000);
    measure_folder(&what, 1, bytes, Rsync::start().as_ref());
}

pub(crate) fn measure_small_files() {
    let files = scaled(50_000);
    measure_folder(&format!("{files} files of 1 kB"), files, 1000, Rsync::start().as_ref());
}

/// Measures the starts of jobs of one unchanged folder, and what they occupy afterwards.
pub(crate) fn measure_jobs() {
    let cluster = Cluster::start(1, "");
    let [empty, project] = ["empty", "project"].map(|name| cluster.path().join(name));
    let bytes = scaled(1_000_000_000);
    write_random(&empty.join("file"), 1);
    for file in 0..100 {
        write_random(&project.join(file.to_string()), bytes / 100);
    }
    run(&cluster, &project, "first", &["true"]);

    let mut small = Samples::default();
    let mut large = Samples::default();
    for job in 0..rounds(JOB_COUNT) {
        small.add(run(&cluster, &empty, &format!("small-{job}"), &["true"]));
        large.add(run(&cluster, &project, &format!("large-{job}"), &["true"]));
    }
    compare("a job of an empty folder", &small, &format!("of {} MB", bytes / 1_000_000), &large);

    // du counts a file with several names once.
    let agent = cluster.path().join("n1/agent");
    let occupied = || {
        let output =
            Command::new("du").args(["-scb", "bases", "folders"]).current_dir(&agent).output();
        let text = String::from_utf8(output.ok()?.stdout).ok()?;
        text.lines().last()?.split_whitespace().next()?.parse::<u64>().ok()
    };
    let total = until("the jobs share one copy", || occupied().filter(|total| *total < 2 * bytes));
    println!("the jobs occupy {} MB, beside the cache of what was sent", total / 1_000_000);
}
