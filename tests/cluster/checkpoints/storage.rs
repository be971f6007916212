//! Checkpoints on the nodes' own disks, while nodes, disks and the storage are lost.

use std::fs;
use std::path::{Path, PathBuf};

use muster_tests::{Job, Outcome, Place, Role, ddp_script, free_port, replica_processes, until};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{JOB, Training, contains, names, saving, send};
use crate::pipelines::Minio;

/// Nodes that have room for one replica each. The disk of each is a folder with its name.
pub(super) struct Nodes {
    agents: Vec<Place>,
    pub(super) place: Place,
}

impl Nodes {
    pub(super) fn start(count: usize) -> Self {
        let mut place = Place::new();
        place.start(Role::Coordinator);
        place.wait_until_ready();
        let mut nodes = Self { agents: Vec::new(), place };
        (0..count).for_each(|_| nodes.add());
        fs::create_dir(nodes.path("storage")).expect("room");
        nodes
    }

    fn add(&mut self) {
        let mut agent = Place::new();
        agent.servers = Some(self.place.server());
        agent.token = Some(self.path("token"));
        agent.flags = vec!["--node-name".into(), format!("node-{}", self.agents.len())];
        agent.start(Role::Agent);
        self.agents.push(agent);
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.place.data().join(name)
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).expect("it is there");
    }

    fn training(&self) -> Training<'_> {
        Training(&self.place)
    }

    pub(super) fn submit(&self, job: Job) -> Training<'_> {
        let cpus = std::thread::available_parallelism().expect("some").get();
        let job = job.each_template(|template| {
            template["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpus}});
            template["spec"]["terminationGracePeriodSeconds"] = 200.into();
        });
        Training::submit(&self.place, job)
    }

    fn node_of(&self, rank: usize) -> String {
        let pods = self.place.muster(&["get", "pods", "-o", "json"]).ok().json();
        pods["items"][rank]["spec"]["nodeName"].as_str().expect("it is placed").into()
    }

    /// The job's folder on a disk.
    fn folder(&self, disk: &str) -> PathBuf {
        self.path(disk).join(self.training().folder().file_name().expect("a name"))
    }

    /// Kills everything on the node of a rank, wipes its disk, and adds a new node.
    fn replace(&mut self, rank: usize) {
        let node = self.node_of(rank);
        let agent = self.agents.iter_mut().find(|one| one.flags.contains(&node)).expect("a node");
        agent.kill(Role::Agent);
        let shims = replica_processes(agent.data());
        self.training().signal(rank as u32, Signal::KILL);
        for pid in shims.into_iter().filter_map(rustix::process::Pid::from_raw) {
            // It may have ended with its rank.
            let _ = rustix::process::kill_process(pid, Signal::KILL);
        }
        fs::remove_dir_all(self.path(&node)).expect("it has written");
        self.add();
        until("the node is removed", || {
            (self.place.muster(&["nodes", "remove", &node]).code == 0).then_some(())
        });
    }
}

impl Training<'_> {
    /// Asks for a checkpoint, and answers its step once it is that durable.
    pub(super) fn save_until(self, durability: &str) -> u64 {
        self.0.muster(&["checkpoint", JOB]).ok();
        self.latest_becomes(durability)
    }

    fn latest(self) -> Value {
        self.shown()["checkpoints"].as_array().and_then(|all| all.last().cloned()).into()
    }

    fn latest_becomes(self, durability: &str) -> u64 {
        until(durability, || {
            Some(self.latest()).filter(|one| one["durability"] == durability)?["step"].as_u64()
        })
    }

    fn upload_error(self) -> String {
        until("the upload fails", || self.latest()["uploadError"].as_str().map(String::from))
    }

    pub(super) fn has_ended(self, generation: usize) {
        until("it has ended", || {
            self.shown()["generations"][generation - 1]["end"].as_str().map(drop)
        });
    }
}

fn local(settings: &Value) -> Job {
    Job::new(JOB, 2, &["python3", &ddp_script("saving_locally.py"), &settings.to_string()])
}

