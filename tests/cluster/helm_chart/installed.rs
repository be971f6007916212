//! A cluster from `helm install`, used from outside while its pods are replaced.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use muster_tests::{
    Image, Instance, Kubernetes, Outcome, image_archive, muster_binary, muster_chart, until,
};
use serde_json::{Value, json};

use crate::kinds::example;

const OBJECTS: &str = "/api/v1/namespaces/default";
const AGENTS: [&str; 2] = ["muster-agent-0", "muster-agent-1"];
const PIPELINE: &str = "pipelines/preprocess_train.yaml";
const TORCH_IMAGE: &str = "pytorch/pytorch:latest";
/// The image of the agents.
const SYSTEM_IMAGE: &str = "system:local";
/// Fits a slope on all ranks until the file `/shared/stop` exists.
const TRAINING: &str = r#"
import itertools, os, time
import torch, torch.distributed as dist

dist.init_process_group("gloo")
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(1, 1, bias=False))
optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
for step in itertools.count():
    inputs = torch.ones(8, 1)
    optimizer.zero_grad()
    ((model(inputs) - 3 * inputs) ** 2).mean().backward()
    optimizer.step()
    stop = torch.tensor([float(os.path.exists("/shared/stop"))])
    dist.all_reduce(stop)
    if step == 0:
        print("training with", os.environ["MASTER_ADDR"], flush=True)
    if step > 20 and stop:
        break
    time.sleep(0.2)
print(f"slope {model.module.weight.item():.2f}")
dist.destroy_process_group()
"#;

/// A release of the chart, and a client on the Kubernetes node, where no Service has a name.
struct Release {
    cluster: Kubernetes,
    values: Value,
}

impl Release {
    fn install(cluster: Kubernetes) -> Self {
        cluster.load_muster_image();
        cluster.load_image(&Image::python("python", "").named(SYSTEM_IMAGE));
        cluster.add_local_volumes(7);
        let shared = cluster.path().join("shared");
        fs::create_dir(&shared).unwrap();
        fs::create_dir(cluster.path().join("project")).unwrap();

        let mut pool = cluster.share_environments(&AGENTS);
        let volume = json!({"name": "shared", "hostPath": {"path": shared}});
        pool["volumes"].as_array_mut().unwrap().push(volume);
        let mount = json!({"name": "shared", "mountPath": "/shared"});
        pool["volumeMounts"].as_array_mut().unwrap().push(mount);

        let agents = json!({"image": SYSTEM_IMAGE, "resources": {"cpu": "700m", "memory": "3Gi"}});
        let release = Self { cluster, values: json!({"agents": agents, "pools": {"agent": pool}}) };
        release.apply_values();
        release.create_admin();
        release
    }

    fn create_admin(&self) {
        let token = self.in_member("token create --user admin --grant admin").ok().stdout;
        fs::write(self.file("admin.token"), token).unwrap();
        fs::set_permissions(self.file("admin.token"), Permissions::from_mode(0o600)).unwrap();
    }

    fn apply_values(&self) {
        let values = self.file("values.json");
        fs::write(&values, self.values.to_string()).unwrap();
        let upgrade = ["upgrade", "--install", "muster", muster_chart(), "--wait", "--timeout=10m"];
        self.cluster.helm(&[&upgrade[..], &["--values", &values.to_string_lossy()]].concat()).ok();
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.path().join(name)
    }

    fn object(&self, path: &str) -> Value {
        self.cluster.get(&format!("{OBJECTS}/{path}")).ok()
    }

    fn address_of(&self, service: &str) -> String {
        self.object(&format!("services/{service}"))["spec"]["clusterIP"].as_str().unwrap().into()
    }

