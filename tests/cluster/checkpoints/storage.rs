//! Checkpoints on node-local disks, while nodes, disks and the remote storage are lost.

use std::fs;
use std::path::{Path, PathBuf};

use muster_tests::{
    Instance, Job, Outcome, Role, command_line, free_port, replica_processes, script_path, until,
};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{JOB, Training, contains, names, saving_job, send_signal};
use crate::pipelines::Minio;

/// Nodes that fit one replica each. Each node's disk is a folder named after the node.
pub(super) struct Nodes {
    agents: Vec<Instance>,
    pub(super) instance: Instance,
}

impl Nodes {
    pub(super) fn start(count: usize) -> Self {
        let mut instance = Instance::new();
        instance.start(Role::Coordinator);
        instance.wait_until_ready();
        let mut nodes = Self { agents: Vec::new(), instance };
        (0..count).for_each(|_| nodes.add());
        fs::create_dir(nodes.path("storage")).expect("the file system is writable");
        nodes
    }

    fn add(&mut self) {
        let mut agent = Instance::new();
        agent.servers = Some(self.instance.server());
        agent.token = Some(self.path("token"));
        agent.flags = vec!["--node-name".into(), format!("node-{}", self.agents.len())];
        agent.start(Role::Agent);
        self.agents.push(agent);
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.instance.data().join(name)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).expect("it exists");
    }

    fn training(&self) -> Training<'_> {
        Training(&self.instance)
    }

    pub(super) fn submit(&self, job: Job) -> Training<'_> {
        let cpus = std::thread::available_parallelism().expect("the CPU count is known").get();
        let job = job.each_template(|template| {
            template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
            template["spec"]["terminationGracePeriodSeconds"] = 200.into();
        });
        Training::submit(&self.instance, job)
    }

    fn node_of(&self, rank: usize) -> String {
        let pods = self.instance.muster(&["get", "pods", "-o", "json"]).ok().json();
        pods["items"][rank]["spec"]["nodeName"].as_str().expect("it is placed").into()
    }

    /// Returns the job's checkpoint folder on a disk.
    fn folder(&self, disk: &str) -> PathBuf {
        self.path(disk).join(self.training().folder().file_name().expect("a name"))
    }

    /// Kills everything on the node of a rank, wipes its disk, and adds a new node.
    fn replace(&mut self, rank: usize) {
        let node = self.node_of(rank);
        let agent =
            self.agents.iter_mut().find(|agent| agent.flags.contains(&node)).expect("a node");
        agent.kill(Role::Agent);
        let shims = replica_processes(agent.data());
        self.training().signal(rank as u32, Signal::KILL);
        for pid in shims.into_iter().filter_map(rustix::process::Pid::from_raw) {
            // The shim may have exited with its rank.
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
        fs::remove_dir_all(self.path(&node)).expect("it has written");
        self.add();
        until("the node is removed", || {
            (self.instance.muster(&["nodes", "remove", &node]).code == 0).then_some(())
        });
    }
}

impl Training<'_> {
    /// Requests a checkpoint, waits until it reaches `durability`, and returns its step.
    pub(super) fn save_until(self, durability: &str) -> u64 {
        self.0.muster(&["checkpoints", "save", JOB]).ok();
        self.wait_for_durability(durability)
    }

    fn latest(self) -> Value {
        self.listing()["checkpoints"].as_array().and_then(|all| all.last().cloned()).into()
    }

    fn wait_for_durability(self, durability: &str) -> u64 {
        until(durability, || {
            Some(self.latest()).filter(|checkpoint| checkpoint["durability"] == durability)?["step"]
                .as_u64()
        })
    }

    fn upload_error(self) -> String {
        until("the upload fails", || self.latest()["uploadError"].as_str().map(String::from))
    }

    pub(super) fn wait_for_end(self, generation: usize) {
        until("it has ended", || {
            self.listing()["generations"][generation - 1]["end"].as_str().map(drop)
        });
    }
}

fn local(settings: &Value) -> Job {
    Job::new(JOB, 2, &["python3", &script_path("saving_locally.py"), &settings.to_string()])
}

