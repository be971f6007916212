//! Buckets whose credentials expire. Every address of a provider leads to a local stand-in.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use muster_tests::{Instance, Job, Outcome, Role, muster, script_path, until, until_within};
use tempfile::TempDir;

pub(crate) const INSTANCE: (&str, &str) = ("MUSTER_BUCKET_IDENTITY", "instance");
const LENT: [(&str, &str); 2] = [INSTANCE, ("MUSTER_BUCKET_NAMESPACES", "other, default")];
const KEYS: [(&str, &str); 3] = [
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "key"),
    ("AWS_SESSION_TOKEN", "first-token"),
];

/// Saves as many bytes as its second argument says, whenever it is asked to.
const TRAINING: &str = "
import itertools, sys, time, muster
muster.init(sys.argv[1], upload='s3://bucket/runs')
for step in itertools.count(1):
    time.sleep(0.05)
    muster.step(step)
    if muster.should_save():
        with muster.checkpoint(step) as checkpoint:
            checkpoint.path('model').write_bytes(bytes(int(sys.argv[2])))
";

/// A running `cloud.py`.
pub(crate) struct Cloud {
    server: Child,
    folder: TempDir,
}

impl Cloud {
    pub(crate) fn start() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let server =
            Command::new("python3").arg(script_path("cloud.py")).current_dir(&folder).spawn();
        let cloud = Self { server: server.expect("a Python"), folder };
        for (name, text) in [("token", "first-token"), ("proof", "the-proof"), ("asked", "")] {
            cloud.set(name, text);
        }
        cloud
    }

    fn path(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    fn set(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).expect("a writable folder");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    /// Returns the settings of all providers, without choosing one, and then `more`.
    pub(crate) fn variables(&self, more: &[(&str, &str)]) -> Vec<(String, String)> {
        let ports = until("the stand-in listens", || {
            fs::read_to_string(self.path("ports")).ok().filter(|ports| !ports.is_empty())
        });
        let (plain, secure) = ports.split_once(' ').expect("two ports");
        let url = format!("http://127.0.0.1:{plain}");
        let variables = [
            ("AWS_ENDPOINT_URL", &*url),
            ("AWS_ENDPOINT_URL_S3", &url),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &url),
            ("AWS_ENDPOINT_URL_STS", &format!("https://127.0.0.1:{secure}/sts")),
            ("AWS_CA_BUNDLE", &self.read("cert.pem")),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", &self.path("proof")),
            ("AWS_ROLE_ARN", "role"),
            ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", ""),
            ("AWS_CONTAINER_CREDENTIALS_FULL_URI", &format!("{url}/container")),
            ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", &self.path("proof")),
            ("AWS_ACCESS_KEY_ID", ""),
            ("HF_ENDPOINT", &format!("{url}/hub")),
        ];
        let all: std::collections::BTreeMap<_, _> = variables.iter().chain(more).copied().collect();
        all.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    fn copy(&self, from: &str, to: &str, variables: &[(&str, &str)]) -> Outcome {
        let mut copy = muster();
        copy.args(["cp", from, &self.path(to)]).env("MUSTER_DATA_DIR", self.path("data"));
        Outcome::of(copy.envs(self.variables(variables)).output().expect("muster runs"))
    }

    /// Starts a node and a training job, each with further variables.
    fn train(&self, of_node: &[(&str, &str)], of_job: &[(&str, &str)], bytes: &str) -> Instance {
        let mut node = Instance::new();
        node.environment = self.variables(of_node);
        node.start(Role::Up);
        node.wait_until_ready();

        let mut job =
            Job::new("train", 0, &["python3", "-c", TRAINING, &self.path("local"), bytes]);
        for (name, value) in self.variables(of_job) {
            job = job.env(&name, &value);
        }
        node.muster(&["apply", "-f", &job.write(node.data()).to_string_lossy()]).ok();
        // A checkpoint can be requested once the coordinator knows of a step.
        until("it steps", || {
            let listing = node.muster(&["checkpoints", "ls", "train", "-o", "json"]).ok().json();
            listing["generations"][0]["lastStep"].as_u64()
        });
        node
    }
}

