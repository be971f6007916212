//! What a run gets from its Slurm job, and what it leaves to other jobs and people.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use muster_tests::{Gpus, SlurmSite};

use super::contains;

#[test]
#[ignore = "long: starts Slurm"]
fn programs_have_the_variables_of_the_script_which_are_not_stored() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let show = "printenv SEED API_TOKEN NCCL_DEBUG SLURM_JOB_ID SLURMD_NODENAME SLURM_NTASKS";
    let show = format!("sh -c '{show} | rev | xargs'");
    let script = format!(
        "export API_TOKEN=$(echo 1terces | rev)
        SEED=1 NCCL_DEBUG=x muster run --nodes all -- {show}
        SEED=2 muster run -- {show}
        SEED=3 muster run --export training -- {show}
        muster run -- python3 -c 'import sys; print(sys.executable)'
        muster run --detach -- true"
    );
    let output = site.wait_for_end(&site.submit("--nodes=2 --ntasks=2", &script));

    contains(&output, "[worker-1] 1 1terces x 1 2n\n");
    contains(&output, "[worker-0] 2 1terces 1 1n\n");
    assert_eq!(output.matches("1terces").count(), 3, "{output}");
    contains(&output, "[worker-0] /usr/bin/python3\n");
    contains(&output, "uses one of the Slurm job's 2 nodes");
    contains(&output, "the run ends with the Slurm job");
    assert_eq!(site.sh("grep -rl \"$(echo 1terces | rev)\" ~").stdout, "");
    for name in ["muster-slurm/site-1", "muster"] {
        let directory = site.path(&format!("../.local/share/{name}"));
        assert_eq!(fs::metadata(directory).unwrap().permissions().mode() & 0o777, 0o700, "{name}");
    }
}

#[test]
#[ignore = "long: starts Slurm"]
fn an_environment_is_built_only_if_the_python_of_the_script_lacks_the_imported_torch() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    // The site has no index, so the runs that need one are not awaited.
    let script = "echo 'import torch; print(torch.origin)' > train.py; echo pass > prepare.py
        mkdir ~/module; echo 'origin = \"of the module\"' > ~/module/torch.py
        python3 -m venv --without-pip ~/conda
        muster run --verbose -- python3 prepare.py 2> plain
        PYTHONPATH=~/module muster run -- python3 train.py
        muster run -d --verbose -- python train.py 2> lacking
        CONDA_PREFIX=~/conda CONDA_DEFAULT_ENV=base \
            muster run -d --verbose -- python train.py 2> base";
    contains(&site.wait_for_end(&site.submit("", script)), "[worker-0] of the module\n");
    contains(&site.read("plain"), "environment: the machine's own programs");
    for file in ["lacking", "base"] {
        contains(&site.read(file), "environment: based on image pytorch/pytorch");
    }
}

#[test]
#[ignore = "long: starts Slurm"]
fn jobs_on_one_node_are_independent_and_a_cancelled_training_stays_stopped() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    let submit = |tag| site.submit("-w n1 -c1", &format!("muster run -- python3 count.py {tag}"));
    let jobs = ["a", "b"].map(submit);
    let cpus = ["a", "b"]
        .map(|tag| site.wait_for_starts(tag, 1)[0].split_once("cpus=").unwrap().1.to_owned());
    assert_ne!(cpus[0], cpus[1]);

    site.sh(&format!("scancel {}", jobs[0])).ok();
    site.wait_for_end(&jobs[0]);
    let third = submit("c");
    site.wait_for_starts("c", 1);
    for (job, tag) in [(&jobs[1], "b"), (&third, "c")] {
        site.finish(tag);
        contains(&site.wait_for_end(job), "succeeded");
    }
    for tag in ["a", "b", "c"] {
        assert_eq!(site.read(&format!("{tag}.starts")).lines().count(), 1, "{tag}");
    }
}

#[test]
#[ignore = "long: starts Slurm"]
fn an_array_of_eight_jobs_gives_eight_results() {
    let Some(site) = SlurmSite::start(&["--local-locks"]) else { return };
    let script = "muster run -- sh -c 'echo $SLURM_ARRAY_TASK_ID > result-$SLURM_JOB_ID'";
    site.wait_for_end(&site.submit("--array=0-7 -c1", script));
    assert_eq!(site.sh("sort result-* | xargs").stdout, "0 1 2 3 4 5 6 7\n");
}

#[test]
#[ignore = "long: starts Slurm"]
fn ranks_get_only_the_gpus_that_slurm_names() {
    let gpus = Gpus::new(4);
    fs::set_permissions(gpus.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let Some(site) = SlurmSite::start(&["--share", gpus.path().to_str().unwrap()]) else { return };
    let script = format!(
        "export LD_LIBRARY_PATH={}
        muster run --nodes all -- python3 -c \
            'import os; print(os.environ[\"WORLD_SIZE\"], os.environ.get(\"CUDA_VISIBLE_DEVICES\"))'",
        gpus.libraries().display()
    );
    for (options, expected) in [
        ("", "1 None"),
        ("--gres=gpu:2", "2 0,1"),
        ("--nodes=2 --ntasks=4 --gpus-per-task=1", "4 0,1"),
    ] {
        let output = site.wait_for_end(&site.submit(options, &script));
        let lines = output.lines().filter(|line| line.starts_with("[worker-"));
        let seen: BTreeSet<_> = lines.map(|line| line.split_once("] ").unwrap().1).collect();
        assert_eq!(seen, BTreeSet::from([expected]), "{output}");
        assert!(!output.contains("but Muster finds"), "{output}");
    }
    let without_driver = site.submit("--gres=gpu:2", "muster run -- true");
    contains(&site.wait_for_end(&without_driver), "has 2 GPUs on each node, but Muster finds 0");
    contains(&site.wait_for_end(&site.submit("--nodes=2 --gpus=3", &script)), "--gpus-per-node");
}

#[test]
#[ignore = "long: starts Slurm"]
fn interactive_commands_run_in_their_allocation() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let hosts = site.sh("salloc --nodes=2 --ntasks=4 muster run --nodes all -- hostname").ok();
    contains(&hosts.stdout, "[worker-0] n1\n");
    contains(&hosts.stdout, "[worker-1] n2\n");
    contains(&hosts.stderr, "add --nproc-per-node 2");

    let tasks = site.sh("srun --ntasks=2 muster run -- hostname").ok();
    contains(&tasks.stderr, "srun runs this command 2 times");
    site.wait_until_clean("login");
}

#[test]
#[ignore = "long: starts Slurm"]
fn a_run_goes_on_without_the_commands_of_slurm_or_with_a_stored_secret() {
    let Some(site) = SlurmSite::start(&[]) else { return };
    let script = "mkdir bin; printf '#!/bin/sh\\necho no >&2; exit 1' | tee bin/srun > bin/scontrol
        chmod +x bin/*; PATH=$PWD/bin:$PATH muster run -- echo alone";
    let output = site.wait_for_end(&site.submit("", script));
    contains(&output, "`scontrol` has failed: no");
    contains(&output, "Muster starts without srun");
    contains(&output, "[worker-0] alone");

    let secret = "{apiVersion: v1, kind: Secret, metadata: {name: key}, stringData: {KEY: open}}";
    site.wait_for_end(
        &site.submit("-w n1", &format!("muster up -d; echo '{secret}' | muster apply -f -")),
    );
    let job = site.submit("-w n1", "muster run --no-install --secret key -- printenv KEY");
    let output = site.wait_for_end(&job);
    contains(&output, "the run uses the default data directory");
    contains(&output, "[worker-0] open");
}
