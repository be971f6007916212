//! A command that works by itself also works after `muster run --`, or is told why not.

use std::fs;

use muster_tests::{Instance, Outcome, Role, TeamCluster, free_port, skip, until};

use crate::findings::IMAGE;

/// Runs `muster run` with options that are separated by spaces, in a folder of the instance.
fn run(instance: &Instance, options: &str, command: &[&str]) -> Outcome {
    let project = instance.data().join("project");
    fs::create_dir_all(&project).expect("the directory is writable");
    let mut muster = instance.command(&["run"]);
    muster.args(options.split(' ')).arg("--").args(command).current_dir(project);
    Outcome::of(muster.output().expect("muster runs"))
}

const OWN_RANKS: &str = include_str!("../../scripts/own_ranks.py");

/// Runs [`OWN_RANKS`] in a job that has the name of its kind of training, and returns its output.
fn start_own_ranks(instance: &Instance, options: &str, kind: &str) -> String {
    fs::create_dir_all(instance.data().join("project")).unwrap();
    fs::write(instance.data().join("project/train.py"), OWN_RANKS).unwrap();
    let packages = TeamCluster::PACKAGES;
    let options = format!("--name {kind} --image python --packages {packages} {options}");
    run(instance, &options, &["python", "train.py", kind]).ok().stdout
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn lightning_and_fabric_start_their_own_ranks() {
    let instance = Instance::up_with(&["--capacity", "cpu=8"]);
    let train = |options: &str, kind: &str| start_own_ranks(&instance, options, kind);

    let output = train("--cpus 3", "fabric");
    assert!(output.contains("one device: TorchElasticEnvironment 0"), "{output}");
    for rank in 0..2 {
        assert!(output.contains(&format!("rank {rank} of 2: 1")), "{output}");
        assert!(output.contains(&format!("rank {rank} has 1 threads, and torch 1")), "{output}");
    }
    let output = train("--cpus 3 --env OMP_NUM_THREADS=3", "fabric");
    assert_eq!(output.matches("has 3 threads").count(), 2, "{output}");

    // Six steps at a rate of 0.5, with gradients of 1 and 2 on the two ranks.
    let output = train("--auto-resume --max-restarts 1", "trainer");
    for text in ["rank 0 of 2: -4.5 in generation 2", "rank 1 of 2: -4.5 in generation 2"] {
        assert!(output.contains(text), "{output}");
    }
}

#[test]
#[ignore = "long: findings about hangs, which take a minute"]
fn a_deadlock_between_ranks_that_lightning_has_started_is_explained() {
    let instance = Instance::up();
    start_own_ranks(&instance, "--detach", "deadlock");
    let finding = crate::findings::expect(&instance, "deadlock", "Deadlock");
    let line = OWN_RANKS.lines().position(|line| line.ends_with("# deadlock")).unwrap() + 1;
    assert!(finding.to_string().contains(&format!("train.py:{line}")), "{finding:#}");
}

#[test]
fn a_failure_before_the_first_step_says_what_was_started() {
    let instance = Instance::up_with(&["--capacity", "nvidia.com/gpu=2"]);
    let fail = |options: &str, script: &str| {
        let outcome = run(&instance, &format!("--no-install {options}"), &["sh", "-c", script]);
        assert_eq!(outcome.code, 1, "{outcome:#?}");
        outcome.stderr
    };

    for (options, started) in [
        ("--name one --gpus 0", "Muster started 1 process with"),
        ("--name two --nproc-per-node gpu", "Muster started 2 processes, one for each GPU,"),
    ] {
        let messages = fail(options, "echo max_iters = 4; echo n_layer = 1; exit 3");
        assert!(messages.contains(started) && messages.contains("--no-torchrun-env"), "{messages}");
    }
    for (options, script) in [
        ("--name plain --no-torchrun-env", "exit 3"),
        ("--name chosen --gpus 0 --nproc-per-node 2", "exit 3"),
        ("--name late", "for n in 1 2 3 4 5; do echo step $n loss 0.$n; done; exit 3"),
    ] {
        let messages = fail(options, script);
        assert!(!messages.contains("Muster started"), "{messages}");
    }
}

#[test]
fn a_program_that_has_run_once_for_each_gpu_is_told_so() {
    let instance = Instance::up_with(&["--capacity", "nvidia.com/gpu=2"]);
    for (options, is_told) in
        [("--name two --nproc-per-node gpu", true), ("--name one --gpus 1", false)]
    {
        let outcome = run(&instance, &format!("--no-install {options}"), &["sh", "-c", ":"]).ok();
        assert_eq!(outcome.stderr.contains("use --no-torchrun-env"), is_told, "{outcome:#?}");
    }

    // One copy may train while the other one fails.
    let options = "--no-install --name failing --nproc-per-node gpu";
    let failed = run(&instance, options, &["sh", "-c", "echo step 1 loss 0.5; exit 3"]);
    assert!(failed.code == 1 && failed.stderr.contains("--no-torchrun-env"), "{failed:#?}");
}

#[test]
#[ignore = "verify: needs torch"]
fn ranks_that_choose_their_own_port_meet_there() {
    let instance = Instance::up_with(&["--capacity", "cpu=8"]);
    instance.muster(&["env", "build", IMAGE]).ok();
    let script = format!(
        "import os, torch.distributed as dist
os.environ['MASTER_PORT'] = '{}'
dist.init_process_group('gloo')
dist.barrier()
os.write(1, f'one of {{dist.get_world_size()}}\\n'.encode())
dist.destroy_process_group()",
        free_port()
    );
    let options = format!("--name own --image {IMAGE} --nproc-per-node 2");
    let output = run(&instance, &options, &["python", "-c", &script]).ok().stdout;
    assert_eq!(output.matches("one of 2").count(), 2, "{output}");
}

#[test]
fn a_detached_run_warns_of_a_folder_in_tmp_that_does_not_come_back() {
    let instance = Instance::up();
    let submit = |options: &str, folder: &str| {
        let options = format!("--no-install --detach {options}");
        run(&instance, &options, &["true", &format!("--output_dir={folder}")]).ok().stderr
    };
    let folder = "/tmp/muster-absent-output";

    let messages = submit("--name lost", &format!("{folder}/a"));
    let warning = format!("its own {folder}, and finds it empty after a restart or a resume");
    assert!(messages.contains(&warning) && messages.contains("--restart-args ''"), "{messages}");
    for messages in [
        submit("--name restored --restart-args=", folder),
        submit("--name existing", instance.data().to_str().unwrap()),
    ] {
        assert!(!messages.contains("finds it empty"), "{messages}");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn compiled_kernels_outlast_restarts_and_runs_within_the_budget() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root gives a replica its own /tmp");
    }
    let mut instance = Instance::new();
    // The budget also covers environments, so this node must not share those of other tests.
    let environments = instance.data().join("environments").to_string_lossy().into_owned();
    instance.environment.push(("MUSTER_ENVIRONMENTS".into(), environments));
    instance.flags = vec!["--disk-budget".into(), "10MB".into()];
    instance.start(Role::Up);
    instance.wait_until_ready();
    let compile = |options: &str, then: &str| {
        let script = format!(
            "cache=${{TORCHINDUCTOR_CACHE_DIR:-/tmp/torchinductor_ada}}; mkdir -p $cache
            echo >>$cache/kernel; echo starts=$(wc -l <$cache/kernel); {then}"
        );
        let options = format!("--no-install -e LOGNAME=ada {options}");
        run(&instance, &options, &["sh", "-ec", &script]).ok()
    };

    let restarted = compile("--name first --max-restarts 1", "test $MUSTER_GENERATION = 2");
    assert!(restarted.stdout.contains("starts=2"), "{restarted:#?}");
    assert!(!restarted.stderr.contains("private /tmp"), "{restarted:#?}");
    assert!(compile("--name next", "").stdout.contains("starts=3"));
    let named = compile("--name named -e TORCHINDUCTOR_CACHE_DIR=own", "test -f own/kernel");
    assert!(named.stdout.contains("starts=1"), "{named:#?}");
    assert!(instance.muster(&["disk"]).ok().stdout.contains("kernels"));
    // A program that deletes its cache finds none, and the next one finds the node's.
    let delete = "python3 -c \"import shutil; shutil.rmtree('$cache')\"; mkdir $cache";
    assert!(compile("--name deleting", delete).stdout.contains("starts=4"));
    assert!(compile("--name later", "").stdout.contains("starts=5"));

    compile("--name large", "head -c 20000000 /dev/urandom >$cache/large");
    until("the kernels are evicted", || {
        (!instance.muster(&["disk"]).ok().stdout.contains("kernels")).then_some(())
    });
    assert!(compile("--name last", "").stdout.contains("starts=1"));
}
