//! rsync over ssh, with an sshd of its own on the loopback interface.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use muster_benches::{Peer, timed, version};
use muster_tests::{free_port, until};
use tempfile::TempDir;

const SSHD: &str = "/usr/sbin/sshd";

pub(crate) struct Rsync {
    sshd: Child,
    /// The command with which rsync reaches the server, without the port.
    ssh: String,
    port: u16,
    _keys: TempDir,
}

impl Rsync {
    /// Returns `None` if rsync does not take part.
    pub(crate) fn start() -> Option<Self> {
        let find = || if Path::new(SSHD).exists() { version("rsync", "--version") } else { None };
        if !Peer::find("rsync with sshd", find).is_present() {
            return None;
        }

        let keys = tempfile::tempdir().expect("a temporary directory");
        for name in ["host", "user"] {
            let mut keygen = Command::new("ssh-keygen");
            timed(keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(keys.path().join(name)));
        }
        let port = free_port();
        let folder = keys.path().display();
        let config = format!(
            "ListenAddress 127.0.0.1:{port}\nHostKey {folder}/host\nPidFile none\nStrictModes no\n\
             AuthorizedKeysFile {folder}/user.pub\nAuthenticationMethods publickey\n"
        );
        fs::write(keys.path().join("config"), config).expect("room");
        // sshd needs this directory only if it runs as root.
        let _ = fs::create_dir_all("/run/sshd");

        let mut sshd = Command::new(SSHD);
        sshd.args(["-D", "-f"]).arg(keys.path().join("config")).stdin(Stdio::null());
        let sshd = sshd.spawn().expect("sshd starts");
        let ssh = format!(
            "ssh -F none -i {folder}/user -o BatchMode=yes -o StrictHostKeyChecking=no \
             -o UserKnownHostsFile={folder}/known"
        );
        let rsync = Self { sshd, ssh, port, _keys: keys };
        until("sshd listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        Some(rsync)
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    /// Sends a directory through `port`, which leads to [`Self::port`].
    pub(crate) fn send(&self, port: u16, from: &Path, to: &Path) -> Duration {
        self.copy(port, &format!("{}/", from.display()), &format!("127.0.0.1:{}", to.display()))
    }

    pub(crate) fn fetch(&self, port: u16, from: &Path, to: &Path) -> Duration {
        self.copy(port, &format!("127.0.0.1:{}/", from.display()), &to.to_string_lossy())
    }

    fn copy(&self, port: u16, from: &str, to: &str) -> Duration {
        let ssh = format!("{} -p {port} -o LogLevel=ERROR", self.ssh);
        timed(Command::new("rsync").args(["-a", "-e", &ssh, from, to])).0
    }
}

impl Drop for Rsync {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.sshd.kill();
        let _ = self.sshd.wait();
    }
}