    fn in_member(&self, line: &str) -> Outcome {
        let line = format!("exec muster-member-0 -- muster {line}");
        self.cluster.kubectl(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs a `muster` command whose arguments have no spaces.
    fn muster(&self, line: &str) -> Outcome {
        let mut command = self.cluster.command(muster_binary());
        command.env("MUSTER_SERVER", format!("https://{}:7450", self.address_of("muster-api")));
        command.env("MUSTER_TOKEN_FILE", self.file("admin.token"));
        command.env("XDG_CONFIG_HOME", self.file("config")).current_dir(self.file("project"));
        Outcome::of(command.args(line.split(' ')).output().expect("muster runs"))
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.file("project").join(name), text).unwrap();
    }

    /// Waits for three voters that the leader hears, and returns the leader's pod.
    fn wait_for_members(&self) -> String {
        until("three members vote", || {
            let listed = self.muster("members -o json");
            let list = (listed.code == 0).then(|| listed.json())?;
            let members = list["items"].as_array()?;
            let leader = members.iter().find(|member| member["role"] == "Leader")?;
            let follows = |member: &&Value| member["role"] == "Voter" && member["active"] == true;
            let pod = leader["address"].as_str()?.split('.').next()?;
            (members.iter().filter(follows).count() == 2).then(|| pod.to_owned())
        })
    }

    /// Removes the member that has lost its volume, and waits until its pod has joined again.
    fn replace_first_member(&self) {
        until("the member is removed", || {
            (self.muster("members remove 1").code == 0).then_some(())
        });
        until("its pod is a new member", || {
            self.muster("members -o name").stdout.contains("member/4").then_some(())
        });
        self.wait_for_members();
    }

    /// Deletes pods, and waits until their successors have addresses.
    fn replace(&self, pods: &[&str]) {
        let uid = |pod: &&str| self.object(&format!("pods/{pod}"))["metadata"]["uid"].take();
        let uids: Vec<Value> = pods.iter().map(uid).collect();
        self.cluster.kubectl(&[&["delete", "pod", "--wait=false"], pods].concat()).ok();
        for (pod, uid) in pods.iter().zip(uids) {
            self.cluster.wait_for(&format!("{OBJECTS}/pods/{pod}"), |pod| {
                pod.json()["metadata"]["uid"] != uid && pod.json()["status"]["podIP"].is_string()
            });
        }
    }

    /// Waits until the training has started with its first rank at the current address of an agent.
    fn wait_for_training(&self) {
        let lines = AGENTS.map(|pod| {
            let pod = self.object(&format!("pods/{pod}"));
            format!("training with {}\n", pod["status"]["podIP"].as_str().unwrap())
        });
        until("the training runs", || {
            let logs = self.muster("logs train").stdout;
            lines.iter().any(|line| logs.contains(line)).then_some(())
        });
    }
}

impl Drop for Release {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for line in ["members", "get nodes,pods,events -o wide", "logs train"] {
                let outcome = self.in_member(line);
                eprintln!("muster {line}\n{}{}", outcome.stdout, outcome.stderr);
            }
        }
    }
}

#[test]
#[ignore = "long: installs Muster on a Kubernetes cluster"]
fn a_training_and_a_pipeline_run_while_the_pods_of_the_chart_are_replaced() {
    // This also builds the environments, which the agents cannot download.
    Image::python(TORCH_IMAGE, "");
    let expected = Instance::up().muster(&["pipeline", "run", &example(PIPELINE)]).ok().stdout;
    let Some(cluster) = Kubernetes::start() else { return };
    let mut release = Release::install(cluster);

    let leader = release.wait_for_members();
    agents_offer_the_resources_of_their_pods(&release);

    release.write("train.py", TRAINING);
    let options = format!("--name train --nodes 2 --cpus 0.4 --image {TORCH_IMAGE}");
    release.muster(&format!("run -d {options} -- python train.py")).ok();
    release.wait_for_training();
    release.muster(&format!("pipeline run {} --name first --detach", example(PIPELINE))).ok();

    release.replace(&[&leader]);
    release.wait_for_members();
    assert_eq!(release.muster("pipeline follow first").ok().stdout, expected);
    assert_eq!(release.muster("explain train -o json").ok().json()["restarts"], 0);

    release.replace(&AGENTS);
    release.wait_for_training();
    fs::write(release.file("shared/stop"), "").unwrap();
    release.muster("wait train --timeout 5m").ok();
    assert!(release.muster("logs train").ok().stdout.contains("slope 3.00"));

    jobs_get_images_accounts_and_limits(&release);
    a_service_answers_through_the_gateway(&release);
    a_notebook_starts_with_its_home(&release);
    an_upgrade_adds_unprivileged_agents(&mut release);
    members_return_without_their_addresses_or_a_volume(&release);
}

