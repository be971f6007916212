//! Configures and starts the programs of a cluster, and the failure of its node.

use serde_json::{Value, json};

use super::sandbox::Process;
use super::{Kubernetes, api};
use crate::kube_apiserver::kubeconfig;
use crate::wait::until;

/// The address of the node, which is also the gateway and the name server of its pods.
const NODE_ADDRESS: &str = "10.200.0.1";
pub(super) const POD_RANGE: &str = "10.200.0.0/16";
const SERVICE_RANGE: &str = "10.201.0.0/16";
/// The address of the Service `kubernetes`, through which pods reach the API server.
const API_SERVICE: &str = "10.201.0.1:443";
pub(super) const BRIDGE: &str = "pods";
/// The flags of the scheduler and the controller manager. With their default rate limits, a gang
/// of a thousand pods would wait for minutes.
const CONTROLLER_FLAGS: [&str; 4] =
    ["--leader-elect=false", "--secure-port=0", "--kube-api-qps=1000", "--kube-api-burst=2000"];

impl Kubernetes {
    pub(super) fn start_components(&mut self, credential_flags: &[String]) {
        for line in [
            "link set lo up".to_owned(),
            format!("link add {BRIDGE} type bridge"),
            format!("address add {NODE_ADDRESS}/16 dev {BRIDGE}"),
            format!("link set {BRIDGE} up"),
            format!("route add {SERVICE_RANGE} dev {BRIDGE}"),
        ] {
            let line: Vec<&str> = ["ip"].into_iter().chain(line.split(' ')).collect();
            self.sandbox.run(&line).expect("the network can be configured");
        }
        self.start_api_server(credential_flags);
        self.start_containerd();
        self.wait_for_component("the API server has a certificate", |cluster| {
            cluster.certificates().with_extension("key").exists()
        });
        let config = format!("--kubeconfig={}", self.file("kubeconfig"));
        self.launch("kubectl", &["proxy", &config, &format!("--port={}", api::PROXY_PORT)]);
        self.wait_for_component("the API server is ready", |cluster| cluster.exists("/readyz"));

        self.start_node();
        self.launch("kube-scheduler", &[&CONTROLLER_FLAGS[..], &[&*config]].concat());
        self.start_controller_manager(&config);
        self.start_services(&config);
        self.wait_for_component("the node accepts pods", |cluster| {
            let node = cluster.get(&format!("/api/v1/nodes/{}", Self::NODE)).json();
            node["kind"] == "Node" && node["spec"]["taints"].is_null()
        });
        self.wait_for_namespace("default");
        self.wait_for_component("Services are routed", |cluster| {
            let address = API_SERVICE.parse().expect("an address");
            let timeout = std::time::Duration::from_millis(200);
            cluster.in_network(|| std::net::TcpStream::connect_timeout(&address, timeout)).is_ok()
        });
    }

    fn start_api_server(&mut self, credential_flags: &[String]) {
        self.write_kubeconfig("kubeconfig", &self.token);
        self.launch("etcd", &["--data-dir=/run/etcd"]);
        let advertised = format!("--advertise-address={NODE_ADDRESS}");
        let services = format!("--service-cluster-ip-range={SERVICE_RANGE}");
        let mut flags = vec![
            "--etcd-servers=http://127.0.0.1:2379",
            "--kubelet-preferred-address-types=InternalIP",
            // Some distributions enable this plugin, which asks for more permissions.
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
            // For the policy that keeps the kubelet from pulling images.
            "--feature-gates=MutatingAdmissionPolicy=true",
            "--runtime-config=admissionregistration.k8s.io/v1beta1=true",
            &advertised,
            &services,
        ];
        let features = self.feature_flags();
        flags.extend(credential_flags.iter().chain(&features).map(String::as_str));
        self.launch("kube-apiserver", &flags);
    }

    fn feature_flags(&self) -> Vec<String> {
        self.features.iter().map(|feature| format!("--feature-gates={feature}=true")).collect()
    }

    /// Writes a kubeconfig that authenticates with `token`, and returns its path.
    pub(super) fn write_kubeconfig(&self, name: &str, token: &str) -> String {
        let server = json!({
            "server": format!("https://{}", Self::SERVER),
            "certificate-authority": self.certificates(),
        });
        self.write(name, &kubeconfig(&server, &json!({"token": token})))
    }

