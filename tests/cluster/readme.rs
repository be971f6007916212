//! Runs the commands in README.md and the first commands of the manual's guides as printed, on
//! machines without a Muster installation.
//!
//! Each promise of the README has a test on the team's cluster. The table names its module below
//! `team_cluster`, or the beginning of its name.
//!
//! | promise | test |
//! |---|---|
//! | the first command trains a model | `readme::the_first_example_trains` |
//! | scripts for torchrun run unchanged | `a_training_in_the_full_environment` |
//! | the nodes get a copy of the folder | `the_member_uses_tls_is_no_admin` |
//! | Kubeflow's manifests run | `readme::the_first_example_trains`, `job_steps` |
//! | a job resumes after a killed rank | `resuming::a_killed_ddp_script`, `launchers` |
//! | and after a lost node or coordinator | `readme::a_job_outlives_its_coordinator` |
//! | Trainer and Lightning need only `--auto-resume` | `auto_resume` |
//! | a standby makes the restart warm | `warm_restarts` |
//! | searches | `an_experiment_finds_the_best_value`, `tutorial` |
//! | pipelines | `a_pipeline_passes_an_artifact`, `artifacts` |
//! | serving | `a_service_answers_the_member`, `predictors` |
//! | notebooks | `notebook_projects::jupyterlab_works_on_the_project` |
//! | kubectl and the SDKs work | `workstation::kubectl_and_the_sdks_work` |
//! | teams have roles, queues and quotas | `people`, `gpu_quotas`, `a_job_waits_in_the_queue` |
//! | single sign-on | `single_sign_on` |
//! | users are kept apart | `the_member_uses_tls_is_no_admin`, `store_access` |
//! | Secrets are encrypted | `secrets` |
//! | the web page | `browser`, `results_table` |
//! | `muster doctor --gpu-test` | `gpu_test` |
//!
//! The remaining promises need another kind of cluster:
//!
//! | promise | test |
//! |---|---|
//! | hangs are explained, and healthy jobs get no finding | `findings` |
//! | runs are compared and repeated | `quick_start::the_example_of_the_readme`, `running::records` |
//! | three coordinators tolerate a failure | `machines::a_job_trains_through_everything` |
//! | the nodes get the user's packages | `submitting::a_node_that_shares_no_files` |
//! | jobs run in images | `containers`, `images` |
//! | a run in a Slurm job continues after a requeue | `slurm::attempts` |
//! | Muster runs on Kubernetes | `operator::installation`, `helm_chart` |
//! | the packages install and train | `packages` |

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use muster_tests::{Gpus, Instance, Net, Outcome, Role, environments, muster_binary, until};
use tempfile::TempDir;

use crate::kubernetes::programs;
use crate::pipeline_commands::example;

/// Simulated machines, each with a home directory in which its shells start.
pub(crate) struct Machines {
    net: Net,
    homes: TempDir,
    count: usize,
    path: String,
    daemons: Vec<Child>,
    /// Extra variables for the shells that are started later.
    pub(crate) environment: Vec<(String, String)>,
}

impl Machines {
    /// Records a skip and returns `None` if the machines cannot be created.
    pub(crate) fn new(count: usize) -> Option<Self> {
        let programs = programs()?;
        let net = Net::new(count)?;
        let homes = tempfile::Builder::new()
            .prefix("muster-readme-")
            .tempdir()
            .expect("the file system is writable");
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
        for machine in 0..count {
            let home = homes.path().join(machine.to_string());
            fs::create_dir(&home).expect("the file system is writable");
            let copied = Command::new("cp").arg("-r").arg(&examples).arg(&home).status();
            assert!(copied.expect("cp is there").success());
        }
        let binary = muster_binary().parent().expect("a folder").display();
        let path =
            format!("{binary}:{}:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin", programs.display());
        Some(Self { net, homes, count, path, daemons: Vec::new(), environment: Vec::new() })
    }

    pub(crate) fn home(&self, machine: usize) -> PathBuf {
        self.homes.path().join(machine.to_string())
    }

