//! Trainings that continue on nodes that share nothing with each other or with the member.

use std::fs;
use std::path::Path;
use std::process::Command;

use muster_tests::{Outcome, TeamCluster, environments, muster, script_path};

use super::{run, weights};

const FRAMEWORKS: &str = include_str!("frameworks.py");
const RUN: &str = "run --nodes 2 --image python";

fn cluster_with_script() -> Option<TeamCluster> {
    let cluster = TeamCluster::up()?;
    cluster.write("train.py", &fs::read_to_string(script_path("labelled.py")).unwrap());
    Some(cluster)
}

#[track_caller]
fn assert_printed(outcome: &Outcome, lines: &[&str]) {
    for line in lines {
        assert!(outcome.stdout.contains(line), "{line}: {outcome:#?}");
    }
}

#[test]
#[ignore = "verify: needs root"]
fn a_replaced_run_and_a_pin_are_resumed_from_the_files_that_were_saved_from_the_nodes() {
    let Some(cluster) = cluster_with_script() else { return };
    run(&cluster, &format!("{RUN} -- python train.py a 4"));
    run(&cluster, &format!("{RUN} -- python train.py b 4"));

    let pinned = run(&cluster, &format!("{RUN} --resume train:best -- python train.py c 4"));
    assert_printed(&pinned, &["c starts after 2 from [b]"]);

    cluster.write("steps", "6");
    let replaced = run(&cluster, &format!("{RUN} --resume -- python train.py a 4"));
    assert_printed(&replaced, &["a starts after 4 from [a]", "a ends with 6 of 6 steps"]);

    // Deleting a job deletes its copies on the nodes.
    run(&cluster, "delete train-2");
    let gone = format!("{RUN} --resume train-2 -- python train.py c 4");
    let refused = cluster.muster(&gone.split(' ').collect::<Vec<_>>());
    assert!(refused.stderr.contains("there is no run train-2 to resume"), "{refused:#?}");
}

#[test]
#[ignore = "verify: needs root"]
fn two_trainings_that_change_their_directories_survive_a_kill_in_the_second() {
    let Some(cluster) = cluster_with_script() else { return };
    cluster.write("run.sh", "set -e; python train.py a 6; python train.py b 6");
    cluster.write("change-directory", "1");
    cluster.write("kill-b", "5");

    let outcome = run(&cluster, &format!("{RUN} --max-restarts 1 -- sh run.sh"));
    let lines = [
        "b starts after 0 from []",
        "a starts after 6 from [a]",
        "b starts after 4 from [b]",
        "b ends with 6 of 6 steps",
    ];
    assert_printed(&outcome, &lines);
}

/// Copies Hydra into the project, so that the full environment need not be built a second time.
fn install_hydra(cluster: &TeamCluster) {
    let data = tempfile::tempdir().unwrap();
    let mut build = muster();
    // Hydra 1.3 does not start with Python 3.14.
    build.args(["env", "build", "python", "--packages", "hydra-core==1.4.0rc3"]);
    build.env("MUSTER_DATA_DIR", data.path()).env("MUSTER_ENVIRONMENTS", environments());
    let environment = Outcome::of(build.output().unwrap()).ok().stdout;

    let packages = Path::new(environment.trim()).join("lib/python*/site-packages");
    cluster.shell(&format!("cp -r {0}/hydra {0}/omegaconf .", packages.display())).ok();
    // It would keep Hydra's generated parser from being sent.
    cluster.shell("find hydra -name .gitignore -delete").ok();
}

/// Compares a run that loses a rank with torchrun's run of the same program, without the module.
fn check_weights_after_a_kill(arguments: &str) {
    let Some((cluster, python)) = TeamCluster::up_with_frameworks() else { return };
    cluster.write("train.py", FRAMEWORKS);
    if arguments.starts_with("hydra") {
        install_hydra(&cluster);
    }

    let packages = TeamCluster::PACKAGES;
    let outcome =
        run(&cluster, &format!("{RUN} --packages {packages} -- python train.py {arguments}"));
    assert_eq!(outcome.stdout.matches("resumes from step 6").count(), 2, "{outcome:#?}");

    let mut torchrun = Command::new(python);
    torchrun.args(["-m", "torch.distributed.run", "--nproc-per-node=2", "train.py"]);
    torchrun.args(arguments.split(' '));
    let reference = Outcome::of(cluster.as_member(&torchrun).output().unwrap()).ok().stdout;
    assert_eq!(weights(&reference).len(), 2, "{reference}");
    assert_eq!(weights(&outcome.stdout), weights(&reference), "{outcome:#?}");
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_killed_ddp_script_ends_with_the_weights_of_an_undisturbed_one() {
    check_weights_after_a_kill("ddp");
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_killed_transformers_trainer_ends_with_the_weights_of_an_undisturbed_one() {
    check_weights_after_a_kill("transformers");
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_killed_lightning_trainer_ends_with_the_weights_of_an_undisturbed_one() {
    check_weights_after_a_kill("lightning");
}

#[test]
#[ignore = "long: installs PyTorch and the libraries around it"]
fn a_killed_hydra_app_ends_with_the_weights_of_an_undisturbed_one() {
    check_weights_after_a_kill("hydra hydra.job.chdir=True");
}
