//! A command that works by itself also works after `muster run --`, or is told why not.

use std::fs;

use muster_tests::{Instance, Outcome, Role, TeamCluster, script_path, skip, until};

/// Runs `muster run` with options that are separated by spaces, in a folder of the instance.
fn run(instance: &Instance, options: &str, command: &[&str]) -> Outcome {
    let project = instance.data().join("project");
    fs::create_dir_all(&project).expect("the directory is writable");
    let mut muster = instance.command(&["run"]);
    muster.args(options.split(' ')).arg("--").args(command).current_dir(project);
    Outcome::of(muster.output().expect("muster runs"))
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn lightning_and_fabric_start_their_own_ranks() {
    let instance = Instance::up();
    let script = fs::read_to_string(script_path("own_ranks.py")).unwrap();
    fs::create_dir(instance.data().join("project")).unwrap();
    fs::write(instance.data().join("project/train.py"), script).unwrap();
    let train = |options: &str, kind: &str| {
        let packages = TeamCluster::PACKAGES;
        let options = format!("--name {kind} --image python --packages {packages}{options}");
        run(&instance, &options, &["python", "train.py", kind]).ok().stdout
    };

    let output = train("", "fabric");
    for text in ["one device: TorchElasticEnvironment 0", "rank 0 of 2: 1", "rank 1 of 2: 1"] {
        assert!(output.contains(text), "{output}");
    }

    // Six steps at a rate of 0.5, with gradients of 1 and 2 on the two ranks.
    let output = train(" --auto-resume --max-restarts 1", "trainer");
    for text in ["rank 0 of 2: -4.5 in generation 2", "rank 1 of 2: -4.5 in generation 2"] {
        assert!(output.contains(text), "{output}");
    }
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
        let messages = fail(options, "exit 3");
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

    compile("--name large", "head -c 20000000 /dev/urandom >$cache/large");
    until("the kernels are evicted", || {
        (!instance.muster(&["disk"]).ok().stdout.contains("kernels")).then_some(())
    });
    assert!(compile("--name last", "").stdout.contains("starts=1"));
}
