//! Measures the time from submission to completion of an empty job, as a process and in a
//! container, compared with `podman run` on the same image.

use std::path::Path;
use std::process::Command;

use muster_benches::{Cluster, Peer, Samples, compare, describe_machine, rounds, timed, version};
use muster_tests::{Job, image_archive};
use serde_json::json;

/// Podman with storage of its own.
fn podman(folder: &Path) -> Command {
    let mut command = Command::new("podman");
    command.arg("--root").arg(folder.join("storage")).arg("--runroot").arg(folder.join("run"));
    command
}

fn main() {
    println!("{}", describe_machine());
    let cluster = Cluster::start(1, "");
    let folder = cluster.path().join("image");
    std::fs::create_dir(&folder).expect("it is new");

    let archive = match image_archive(&folder, json!({"Env": ["PATH=/bin"]})) {
        Ok(archive) => archive.to_string_lossy().into_owned(),
        Err(reason) => return eprintln!("skipped: there is no image: {reason}"),
    };
    let job = |name: &str, runtime: &str| {
        let job = Job::shell(name, 0, "true").image(&archive).each_template(|template| {
            template["metadata"]["annotations"] = json!({"muster.dev/runtime": runtime});
        });
        job.write(cluster.path()).to_string_lossy().into_owned()
    };

    let process = job("process", "process");
    let container = job("container", "container");
    let run = |path: &str| timed(&mut cluster.muster(&["run", "--rm", "--quiet", path])).0;
    let peer = Peer::find("podman", || version("podman", "--version"));
    if peer.is_present() {
        timed(podman(&folder).args(["load", "--input", &archive]));
    }

    // Unpacks the image.
    run(&container);
    let [mut processes, mut containers, mut theirs] = [(); 3].map(|()| Samples::default());
    for _ in 0..rounds(21) {
        processes.add(run(&process));
        containers.add(run(&container));
        if peer.is_present() {
            // Podman's default limits may exceed what this machine allows.
            let limits = ["--ulimit=nofile=1024:1024", "--ulimit=nproc=1024:1024"];
            let like_ours = ["--network=host", "--log-driver=none"];
            let mut start = podman(&folder);
            start.args(["run", "--rm"]).args(like_ours).args(limits).args(["test:1", "true"]);
            theirs.add(timed(&mut start).0);
        }
    }

    compare("a container, call to done", &containers, "podman run", &theirs);
    compare("the same as a process", &processes, "in a container", &containers);
}
