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
    /// The command with which rsync reaches the server.
    ssh: String,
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
            "ssh -F none -p {port} -i {folder}/user -o BatchMode=yes -o StrictHostKeyChecking=no \
             -o UserKnownHostsFile={folder}/known"
        );
        let rsync = Self { sshd, ssh, _keys: keys };
        until("sshd listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        Some(rsync)
    }

    pub(crate) fn send(&self, from: &Path, to: &Path) -> Duration {
        self.copy(&format!("{}/", from.display()), &format!("127.0.0.1:{}", to.display()))
    }

    pub(crate) fn fetch(&self, from: &Path, to: &Path) -> Duration {
        self.copy(&format!("127.0.0.1:{}/", from.display()), &to.to_string_lossy())
    }

    fn copy(&self, from: &str, to: &str) -> Duration {
        timed(Command::new("rsync").args(["-a", "-e", &self.ssh, from, to])).0
    }
}

impl Drop for Rsync {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.sshd.kill();
        let _ = self.sshd.wait();
    }
}
