//! Controls name resolution for the server's process. torch's server resolves the address of every
//! client, so a load would otherwise measure the machine's name service. The process runs in its
//! own mount namespace, with a configuration that either uses only `/etc/hosts` or queries a name
//! server that never answers.

use std::io;
use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

/// The address of the name server that never answers.
const ADDRESS: &str = "127.0.0.9";

/// A name resolution configuration.
pub(crate) struct Names {
    directory: TempDir,
    _silent: Option<UdpSocket>,
}

impl Names {
    /// Resolves from `/etc/hosts` only. Fails if this user cannot create the namespace.
    pub(crate) fn from_files() -> io::Result<Self> {
        Self::new("hosts: files\n", None)
    }

    /// Resolves through a name server that never answers. Fails if this user lacks the permissions.
    pub(crate) fn slow() -> io::Result<Self> {
        Self::new("hosts: dns\n", Some(UdpSocket::bind((ADDRESS, 53))?))
    }

    fn new(switch: &str, silent: Option<UdpSocket>) -> io::Result<Self> {
        let directory = tempfile::tempdir()?;
        let write = |name: &str, text: String| std::fs::write(directory.path().join(name), text);
        write("resolv.conf", format!("nameserver {ADDRESS}\noptions timeout:5 attempts:2\n"))?;
        write("nsswitch.conf", switch.into())?;
        let names = Self { directory, _silent: silent };
        let tried = names.seen_by(&Command::new("true")).output()?;
        if tried.status.success() {
            Ok(names)
        } else {
            Err(io::Error::other(String::from_utf8_lossy(&tried.stderr).into_owned()))
        }
    }

    /// Wraps a command so that it runs with this configuration.
    pub(crate) fn seen_by(&self, command: &Command) -> Command {
        let file = |name: &str| -> PathBuf { self.directory.path().join(name) };
        let script = "mount --bind \"$0\" /etc/resolv.conf && mount --bind \"$1\" \
                      /etc/nsswitch.conf && shift && exec \"$@\"";
        let mut changed = Command::new("unshare");
        changed
            .args(["--mount", "sh", "-c", script])
            .arg(file("resolv.conf"))
            .arg(file("nsswitch.conf"))
            .arg(command.get_program())
            .args(command.get_args());
        changed
    }
}
