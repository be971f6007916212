//! Runs a real kube-apiserver and etcd to compare Muster's API with. No controllers or kubelets
//! run.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::json;
use tempfile::TempDir;

use crate::binary::Outcome;
use crate::port::free_port;
use crate::wait::until;

/// The environment variable that holds the path of the kube-apiserver binary.
const BINARY_ENV_VAR: &str = "MUSTER_KUBE_APISERVER";

/// A running kube-apiserver, on loopback.
#[derive(Debug)]
pub struct KubeApiserver {
    directory: TempDir,
    /// The listen address, as HOST:PORT.
    pub address: String,
    /// The administrator's bearer token.
    pub token: String,
    daemons: Vec<Child>,
}

/// Runs openssl in a directory and returns its output.
fn openssl(directory: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("openssl").args(arguments).current_dir(directory).output();
    let output = output.map_err(|error| format!("openssl: {error}"))?;
    Ok(Outcome::of(output).ok().stdout.trim().to_owned())
}

impl KubeApiserver {
    /// Starts etcd and kube-apiserver. [`KubeApiserver::config`] waits until they are ready.
    ///
    /// # Errors
    /// Fails if a required program is missing.
    ///
    /// # Panics
    /// Panics if the keys or configuration files cannot be created.
    pub fn start() -> Result<Self, String> {
        let binary = std::env::var_os(BINARY_ENV_VAR)
            .ok_or(format!("{BINARY_ENV_VAR} names no kube-apiserver"))?;
        let directory = tempfile::tempdir().expect("a temporary directory");
        let token = openssl(directory.path(), &["rand", "-hex", "16"])?;
        openssl(directory.path(), &["genrsa", "-out", "accounts.key", "2048"])?;
        let users = format!("{token},admin,1,system:masters\n");
        std::fs::write(directory.path().join("users.csv"), users)
            .expect("the file system is writable");
        let address = format!("127.0.0.1:{}", free_port());
        let mut server = Self { directory, address, token, daemons: Vec::new() };

        let [clients, peers] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let mut etcd = Command::new("etcd");
        etcd.args(["--data-dir", "etcd", "--initial-cluster", &format!("default={peers}")])
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        server.spawn(etcd, "etcd.log")?;
        let port = server.address.trim_start_matches("127.0.0.1:").to_owned();
        let mut kube = Command::new(&binary);
        kube.args(["--etcd-servers", &clients, "--bind-address=127.0.0.1", "--secure-port", &port])
            .args(["--cert-dir=certificates", "--token-auth-file=users.csv"])
            .args(["--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16"])
            .args(["--service-account-issuer=https://kubernetes.default.svc"])
            .args(["--service-account-key-file=accounts.key"])
            .args(["--service-account-signing-key-file=accounts.key"])
            // This plugin requires service accounts for pods, and no controller creates them here.
            .args(["--disable-admission-plugins=ServiceAccount"]);
        server.spawn(kube, "kube-apiserver.log")?;
        Ok(server)
    }

    fn spawn(&mut self, mut command: Command, log: &str) -> Result<(), String> {
        let name = command.get_program().to_string_lossy().into_owned();
        let log =
            File::create(self.directory.path().join(log)).expect("the file system is writable");
        command.current_dir(self.directory.path()).stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(log).spawn().map_err(|error| format!("{name}: {error}"))?;
        self.daemons.push(child);
        Ok(())
    }

    /// Returns the file with the server's self-generated certificate and its CA. It appears shortly
    /// after startup.
    #[must_use]
    pub fn certificates(&self) -> PathBuf {
        self.directory.path().join("certificates/apiserver.crt")
    }

    /// Writes a kubeconfig for the administrator, waits until `kubectl` can use it, and returns its
    /// path.
    ///
    /// # Panics
    /// Panics if etcd or kube-apiserver exits first.
    pub fn config(&mut self, kubectl: &Path) -> PathBuf {
        let path = self.directory.path().join("kubeconfig");
        let server = format!("https://{}", self.address);
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "it",
            "clusters": [{"name": "it", "cluster": {"server": server, "insecure-skip-tls-verify": true}}],
            "users": [{"name": "it", "user": {"token": self.token}}],
            "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
        });
        std::fs::write(&path, config.to_string()).expect("the file system is writable");
        until("the kube-apiserver is ready", || {
            for daemon in &mut self.daemons {
                let ended = daemon.try_wait().expect("the child can be awaited");
                let log =
                    || std::fs::read_to_string(self.directory.path().join("kube-apiserver.log"));
                assert!(ended.is_none(), "{}", log().unwrap_or_default());
            }
            let mut ready = Command::new(kubectl);
            ready.arg("--kubeconfig").arg(&path).args(["get", "namespace", "default"]);
            ready.output().is_ok_and(|output| output.status.success()).then_some(())
        });
        path
    }
}

impl Drop for KubeApiserver {
    fn drop(&mut self) {
        for daemon in self.daemons.iter_mut().rev() {
            // The process may have exited already.
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}
