//! Runs each program of a table with and without Muster, and compares the exit code, the losses and
//! the files. None of them may get a finding. The GPUs are a simulation.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_tests::{
    Instance, MARKER_ENV_VAR, Outcome, Role, TeamCluster, TorchOnGpus, environment_of,
    environment_with, free_port, has_programs, script_path,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use self::Expectation::{FailureThatNames, SameResult, SameResultWith, WarningThatNames};
use self::Machine::{Cpus, CpusWithTrl, OneGpu, TwoGpus};
use crate::findings::findings;
use crate::fine_tuning::TRL_IMAGE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Machine {
    Cpus,
    /// TRL needs Triton on GPUs, which the simulation lacks.
    CpusWithTrl,
    OneGpu,
    TwoGpus,
}

/// What `muster run` must do.
#[derive(Debug, Clone, Copy)]
enum Expectation {
    SameResult,
    /// The job fails and names this option, with which it has the same result.
    FailureThatNames(&'static str),
    /// The job succeeds, but names this option, with which it has the same result.
    WarningThatNames(&'static str),
    /// Only the job with this option is run, because the outcome without it depends on a race.
    SameResultWith(&'static str),
}

const NO_TORCHRUN_ENV: &str = "--no-torchrun-env";

/// The commands, in which [`Node::words`] replaces what is in braces.
const PROGRAMS: &[(Machine, &str, Expectation)] = &[
    (Cpus, "python {script} rank_sniffing", FailureThatNames(NO_TORCHRUN_ENV)),
    (Cpus, "python {script} lightning", SameResult),
    (Cpus, "python {script} spawn {port}", SameResult),
    (Cpus, "python {script} own_launcher {port}", SameResult),
    (Cpus, "{torchrun} --nproc-per-node=3 {script} subgroups", SameResult),
    (CpusWithTrl, "trl dpo {preferences} {trl}", FailureThatNames(NO_TORCHRUN_ENV)),
    (CpusWithTrl, "{torchrun} --nproc-per-node=2 -m trl.scripts.sft {texts} {trl}", SameResult),
    (OneGpu, "python {script} no_optimizer", SameResult),
    (OneGpu, "python {script} two_optimizers", SameResult),
    (TwoGpus, "python {script} lightning", SameResult),
    (TwoGpus, "python {script} no_optimizer", WarningThatNames(NO_TORCHRUN_ENV)),
    (TwoGpus, "python {script} spawn {port}", SameResultWith(NO_TORCHRUN_ENV)),
    (TwoGpus, "{torchrun} --nproc-per-node=2 {script} average_with_workers", SameResult),
    (TwoGpus, "{torchrun} --nproc-per-node=2 {script} fsdp2", SameResult),
    (TwoGpus, "accelerate launch --multi_gpu {accelerate} {script} accelerate", SameResult),
];

const TRL_OPTIONS: &str = "--model_name_or_path=../base --output_dir=trained --use_cpu \
    --bf16=False --max_steps=3 --logging_steps=1 --save_strategy=no";
/// How Trainer's log of a step begins. Our script prints its loss in the same way.
const LOSS: &str = "{'loss': ";

/// What a run has left behind.
#[derive(Debug, PartialEq, Eq)]
struct Trace {
    exit_code: i32,
    losses: Vec<String>,
    /// A digest of each file in the working directory.
    files: BTreeMap<PathBuf, u64>,
}

/// A cluster of one node, and the Python environment that both runs use.
struct Node {
    instance: Instance,
    gpus: Option<TorchOnGpus>,
    programs: PathBuf,
    /// Holds the inputs, and the working directory of the current run.
    folder: TempDir,
}

impl Node {
    /// Records a skip and returns `None` if the GPUs cannot be built.
    fn up(machine: Machine) -> Option<Self> {
        let cards = match machine {
            Cpus | CpusWithTrl => None,
            OneGpu => Some(1),
            TwoGpus => Some(2),
        };
        if cards.is_some() && !has_programs(&["g++", "readelf"]) {
            return None;
        }
        let folder = tempfile::tempdir().unwrap();
        let programs = if machine == CpusWithTrl {
            let programs = environment_of(TRL_IMAGE).join("bin");
            write_inputs_of_trl(&programs.join("python"), folder.path());
            programs
        } else {
            environment_with(TeamCluster::PACKAGES).join("bin")
        };
        let gpus = cards.map(|cards| TorchOnGpus::new(&programs.join("python"), cards));
        let mut instance = gpus.as_ref().map_or_else(Instance::new, |it| it.gpus().instance());
        instance.start(Role::Up);
        instance.wait_until_ready();
        Some(Self { instance, gpus, programs, folder })
    }

    fn words(command: &str) -> Vec<String> {
        let command = command
            .replace("{torchrun}", "torchrun --master-addr=127.0.0.1 --master-port={port}")
            .replace("{accelerate}", "--num_processes=2 --main_process_port={port}")
            .replace("{preferences}", "--dataset_name=../preferences")
            .replace("{texts}", "--dataset_name=../texts")
            .replace("{trl}", TRL_OPTIONS)
            .replace("{port}", &free_port().to_string());
        let script = script_path("ordinary_programs.py");
        command.split(' ').map(|word| word.replace("{script}", &script)).collect()
    }

    fn variables(&self, run: &str) -> Vec<(&'static str, String)> {
        // The number of threads changes the rounding, and Transformers downloads kernels.
        let fixed = [("OMP_NUM_THREADS", "1"), ("HF_HUB_OFFLINE", "1"), ("USE_HUB_KERNELS", "0")];
        let mut variables = BTreeMap::from(fixed.map(|(name, value)| (name, value.to_owned())));
        variables.insert("HF_HOME", self.folder.path().join("cache").display().to_string());
        variables.insert(MARKER_ENV_VAR, self.instance.data().display().to_string());
        variables.extend(self.gpus.iter().flat_map(|gpus| gpus.variables(run)));
        variables.into_iter().collect()
    }

    fn run_alone(&self, words: &[String]) -> (Trace, Outcome) {
        let mut command = Command::new(&words[0]);
        let path = format!("{}:{}", self.programs.display(), env::var("PATH").unwrap());
        command.args(&words[1..]).envs(self.variables("control")).env("PATH", path);
        self.trace(command.env_remove("CUDA_VISIBLE_DEVICES"))
    }

    fn run_as_job(&self, job: &str, options: &[&str], words: &[String]) -> (Trace, Outcome) {
        let mut command = self.instance.command(&["run", "--name", job]);
        // The limit turns a program that hangs into a failure.
        command.args(["--time=5m", "--python"]).arg(self.programs.join("python"));
        command.args(self.variables(job).iter().map(|(key, value)| format!("--env={key}={value}")));
        self.trace(command.args(options).arg("--").args(words))
    }

    /// Runs a command in an empty folder, whose path is always the same.
    fn trace(&self, command: &mut Command) -> (Trace, Outcome) {
        let work = self.folder.path().join("work");
        fs::create_dir(&work).unwrap();
        let outcome = Outcome::of(command.current_dir(&work).output().unwrap());
        let losses = outcome.stdout.lines().filter_map(|line| line.split_once(LOSS));
        let mut losses = Vec::from_iter(losses.map(|(_, values)| values.to_owned()));
        losses.sort();
        let mut files = digests(&work);
        // TRL's model card lists its tags in a random order.
        files.remove(&work.join("trained/README.md"));
        fs::remove_dir_all(work).unwrap();
        (Trace { exit_code: outcome.code, losses, files }, outcome)
    }

    fn compare(&self, job: &str, command: &str, expectation: Expectation) {
        let words = Self::words(command);
        let (control, alone) = self.run_alone(&words);
        let has_trained = !control.losses.is_empty() && !control.files.is_empty();
        assert!(control.exit_code == 0 && has_trained, "{command}: {alone:#?}");

        let expect_advice = |exit_code, option| {
            let (_, default) = self.run_as_job(&format!("{job}-default"), &[], &words);
            let is_advised = default.code == exit_code && default.stderr.contains(option);
            assert!(is_advised, "{command}: {default:#?}");
            vec![option]
        };
        let options = match expectation {
            SameResult => Vec::new(),
            FailureThatNames(option) => expect_advice(1, option),
            WarningThatNames(option) => expect_advice(0, option),
            SameResultWith(option) => vec![option],
        };
        let (trace, outcome) = self.run_as_job(job, &options, &words);
        assert_eq!(trace, control, "{command}: {outcome:#?}");
        assert_eq!(findings(&self.instance, job), [] as [Value; 0], "{command}");
        let description = self.instance.muster(&["describe", job]).ok().stdout;
        assert!(!description.contains("turned itself off"), "{command}: {description}");
    }
}

fn write_inputs_of_trl(python: &Path, folder: &Path) {
    let mut save = Command::new(python);
    save.arg(script_path("tiny_language_model.py")).arg(folder.join("base"));
    Outcome::of(save.output().unwrap()).ok();

    let write = |name: &str, row: fn(u32) -> Value| {
        let rows = Vec::from_iter((0..48).map(|number| row(number).to_string()));
        fs::create_dir(folder.join(name)).unwrap();
        fs::write(folder.join(name).join("train.jsonl"), rows.join("\n")).unwrap();
    };
    write("texts", |n| json!({"text": format!("{n}+1={}", n + 1)}));
    write("preferences", |n| json!({"prompt": format!("{n}<"), "chosen": "99", "rejected": "0"}));
}

fn digests(folder: &Path) -> BTreeMap<PathBuf, u64> {
    let mut files = BTreeMap::new();
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            files.extend(digests(&path));
        } else {
            let mut digest = DefaultHasher::new();
            fs::read(&path).unwrap().hash(&mut digest);
            files.insert(path, digest.finish());
        }
    }
    files
}

fn compare_programs_on(machine: Machine) {
    let Some(node) = Node::up(machine) else { return };
    for (row, &(on, command, expectation)) in PROGRAMS.iter().enumerate() {
        if on == machine {
            node.compare(&format!("row-{row}"), command, expectation);
        }
    }
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn programs_on_cpus_have_the_results_that_they_have_without_muster() {
    compare_programs_on(Cpus);
}

#[test]
#[ignore = "long: installs TRL"]
fn trls_programs_have_the_results_that_they_have_without_muster() {
    compare_programs_on(CpusWithTrl);
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn programs_on_one_gpu_have_the_results_that_they_have_without_muster() {
    compare_programs_on(OneGpu);
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn programs_on_two_gpus_have_the_results_that_they_have_without_muster() {
    compare_programs_on(TwoGpus);
}