    fn start_controller_manager(&mut self, config: &str) {
        let key = format!("--service-account-private-key-file={}", self.file("accounts.key"));
        let authority = format!("--root-ca-file={}", self.certificates().display());
        // Simulated nodes send no heartbeats, and must stay ready.
        let grace = "--node-monitor-grace-period=24h";
        let flags = [config, &key, &authority, grace, "--flex-volume-plugin-dir=/run/flex"];
        self.launch("kube-controller-manager", &[&CONTROLLER_FLAGS[..], &flags].concat());
    }

    /// Starts what gives Services their addresses and names.
    fn start_services(&mut self, config: &str) {
        let pods = format!("--cluster-cidr={POD_RANGE}");
        // The limit of tracked connections belongs to the whole machine, and 0 leaves it alone.
        let flags = ["--conntrack-max-per-core=0", "--iptables-localhost-nodeports=false"];
        self.launch("kube-proxy", &[&flags[..], &[config, &pods]].concat());
        let access = format!("kubeconfig {} test", self.file("kubeconfig"));
        let zones = format!(". {{\nkubernetes cluster.local in-addr.arpa {{\n{access}\n}}\n}}\n");
        let zones = self.write("Corefile", &zones);
        self.launch("coredns", &["-conf", &zones]);
    }

    /// Starts the kubelet, which registers the node if it does not exist.
    pub fn start_node(&mut self) {
        let settings = self.write("kubelet.json", &kubelet_settings().to_string());
        let mut kubelet = self.sandbox.command(self.programs.join("kubelet"));
        kubelet.args(["--config", &settings, "--node-ip", NODE_ADDRESS]);
        kubelet.arg("--kubeconfig").arg(self.kubeconfig()).args(self.feature_flags());
        self.kubelet = Some(Process::spawn(&mut kubelet, self.path().join("kubelet.log")));
    }

    /// Kills the kubelet and all containers, as a power cut would, and marks the node as not ready.
    pub fn stop_node(&mut self) {
        self.kubelet = None;
        for container in self.sandbox.containers() {
            self.kill_container(&container);
        }
        let status = json!({"status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}});
        self.patch(&format!("/api/v1/nodes/{}/status", Self::NODE), &status).ok();
    }

    pub(super) fn wait_for_namespace(&self, name: &str) {
        for object in ["serviceaccounts/default", "configmaps/kube-root-ca.crt"] {
            let path = format!("/api/v1/namespaces/{name}/{object}");
            until(&format!("{path} exists"), || self.exists(&path).then_some(()));
        }
    }

    /// Starts one of conda-forge's programs or, failing that, one of the machine's.
    pub(super) fn launch(&mut self, program: &str, arguments: &[&str]) {
        let installed = Some(self.programs.join(program)).filter(|path| path.exists());
        let mut command = self.sandbox.command(installed.unwrap_or_else(|| program.into()));
        command.args(arguments).env("HOME", self.path());
        let process = Process::spawn(&mut command, self.path().join(format!("{program}.log")));
        self.components.push(process);
    }

    /// Waits for a condition, but fails at once if a component exits.
    pub(super) fn wait_for_component(&mut self, description: &str, holds: impl Fn(&Self) -> bool) {
        until(description, || {
            let exits = self.component_exits();
            assert!(exits.is_empty(), "while waiting until {description}, {}", exits.join("\n"));
            std::thread::park_timeout(api::POLL_INTERVAL);
            holds(self).then_some(())
        });
    }

    /// Returns the exit status and the end of the log of each component that has exited.
    pub(super) fn component_exits(&mut self) -> Vec<String> {
        let mut exits = Vec::new();
        for process in self.components.iter_mut().chain(&mut self.kubelet) {
            if let Some(status) = process.exit_status() {
                exits.push(format!("a component has ended with {status}; {}", process.log_tail()));
            }
        }
        exits
    }
}

fn kubelet_settings() -> Value {
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "clusterDNS": [NODE_ADDRESS],
        "clusterDomain": "cluster.local",
        "resolvConf": "",
        "volumePluginDir": "/run/flex",
        // Only the cluster's own network reaches the kubelet.
        "authentication": {"anonymous": {"enabled": true}, "webhook": {"enabled": false}},
        "authorization": {"mode": "AlwaysAllow"},
        // The rest of the machine is not the kubelet's to manage.
        "cgroupsPerQOS": false,
        "enforceNodeAllocatable": [],
        "failCgroupV1": false,
        "failSwapOn": false,
        "makeIPTablesUtilChains": false,
        "oomScoreAdj": 0,
        // An image that is deleted cannot be pulled again.
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"nodefs.available": "10Mi"},
    })
}