fn holds(folder: &Path, expected: &[&str]) {
    until(&format!("{folder:?} holds {expected:?}"), || (names(folder) == expected).then_some(()));
}

#[test]
fn a_node_is_lost_with_its_disk_before_the_upload_and_all_disks_after_it() {
    let mut nodes = Nodes::start(3);
    nodes.submit(local(&json!({"upload": "storage", "keep": 1}))).resumes(1, 0);
    let first = nodes.training().save_until("uploaded");
    nodes.rename("storage", "away");
    let [_, third] = [(); 2].map(|()| nodes.training().save_until("copied"));
    contains(&nodes.training().upload_error(), "make or mount it");
    assert_eq!(nodes.training().kept(), [first, third], "the only upload stays");
    contains(&nodes.place.muster(&["checkpoints", "ls", JOB]).ok().stdout, "the upload fails");
    nodes.replace(0);
    let training = nodes.training();
    training.resumes(2, third);
    nodes.place.wait_for_logs(JOB, "reads 3 files", 3);

    nodes.rename("away", "storage");
    assert_eq!(training.latest_becomes("uploaded"), third);
    holds(&nodes.folder("storage"), &["latest.txt", &format!("step-{third:08}-g1")]);
    let disks = [0, 1, 2].map(|rank| nodes.folder(&nodes.node_of(rank)));
    nodes.place.muster(&["suspend", JOB]).ok();
    training.has_ended(2);
    let last = training.latest_becomes("uploaded");
    assert_eq!(training.shown()["generations"][1]["lastStep"], last, "no step is lost");
    for disk in disks {
        assert!(!disk.join(format!("step-{first:08}-g1")).exists(), "copies are deleted, too");
        fs::remove_dir_all(disk).expect("it is there");
    }

    // The gang has twice the size, and a storage that is late costs no checkpoint.
    fs::write(nodes.path("processes"), "2").expect("room");
    nodes.rename("storage", "away");
    fs::create_dir(nodes.path("storage")).expect("room");
    nodes.place.muster(&["resume", JOB]).ok();
    nodes.place.wait_for_logs(JOB, "is it mounted?", 3);
    nodes.rename("away", "storage");
    nodes.place.wait_for_logs(JOB, &format!("resumes from {last}."), 6);
    until("it steps", || training.shown()["generations"][2]["lastStep"].as_u64());
    (0..6).for_each(|rank| training.tell(&format!("end-{rank}")));
    nodes.rename("storage", "away");
    let end = training.save_until("copied");
    nodes.rename("away", "storage");
    nodes.place.wait_for_phase(JOB, "Succeeded");
    assert_eq!(names(&nodes.folder("storage")), ["latest.txt", &format!("step-{end:08}-g3")]);
    contains(&nodes.place.muster(&["checkpoints", "verify", JOB]).ok().stdout, "is whole");
}

#[test]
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
    let job = variables.iter().fold(local(&json!({"keep": 1})), |job, one| job.env(one.0, one.1));
    let training = nodes.submit(job);
    training.resumes(1, 0);
    send(&minio.0.id().to_string(), Signal::STOP);
    let [first, _] = [(); 2].map(|()| training.save_until("copied"));
    training.tell("large-1");
    let third = training.save_until("copied");
    assert_eq!(training.kept(), [first, third], "what is being uploaded stays");
    send(&minio.0.id().to_string(), Signal::CONT);
    training.latest_becomes("uploaded");
    holds(&nodes.folder("storage/runs/ours"), &["latest.txt", &format!("step-{third:08}-g1")]);

    fs::remove_dir_all(nodes.folder(&nodes.node_of(2))).expect("it has the copy");
    nodes.replace(1);
    nodes.training().resumes(2, third);
    let verify = |key| {
        let mut command = nodes.place.command(&["checkpoints", "verify", JOB]);
        command.envs(variables).env("AWS_SECRET_ACCESS_KEY", key).env_remove("AWS_SESSION_TOKEN");
        Outcome::of(command.output().expect("it runs"))
    };
    contains(&verify("open-sesame").ok().stdout, "is whole");
    contains(&verify("a-wrong-key").stderr, "AWS_SECRET_ACCESS_KEY");
}