fn wait_for_entries(folder: &Path, expected: &[&str]) {
    until(&format!("{folder:?} holds {expected:?}"), || (names(folder) == expected).then_some(()));
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_node_is_lost_with_its_disk_before_the_upload_and_all_disks_after_it() {
    let mut nodes = Nodes::start(3);
    nodes.submit(local(&json!({"upload": "storage", "keep": 1}))).wait_for_resume(1, 0);
    let first = nodes.training().save_until("uploaded");
    nodes.rename("storage", "away");
    let [_, third] = [(); 2].map(|()| nodes.training().save_until("copied"));
    contains(&nodes.training().upload_error(), "make or mount it");
    assert_eq!(nodes.training().committed_steps(), [first, third], "the only upload stays");
    contains(&nodes.instance.muster(&["checkpoints", "ls", JOB]).ok().stdout, "the upload fails");
    nodes.replace(0);
    let training = nodes.training();
    training.wait_for_resume(2, third);
    nodes.instance.wait_for_logs(JOB, "reads 3 files", 3);

    // Storage that vanishes while `latest.txt` is written keeps a temporary file like this one.
    fs::write(nodes.folder("away").join(".tmpAb3xYz"), "").expect("the file system is writable");
    nodes.rename("away", "storage");
    assert_eq!(training.wait_for_durability("uploaded"), third);
    wait_for_entries(&nodes.folder("storage"), &["latest.txt", &format!("step-{third:08}-g1")]);
    let disks = [0, 1, 2].map(|rank| nodes.folder(&nodes.node_of(rank)));
    nodes.instance.muster(&["suspend", JOB]).ok();
    training.wait_for_end(2);
    let last = training.wait_for_durability("uploaded");
    assert_eq!(training.listing()["generations"][1]["lastStep"], last, "no step is lost");
    for disk in disks {
        assert!(!disk.join(format!("step-{first:08}-g1")).exists(), "copies are deleted, too");
        fs::remove_dir_all(disk).expect("it exists");
    }

    // The gang doubles in size, and storage that is mounted late loses no checkpoint.
    fs::write(nodes.path("processes"), "2").expect("the file system is writable");
    nodes.rename("storage", "away");
    fs::create_dir(nodes.path("storage")).expect("the file system is writable");
    nodes.instance.muster(&["resume", JOB]).ok();
    nodes.instance.wait_for_logs(JOB, "is it mounted?", 3);
    nodes.rename("away", "storage");
    nodes.instance.wait_for_logs(JOB, &format!("resumes from {last}."), 6);
    until("it steps", || training.listing()["generations"][2]["lastStep"].as_u64());
    (0..6).for_each(|rank| training.set_marker(&format!("end-{rank}")));
    nodes.rename("storage", "away");
    let end = training.save_until("copied");
    nodes.rename("away", "storage");
    nodes.instance.wait_for_phase(JOB, "Succeeded");
    assert_eq!(names(&nodes.folder("storage")), ["latest.txt", &format!("step-{end:08}-g3")]);
    contains(&nodes.instance.muster(&["checkpoints", "verify", JOB]).ok().stdout, "is whole");
}

#[test]
#[ignore = "long: a bucket that hangs"]
fn a_bucket_that_hangs_holds_no_training_up_and_one_that_answers_replaces_disks() {
    let mut nodes = Nodes::start(3);
    let server = format!("127.0.0.1:{}", free_port());
    let Some(minio) = Minio::start(&nodes.path("storage"), &server) else { return };
    let variables = [
        ("MUSTER_CHECKPOINT_UPLOAD", "s3://runs/ours"),
        ("AWS_ENDPOINT_URL", &format!("http://{server}")),
        ("AWS_ACCESS_KEY_ID", "tester"),
        ("AWS_SECRET_ACCESS_KEY", "open-sesame"),
    ];
    let job = variables
        .iter()
        .fold(local(&json!({"keep": 1})), |job, (name, value)| job.env(name, value));
    let training = nodes.submit(job);
    training.wait_for_resume(1, 0);
    send_signal(&minio.0.id().to_string(), Signal::STOP);
    let [first, _] = [(); 2].map(|()| training.save_until("copied"));
    training.set_marker("large-1");
    let third = training.save_until("copied");
    assert_eq!(training.committed_steps(), [first, third], "what is being uploaded stays");
    send_signal(&minio.0.id().to_string(), Signal::CONT);
    training.wait_for_durability("uploaded");
    wait_for_entries(
        &nodes.folder("storage/runs/ours"),
        &["latest.txt", &format!("step-{third:08}-g1")],
    );

    fs::remove_dir_all(nodes.folder(&nodes.node_of(2))).expect("it has the copy");
    nodes.replace(1);
    nodes.training().wait_for_resume(2, third);
    let verify = |key| {
        let mut command = nodes.instance.command(&["checkpoints", "verify", JOB]);
        command.envs(variables).env("AWS_SECRET_ACCESS_KEY", key).env_remove("AWS_SESSION_TOKEN");
        Outcome::of(command.output().expect("it runs"))
    };
    contains(&verify("open-sesame").ok().stdout, "is whole");
    contains(&verify("a-wrong-key").stderr, "AWS_SECRET_ACCESS_KEY");
}

#[test]
#[ignore = "verify: starts daemons"]
fn damage_is_repaired_from_the_storage_and_passed_over_if_it_is_there_too() {
    let instance = Instance::up();
    fs::create_dir(instance.data().join("storage")).expect("the file system is writable");
    let training = Training::submit(&instance, saving_job(&json!({"upload": "storage"})));
    training.wait_for_resume(1, 0);
    let first = training.save_until("uploaded");
    let is_copier = |pid: &i32| command_line(*pid).contains(" copier ");
    let copiers: Vec<i32> =
        replica_processes(instance.data()).into_iter().filter(is_copier).collect();
    assert_eq!(copiers.len(), 3);
    for pid in &copiers {
        send_signal(&pid.to_string(), Signal::KILL);
    }
    let second = training.save_until("uploaded");
    let damage = |location: &str, step: u64, name: &str| {
        let folder = training.listing()[location].as_str().expect("a folder").to_owned();
        fs::write(format!("{folder}/step-{step:08}-g1/{name}"), "[]")
            .expect("the file system is writable");
    };
    damage("folder", second, "1.txt");
    damage("upload", second, "1.txt");
    damage("folder", first, "0.txt");
    damage("folder", first, ".muster/2.json");
    contains(
        &instance.muster(&["checkpoints", "verify", JOB]).stdout,
        "damaged: 1.txt has changed",
    );
    training.signal(0, Signal::KILL);
    training.wait_for_resume(2, first);
    training.assert_described("1.txt has changed");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_file_that_ranks_on_two_nodes_write_is_neither_overwritten_nor_taken_for_uploaded() {
    let nodes = Nodes::start(2);
    let script = "import muster, os\nnode = os.environ['MUSTER_NODE']\nmuster.init(node, \
                  upload='storage')\n\
                  with muster.checkpoint(1) as ckpt: ckpt.path('model').write_text(node)";
    let training = nodes.submit(Job::new(JOB, 1, &["python3", "-c", script]));
    contains(&training.upload_error(), "two ranks have written model");
    until("the copy fails", || {
        nodes.instance.muster(&["describe", JOB]).stdout.contains("is not copied").then_some(())
    });
    for node in ["node-0", "node-1"] {
        let model = fs::read_to_string(nodes.folder(node).join("step-00000001-g1/model"));
        assert_eq!(model.expect("it exists"), node);
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_process_that_outlives_a_restart_serves_its_copy_and_uploads_again() {
    let nodes = Nodes::start(2);
    let script = format!(
        "mkdir -p $MUSTER_NODE && cd $MUSTER_NODE && exec python3 '{}'",
        script_path("surviving.py")
    );
    let training =
        nodes.submit(Job::shell(JOB, 1, &script).env("MUSTER_CHECKPOINT_UPLOAD", "../late"));
    let logs = nodes.instance.wait_for_logs(JOB, "g1: ", 2);
    until("it steps", || training.listing()["generations"][0]["lastStep"].as_u64());
    let step = training.save_until("copied");
    fs::remove_file(training.folder().join(format!("step-{step:08}-g1/step"))).expect("it exists");
    let pid = logs.split("g1: 0 2 ").nth(1).and_then(|rest| rest.split(' ').next());
    send_signal(pid.expect("it was printed"), Signal::KILL);
    contains(&nodes.instance.wait_for_logs(JOB, "g2: ", 2), "goes on in generation 2");
    nodes.rename("storage", "late");
    assert_eq!(training.wait_for_durability("uploaded"), step);
    assert_eq!(training.listing()["generations"][1]["resumedStep"], step);
}

#[test]
fn a_job_that_ends_at_once_has_uploaded_its_checkpoint() {
    let instance = Instance::up();
    let script = "import muster\nmuster.init(upload='.')\n\
                  with muster.checkpoint(1) as ckpt: ckpt.path('model').write_text('x')";
    let job = Job::new(JOB, 0, &["python3", "-c", script]).write(instance.data());
    instance.muster(&["run", &job.to_string_lossy()]).ok();
    assert_eq!(Training(&instance).latest()["durability"], "uploaded");
}
