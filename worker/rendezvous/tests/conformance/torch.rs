//! Real torch clients, the same ones against this store and against torch's own server.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use muster_rendezvous::Options;
use muster_tests::skip;

use crate::client::TestServer;

/// The newest version. `cargo xtask verify --all` tests more, including those with the legacy
/// opcodes.
const DEFAULT_VERSIONS: &str = "2.15.0";
/// The exit code with which `torch_environment.py` reports that it cannot build an environment
/// here.
const EXIT_UNAVAILABLE: i32 = 75;

fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/conformance").join(name)
}

fn cache() -> PathBuf {
    let named = std::env::var_os("MUSTER_TEST_CACHE").map(PathBuf::from);
    named.unwrap_or_else(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/test-envs"))
}

/// Returns an interpreter with the given torch version. Prints the reason and returns `None` if
/// there is none.
fn python(version: &str) -> Option<PathBuf> {
    let built = Command::new("python3")
        .arg(script("torch_environment.py"))
        .arg(version)
        .arg(cache())
        .output();
    let built = match built {
        Ok(built) => built,
        Err(error) => {
            skip!(Package, "torch {version}: python3: {error}");
            return None;
        }
    };
    if built.status.code() == Some(EXIT_UNAVAILABLE) {
        skip!(Package, "{}", String::from_utf8_lossy(&built.stderr).trim());
        return None;
    }
    assert!(built.status.success(), "{built:?}");
    let text = String::from_utf8_lossy(&built.stdout).into_owned();
    text.lines().last().map(PathBuf::from)
}

fn versions() -> Vec<String> {
    let named = std::env::var("MUSTER_TEST_TORCH").unwrap_or_else(|_| DEFAULT_VERSIONS.to_owned());
    named.split(',').map(|version| version.trim().to_owned()).collect()
}

fn client(python: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(python);
    command.arg(script("store_client.py")).args(arguments);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn stdout_of(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Returns the lines that start with `prefix`. Some versions of gloo print lines of their own.
fn lines_with(text: &str, prefix: &str) -> Vec<String> {
    text.lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect()
}

/// torch's own server.
struct TorchServer {
    child: Child,
    port: String,
}

impl TorchServer {
    fn start(python: &Path) -> Self {
        let mut child = client(python, &["serve"]).stdin(Stdio::piped()).spawn().expect("python");
        let mut port = String::new();
        let stdout = child.stdout.take().expect("it is piped");
        BufReader::new(stdout).read_line(&mut port).expect("it tells its port");
        let port = port.split_whitespace().next().expect("a port").to_owned();
        Self { child, port }
    }
}

impl Drop for TorchServer {
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

/// Asserts that every operation gives the same result as with torch's own server.
fn operations_are_the_same(python: &Path, version: &str) {
    let theirs = TorchServer::start(python);
    let expected = client(python, &["operations", &theirs.port]).output().expect("python");
    let fixture = TestServer::new();
    let port = fixture.server.port().to_string();
    let ours = client(python, &["operations", &port]).output().expect("python");
    let expected = stdout_of(&expected);
    let ours = stdout_of(&ours);
    assert!(expected.lines().count() > 20, "torch {version}: {expected}");
    for (expected, ours) in expected.lines().zip(ours.lines()) {
        let [expected, ours] = [expected, ours].map(|line| line.get(..300).unwrap_or(line));
        assert_eq!(ours, expected, "torch {version}");
    }
    assert_eq!(ours.lines().count(), expected.lines().count(), "torch {version}");
}

/// Four ranks initialise repeatedly in the same processes.
fn ranks_initialize_repeatedly(python: &Path, version: &str) {
    let fixture = TestServer::with(Options { world_size: Some(4), ..Options::default() });
    let port = fixture.server.port().to_string();
    let ranks: Vec<Child> = ["0", "1", "2", "3"]
        .iter()
        .map(|rank| client(python, &["train", &port, rank, "4", "6"]).spawn().expect("python"))
        .collect();
    for (rank, child) in ranks.into_iter().enumerate() {
        let text = stdout_of(&child.wait_with_output().expect("it is our child"));
        let text = lines_with(&text, "round ");
        let value = if rank == 0 || rank == 3 { "[12.0, 12.0, 12.0]" } else { "[6.0, 6.0, 6.0]" };
        let expected = (0..6).map(|number| format!("round {number}: {value}")).collect::<Vec<_>>();
        assert_eq!(text, expected, "torch {version}, rank {rank}");
    }
    fixture.until("six rounds of init", |stats| stats.inits == 6);
}

/// Two torchrun launchers rendezvous at this store, which neither of them hosts.
fn torchrun_meets_here(python: &Path, version: &str) {
    let fixture = TestServer::new();
    let endpoint = format!("127.0.0.1:{}", fixture.server.port());
    let launch = || {
        let mut command = Command::new(python);
        command.args(["-m", "torch.distributed.run", "--nnodes", "2", "--nproc-per-node", "1"]);
        command.args(["--rdzv-backend", "c10d", "--rdzv-conf", "is_host=false"]);
        command.args(["--rdzv-id", "1", "--rdzv-endpoint", &endpoint]);
        command.args(["--local-addr", "127.0.0.1"]);
        command.arg(script("store_client.py")).arg("rank");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.spawn().expect("python")
    };
    let launchers = [launch(), launch()];
    let mut lines: Vec<String> = launchers
        .into_iter()
        .map(|launcher| stdout_of(&launcher.wait_with_output().expect("it is our child")))
        .flat_map(|text| lines_with(&text, "rank "))
        .collect();
    lines.sort();
    assert_eq!(lines, ["rank 0 of 2: 2.0", "rank 1 of 2: 2.0"], "torch {version}");
}

#[test]
#[ignore = "long: installs each version of torch separately"]
fn every_version_of_torch_finds_what_it_expects() {
    for version in versions() {
        let Some(python) = python(&version) else { continue };
        operations_are_the_same(&python, &version);
        ranks_initialize_repeatedly(&python, &version);
        torchrun_meets_here(&python, &version);
    }
}
