//! Jobs that run from images on a machine without a container engine.

use std::path::Path;
use std::process::{Command, Stdio};

use muster_tests::{Instance, Job, free_port, image_archive, skip, until};
use serde_json::json;

#[test]
#[ignore = "verify: needs root"]
fn a_job_runs_what_its_image_says_without_an_engine() {
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "images cannot be tested here: it takes root");
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    let config =
        json!({"Env": ["PATH=/bin"], "Entrypoint": ["/bin/echo"], "Cmd": ["from the image"]});
    let archive = match image_archive(folder.path(), config) {
        Ok(archive) => archive.display().to_string(),
        Err(reason) => return skip!(Package, "there is no image: {reason}"),
    };
    let instance = Instance::up_with(&["--runtime", "auto", "--engine", "/none"]);
    let run = |name: &str, command: serde_json::Value| {
        let job = Job::shell(name, 0, "").each_template(|template| {
            let container = &mut template["spec"]["containers"][0];
            container["image"] = archive.as_str().into();
            container["command"] = command.clone();
        });
        instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]).ok().stdout
    };
    assert!(run("bare", json!(null)).contains("from the image"));
    // The image is not in the image map, and the script is in the directory of the manifest.
    std::fs::write(instance.data().join("here.sh"), "echo $0 in $PWD; ls /usr || true")
        .expect("the file system is writable");
    let stdout = run("script", json!(["sh", "here.sh"]));
    assert!(stdout.contains(&format!("here.sh in {}", instance.data().display())), "{stdout}");
    assert!(stdout.contains("No such file"), "the machine's /usr is not in the image: {stdout}");

    let images = instance.muster(&["env", "images", "-o", "json"]).ok().json();
    let mut images = images.as_array().expect("a list").iter();
    let known = |image: &&serde_json::Value| image["names"][0] == archive.as_str();
    assert!(images.any(|image| known(&image)), "it is listed");
    until("nobody holds the image", || {
        let dry = instance.muster(&["env", "prune", "--dry-run"]).ok().stdout;
        dry.contains(&archive).then_some(())
    });
}

#[test]
#[ignore = "long: needs root"]
fn jobs_with_pid_namespaces_read_only_their_own_event_files_in_a_shared_folder() {
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "images cannot be tested here: it takes root");
        return;
    }
    let folder = tempfile::tempdir().expect("a directory");
    let archive = match image_archive(folder.path(), json!({"Env": ["PATH=/bin"]})) {
        Ok(archive) => archive.display().to_string(),
        Err(reason) => return skip!(Package, "there is no image: {reason}"),
    };
    let instance = Instance::up_with(&["--runtime", "auto", "--engine", "/none"]);

    // Each job writes one record whose tag is its name, and runs until both have been read.
    let script = r#"
        file=events.out.tfevents.$(date +%s).$(hostname).$$.0
        printf '\14\0\0\0\0\0\0\0\0\0\0\0\52\12\12\10\12\1%s\25\0\0\200\77\0\0\0\0' $1 >> $file
        until [ -e done ]; do sleep 0.1; done"#;
    std::fs::write(instance.data().join("write.sh"), script).expect("the file system is writable");
    for name in ["a", "b"] {
        let job = Job::new(name, 0, &["sh", "write.sh", name]).each_template(|template| {
            template["spec"]["containers"][0]["image"] = archive.as_str().into();
        });
        instance.submit(job).ok();
    }
    let curves = |name| instance.muster(&["curves", name, "-o", "name"]).stdout;
    until("both have a curve", || {
        (!curves("a").is_empty() && !curves("b").is_empty()).then_some(())
    });

    std::fs::write(instance.data().join("done"), "").expect("the file system is writable");
    for name in ["a", "b"] {
        instance.wait_for_phase(name, "Succeeded");
        assert_eq!(curves(name).trim(), name);
    }
}

/// A running `docker-registry` from Debian.
pub(crate) struct Registry {
    process: std::process::Child,
    port: u16,
    _config: tempfile::TempDir,
}

impl Registry {
    /// Starts a registry that serves the folder `images`. Records a skip and returns `None` if it
    /// cannot.
    pub(crate) fn of(images: &Path) -> Option<Self> {
        let port = free_port();
        let folder = tempfile::tempdir().expect("a directory");
        let config = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {}}}}}\nhttp: {{addr: \
             127.0.0.1:{port}}}\n",
            images.display()
        );
        let file = folder.path().join("config.yml");
        std::fs::write(&file, config).expect("the file system is writable");
        let mut serve = Command::new("docker-registry");
        serve.arg("serve").arg(&file).stdout(Stdio::null()).stderr(Stdio::null());
        match serve.spawn() {
            Ok(process) => {
                until("the registry listens", || {
                    std::net::TcpStream::connect(("127.0.0.1", port)).ok().map(drop)
                });
                Some(Self { process, port, _config: folder })
            }
            Err(reason) => {
                skip!(Package, "there is no registry: {reason}");
                None
            }
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
#[ignore = "verify: needs root"]
fn what_a_registry_does_not_have_does_not_run_on_the_machine() {
    let nothing = tempfile::tempdir().expect("a directory");
    let Some(registry) = Registry::of(nothing.path()) else { return };
    let instance = Instance::up_with(&["--runtime", "auto", "--engine", "/none"]);
    let image = format!("{}/team/late:1", registry.address());
    let job = Job::shell("late", 0, "echo on the machine").image(&image);
    let outcome = instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);
    assert!(outcome.code != 0 && !outcome.stdout.contains("on the machine"), "{outcome:#?}");
    assert!(outcome.stderr.contains("has no image"), "{outcome:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn a_node_without_containers_refuses_a_plain_image_unless_the_job_asks_for_the_machine() {
    let Some(mut instance) = crate::volumes::without_namespaces::up_without("mnt") else { return };
    instance.kill(muster_tests::Role::Up);
    instance.flags = ["--runtime", "auto", "--engine", "/none"].map(str::to_owned).into();
    instance.start(muster_tests::Role::Up);
    instance.wait_until_ready();
    let run = |job: Job| instance.muster(&["run", &job.write(instance.data()).to_string_lossy()]);

    let job = Job::shell("plain", 0, "echo on the machine").image("ubuntu");
    let refused = run(job.clone());
    assert!(refused.code != 0 && !refused.stdout.contains("on the machine"), "{refused:#?}");
    assert!(refused.stderr.contains("muster.dev/environment: host"), "{refused:#?}");

    let asking = job.each_template(|template| {
        template["metadata"]["annotations"] = json!({"muster.dev/environment": "host"});
    });
    assert!(run(asking).ok().stdout.contains("on the machine"));
}
