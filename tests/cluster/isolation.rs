//! Nodes that isolate users: the promises in `docs/reference/security/access.md`.
//!
//! The agent runs in a mount namespace with its own user database and its own `/dev`.

mod accounts;
mod buckets;
mod caches;
mod models;
mod moving;
mod neighbours;
mod registries;
mod workloads;

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{
    Client, Gpus, Instance, Job, Outcome, Role, Times, image_archive, muster_binary,
    replica_processes, skip, write_executable,
};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// Each user edits the namespace of their name. These two are mapped to accounts of that name.
const ACCOUNTS: [(&str, u32); 2] = [("ada", 61_001), ("bob", 61_002)];
/// A user who is not mapped.
const EVE: &str = "eve";
/// A group that only ada is a member of.
const LAB_GROUP: u32 = 61_100;

struct Node {
    instance: Instance,
    /// A folder that everybody may read. Jobs are submitted from it, and may write to its `out`.
    public: TempDir,
    _gpus: Option<Gpus>,
}

impl Node {
    fn start() -> Option<Self> {
        Self::start_with(None, |_, _| {})
    }

    /// `configure` gets the instance and the public folder before any daemon starts.
    fn start_with(
        gpus: Option<Gpus>,
        configure: impl FnOnce(&mut Instance, &Path),
    ) -> Option<Self> {
        let may_mount = Command::new("unshare").args(["--mount", "true"]).status();
        if !rustix::process::geteuid().is_root() || !may_mount.is_ok_and(|status| status.success())
        {
            skip!(Machine, "isolating users takes root");
            return None;
        }

        let public = tempfile::tempdir().expect("a directory");
        set_mode(public.path(), 0o755);
        fs::create_dir(public.path().join("out")).expect("the directory is new");
        set_mode(&public.path().join("out"), 0o1777);
        write_wrapper(public.path());

        let mut instance = gpus.as_ref().map_or_else(Instance::new, Gpus::instance);
        instance.flags.push("--isolate-users".into());
        instance.environment.push(("MUSTER_ENVIRONMENTS".into(), String::new()));
        configure(&mut instance, public.path());
        instance.start(Role::Coordinator);
        instance.wait_until_ready();

        let mut node = Self { instance, public, _gpus: gpus };
        node.start_agent();
        for user in ["ada", "bob", EVE] {
            let grant = format!("editor:{user}");
            let token = node.admin(&["token", "create", "--user", user, "--grant", &grant]).stdout;
            fs::write(node.instance.data().join(user), token).expect("the directory is writable");
            set_mode(&node.instance.data().join(user), 0o600);
        }

        for (user, uid) in ACCOUNTS {
            node.admin(&["account", "map", user, "--to", user, "--uid", &uid.to_string()]);
        }
        Some(node)
    }

    fn start_agent(&mut self) {
        self.instance.binary = Some(self.path("muster"));
        self.instance.start(Role::Agent);
        self.instance.binary = None;
        self.instance.wait_for_node();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.public.path().join(name)
    }

    #[track_caller]
    fn admin(&self, arguments: &[&str]) -> Outcome {
        self.instance.muster(arguments).ok()
    }

    fn as_user(&self, user: &str, arguments: &[&str]) -> Outcome {
        let mut command = self.instance.command(arguments);
        command.env("MUSTER_TOKEN_FILE", self.instance.data().join(user));
        command.env("MUSTER_NAMESPACE", user).current_dir(self.public.path());
        Outcome::of(command.output().expect("muster runs"))
    }

    /// Writes the manifest to a folder of the user's, from which it is sent if it asks for that.
    fn write(&self, user: &str, job: Job) -> String {
        let folder = self.path(&format!("project-{user}"));
        fs::create_dir_all(&folder).expect("the directory is writable");
        job.restart_policy("Never").write(&folder).display().to_string()
    }

    fn run(&self, user: &str, job: Job) -> Outcome {
        self.as_user(user, &["run", &self.write(user, job)])
    }

    fn submit(&self, user: &str, job: Job) {
        self.as_user(user, &["run", "-d", &self.write(user, job)]).ok();
    }

    fn create(&self, user: &str, object: &Value) {
        let file = self.instance.data().join("object.json");
        fs::write(&file, object.to_string()).expect("the directory is writable");
        self.as_user(user, &["apply", "-f", &file.to_string_lossy()]).ok();
    }

