//! Real OpenID Connect providers on loopback.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};

use crate::binary::Outcome;
use crate::cache::{cache, download_cache, install};
use crate::net::Net;
use crate::port::free_port;
use crate::wait::until_within;

const KEYCLOAK_VERSION: &str = "26.4.7";
const CLIENT_ID: &str = "muster";
/// Keycloak needs about a minute of CPU time to start.
const START_TIMEOUT: Duration = Duration::from_secs(900);

/// A running provider, which is killed when this is dropped.
#[derive(Debug)]
pub struct OidcProvider {
    /// Starts the provider.
    command: Command,
    process: Child,
    /// Runs the program that is appended to it, in the provider's network.
    launcher: Command,
    issuer: String,
    folder: PathBuf,
    /// The provider's self-made authority, if it uses TLS.
    ca_file: Option<PathBuf>,
}

impl OidcProvider {
    /// The secret of Muster's client.
    pub const CLIENT_SECRET: &str = "secret-of-the-test-client";

    /// Starts `oidc-provider-mock`, with its files below `directory`.
    ///
    /// # Panics
    /// Panics if it cannot be installed or started.
    pub fn mock(directory: &Path) -> Self {
        Self::start_mock(Command::new("env"), directory)
    }

    /// Like [`OidcProvider::mock`], on the loopback interface of a machine.
    pub fn mock_on(net: &Net, machine: usize, directory: &Path) -> Self {
        Self::start_mock(net.on(machine, &Command::new("env")), directory)
    }

    fn start_mock(launcher: Command, directory: &Path) -> Self {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts/clients_environment.py");
        let printed = run(Command::new("python3").arg(script).arg(cache()).arg("oidc-provider"));
        let programs = Path::new(printed.lines().last().expect("it prints a folder"));

        let port = free_port();
        let mut command = launch(&launcher, programs.join("python"));
        command.args(["-m", "oidc_provider_mock", "--require-nonce=true"]);
        command.arg(format!("--port={port}"));
        Self::start(command, launcher, format!("http://127.0.0.1:{port}"), directory)
    }

    /// Starts Keycloak with TLS and a private authority. It needs `mvn`, `java` and `openssl`. Its
    /// users `ada` and `bob` have their names as passwords. Only `ada` has a verified address,
    /// `ada@example.org`, and is in the group `vision`.
    ///
    /// # Panics
    /// Panics if it cannot be installed or started.
    pub fn keycloak(directory: &Path, public_url: &str) -> Self {
        // Keycloak writes into its own folder.
        let home = directory.join("keycloak");
        fs::create_dir_all(home.join("data/import")).expect("the directory is writable");
        let mut unpack = Command::new("tar");
        unpack.args(["--strip-components=1", "-xzf"]).arg(keycloak_archive());
        run(unpack.current_dir(&home));
        fs::write(home.join("data/import/site.json"), realm(public_url).to_string())
            .expect("the directory is writable");
        run(Command::new("sh").args(["-ec", CERTIFICATE_SCRIPT]).current_dir(&home));

        let port = free_port();
        let mut command = Command::new(home.join("bin/kc.sh"));
        command.args(["start-dev", "--import-realm", "--http-host=127.0.0.1"]);
        command.arg(format!("--http-port={}", free_port())).arg(format!("--https-port={port}"));
        command.arg(format!("--https-certificate-file={}/server.pem", home.display()));
        command.arg(format!("--https-certificate-key-file={}/server.key", home.display()));
        command.env("JAVA_OPTS_APPEND", "-XX:TieredStopAtLevel=1 -Xmx768m");

        let issuer = format!("https://127.0.0.1:{port}/realms/site");
        let mut provider = Self::start(command, Command::new("env"), issuer, directory);
        provider.ca_file = Some(home.join("ca.pem"));
        provider
    }