impl Drop for Cloud {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

fn upload(node: &Instance) {
    node.muster(&["checkpoints", "save", "train"]).ok();
    until_within(Duration::from_secs(120), "the checkpoint is uploaded", || {
        let listing = node.muster(&["checkpoints", "ls", "train", "-o", "json"]).ok().json();
        (listing["checkpoints"].as_array()?.last()?["durability"] == "uploaded").then_some(())
    });
}

fn assert_upload_fails(node: &Instance, cause: &str) {
    node.muster(&["checkpoints", "save", "train"]).ok();
    let text = until("the failure is explained", || {
        Some(node.muster(&["explain", "train"]).stdout).filter(|it| it.contains(cause))
    });
    assert!(text.contains("not uploaded") && !text.contains("first-token"), "{text}");
}

#[test]
#[ignore = "verify: needs openssl"]
fn a_provider_is_asked_only_if_it_is_chosen_and_complete() {
    let cloud = Cloud::start();
    for (provider, missing, message) in [
        ("", "UNUSED", "AccessDenied"),
        ("auto", "UNUSED", "set it to instance, web-identity or container"),
        ("web-identity", "AWS_ROLE_ARN", "AWS_ROLE_ARN must be set"),
        ("container", "AWS_CONTAINER_CREDENTIALS_FULL_URI", "FULL_URI must be set"),
    ] {
        let copied = cloud.copy("s3://bucket/set", "no", &[(INSTANCE.0, provider), (missing, "")]);
        assert!(copied.code != 0 && copied.stderr.contains(message), "{}", copied.stderr);
    }
    cloud.copy("s3://bucket/set", "keys", &[&KEYS[..], &[INSTANCE]].concat()).ok();
    assert_eq!(cloud.read("asked"), "");

    for (provider, request) in [
        ("instance", "/latest/"),
        ("web-identity", "WebIdentityToken=the-proof"),
        ("container", "/container the-proof"),
    ] {
        cloud.set("asked", "");
        cloud.copy("s3://bucket/set", provider, &[(INSTANCE.0, provider)]).ok();
        assert!(cloud.read("asked").lines().all(|line| line.contains(request)), "{provider}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn lent_credentials_are_renewed_until_the_owner_withdraws_them() {
    let cloud = Cloud::start();
    let mut node = cloud.train(&LENT, &[], "1");
    upload(&node);
    cloud.set("token", "second-token");
    upload(&node);

    node.stop(Role::Up);
    node.environment = cloud.variables(&[INSTANCE, (LENT[1].0, "other")]);
    node.start(Role::Up);
    node.wait_for_node();
    assert_upload_fails(&node, "gives no credentials");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_cannot_choose_the_nodes_identity() {
    let cloud = Cloud::start();
    let node = cloud.train(&[INSTANCE], &LENT, "1");
    assert_upload_fails(&node, "403");
    assert_eq!(cloud.read("asked"), "");
}

#[test]
#[ignore = "verify: starts daemons"]
fn explain_names_an_expired_token_and_a_provider_that_refuses() {
    let cloud = Cloud::start();
    let node = cloud.train(&[], &KEYS, "1");
    upload(&node);
    cloud.set("token", "second-token");
    assert_upload_fails(&node, "the session token has expired");

    cloud.set("no-role", "");
    assert_upload_fails(&cloud.train(&LENT, &[], "1"), "no role is attached");
}

#[test]
#[ignore = "long: the server takes more than a minute"]
fn an_upload_waits_for_the_server_to_join_its_parts() {
    let cloud = Cloud::start();
    cloud.set("join-seconds", "70");
    let node = cloud.train(&[], &KEYS, "9000000");
    upload(&node);
    let description = node.muster(&["describe", "train"]).ok().stdout;
    assert!(!description.contains("CheckpointNotUploaded"), "{description}");
    cloud.set("join-seconds", "0");
}

#[test]
#[ignore = "verify: needs openssl"]
fn a_final_slash_marks_a_folder_and_empty_files_are_kept() {
    let cloud = Cloud::start();
    cloud.copy("s3://bucket/set", "set", &KEYS).ok();
    let files = ["set/a.txt", "set/_SUCCESS", "set/deep/er/b"].map(|name| cloud.read(name));
    assert_eq!(files, ["content", "", "b"]);
    assert!(!Path::new(&cloud.path("set/.ipynb_checkpoints")).is_file());
}

#[test]
#[ignore = "verify: needs openssl"]
fn a_file_that_the_hub_refuses_as_a_whole_comes_in_ranges() {
    let cloud = Cloud::start();
    cloud.copy("hf://team/model", "model", &[]).ok();
    let content = cloud.read("model/huge.bin");
    assert!(content.len() == (64 << 20) + 3 && content.ends_with(" the end"));
}
