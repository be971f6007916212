//! The node's container runtime.

use std::path::Path;

use serde_json::{Value, json};

use super::Kubernetes;
use super::components::{BRIDGE, POD_RANGE};
use crate::cache::{cache, environments};
use crate::python;

/// Where Debian installs the CNI plugins.
pub(super) const CNI_PLUGINS: &str = "/usr/lib/cni";
/// Where every container sees this machine's `/usr`.
pub(super) const MACHINE_USR: &str = "/machine/usr";
/// The capabilities that programs in the tests need as root, a subset of containerd's defaults.
const CAPABILITIES: [&str; 8] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_KILL",
    "CAP_NET_BIND_SERVICE",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

impl Kubernetes {
    pub(super) fn start_containerd(&mut self) {
        let bridge = json!({
            "type": "bridge", "bridge": BRIDGE, "isDefaultGateway": true, "hairpinMode": true,
            "ipam": {"type": "host-local", "subnet": POD_RANGE},
        });
        let network = json!({"cniVersion": "1.0.0", "name": "pods", "plugins": [bridge]});
        std::fs::create_dir(self.path().join("cni")).expect("the file system is writable");
        self.write("cni/pods.conflist", &network.to_string());

        let networks = self.file("cni");
        let pause = Self::BUSYBOX;
        let container = self.write("container.json", &container_defaults().to_string());
        let settings = format!(
            r#"version = 2
            root = "/run/containerd-root"
            disabled_plugins = ["io.containerd.internal.v1.opt"]
            [plugins."io.containerd.grpc.v1.cri"]
            sandbox_image = "{pause}"
            disable_apparmor = true
            restrict_oom_score_adj = true
            cni.bin_dir = "{CNI_PLUGINS}"
            cni.conf_dir = "{networks}"
            containerd.runtimes.runc.runtime_type = "io.containerd.runc.v2"
            containerd.runtimes.runc.base_runtime_spec = "{container}"
            "#
        );

        let settings = self.write("containerd.toml", &settings);
        self.launch("containerd", &["--config", &settings]);
        self.wait_for_component("containerd listens", |cluster| cluster.ctr(&["version"]).is_ok());
        self.load_busybox();
    }

    pub(super) fn ctr(&self, arguments: &[&str]) -> Result<(), String> {
        self.sandbox.run(&[&["ctr", "--namespace=k8s.io"], arguments].concat())
    }

    /// Sends SIGKILL to the first process of a container, if it still runs. `id` may have the form
    /// that a pod's status shows.
    pub fn kill_container(&self, id: &str) {
        let id = id.trim_start_matches("containerd://");
        let _ = self.ctr(&["tasks", "kill", "--signal=KILL", id]);
    }
}

/// Returns the OCI specification that every container starts from. It mounts the machine's
/// programs, Muster's Python environments and the tests' cache, so that images are tiny and
/// manifests need no `hostPath`.
fn container_defaults() -> Value {
    let mount = |kind: &str, destination: &str, options: &str| {
        let options: Vec<&str> = options.split(',').collect();
        json!({"type": kind, "source": kind, "destination": destination, "options": options})
    };
    let bind = |source: &Path, destination: &Path| json!({"type": "bind", "source": source, "destination": destination, "options": ["rbind", "ro"]});
    let mut mounts = vec![
        mount("proc", "/proc", "nosuid,nodev,noexec"),
        mount("sysfs", "/sys", "nosuid,nodev,noexec,ro"),
        mount("tmpfs", "/dev", "nosuid,mode=755"),
        mount("devpts", "/dev/pts", "newinstance,ptmxmode=0666"),
        bind(Path::new("/usr"), Path::new(MACHINE_USR)),
    ];
    std::fs::create_dir_all(environments()).expect("the home directory is writable");
    let shared = [environments(), cache().canonicalize().expect("Kubernetes is installed there")];
    mounts.extend(shared.iter().map(|path| bind(path, path)));
    let python = python::default_installation();
    if python != Path::new("/usr") {
        mounts.push(bind(python, python));
    }
    let namespaces = ["ipc", "mount", "network", "pid", "uts"].map(|kind| json!({"type": kind}));
    json!({
        "ociVersion": "1.0.2",
        "root": {"path": "rootfs"},
        "process": {
            "cwd": "/",
            "user": {"uid": 0, "gid": 0},
            "capabilities": {"bounding": CAPABILITIES, "effective": CAPABILITIES, "permitted": CAPABILITIES},
        },
        "mounts": mounts,
        "linux": {"namespaces": namespaces, "resources": {"devices": [{"allow": false, "access": "rwm"}]}},
    })
}
