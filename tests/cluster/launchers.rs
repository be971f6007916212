//! Ranks behind launchers, wrappers and shell scripts: kills, errors and signals.

use std::fs;
use std::path::PathBuf;

use muster_tests::{Instance, Outcome, TeamCluster, free_port, until};
use rustix::process::{Pid, Signal, kill_process};

/// A command with two ranks of `rank.py`.
const LAUNCH: &str = "python3 launch.py 2 python3 rank.py";

/// A job with its own folder.
struct Run<'a> {
    instance: &'a Instance,
    name: String,
    folder: PathBuf,
}

impl<'a> Run<'a> {
    /// Runs a shell script with the options of `muster run`.
    fn start(instance: &'a Instance, name: &str, options: &[&str], script: &str) -> Self {
        let folder = instance.data().join(name);
        fs::create_dir(&folder).unwrap();
        for (file, text) in [
            ("launch.py", include_str!("launchers/launch.py")),
            ("rank.py", include_str!("launchers/rank.py")),
            ("torch_rank.py", include_str!("launchers/torch_rank.py")),
            ("waiting.py", include_str!("launchers/waiting.py")),
            ("stuck_peer.py", include_str!("launchers/stuck_peer.py")),
            ("run.sh", script),
        ] {
            fs::write(folder.join(file), text).unwrap();
        }

        // Without options for packages, `env` selects the machine's own programs.
        let words = [&["run", "-d", "--name", name], options, &["--", "env", "bash", "run.sh"]];
        let mut command = instance.command(&words.concat());
        command.env_remove("VIRTUAL_ENV").env_remove("CONDA_PREFIX").current_dir(&folder);
        Outcome::of(command.output().unwrap()).ok();
        Self { instance, name: name.to_owned(), folder }
    }

    /// Waits until this many ranks run and their shims have found them. Returns their pids.
    fn wait_for_ranks(&self, count: usize) -> Vec<i32> {
        let logs = self.instance.wait_for_logs(&self.name, " has pid ", count);
        let pid = |rank| {
            let (_, rest) = logs.split_once(&format!("rank {rank} has pid ")).unwrap();
            rest.lines().next().unwrap().trim().parse().unwrap()
        };
        let pids: Vec<i32> = (0..count).map(pid).collect();
        until("the ranks are watched", || pids.iter().all(|pid| is_watched(*pid)).then_some(()));
        pids
    }

    fn kill_last_of(&self, count: usize) {
        let pid = Pid::from_raw(self.wait_for_ranks(count)[count - 1]).unwrap();
        kill_process(pid, Signal::KILL).unwrap();
    }

    /// Waits for the end of the job, checks its restarts, and returns its description.
    #[track_caller]
    fn expect(&self, phase: &str, restarts: u32) -> String {
        let job = self.instance.wait_for_phase(&self.name, phase);
        let description = self.instance.muster(&["describe", &self.name]).ok().stdout;
        assert_eq!(job["restarts"], restarts, "{description}");
        description
    }

    #[track_caller]
    fn expect_restart_after_kill(&self) -> String {
        let description = self.expect("Succeeded", 1);
        assert!(description.contains("ended with signal 9 (SIGKILL)"), "{description}");
        description
    }

    /// Waits for a phase, and checks that each rank got one signal and has finished its save.
    #[track_caller]
    fn expect_saves(&self, phase: &str, count: usize) {
        self.instance.wait_for_phase(&self.name, phase);
        for rank in 0..count {
            let saved = until("the save is complete", || {
                let saved = fs::read_to_string(self.folder.join(format!("saved-{rank}"))).ok()?;
                saved.contains("complete").then_some(saved)
            });
            assert_eq!(saved, "begun\ncomplete\n", "rank {rank} of {}", self.name);
        }
    }
}

