//! Measures gangs of empty processes, compared with Slurm on emulated nodes: the time from
//! submission to completion of a gang of four on four nodes, and how fast 200 jobs from eight
//! clients are accepted and completed.
//!
//! Slurm is Debian's `slurm-wlm` and `munge`, started on private ports with four slurmd on one
//! machine.

use std::path::Path;
use std::process::Command;
use std::time::Instant;

use muster_benches::{Cluster, Peer, Samples, compare, describe_machine, rounds, timed, version};
use muster_tests::{Job, until};

mod slurm;
use slurm::Slurm;

const NODE_COUNT: usize = 4;
const CLIENT_COUNT: usize = 8;

/// Runs `count` commands from eight threads.
fn from_clients(count: usize, command: impl Fn(usize) -> Command + Sync) {
    std::thread::scope(|scope| {
        for client in 0..CLIENT_COUNT {
            let command = &command;
            scope.spawn(move || {
                for number in (client..count).step_by(CLIENT_COUNT) {
                    timed(&mut command(number));
                }
            });
        }
    });
}

/// How long it took to have all jobs accepted, and to have all of them done.
struct Burst {
    accepted: Samples,
    done: Samples,
}

impl Burst {
    fn new() -> Self {
        Self { accepted: Samples::default(), done: Samples::default() }
    }

    fn measure(
        &mut self,
        count: usize,
        submit: impl Fn(usize) -> Command + Sync,
        wait: impl FnOnce(),
    ) {
        let start = Instant::now();
        from_clients(count, submit);
        self.accepted.add(start.elapsed());
        wait();
        self.done.add(start.elapsed());
    }
}

/// Manifests of jobs of one process that does nothing.
fn write_jobs(directory: &Path, round: usize, count: usize) -> Vec<String> {
    let write = |number| {
        let job = Job::new(&format!("burst-{round}-{number}"), 0, &["true"]);
        job.write(directory).to_string_lossy().into_owned()
    };
    (0..count).map(write).collect()
}

/// Waits until the jobs of a burst have succeeded. Like `squeue`, this reads no earlier jobs.
fn wait_for_burst(cluster: &Cluster, round: usize, count: usize) {
    let names = (0..count).map(|number| format!("burst-{round}-{number}"));
    timed(cluster.muster(&["wait", "pytorchjob"]).args(names));
}

fn main() {
    println!("{}", describe_machine());
    let peer = Peer::find("Slurm", || {
        version("munged", "--version")?;
        version("slurmd", "-V")?;
        version("slurmctld", "-V")
    });
    let slurm = peer.is_present().then(|| Slurm::start(NODE_COUNT));
    let cluster = Cluster::start(NODE_COUNT, "cpu=64");

    let gang = Job::new("gang", 3, &["true"]).each_template(|template| {
        // One replica fills a node, so that a gang of four uses four nodes.
        let resources = serde_json::json!({"requests": {"cpu": "40"}});
        template["spec"]["containers"][0]["resources"] = resources;
    });
    let path = gang.write(cluster.path()).to_string_lossy().into_owned();
    let [mut ours, mut theirs] = [(); 2].map(|()| Samples::default());
    for _ in 0..rounds(31) {
        ours.add(timed(&mut cluster.muster(&["run", "--rm", "--quiet", &path])).0);
        if let Some(slurm) = &slurm {
            theirs.add(timed(slurm.command("srun").args(["-N4", "true"])).0);
        }
    }
    compare("gang of 4 on 4 nodes: call to end", &ours, "srun -N4", &theirs);

    let count = rounds(200);
    let [mut ours, mut theirs] = [(); 2].map(|()| Burst::new());
    for round in 0..rounds(5) {
        let files = write_jobs(cluster.path(), round, count);
        ours.measure(
            count,
            |number| cluster.muster(&["apply", "-f", &files[number]]),
            || wait_for_burst(&cluster, round, count),
        );
        if let Some(slurm) = &slurm {
            let submit = |_| {
                let mut command = slurm.command("sbatch");
                command.args(["-n1", "-o", "/dev/null", "--wrap", "true"]);
                command
            };
            let wait = || until("all jobs are done", || slurm.queue_is_empty().then_some(()));
            theirs.measure(count, submit, wait);
        }
    }
    compare("200 jobs by 8 clients: all accepted", &ours.accepted, "sbatch", &theirs.accepted);
    compare("200 jobs by 8 clients: all done", &ours.done, "sbatch", &theirs.done);
}