#[test]
fn damage_is_repaired_from_the_storage_and_passed_over_if_it_is_there_too() {
    let place = Place::up();
    fs::create_dir(place.data().join("storage")).expect("room");
    let training = Training::submit(&place, saving(&json!({"upload": "storage"})));
    training.resumes(1, 0);
    let first = training.save_until("uploaded");
    let is_copier = |pid: &i32| {
        fs::read_to_string(format!("/proc/{pid}/cmdline"))
            .is_ok_and(|all| all.contains("\0copier\0"))
    };
    let copiers: Vec<i32> = replica_processes(place.data()).into_iter().filter(is_copier).collect();
    assert_eq!(copiers.len(), 3);
    copiers.iter().for_each(|pid| send(&pid.to_string(), Signal::KILL));
    let second = training.save_until("uploaded");
    let damage = |place: &str, step: u64, name: &str| {
        let folder = training.shown()[place].as_str().expect("a folder").to_owned();
        fs::write(format!("{folder}/step-{step:08}-g1/{name}"), "[]").expect("room");
    };
    damage("folder", second, "1.txt");
    damage("upload", second, "1.txt");
    damage("folder", first, "0.txt");
    damage("folder", first, ".muster/2.json");
    contains(&place.muster(&["checkpoints", "verify", JOB]).stdout, "damaged: 1.txt has changed");
    training.signal(0, Signal::KILL);
    training.resumes(2, first);
    training.describes("1.txt has changed");
}

#[test]
fn a_file_that_ranks_on_two_nodes_write_is_neither_overwritten_nor_taken_for_uploaded() {
    let nodes = Nodes::start(2);
    let script = "import muster, os\nnode = os.environ['MUSTER_NODE']\nmuster.init(node, upload='storage')\n\
                  with muster.checkpoint(1) as ckpt: ckpt.path('model').write_text(node)";
    let training = nodes.submit(Job::new(JOB, 1, &["python3", "-c", script]));
    contains(&training.upload_error(), "two ranks have written model");
    until("the copy fails", || {
        nodes.place.muster(&["describe", JOB]).stdout.contains("is not copied").then_some(())
    });
    for node in ["node-0", "node-1"] {
        let model = fs::read_to_string(nodes.folder(node).join("step-00000001-g1/model"));
        assert_eq!(model.expect("it is there"), node);
    }
}

#[test]
fn a_process_that_outlives_a_restart_serves_its_copy_and_uploads_again() {
    let nodes = Nodes::start(2);
    let script = format!(
        "mkdir -p $MUSTER_NODE && cd $MUSTER_NODE && exec python3 '{}'",
        ddp_script("surviving.py")
    );
    let training =
        nodes.submit(Job::shell(JOB, 1, &script).env("MUSTER_CHECKPOINT_UPLOAD", "../late"));
    let logs = nodes.place.wait_for_logs(JOB, "g1: ", 2);
    until("it steps", || training.shown()["generations"][0]["lastStep"].as_u64());
    let step = training.save_until("copied");
    fs::remove_file(training.folder().join(format!("step-{step:08}-g1/step")))
        .expect("it is there");
    let pid = logs.split("g1: 0 2 ").nth(1).and_then(|rest| rest.split(' ').next());
    send(pid.expect("it was printed"), Signal::KILL);
    contains(&nodes.place.wait_for_logs(JOB, "g2: ", 2), "goes on in generation 2");
    nodes.rename("storage", "late");
    assert_eq!(training.latest_becomes("uploaded"), step);
    assert_eq!(training.shown()["generations"][1]["resumedStep"], step);
}

#[test]
fn a_job_that_ends_at_once_has_uploaded_its_checkpoint() {
    let place = Place::up();
    let script = "import muster\nmuster.init(upload='.')\n\
                  with muster.checkpoint(1) as ckpt: ckpt.path('model').write_text('x')";
    let job = Job::new(JOB, 0, &["python3", "-c", script]).write(place.data());
    place.muster(&["run", &job.to_string_lossy()]).ok();
    assert_eq!(Training(&place).latest()["durability"], "uploaded");
}