    /// Builds a shell command for `script`, with its output appended to a file in the home
    /// directory.
    pub(crate) fn shell(&self, machine: usize, script: &str) -> Command {
        let home = self.home(machine);
        // A machine does not see the homes of the others.
        let hide = "for other in ../*; do [ $other -ef . ] || mount -t tmpfs none $other; done; \
            exec sh -ec \"$0\"";
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "sh", "-ec", hide, script]);
        let mut shell = self.net.on(machine, &shell);
        let output = File::options().create(true).append(true).open(home.join("output"));
        let output = output.expect("the file system is writable");
        shell
            .env_clear()
            .envs([("PATH", self.path.as_str()), ("MUSTER_RUNTIME", "process")])
            .env("HOME", &home)
            .env("MUSTER_ENVIRONMENTS", environments())
            .envs(self.environment.clone())
            .current_dir(&home)
            .stdout(output.try_clone().expect("a file"))
            .stderr(output);
        shell
    }

    /// Starts a daemon that runs until the machines are dropped.
    pub(crate) fn start(&mut self, machine: usize, script: &str) {
        let daemon = self.shell(machine, script).spawn().expect("a shell");
        self.daemons.push(daemon);
    }

    pub(crate) fn run(&self, machine: usize, script: &str) {
        let mut shell = self.shell(machine, script).spawn().expect("a shell");
        let status =
            until("the commands end", || shell.try_wait().expect("the child can be awaited"));
        assert!(status.success(), "{script}\n{}", self.output(machine));
    }

    pub(crate) fn output(&self, machine: usize) -> String {
        fs::read_to_string(self.home(machine).join("output")).unwrap_or_default()
    }

    /// Kills all processes of a machine.
    pub(crate) fn power_off(&self, machine: usize) {
        let namespace = self.net.namespace(machine);
        until("nothing runs on it any more", || {
            let pids = Command::new("ip").args(["netns", "pids", &namespace]).output().ok()?;
            let pids = String::from_utf8_lossy(&pids.stdout).into_owned();
            let _ = Command::new("kill")
                .arg("-9")
                .args(pids.split_whitespace())
                .stderr(Stdio::null())
                .status();
            pids.trim().is_empty().then_some(())
        });
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for machine in 0..self.count {
            if std::thread::panicking() {
                eprintln!("--- machine {machine}\n{}", self.output(machine));
            }
            self.power_off(machine);
        }
        for daemon in &mut self.daemons {
            daemon.wait().expect("it has ended");
        }
    }
}

/// Returns the first shell block of a page that contains `text`. `page` is relative to the
/// repository's root.
pub(crate) fn block(page: &str, text: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let content = fs::read_to_string(path).unwrap_or_else(|error| panic!("{page}: {error}"));
    let mut blocks = content.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let found = blocks.find(|block| block.contains(text));
    found.unwrap_or_else(|| panic!("{page} has no shell block with {text:?}")).to_owned()
}

#[test]
#[ignore = "long: needs root, and builds the environments of a pipeline"]
fn the_pipeline() {
    let Some(machines) = Machines::new(1) else { return };
    // The machine reaches no package index, so the environments of the compiler and the steps are
    // built outside.
    let mut outside = Instance::new();
    outside.environment = vec![("PATH".into(), machines.path.clone())];
    outside.start(Role::Up);
    outside.wait_until_ready();
    let mut run =
        outside.command(&["pipeline", "run", &example("preprocess_train").replace(".yaml", ".py")]);
    run.env("PATH", &machines.path).env("MUSTER_ENVIRONMENTS", environments());
    Outcome::of(run.output().expect("muster runs")).ok();
    machines.run(0, &block("docs/guides/pipelines.md", "muster pipeline lineage first"));
    machines.run(0, "muster down");
    for line in ["Output=3", "epoch 29: slope", "train.model"] {
        assert!(machines.output(0).contains(line), "{}", machines.output(0));
    }
}

