//! Runs a real kube-apiserver and etcd to compare Muster's API with. No controllers or kubelets
//! run.

use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::binary::Outcome;
use crate::kubernetes::kubernetes_programs;
use crate::port::free_port;
use crate::wait::until;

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

/// How a kube-apiserver authenticates its clients.
pub(crate) struct Credentials {
    /// The administrator's bearer token.
    pub(crate) token: String,
    /// The server's flags that name its keys and certificates.
    pub(crate) flags: Vec<String>,
}

/// Writes an administrator's token and the key for service accounts into `directory`.
pub(crate) fn create_credentials(directory: &Path) -> Result<Credentials, String> {
    let token = openssl(directory, &["rand", "-hex", "16"])?;
    openssl(directory, &["genrsa", "-out", "accounts.key", "2048"])?;
    let users = format!("{token},admin,1,system:masters\n");
    let mut file = File::options();
    let file = file.write(true).create_new(true).mode(0o600).open(directory.join("users.csv"));
    file.and_then(|mut file| file.write_all(users.as_bytes()))
        .expect("the file system is writable");
    let directory = directory.display();
    let flags = vec![
        format!("--cert-dir={directory}/certificates"),
        format!("--token-auth-file={directory}/users.csv"),
        format!("--service-account-key-file={directory}/accounts.key"),
        format!("--service-account-signing-key-file={directory}/accounts.key"),
        "--service-account-issuer=https://kubernetes.default.svc".to_owned(),
        "--authorization-mode=RBAC".to_owned(),
    ];
    Ok(Credentials { token, flags })
}

/// Returns a kubeconfig with one context, which is named `test`.
pub(crate) fn kubeconfig(cluster: &Value, user: &Value) -> String {
    let config = json!({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
    });
    config.to_string()
}

impl KubeApiserver {
    /// Starts etcd and kube-apiserver. [`KubeApiserver::config`] waits until they are ready.
    ///
    /// # Errors
    /// Fails if a required program is missing and cannot be installed.
    ///
    /// # Panics
    /// Panics if the keys or configuration files cannot be created.
    pub fn start() -> Result<Self, String> {
        let programs = kubernetes_programs()?;
        let directory = tempfile::tempdir().expect("a temporary directory");
        let Credentials { token, flags } = create_credentials(directory.path())?;
        let address = format!("127.0.0.1:{}", free_port());
        let mut server = Self { directory, address, token, daemons: Vec::new() };

        let [clients, peers] = [(); 2].map(|()| format!("http://127.0.0.1:{}", free_port()));
        let mut etcd = Command::new(programs.join("etcd"));
        etcd.args(["--data-dir", "etcd", "--initial-cluster", &format!("default={peers}")])
            .args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients])
            .args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        server.spawn(etcd, "etcd.log")?;
        let port = server.address.trim_start_matches("127.0.0.1:").to_owned();
        let mut kube = Command::new(programs.join("kube-apiserver"));
        kube.args(["--etcd-servers", &clients, "--bind-address=127.0.0.1", "--secure-port", &port])
            .args(flags)
            .arg("--service-cluster-ip-range=10.96.0.0/16")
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
        let cluster = json!({"server": server, "insecure-skip-tls-verify": true});
        let config = kubeconfig(&cluster, &json!({"token": self.token}));
        std::fs::write(&path, config).expect("the file system is writable");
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