/// Whether the shim of a process holds a pidfd of it. A launcher such as uv holds one earlier.
pub(crate) fn is_watched(pid: i32) -> bool {
    let wanted = format!("\nPid:\t{pid}\n");
    let parent = |pid: &i32| {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        status.lines().find_map(|line| line.strip_prefix("PPid:\t"))?.parse().ok()
    };
    let is_shim = |pid: &i32| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|it| it.starts_with(b"muster\0shim\0"))
    };
    std::iter::successors(Some(pid), parent).filter(is_shim).any(|ancestor| {
        let descriptors = fs::read_dir(format!("/proc/{ancestor}/fdinfo")).into_iter().flatten();
        descriptors
            .flatten()
            .any(|entry| fs::read_to_string(entry.path()).is_ok_and(|info| info.contains(&wanted)))
    })
}

#[test]
fn a_killed_rank_behind_a_launcher_restarts_the_gang_and_is_blamed() {
    let instance = Instance::up();
    for (name, script) in
        [("direct", format!("exec {LAUNCH}")), ("script", format!("{LAUNCH} || exit 3"))]
    {
        let run = Run::start(&instance, name, &[], &script);
        run.kill_last_of(2);
        let description = run.expect_restart_after_kill();
        assert!(description.contains("rank 1 (process "), "{description}");
        assert!(!description.contains("Connection reset"), "{description}");
    }

    let run = Run::start(&instance, "ignored", &[], &format!("{LAUNCH}\necho done"));
    run.kill_last_of(2);
    let description = run.expect("Succeeded", 0);
    assert!(description.contains("was killed, but the command has succeeded"), "{description}");
}

#[test]
fn kills_by_the_launcher_or_the_program_do_not_restart_the_gang() {
    let instance = Instance::up();
    for (name, options) in [("survivors", &[][..]), ("itself", &["--env", "KILLS_ITSELF=1"])] {
        let run = Run::start(&instance, name, options, &format!("exec {LAUNCH}"));
        run.wait_for_ranks(2);
        fs::write(run.folder.join("fail-1"), "").unwrap();
        let description = run.expect("Failed", 0);
        assert!(description.contains("ended with exit code 1"), "{description}");
    }

    let helper = "python3 -c 'import subprocess; subprocess.run([\"sleep\", \"99\"], timeout=1)'";
    let description = Run::start(&instance, "helper", &[], helper).expect("Failed", 0);
    assert!(description.contains("TimeoutExpired"), "{description}");
}

#[test]
fn a_killed_rank_is_blamed_even_if_another_replica_fails_before_its_launcher() {
    let instance = Instance::up();
    // The first replica only notices the kill, and the script of the second takes its time.
    let script = format!(
        "[ $MUSTER_GENERATION = 1 ] || exit 0\n\
         if [ $RANK = 0 ]; then until [ -e noticed ]; do sleep 0.05; done; exit 1; fi\n\
         {LAUNCH}\ntouch noticed\nsleep 999"
    );
    let run = Run::start(&instance, "two", &["--nodes", "2"], &script);
    run.kill_last_of(2);
    let description = run.expect_restart_after_kill();
    assert!(description.contains("worker-1 ended with signal 9"), "{description}");
}

#[test]
fn ranks_behind_a_launcher_finish_their_save_when_they_are_stopped() {
    let instance = Instance::up();
    for (name, options) in [("stopped", &[][..]), ("threads", &["--env", "EXITS_SLOWLY=1"])] {
        let run = Run::start(&instance, name, options, &format!("{LAUNCH} | cat"));
        run.wait_for_ranks(2);
        instance.muster(&["suspend", name]).ok();
        run.expect_saves("Suspended", 2);
    }
}

