//! What `muster run -- PROGRAM` takes from the user's shell and folder to the nodes.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Instance, Outcome, muster_binary, skip, until};

fn write(folder: &Path, path: &str, text: &str) {
    let path = folder.join(path);
    fs::create_dir_all(path.parent().expect("a parent")).expect("the file system is writable");
    fs::write(path, text).expect("the file system is writable");
}

/// Runs a shell script in `folder`, with this instance's `muster` on the path and no variables of
/// other programs.
fn shell(instance: &Instance, folder: &Path, prefix: &[&str], script: &str) -> Outcome {
    let client = instance.command(&[]);
    let mut command = Command::new("env");
    command.args(prefix).args(["sh", "-ec", &format!("muster() {{ \"$0\" \"$@\"; }}\n{script}")]);
    command.arg(muster_binary()).current_dir(folder);
    muster_tests::remove_user_settings(&mut command);
    command.envs(client.get_envs().filter_map(|(name, value)| Some((name, value?))));
    Outcome::of(command.output().expect("sh runs"))
}

#[track_caller]
fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}

#[test]
#[ignore = "long: building a project and its packages on a node"]
fn a_node_that_shares_no_files_gets_the_project_and_its_packages() {
    if !Command::new("unshare").args(["-m", "true"]).status().is_ok_and(|status| status.success()) {
        skip!(Machine, "mount namespaces cannot be created");
        return;
    }

    let instance = Instance::up();
    let root = instance.data().join("user");
    for (folder, name) in [("project", "mylib"), ("built", "built"), ("outside", "outside")] {
        let project = format!(
            "[project]\nname = '{name}'\nversion = '1'\ndescription = ''\nscripts = {{{name}-train \
             = '{name}:main'}}\n\
             [build-system]\nrequires = ['flit_core']\nbuild-backend = 'flit_core.buildapi'\n"
        );
        write(&root, &format!("{folder}/pyproject.toml"), &project);
        let module = "def main(): print('main of', __name__)\n";
        write(&root, &format!("{folder}/src/{name}/__init__.py"), module);
    }

    write(&root, "project/src/mylib/data/__init__.py", "SIZE = 3\n");
    write(&root, "project/.gitignore", "data/\n");
    write(&root, "project/.musterignore", "notes\n");
    write(&root, "project/notes", "");
    write(&root, "project/.env", "TOKEN=x\n");

    let work = "test ! -e notes; test ! -e src/mylib/data/large; cd /; mylib-train; built-train\n\
                python -c 'import mylib.data; print(\"size\", mylib.data.SIZE)'\n\
                echo commit $MUSTER_GIT_COMMIT $MUSTER_GIT_DIRTY\n";
    write(&root, "project/work.sh", work);

    // Only the client sees the files below `view`.
    let script = "mkdir view; mount --bind user view; cd view/project
        git init -q; git add -f .; git -c user.name=a -c user.email=a@example.org commit -qm first
        git rev-parse HEAD; touch src/mylib/data/large
        python3 -m venv .venv; . .venv/bin/activate; pip install -q flit_core
        pip install -q --no-build-isolation -e . -e ../outside ../built
        export NCCL_SOCKET_IFNAME=absent0; muster run -- sh -e work.sh";

    let outcome = shell(&instance, instance.data(), &["unshare", "-m"], script).ok();
    let commit = format!("commit {} false", outcome.stdout.lines().next().expect("a commit"));
    assert_contains(&outcome.stdout, &["main of mylib", "main of built", "size 3", &commit]);
    assert_contains(
        &outcome.stderr,
        &[
            "sent with the folder: built, mylib",
            "the nodes do not get outside (an editable install",
            "caches of the cluster: .env;",
            "machine-specific variables: ",
        ],
    );
    assert!(!instance.object("work").to_string().contains("absent0"));
}

