//! Runs all verification steps in order, and reports how long each took.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use crate::skips::Skips;
use crate::{Findings, sim};

/// The latest release, whose data, commands and members must keep working.
const RELEASED_COMMIT: &str = "9398f92";
/// The number of waiting jobs, of 100 replicas each, under which leadership must stay stable. Runs
/// without `--all` use fewer.
const WAITING_JOBS: &str = "1150";
/// The torch versions whose clients are tested against our store: the last with the old protocol,
/// the first with the current one, one in between, and the newest.
const TORCH_VERSIONS: &str = "2.1.2,2.2.2,2.6.0,2.15.0";
/// The seeds that the optimised simulator runs.
const SEED_RANGE: &str = "0..3000";

/// One invocation of cargo.
struct Step {
    name: &'static str,
    arguments: &'static [&'static str],
}

/// The checks that every change must pass. The crate of the `kube` tests is excluded, because its
/// dependencies would cause almost everything to be compiled again.
const STEPS: [Step; 4] = [
    Step { name: "formatting", arguments: &["fmt", "--all", "--check"] },
    Step {
        name: "clippy",
        arguments: &[
            "clippy",
            "--workspace",
            "--exclude=muster-kube-client-tests",
            "--all-targets",
            "--",
            "-Dwarnings",
        ],
    },
    Step { name: "binary", arguments: &["build", "--package=muster"] },
    Step {
        name: "tests",
        arguments: &["test", "--no-fail-fast", "--workspace", "--exclude=muster-kube-client-tests"],
    },
];

/// The checks that `--all` adds: documentation, a smoke run of the benchmarks, and the real
/// `kube` crate.
const SLOW_STEPS: [Step; 4] = [
    Step {
        name: "documentation",
        arguments: &[
            "doc",
            "--workspace",
            "--exclude=muster-kube-client-tests",
            "--no-deps",
            "--document-private-items",
        ],
    },
    Step {
        name: "benches",
        arguments: &[
            "test",
            "--workspace",
            "--exclude=muster-kube-client-tests",
            "--exclude=muster-sim",
            "--bench=*",
        ],
    },
    Step {
        name: "clippy of the kube client's tests",
        arguments: &[
            "clippy",
            "--package=muster-kube-client-tests",
            "--all-targets",
            "--",
            "-Dwarnings",
        ],
    },
    Step { name: "kube client", arguments: &["test", "--package=muster-kube-client-tests"] },
];

const FIX_STEPS: [Step; 2] = [
    Step {
        name: "clippy",
        arguments: &["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty"],
    },
    Step { name: "formatting", arguments: &["fmt", "--all"] },
];

/// Runs the steps until one fails. `--all` includes the slow and resource-heavy ones.
pub(crate) fn verify(root: &Path, arguments: &[String]) -> Findings {
    let all = match arguments {
        [] => false,
        [all] if all == "--all" => true,
        _ => return vec!["verify accepts only --all".into()],
    };
    let mut findings = super::lint();
    let skips_file = std::env::temp_dir().join(format!("muster-skips-{}", std::process::id()));
    let mut environment = vec![("MUSTER_TEST_SKIPS", skips_file.clone().into_os_string())];
    // Use more threads than cores, because most tests spend their time waiting for processes.
    if std::env::var_os("RUST_TEST_THREADS").is_none() {
        let threads = std::thread::available_parallelism().map_or(4, |cores| cores.get() * 2);
        environment.push(("RUST_TEST_THREADS", threads.to_string().into()));
    }
    if all && findings.is_empty() {
        match released_binary(root) {
            Ok(binary) => environment.push(("MUSTER_RELEASED", binary.into_os_string())),
            Err(error) => findings.push(error),
        }
        environment.push(("MUSTER_WAITING_JOBS", WAITING_JOBS.into()));
        environment.push(("MUSTER_TEST_TORCH", TORCH_VERSIONS.into()));
        environment.push(("MUSTER_TEST_LONG", "1".into()));
        let corpus = root.join("../shared/corpus");
        if corpus.is_dir() {
            environment.push(("MUSTER_CORPUS", corpus.into_os_string()));
        }
        match kube_apiserver(root) {
            Ok(Some(binary)) => environment.push(("MUSTER_KUBE_APISERVER", binary.into())),
            Ok(None) => {}
            Err(error) => findings.push(error),
        }
    }
    for step in &STEPS {
        if findings.is_empty() {
            findings = timed(step.name, || cargo(root, step, &environment));
        }
    }
    if all && findings.is_empty() {
        findings = timed("seeded bugs", || sim::mutations(root, &[]));
    }
    if all && findings.is_empty() {
        findings = timed("seeds", || sim::sim(root, &["--seeds".into(), SEED_RANGE.into()]));
        for step in &SLOW_STEPS {
            if findings.is_empty() {
                findings = timed(step.name, || cargo(root, step, &environment));
            }
        }
    }
    if all && findings.is_empty() {
        findings = timed("burn-in", || burn_in(root));
    }
    findings.extend(report_skips(&skips_file));
    findings
}