    fn start(mut command: Command, launcher: Command, issuer: String, directory: &Path) -> Self {
        let folder = directory.join("identity-provider");
        fs::create_dir_all(&folder).expect("the directory is writable");
        let secret = folder.join("client-secret");
        fs::write(&secret, Self::CLIENT_SECRET).expect("the directory is writable");
        fs::set_permissions(&secret, Permissions::from_mode(0o600)).expect("it is ours");

        let log = File::create(folder.join("log")).expect("the directory is writable");
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("a descriptor")).stderr(log);
        let process = command.process_group(0).spawn().expect("the provider starts");
        let mut provider = Self { command, process, launcher, issuer, folder, ca_file: None };
        provider.wait_until_ready();
        provider
    }

    fn wait_until_ready(&mut self) {
        let document = format!("{}/.well-known/openid-configuration", self.issuer);
        until_within(START_TIMEOUT, "the identity provider answers", || {
            if let Ok(Some(status)) = self.process.try_wait() {
                let log = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
                panic!("the identity provider ended with {status}:\n{log}");
            }
            self.curl().args(["--fail", &document]).output().ok()?.status.success().then_some(())
        });
    }

    /// Returns the flags with which a coordinator uses this provider. It also needs `--public-url`.
    pub fn coordinator_flags(&self) -> Vec<String> {
        let mut flags = vec![
            format!("--oidc-issuer={}", self.issuer),
            format!("--oidc-client-id={CLIENT_ID}"),
            format!("--oidc-client-secret-file={}", self.secret_file().display()),
        ];
        flags.extend(self.ca_file.iter().map(|file| format!("--oidc-ca-file={}", file.display())));
        flags
    }

    /// Returns the file from which coordinators read the client secret.
    pub fn secret_file(&self) -> PathBuf {
        self.folder.join("client-secret")
    }

    /// Sets the claims of a user of the mock.
    pub fn set_user(&self, subject: &str, claims: &Value) {
        let url = format!("{}/users/{subject}", self.issuer);
        run(self.curl().args(["--fail", "-X", "PUT", "--json", &claims.to_string(), &url]));
    }

    /// Signs in at the mock's authorization URL, and returns the URL to which it redirects.
    pub fn authorize(&self, url: &str, subject: &str) -> String {
        let form = format!("sub={subject}");
        let mut request = self.curl();
        run(request.args(["--fail", "-o", "/dev/null", "-w", "%{redirect_url}", "-d", &form, url]))
    }

    /// Returns the page at a URL as a browser on the provider's machine gets it, after redirects.
    pub fn visit(&self, url: &str) -> String {
        run(self.curl().args(["--location", url]))
    }

    /// The tests' servers have certificates that the system does not trust.
    fn curl(&self) -> Command {
        let mut command = launch(&self.launcher, "curl");
        command.args(["--silent", "--show-error", "--insecure", "--noproxy", "*"]);
        command
    }

    /// Sends a signal to the provider. `STOP` makes it hang.
    pub fn signal(&self, signal: Signal) {
        // It may have been killed before.
        let _ = kill_process_group(Pid::from_child(&self.process), signal);
    }

    /// Kills the provider and starts it again. The mock then has a new key, and no users.
    pub fn restart(&mut self) {
        self.signal(Signal::KILL);
        self.process.wait().expect("the provider can be awaited");
        self.process = self.command.spawn().expect("the provider starts");
        self.wait_until_ready();
    }
}

impl Drop for OidcProvider {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.process.wait();
    }
}

const CERTIFICATE_SCRIPT: &str = "
    new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    $new -subj /CN=authority -keyout ca.key -out ca.pem
    $new -subj /CN=keycloak -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";

/// Returns a realm whose client requires PKCE, and gets groups only from the userinfo endpoint.
fn realm(public_url: &str) -> Value {
    let user = |name: &str, is_verified: bool, groups: &[&str]| {
        json!({
            "username": name, "firstName": name, "lastName": "Test", "enabled": true,
            "email": format!("{name}@example.org"), "emailVerified": is_verified, "groups": groups,
            "credentials": [{"type": "password", "value": name}],
        })
    };
    let groups = json!({
        "name": "groups", "protocol": "openid-connect",
        "protocolMapper": "oidc-group-membership-mapper",
        "config": {"claim.name": "groups", "full.path": "false", "userinfo.token.claim": "true"},
    });
    json!({
        "realm": "site", "enabled": true,
        "groups": [{"name": "vision"}],
        "users": [user("ada", true, &["/vision"]), user("bob", false, &[])],
        "clients": [{
            "clientId": CLIENT_ID, "secret": OidcProvider::CLIENT_SECRET, "publicClient": false,
            "redirectUris": [format!("{public_url}/sign-in")],
            "attributes": {"pkce.code.challenge.method": "S256"},
            "protocolMappers": [groups],
        }],
    })
}

fn keycloak_archive() -> PathBuf {
    let folder = install(&format!("keycloak-{KEYCLOAK_VERSION}"), KEYCLOAK_VERSION, |folder| {
        fs::create_dir(folder)?;
        let mut maven = Command::new("mvn");
        maven.args(["--batch-mode", "--quiet", "dependency:copy"]).current_dir(folder);
        maven.arg(format!(
            "-Dartifact=org.keycloak:keycloak-quarkus-dist:{KEYCLOAK_VERSION}:tar.gz"
        ));
        maven.arg(format!("-Dmaven.repo.local={}", download_cache().1.join("maven").display()));
        run(maven.arg(format!("-DoutputDirectory={}", folder.display())));
        std::io::Result::Ok(())
    })
    .expect("the cache is writable");
    folder.join(format!("keycloak-quarkus-dist-{KEYCLOAK_VERSION}.tar.gz"))
}

fn launch(launcher: &Command, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(launcher.get_program());
    command.args(launcher.get_args()).arg(program);
    command
}

/// Runs a program that must succeed, and returns its output.
#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    Outcome::of(output).ok().stdout
}