#[test]
fn a_stop_signal_does_not_wait_for_children_that_it_will_not_end() {
    let instance = Instance::up();
    // The helper has the variables of a rank, ignores the signal, and exits with its parent.
    let script = "exec python3 -c 'import os, runpy, signal, subprocess\n\
                  os.environ[\"WORLD_SIZE\"] = \"2\"\n\
                  signal.signal(signal.SIGTERM, signal.SIG_IGN)\n\
                  helper = subprocess.Popen(\"cat\", stdin=subprocess.PIPE)\n\
                  runpy.run_path(\"rank.py\")'";
    let run = Run::start(&instance, "helper", &["--env", "SAVE_SECONDS=0"], script);
    run.wait_for_ranks(1);
    instance.muster(&["suspend", "helper"]).ok();
    run.expect_saves("Suspended", 1);

    // Only the launcher is an orphan, and it reports its signal with an error.
    let run = Run::start(&instance, "orphan", &[], &format!("setsid {LAUNCH} &\nwait"));
    run.wait_for_ranks(2);
    instance.muster(&["suspend", "orphan"]).ok();
    instance.wait_for_logs("orphan", "RuntimeError: Connection reset", 1);
}

#[test]
fn a_rank_behind_a_shell_finishes_its_save_when_another_one_fails() {
    let instance = Instance::up();
    let run = Run::start(&instance, "pair", &["--nproc-per-node", "2"], "python3 rank.py\nexit $?");
    run.wait_for_ranks(2);
    fs::write(run.folder.join("fail-1"), "").unwrap();
    run.expect_saves("Failed", 1);
}