/// Lists the skipped tests. In CI, a skip caused by a missing package is a finding.
fn report_skips(file: &Path) -> Findings {
    // The file does not exist if no test was skipped.
    let records = std::fs::read_to_string(file).unwrap_or_default();
    let _ = std::fs::remove_file(file);
    let skips = Skips::parse(&records);
    print!("xtask verify: {}", skips.report());
    let is_ci = std::env::var("CI").is_ok_and(|value| !matches!(&*value, "" | "0" | "false"));
    if is_ci { skips.preventable() } else { Vec::new() }
}

/// Checks the burn-in crate, which needs libtorch and so has its own script.
fn burn_in(root: &Path) -> Findings {
    let script = "worker/burn-in/check.sh";
    let status = super::command("sh").arg(root.join(script)).status();
    (!status.is_ok_and(|status| status.success())).then(|| script.to_owned()).into_iter().collect()
}

pub(crate) fn fix(root: &Path) -> Findings {
    FIX_STEPS.iter().flat_map(|step| cargo(root, step, &[])).collect()
}

fn timed(name: &str, run: impl FnOnce() -> Findings) -> Findings {
    println!("xtask verify: {name}");
    let started = Instant::now();
    let findings = run();
    println!("xtask verify: {name} took {:.0} s", started.elapsed().as_secs_f64());
    findings
}

fn cargo(root: &Path, step: &Step, environment: &[(&str, OsString)]) -> Findings {
    let mut command = super::command("cargo");
    command.args(step.arguments).current_dir(root);
    for (name, value) in environment {
        command.env(name, value);
    }
    let succeeded = command.status().is_ok_and(|status| status.success());
    let failed = (!succeeded).then(|| format!("{}: cargo {}", step.name, step.arguments.join(" ")));
    failed.into_iter().collect()
}

/// Returns a kube-apiserver to compare the API with, building it if its build script is available.
fn kube_apiserver(root: &Path) -> Result<Option<PathBuf>, String> {
    let recipe = root.join("../shared/tools/kube_apiserver/build.sh");
    let binary = root.join("target/kube-apiserver");
    if binary.is_file() || !recipe.is_file() {
        return Ok(binary.is_file().then_some(binary));
    }
    println!("xtask verify: building a kube-apiserver");
    let built = Command::new(recipe).arg("36.3").arg(&binary).status();
    match built.is_ok_and(|status| status.success()) {
        true => Ok(Some(binary)),
        false => Err("the kube-apiserver cannot be built".into()),
    }
}

/// Returns the binary of the released commit, building it in a separate worktree if needed.
fn released_binary(root: &Path) -> Result<PathBuf, String> {
    let tree = root.join("target/released").join(RELEASED_COMMIT);
    let binary = tree.join("target/debug/muster");
    if binary.is_file() {
        return Ok(binary);
    }
    println!("xtask verify: building the released {RELEASED_COMMIT}");
    let mut checkout = Command::new("git");
    checkout.args(["worktree", "add", "--force", "--detach"]).arg(&tree).arg(RELEASED_COMMIT);
    let mut build = super::command("cargo");
    build.args(["build", "--package", "muster", "--target-dir"]).arg(tree.join("target"));
    for (command, folder) in [(&mut checkout, root), (&mut build, &tree)] {
        let is_done = command.current_dir(folder).status().is_ok_and(|status| status.success());
        if !is_done {
            return Err(format!("the released {RELEASED_COMMIT} cannot be built: {command:?}"));
        }
    }
    Ok(binary)
}