#[test]
#[ignore = "verify: needs torch"]
fn the_first_command_trains_a_model_with_no_one_or_many_gpus() {
    let command = block("README.md", "cargo run -- run");
    let arguments: Vec<&str> = command.split_whitespace().skip(3).collect();

    for cards in [0, 1, 8] {
        let gpus = Gpus::new(cards);
        let mut instance = if cards == 0 { Instance::new() } else { gpus.instance() };
        instance.start(Role::Up);
        instance.wait_until_ready();

        let mut run = instance.command(&arguments);
        run.current_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(".."));
        let output = Outcome::of(run.output().unwrap()).ok().stdout;
        assert!(output.contains("rank 3 of 4 on cpu"), "{cards} GPUs: {output}");
        let (_, rest) = output.split_once("test accuracy ").expect(&output);
        let accuracy: f64 = rest.split(' ').next().unwrap().parse().unwrap();
        assert!(accuracy > 0.9, "{cards} GPUs: {output}");
    }
}

#[test]
fn status_says_whether_the_coordinator_is_unoptimized() {
    let instance = Instance::up();
    let is_unoptimized = muster_binary().parent().unwrap().ends_with("debug");

    let status = instance.muster(&["status", "-o", "json"]).ok().json();
    assert_eq!(status["unoptimized"], is_unoptimized);
    let text = instance.muster(&["status"]).ok().stdout;
    assert_eq!(text.contains("cargo install --locked --path cli"), is_unoptimized, "{text}");
}

#[test]
#[ignore = "verify: needs root and torch"]
fn the_training_of_a_script() {
    let Some(machines) = Machines::new(1) else { return };
    machines.run(0, &block("docs/guides/training.md", "-- python examples/train.py"));
    machines.run(0, "muster down");
    for rank in 0..2 {
        let line = format!("[worker-0 {rank}] rank {rank} of 2 on cpu: loss 0.0");
        assert!(machines.output(0).contains(&line), "{}", machines.output(0));
    }
}

#[test]
#[ignore = "long: needs root, kubectl and torch"]
fn the_session_with_kubectl() {
    let Some(machines) = Machines::new(1) else { return };
    let session = block("docs/guides/from-kubeflow.md", "get pytorchjobs -w");
    let mut shell = machines.shell(0, &session).spawn().expect("a shell");
    // The block ends with a watch, which never exits.
    until("the job succeeds", || machines.output(0).contains("Succeeded").then_some(()));
    shell.kill().expect("the child can be killed");
    shell.wait().expect("the child can be awaited");
}

#[test]
#[ignore = "verify: needs root"]
fn three_machines_and_a_workstation() {
    let Some(mut machines) = Machines::new(4) else { return };
    let mut text = block("docs/operations/cluster.md", "muster run --nodes 3");
    for machine in 0..3 {
        text = text.replace(&format!("10.0.0.{}", machine + 1), &Net::address(machine));
    }

    let targets: [&[usize]; 4] = [&[0], &[1, 2], &[0, 1, 2], &[3]];
    for (part, on) in text.split("# on ").skip(1).zip(targets) {
        for machine in on {
            let own = format!("--listen {}", Net::address(*machine));
            let part = part.replace(&format!("--listen {}", Net::address(on[0])), &own);
            let mut context = String::new();
            for line in part.lines().skip(1).filter(|line| !line.is_empty()) {
                if !line.starts_with("muster") {
                    context.push_str(&format!("{line}\n"));
                } else if line.contains(" coordinator ") {
                    machines.start(*machine, &format!("{context}{line}"));
                    let status = "muster --data-dir c status";
                    until("it answers", || {
                        machines.shell(*machine, status).status().ok()?.success().then_some(())
                    });
                } else if line.contains(" agent --join") {
                    // The tests run as root.
                    let line = format!("{context}{line} --run-as root");
                    machines.start(*machine, &line);
                } else {
                    machines.run(*machine, &format!("{context}{line}"));
                }
            }
        }

        for token in ["member.token", "agent.token", "me.token"] {
            for copy in (1..4).map(|machine| machines.home(machine).join(token)) {
                if !copy.exists() {
                    fs::copy(machines.home(0).join(token), copy).expect("it was made");
                }
            }
        }
    }

    for rank in 0..3 {
        let line = format!("[worker-{rank}] rank {rank} of 3 on cpu: loss 0.0");
        assert!(machines.output(3).contains(&line), "{}", machines.output(3));
    }
}