#[test]
#[ignore = "verify: waits for the signal before a time limit"]
fn the_early_signal_reaches_the_program_behind_shells_and_launchers() {
    let instance = Instance::up();
    let options = ["--time", "600s", "--signal", "USR1@592"];
    let runs = [
        ("shell", "set -e -o pipefail\npython3 rank.py | cat\necho ended"),
        ("exit-trap", "trap 'echo bye' EXIT\npython3 rank.py\necho ended"),
        ("launcher", "set -e\nWORLD_SIZE=0 python3 launch.py 1 python3 rank.py\necho ended"),
    ]
    .map(|(name, script)| Run::start(&instance, name, &options, script));
    for run in runs {
        run.expect_saves("Failed", 1);
    }
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn real_launchers_restart_after_a_kill_and_fail_after_an_error() {
    let instance = Instance::up();
    let options = ["--image", "python", "--packages", TeamCluster::PACKAGES];
    for (name, count, command) in [
        ("torchrun", 2, "torchrun --nproc-per-node 2 torch_rank.py"),
        ("module", 2, "exec python -m torch.distributed.run --nproc-per-node 2 torch_rank.py"),
        ("accelerate", 1, "accelerate launch --num_processes 1 torch_rank.py"),
        ("multi-gpu", 2, "accelerate launch --multi_gpu --num_processes 2 torch_rank.py"),
        ("spawn", 2, "python torch_rank.py spawn"),
        (
            "lightning",
            2,
            "exec env -u LOCAL_RANK -u TORCHELASTIC_RUN_ID python torch_rank.py lightning",
        ),
    ] {
        let run = Run::start(&instance, name, &options, command);
        run.kill_last_of(count);
        run.expect_restart_after_kill();

        let run = Run::start(&instance, &format!("{name}-error"), &options, command);
        run.wait_for_ranks(count);
        fs::write(run.folder.join(format!("fail-{}", count - 1)), "").unwrap();
        let description = run.expect("Failed", 0);
        assert!(description.contains("ended with exit code 1"), "{description}");
    }
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn a_save_under_torchrun_may_take_longer_than_torchrun_waits() {
    let instance = Instance::up();
    let options =
        ["--image", "python", "--packages", TeamCluster::PACKAGES, "-e", "SAVE_SECONDS=5"];
    let script = "torchrun --shutdown-timeout 1 --nproc-per-node 2 rank.py";
    let run = Run::start(&instance, "train", &options, script);
    run.wait_for_ranks(2);
    instance.muster(&["suspend", "train"]).ok();
    run.expect_saves("Suspended", 2);
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn a_launch_script_of_openmmlab_forms_one_group() {
    let instance = Instance::up();
    let folder = tempfile::tempdir().unwrap();
    let script = format!(
        "torchrun --nnodes=${{NNODES:-1}} --node_rank=${{NODE_RANK:-0}} --master_port={} \
         --master_addr=$MASTER_ADDR --no-python sh -c 'echo trained with $WORLD_SIZE'",
        free_port()
    );
    fs::write(folder.path().join("dist_train.sh"), script).unwrap();

    let options = ["--image", "python", "--packages", TeamCluster::PACKAGES, "--nodes", "2"];
    let run = ["run", "--workdir", folder.path().to_str().unwrap()];
    let done = instance.muster(&[&run[..], &options, &["--", "sh", "dist_train.sh"]].concat()).ok();
    assert_eq!(done.stdout.matches("trained with 2").count(), 2, "{done:#?}");
}

#[test]
#[ignore = "long: needs PyTorch and the libraries around it"]
fn a_script_may_call_torchrun_repeatedly_and_with_its_own_rendezvous() {
    let instance = Instance::up();
    let train = "--nproc-per-node 2 --no-python sh -c 'echo trained with $WORLD_SIZE'";
    let port = free_port();
    for (name, nodes, script, output, times) in [
        ("standalone", "1", format!("torchrun --standalone {train}"), "with 2", 2),
        ("twice", "1", format!("set -e\ntorchrun {train}\ntorchrun {train}"), "with 2", 4),
        ("default", "2", format!("torchrun {train}"), "with 4", 4),
        ("own", "2", format!("torchrun --rdzv-endpoint localhost:{port} {train}"), "with 4", 4),
    ] {
        let options = ["--image", "python", "--packages", TeamCluster::PACKAGES, "--nodes", nodes];
        Run::start(&instance, name, &options, &script).expect("Succeeded", 0);
        instance.wait_for_logs(name, &format!("trained {output}"), times);
    }
}

#[test]
#[ignore = "verify: needs MPI and uv"]
fn ranks_of_mpirun_and_uv_are_restarted_and_finish_their_saves() {
    let instance = Instance::up();
    let options = ["--image", "python", "--packages", "openmpi,uv", "-e", "SAVE_SECONDS=3"];
    let mpirun = "mpirun --allow-run-as-root --oversubscribe -np 2 -bind-to none python rank.py";
    for (name, count, command) in [("mpi", 2, mpirun), ("uv", 1, "uv run --no-project rank.py")] {
        let run = Run::start(&instance, name, &options, command);
        run.kill_last_of(count);
        run.expect_restart_after_kill();

        let run = Run::start(&instance, &format!("{name}-stopped"), &options, command);
        run.wait_for_ranks(count);
        instance.muster(&["suspend", &run.name]).ok();
        run.expect_saves("Suspended", count);
    }
}

#[test]
fn the_number_of_processes_is_printed_and_wrappers_can_have_one_for_each_gpu() {
    let instance = Instance::up_with(&["--capacity", "nvidia.com/gpu=4"]);
    fs::write(instance.data().join("rank.sh"), "printenv LOCAL_RANK").unwrap();
    fs::write(instance.data().join("launch.sh"), "torchrun --nproc-per-node 4 a.py").unwrap();
    let run = |words: &str| {
        let mut command = instance.command(&["run"]);
        command.args(words.split(' ')).current_dir(instance.data());
        Outcome::of(command.env_remove("VIRTUAL_ENV").output().unwrap()).ok()
    };

    let advice = "1, with 4 GPUs; --nproc-per-node gpu starts one for each GPU";
    let launcher = "1, which runs the launcher; its options set the number of ranks";
    for (words, expected) in [
        ("-- python -c pass", "4"),
        ("--nodes 2 --gpus 2 -- python -c pass", "2 on each of 2 nodes"),
        ("--no-torchrun-env -- python -c pass", "1"),
        ("--array 0-3 --gpus 2 -- python -c pass", "1 for each index"),
        ("-- uv run train.py", advice),
        ("-- env A=1 python train.py", advice),
        ("-- sh rank.sh", advice),
        ("--nproc-per-node gpu -- uv run train.py", "4"),
        ("-- torchrun a.py", launcher),
        ("-- sh launch.sh", launcher),
    ] {
        let messages = run(&format!("--dry-run --image python {words}")).stderr;
        assert!(messages.contains(&format!("processes: {expected}\n")), "{words}: {messages}");
    }

    let output = run("--nproc-per-node gpu -- env A=1 sh rank.sh").stdout;
    for rank in 0..4 {
        assert!(output.contains(&format!("[worker-0 {rank}] {rank}\n")), "{output}");
    }
}

#[test]
fn a_program_can_run_without_the_variables_of_torchrun() {
    let instance = Instance::up();
    let plain = instance.muster(&["run", "--env", "RANK=-1", "--", "printenv", "RANK"]).ok();
    assert_eq!(plain.stdout, "[worker-0] 0\n");
    for text in ["this value is ignored, because Muster sets RANK", "--no-torchrun-env"] {
        assert!(plain.stderr.contains(text), "{plain:#?}");
    }

    let words = ["run", "--no-torchrun-env", "--env", "RANK=-1", "--", "printenv"];
    let alone = instance.muster(&words).ok();
    assert!(alone.stdout.contains("] RANK=-1\n") && !alone.stderr.contains("RANK"), "{alone:#?}");
    for name in ["LOCAL_RANK", "WORLD_SIZE", "MASTER_", "PET_", "TORCHELASTIC_", "GROUP_"] {
        assert!(!alone.stdout.contains(&format!("] {name}")), "{alone:#?}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn stacks_show_ranks_and_their_workers_without_launchers_and_helpers() {
    let instance = Instance::up();
    Run::start(&instance, "waits", &[], "python3 launch.py 3 python3 waiting.py");
    let functions = |group: &serde_json::Value| {
        let frame = group["frames"][0].as_str()?;
        Some((frame.split_once(" (waiting.py:")?.0.to_owned(), group["count"].as_u64()?))
    };

    let groups = until("all ranks and workers wait", || {
        let json = instance.muster(&["stacks", "waits", "-o", "json"]).stdout;
        let stacks: serde_json::Value = serde_json::from_str(&json).ok()?;
        let groups = stacks["groups"].as_array()?;
        let workers = groups.iter().flat_map(|group| group["workers"].as_array()).flatten();
        let found: Vec<_> = groups.iter().chain(workers).map(functions).collect::<Option<_>>()?;
        let expected = [("hold_lock", 1), ("train", 2), ("load", 1), ("load", 2)];
        (found == expected.map(|(name, count)| (name.to_owned(), count))).then(|| groups.clone())
    });
    instance.muster(&["delete", "waits"]).ok();
    assert_eq!(groups[0]["ranks"][0]["rank"], 1);
    assert_eq!(groups[1]["workers"][0]["ranks"], serde_json::json!([0, 2]));
}

#[test]
#[ignore = "verify: starts daemons"]
fn after_a_failure_only_a_rank_that_cannot_run_its_handler_loses_its_grace_period() {
    let instance = Instance::up_with(&["--capacity", "cpu=16"]);
    let start = |name: &str, option: &str, mode: &str| {
        Run::start(&instance, name, &[option, "2"], &format!("exec python3 stuck_peer.py {mode}"))
    };
    for (run, is_stuck) in [
        (start("sibling", "--nproc-per-node", "native"), true),
        (start("peer", "--nodes", "native"), true),
        (start("device", "--nproc-per-node", "device"), true),
        (start("collective", "--nproc-per-node", "collective"), true),
        (start("upload", "--nproc-per-node", "upload"), false),
        (start("handler", "--nproc-per-node", "handler"), false),
        (start("flag", "--nproc-per-node", "flag"), false),
        (start("timeout", "--nproc-per-node", "timeout"), false),
        (start("device-handler", "--nproc-per-node", "device-handler"), false),
    ] {
        let description = run.expect("Succeeded", 1);
        assert_eq!(description.contains("killed early"), is_stuck, "{description}");
        assert_eq!(run.folder.join("saved").exists(), !is_stuck, "{}", run.name);
    }
}