fn agents_offer_the_resources_of_their_pods(release: &Release) {
    let bytes = |gibibytes: u64| (gibibytes << 30).to_string();
    let expected = json!({"cpu": "700m", "memory": bytes(3), "ephemeral-storage": bytes(100)});
    for agent in AGENTS {
        let node = until("the agent has registered", || {
            let node = release.muster(&format!("get node {agent} -o json"));
            (node.code == 0).then(|| node.json())
        });
        assert_eq!(node["status"]["capacity"], expected);
    }
}

fn jobs_get_images_accounts_and_limits(release: &Release) {
    let folder = tempfile::tempdir().unwrap();
    let archive = image_archive(folder.path(), json!({"Env": ["PATH=/bin"]})).unwrap();
    fs::copy(archive, release.file("shared/image.tar")).unwrap();
    release.write("inspect.sh", "grep -q ann /etc/passwd && test `id -u` != 0");
    release.muster("run --image /shared/image.tar -- sh inspect.sh").ok();

    release.write("steal.sh", "cat /etc/muster/join/token");
    let stolen = release.muster("run --max-restarts 0 --no-install -- sh steal.sh");
    assert!(format!("{stolen:?}").contains("Permission denied"), "{stolen:?}");

    release.write("greedy.py", "print(len(b'x' * 500_000_000))");
    let greedy =
        release.muster("run --max-restarts 0 --memory 100Mi --image python -- python greedy.py");
    assert!(greedy.code == 1 && greedy.stderr.contains("memory"), "{greedy:?}");
}

fn a_service_answers_through_the_gateway(release: &Release) {
    let container = json!({
        "name": "kserve-container",
        "image": "python",
        "command": ["sh", "-c", "cd /tmp; echo 42 > answer; exec python -m http.server 8080"],
        "resources": {"limits": {"cpu": "300m", "memory": "200Mi"}},
    });
    let service = json!({
        "apiVersion": "serving.kserve.io/v1beta1", "kind": "InferenceService",
        "metadata": {"name": "model"}, "spec": {"predictor": {"containers": [container]}},
    });
    release.write("service.json", &service.to_string());
    release.muster("apply -f service.json").ok();
    release.muster("wait isvc/model --timeout 5m").ok();

    let config = release.in_member("kubeconfig --json").ok().json();
    let authority = config["clusters"][0]["cluster"]["certificate-authority-data"].as_str();
    let url = release.muster("get isvc model -o json").ok().json()["status"]["url"].take();
    let script = format!(
        "echo {} | base64 -d > ca.crt; echo \"Authorization: Bearer $(cat admin.token)\" | \
         curl -sS --noproxy '*' --cacert ca.crt --connect-to ::{}: -H @- {url}/answer",
        authority.unwrap(),
        release.address_of("muster-gateway"),
    );
    let mut curl = release.cluster.command("sh");
    curl.args(["-ec", &script]).current_dir(release.cluster.path());
    assert_eq!(Outcome::of(curl.output().unwrap()).ok().stdout, "42\n");
    release.muster("delete isvc model").ok();
}

