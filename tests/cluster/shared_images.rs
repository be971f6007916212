//! The nodes of a gang pull an image together.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use muster_tests::{Gpus, Job, Machines, Net, image_archive, skip, until};
use serde_json::json;

/// Writes a blob into the storage layout of `docker-registry`, and returns its digest.
fn blob(registry: &Path, file: &Path) -> String {
    let sum = Command::new("sha256sum").arg(file).output().expect("coreutils are there");
    let hash = String::from_utf8_lossy(&sum.stdout)[..64].to_owned();
    let folder = registry.join(format!("blobs/sha256/{}/{hash}", &hash[..2]));
    fs::create_dir_all(&folder).expect("the file system is writable");
    fs::copy(file, folder.join("data")).expect("the file system is writable");
    link(registry, &format!("_layers/sha256/{hash}"), &hash);
    format!("sha256:{hash}")
}

fn link(registry: &Path, name: &str, hash: &str) {
    let folder = registry.join("repositories/team/trainer").join(name);
    fs::create_dir_all(&folder).expect("the file system is writable");
    fs::write(folder.join("link"), format!("sha256:{hash}")).expect("the file system is writable");
}

/// Starts a registry with one image on the first machine.
fn registry(machines: &Machines, address: &str, log: &Path) -> Result<Child, String> {
    let folder = machines.shared().join("registry");
    fs::create_dir(&folder).expect("the test's own");
    image_archive(&folder, json!({"Env": ["PATH=/bin"]}))?;
    let storage = folder.join("docker/registry/v2");
    let described = |name: &str, kind: &str| {
        let file = folder.join(name);
        let size = file.metadata().expect("it was made").len();
        json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "size": size, "digest": blob(&storage, &file)})
    };

    let kind = "application/vnd.oci.image.manifest.v1+json";
    let layer = "layer.v1.tar";
    let manifest = json!({
        "schemaVersion": 2, "mediaType": kind, "config": described("config.json", "config.v1+json"),
        "layers": [described("layer.tar", layer)],
    });
    let file = folder.join("oci.json");
    fs::write(&file, manifest.to_string()).expect("the file system is writable");

    let digest = blob(&storage, &file);
    let hash = &digest["sha256:".len()..];
    link(&storage, &format!("_manifests/revisions/sha256/{hash}"), hash);
    link(&storage, "_manifests/tags/latest/current", hash);

    let config = folder.join("config.yml");
    let text = json!({
        "version": 0.1, "http": {"addr": address}, "storage": {"filesystem": {"rootdirectory": folder}},
    });
    fs::write(&config, text.to_string()).expect("the file system is writable");

    let mut serve = Command::new("docker-registry");
    serve.arg("serve").arg(&config);
    let log = File::create(log).expect("the file system is writable");
    let started = machines.net.on(0, &serve).stdout(Stdio::null()).stderr(log).spawn();
    started.map_err(|error| format!("docker-registry: {error}"))
}

#[test]
#[ignore = "verify: needs root"]
fn a_gang_asks_its_registry_for_one_copy() {
    let address = format!("{}:5000", Net::address(0));
    let flags = ["--runtime", "container", "--engine", "/none", "--insecure-registry", &address];
    let Some(mut machines) = Machines::start_with(1, &[], 3, &flags) else { return };
    let log = machines.shared().join("registry.log");
    let mut registry = match registry(&machines, &address, &log) {
        Ok(registry) => registry,
        Err(reason) => return skip!(Package, "there is no registry: {reason}"),
    };
    let registry_log = || fs::read_to_string(&log).unwrap_or_default();
    until("the registry listens", || registry_log().contains("listening on").then_some(()));

    for machine in machines.agents() {
        // Give each agent its own image cache.
        let own = machines.data(machine).join("environments").to_string_lossy().into_owned();
        machines.kill(machine);
        machines.launch_with(machine, &[("MUSTER_ENVIRONMENTS", &own)]);
    }

    machines.wait_for_ready_nodes();
    let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
    let job = Job::shell("pulls", 3, "echo trained").image(&format!("{address}/team/trainer"));
    let job = job.without_master().each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
    });
    let outcome = machines.muster(&["run", &job.write(machines.shared()).to_string_lossy()]).ok();
    assert_eq!(outcome.stdout.matches("trained").count(), 3, "{outcome:#?}");

    let registry_log = registry_log();
    let answered = |path: &str| {
        let lines = registry_log.lines().filter(|line| line.contains("GET") && line.contains(path));
        lines.filter(|line| line.contains("response completed")).count()
    };
    assert_eq!(
        (answered("/manifests/latest"), answered("/blobs/")),
        (1, 2),
        "{outcome:#?} {registry_log}"
    );
    registry.kill().expect("the child can be killed");
    registry.wait().expect("the child can be awaited");
}

#[test]
#[ignore = "verify: needs root"]
fn a_node_with_gpus_runs_the_image_of_nvidia_itself() {
    let address = format!("{}:5000", Net::address(0));
    let mirror = format!("nvcr.io={address}");
    let flags = format!(
        "--runtime auto --engine /none --insecure-registry {address} --registry-mirror {mirror}"
    );
    let flags: Vec<&str> = flags.split(' ').collect();
    let Some(mut machines) = Machines::start_with(1, &[], 1, &flags) else { return };
    let log = machines.shared().join("registry.log");
    let mut registry = match registry(&machines, &address, &log) {
        Ok(registry) => registry,
        Err(reason) => return skip!(Package, "there is no registry: {reason}"),
    };
    let repositories = machines.shared().join("registry/docker/registry/v2/repositories");
    fs::create_dir(repositories.join("nvidia")).expect("the file system is writable");
    fs::rename(repositories.join("team/trainer"), repositories.join("nvidia/pytorch"))
        .expect("the file system is writable");
    until("the registry listens", || fs::read_to_string(&log).ok()?.find("listening on"));

    let gpus = Gpus::new(1);
    let libraries = gpus.libraries().display().to_string();
    let cache = machines.data(1).join("environments").display().to_string();
    machines.kill(1);
    // Without an index, building an environment in place of the image fails.
    let variables =
        [("LD_LIBRARY_PATH", &*libraries), ("MUSTER_ENVIRONMENTS", &cache), ("PIP_NO_INDEX", "1")];
    machines.launch_with(1, &variables);

    let job = Job::shell("ngc", 0, "test ! -e /usr/bin").image("nvcr.io/nvidia/pytorch");
    let job = job.each_template(|template| {
        template["spec"]["containers"][0]["resources"] = json!({"limits": {"nvidia.com/gpu": 1}});
    });
    machines.muster(&["apply", "-f", &job.write(machines.shared()).to_string_lossy()]).ok();
    machines.wait_for_phase("ngc", "Succeeded");
    registry.kill().expect("the child can be killed");
    registry.wait().expect("the child can be awaited");
}