#[test]
#[ignore = "verify: starts daemons"]
fn settings_of_the_shell_arrive_and_secrets_stay_out_of_the_job() {
    let instance = Instance::up();
    let script = "export NCCL_DEBUG=INFO HF_TOKEN=first-secret WANDB_API_KEY=second-secret SEED=7
        export CUDA_VISIBLE_DEVICES=5
        muster run --name show --image busybox --secret HF_TOKEN -- sh -c \
            'echo $NCCL_DEBUG,$HF_TOKEN,$WANDB_API_KEY,$SEED,$CUDA_VISIBLE_DEVICES.'";
    let outcome = shell(&instance, instance.data(), &[], script).ok();
    assert_contains(&outcome.stdout, &["INFO,first-secret,,,."]);
    assert_contains(&outcome.stderr, &["WANDB_API_KEY; use --secret", "CUDA_VISIBLE_DEVICES"]);
    assert!(!instance.object("show").to_string().contains("-secret"));
    let secrets = || {
        let list = instance.muster(&["get", "secrets", "-o", "json"]).ok().json();
        list["items"].as_array().map_or(0, Vec::len)
    };
    assert_eq!(secrets(), 1);
    instance.muster(&["delete", "show"]).ok();
    until("the Secret is deleted with its job", || (secrets() == 0).then_some(()));
}

#[test]
#[ignore = "verify: needs root"]
fn volumes_are_mounted_on_the_selected_nodes() {
    let instance = Instance::up();
    write(instance.data(), "sets/a", "sample\n");
    let script = "options='--node-selector kubernetes.io/os=linux --volume results:/muster-out'
        muster run $options --volume ./sets:/muster-in:ro -- cp /muster-in/a /muster-out/b
        muster run $options -- cat /muster-out/b";
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "new mount points need root");
        return;
    }
    let outcome = shell(&instance, instance.data(), &[], script).ok();
    assert_contains(&outcome.stdout, &["sample"]);
    assert_eq!(outcome.stderr.matches("created the claim results").count(), 1);
    let refused = instance.muster(&["run", "--gpu-model", "Z9", "--volume", "x", "--", "true"]);
    assert_eq!(refused.code, 2);
    assert_contains(&refused.stderr, &["--gpu-model Z9: no ready node", "--volume x: write"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_batch_script_gets_hints_and_its_exit_code_is_final() {
    let instance = Instance::up();
    write(
        instance.data(),
        "job.sh",
        "#SBATCH -t 30 --array=1-4 --exclusive\necho once\nexit 255\n",
    );
    let script = "echo input | muster run --image busybox --exit-code -- sh job.sh";
    let outcome = shell(&instance, instance.data(), &[], script);
    assert_eq!((outcome.code, &*outcome.stdout), (255, "[worker-0] once\n"), "{outcome:#?}");
    assert_contains(
        &outcome.stderr,
        &[
            "equivalent options are: --time 30 --array 1-4",
            "no equivalent: --exclusive",
            "use --pty",
        ],
    );
}

#[test]
#[ignore = "long: a DataLoader of torch"]
fn workers_of_a_data_loader_outlive_the_signal_to_save() {
    let instance = Instance::up();
    let program = "
import signal, sys, time, torch
if __name__ == '__main__':
    torch.multiprocessing.set_start_method(sys.argv[1])
    loader = iter(torch.utils.data.DataLoader(range(10**6), num_workers=1))
    next(loader)
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    print('ready', flush=True)
    while not signals: time.sleep(0.1)
    for _ in range(20): next(loader)
    print('saved')
";
    write(instance.data(), "train.py", program);
    for method in ["fork", "forkserver", "spawn"] {
        let run =
            format!("muster run -d --name {method} --image pytorch/pytorch -- train.py {method}");
        shell(&instance, instance.data(), &[], &run).ok();
        instance.wait_for_logs(method, "ready", 1);
        instance.muster(&["suspend", method]).ok();
        instance.wait_for_logs(method, "saved", 1);
    }
}
