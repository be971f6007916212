//! Installs Muster's operator in a cluster, or runs it beside one.

use std::path::Path;
use std::process::Command;

use serde_json::json;

use super::Kubernetes;
use super::faults::FaultProxy;
use super::images::copy_program;
use super::sandbox::Process;
use crate::binary::{Outcome, operator_binaries};
use crate::kube_apiserver::kubeconfig;

/// The namespace of the operator's Deployment.
pub const OPERATOR_NAMESPACE: &str = "muster-system";
/// The chart's default image.
const IMAGE: &str = concat!("muster-operator:", env!("CARGO_PKG_VERSION"));

/// Returns the path of the operator's Helm chart.
pub fn chart() -> &'static str {
    concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/helm/muster-operator")
}

impl Kubernetes {
    /// Loads the operator's image, with the files and settings that `cargo xtask dist` gives it.
    pub fn load_operator_image(&self) {
        let binaries = operator_binaries();
        let config = json!({"Entrypoint": ["/usr/bin/muster-operator"], "Env": ["PATH=/usr/bin"]});
        self.load_files(IMAGE, config, |root| {
            copy_program(&binaries.operator, root)?;
            copy_program(&binaries.sidecar, root)
        });
    }

    /// Installs or upgrades the chart with values such as `replicas=2`, and waits until it is
    /// ready.
    pub fn install_chart(&self, values: &[&str]) {
        let mut arguments = vec!["upgrade", "--install", "muster-operator", chart(), "--wait"];
        arguments.extend(["--namespace", OPERATOR_NAMESPACE, "--create-namespace"]);
        arguments.extend(values.iter().flat_map(|value| ["--set", value]));
        self.helm(&arguments).ok();
        // After an upgrade, the old operator must not see the next job.
        let pods = format!("/api/v1/namespaces/{OPERATOR_NAMESPACE}/pods");
        self.wait_for(&pods, |pods| !pods.body.contains("deletionTimestamp"));
    }

    /// Applies what `muster-operator` prints with these arguments, such as `crds`.
    pub fn apply_generated(&self, arguments: &[&str]) {
        let printed = Command::new(&operator_binaries().operator).args(arguments).output();
        let printed = Outcome::of(printed.expect("the operator runs")).ok().stdout;
        self.kubectl_with_input(&["apply", "--server-side", "--filename=-"], &printed).ok();
        self.wait_for_definitions();
    }

    /// Waits until the API server serves all CustomResourceDefinitions.
    pub fn wait_for_definitions(&self) {
        for definition in self.list("/apis/apiextensions.k8s.io/v1/customresourcedefinitions") {
            let text = |pointer: &str| {
                definition.pointer(pointer).and_then(|value| value.as_str()).unwrap_or_default()
            };
            let path = format!("/apis/{}/{}", text("/spec/group"), text("/spec/versions/0/name"));
            let name = format!("\"{}\"", text("/spec/names/plural"));
            self.wait_for(&path, |discovery| discovery.body.contains(&name));
        }
    }

    /// Installs the operator's image, its chart with these values, and the definitions of all
    /// kinds.
    pub fn install_operator(&self, values: &[&str]) {
        self.load_operator_image();
        self.apply_generated(&["crds"]);
        self.install_chart(values);
    }

    /// Returns a token of the operator's service account, which the chart has created.
    pub fn operator_token(&self) -> String {
        let create = ["create", "token", "muster-operator", "--namespace", OPERATOR_NAMESPACE];
        self.kubectl(&create).ok().stdout.trim().to_owned()
    }

    /// Runs the operator as a process beside the node, with the service account of a chart that was
    /// installed with `replicas=0`. `name` names its log.
    pub fn run_operator(&self, name: &str, proxy: Option<&FaultProxy>, flags: &[&str]) -> Process {
        self.run_operator_binary(&operator_binaries().operator, name, proxy, flags)
    }

    /// Like [`Kubernetes::run_operator`], with another build of the operator.
    pub fn run_operator_binary(
        &self,
        binary: &Path,
        name: &str,
        proxy: Option<&FaultProxy>,
        flags: &[&str],
    ) -> Process {
        let file = format!("{name}.kubeconfig");
        let config = match proxy {
            Some(proxy) => {
                let server = json!({"server": format!("http://{}", proxy.address)});
                self.write(&file, &kubeconfig(&server, &json!({})))
            }
            None => self.write_kubeconfig(&file, &self.operator_token()),
        };
        let mut operator = self.sandbox.command(binary);
        operator.args(["--metrics-bind-address=0", "--health-probe-bind-address=0"]);
        operator.args(["--leader-election-namespace", OPERATOR_NAMESPACE]);
        operator.args(flags).env("KUBECONFIG", config);
        Process::spawn(&mut operator, self.path().join(format!("{name}.log"))).logged_on_failure()
    }
}