    fn create_claim(&self, user: &str) {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "spec": spec});
        self.create(user, &claim);
    }

    /// Waits until a job's log has `text` at least `times` times, and returns the log.
    fn wait_for_logs(&self, user: &str, name: &str, text: &str, times: usize) -> String {
        let client = Client::new(|arguments| self.as_user(user, arguments));
        client.wait_for_logs(name, text, Times::AtLeast(times))
    }

    /// Returns an image whose user is root, or reports a skip.
    fn image(&self) -> Option<String> {
        let config = json!({"Env": ["PATH=/bin"], "WorkingDir": "/etc"});
        let archive = image_archive(&self.path("image"), config);
        let archive = archive.inspect_err(|reason| skip!(Package, "there is no image: {reason}"));
        Some(archive.ok()?.display().to_string())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The instance does this only for an agent that uses its data directory.
        for pid in replica_processes(&self.path("data")).into_iter().filter_map(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).expect("the file is ours");
}

/// Writes the program `muster`, which runs the binary with the accounts and three device files of
/// GPUs.
fn write_wrapper(folder: &Path) {
    let read = |path| fs::read_to_string(path).expect("it is readable");
    let mut users = read("/etc/passwd");
    let mut groups = read("/etc/group");
    for (name, id) in ACCOUNTS {
        let home = folder.join(format!("home-{name}"));
        users += &format!("{name}:x:{id}:{id}::{}:/bin/sh\n", home.display());
        groups += &format!("{name}:x:{id}:\n");
        fs::create_dir(&home).expect("the directory is new");
        chown(&home, Some(id), Some(id)).expect("root may");
        set_mode(&home, 0o700);
    }

    users += "wheel:x:61003:0::/:/bin/sh\n";
    groups += &format!("lab:x:{LAB_GROUP}:ada\n");
    fs::write(folder.join("passwd"), users).expect("the directory is writable");
    fs::write(folder.join("group"), groups).expect("the directory is writable");

    let script = format!(
        "mount --bind passwd /etc/passwd; mount --bind group /etc/group
         mkdir -p dev; mount -t tmpfs -o mode=755 none dev; mkdir -m 1777 dev/shm
         cp -a /dev/null /dev/zero /dev/urandom /dev/fd /dev/stdout /dev/stderr dev
         for minor in 0 1 2; do mknod -m 666 dev/nvidia$minor c 195 $minor; done; mount --move dev /dev
         cd /; exec {} agent \"$@\"",
        muster_binary().display()
    );

    let text =
        format!("#!/bin/sh\ncd \"${{0%/*}}\"; exec unshare --mount sh -ec '{script}' \"$@\"");
    write_executable(&folder.join("muster"), &text);
}

fn annotate(job: Job, name: &str, value: &str) -> Job {
    job.each_template(|template| template["metadata"]["annotations"][name] = json!(value))
}

/// Runs the job from the image, if one is given.
fn in_image(job: Job, image: Option<&str>) -> Job {
    match image {
        Some(image) => annotate(job.image(image), "muster.dev/runtime", "container"),
        None => job,
    }
}

/// Adds a volume with the given source to the job, and mounts it at `path`.
fn with_volume(job: Job, path: &str, source: &Value) -> Job {
    let push = |list: &mut Value, item: Value| match list.as_array_mut() {
        Some(items) => items.push(item),
        None => *list = json!([item]),
    };
    job.each_template(|template| {
        let pod = &mut template["spec"];
        let name = format!("volume-{}", pod["volumes"].as_array().map_or(0, Vec::len));
        let mut volume = source.clone();
        volume["name"] = json!(name);
        push(&mut pod["volumes"], volume);
        push(&mut pod["containers"][0]["volumeMounts"], json!({"name": name, "mountPath": path}));
    })
}

fn with_claim(job: Job) -> Job {
    with_volume(job, "/claim", &json!({"persistentVolumeClaim": {"claimName": "data"}}))
}

#[track_caller]
fn assert_has(text: &str, expected: &[&str]) {
    for part in expected {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[track_caller]
fn assert_fails(outcome: &Outcome, expected: &[&str]) {
    assert_ne!(outcome.code, 0, "{outcome:#?}");
    assert_has(&outcome.stderr, expected);
}