fn a_notebook_starts_with_its_home(release: &Release) {
    let server = "echo started > starts; exec python -m http.server 8888";
    let container = json!({"name": "lab", "image": "python", "command": ["sh", "-c", server]});
    let annotations = json!({"notebooks.kubeflow.org/http-rewrite-uri": "/"});
    let notebook = json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook",
        "metadata": {"name": "lab", "annotations": annotations},
        "spec": {"template": {"spec": {"containers": [container]}}},
    });
    release.write("notebook.json", &notebook.to_string());
    release.muster("apply -f notebook.json").ok();
    release.muster("wait notebook/lab --for=condition=Ready --timeout 5m").ok();

    let starts = release.muster("exec pod/lab-0 -- cat /home/jovyan/starts").ok();
    assert_eq!(starts.stdout, "started\n");
    release.muster("notebook stop lab").ok();
}

fn an_upgrade_adds_unprivileged_agents(release: &mut Release) {
    let state = |release: &Release| {
        let token = release.object("secrets/muster-join-agent")["data"]["token"].take();
        let pod = release.object("pods/muster-agent-0")["metadata"]["uid"].take();
        [token, pod]
    };
    let before = state(release);
    let resources = json!({"cpu": "250m", "memory": "1Gi"});
    release.values["pools"]["plain"] =
        json!({"replicas": 1, "isolateUsers": false, "resources": resources});
    release.apply_values();
    assert_eq!(state(release), before);

    // The second pod finds the keys as the first has left them.
    release.replace(&["muster-plain-0"]);
    until("its agent has connected", || {
        let log = release.cluster.kubectl(&["logs", "muster-plain-0"]).stdout;
        log.contains("session with the coordinator opened").then_some(())
    });

    release.write("who.sh", "id -u");
    let selector = "kubernetes.io/hostname=muster-plain-0";
    let ran = release.muster(&format!("run --node-selector {selector} --no-install -- sh who.sh"));
    assert!(ran.ok().stdout.contains("65532"));
    let node = release.muster("get node muster-plain-0 -o json").ok().json();
    assert_eq!(node["metadata"]["labels"]["muster.dev/containers"], "false");

    // Only the agents that isolate users need more than the strictest level.
    let level = "pod-security.kubernetes.io/enforce=restricted";
    let label = ["label", "--dry-run=server", "namespace", "default", level];
    let warnings = release.cluster.kubectl(&label).ok().stderr;
    assert!(warnings.contains("muster-agent-0 (and 1 other pod)"), "{warnings}");
    assert!(!warnings.contains("muster-member") && !warnings.contains("plain"), "{warnings}");
}

fn members_return_without_their_addresses_or_a_volume(release: &Release) {
    release.replace(&["muster-member-0", "muster-member-1", "muster-member-2"]);
    release.wait_for_members();

    // The first pod must join the others, although it once created the cluster.
    release.cluster.kubectl(&["delete", "pvc", "data-muster-member-0", "--wait=false"]).ok();
    release.replace(&["muster-member-0"]);
    release.replace_first_member();
    release.muster(&format!("pipeline run {} --no-cache", example(PIPELINE))).ok();
}

#[test]
#[ignore = "long: installs Muster on a Kubernetes cluster"]
fn a_reinstallation_without_the_first_volume_creates_no_second_cluster() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.load_muster_image();
    cluster.add_local_volumes(4);
    fs::create_dir(cluster.path().join("project")).unwrap();
    let release = Release { cluster, values: json!({"pools": {"agent": null}}) };
    release.apply_values();
    release.create_admin();
    release.wait_for_members();

    release.cluster.helm(&["uninstall", "muster", "--wait"]).ok();
    assert!(release.object("secrets/muster-join-member")["data"]["token"].is_string());
    release.cluster.kubectl(&["delete", "pvc", "data-muster-member-0"]).ok();
    release.cluster.helm(&["install", "muster", muster_chart(), "--set=pools.agent=null"]).ok();

    release.replace_first_member();
}
