//! A member compares runs, and repeats one without its folder.

use muster_tests::{Browser, TeamCluster, muster_binary};

use super::browser::publish;
use super::results_table::{sign_in, wait_for_rows};
use super::run;

/// Older than the default version, so that a lost pin is noticed.
const PACKAGES: &str = "numpy==2.5.5";
const TRAINING: &str = "
import argparse, os, sys, numpy
from model import STEPS
parser = argparse.ArgumentParser()
parser.add_argument('--rounds', default=STEPS)
parser.parse_known_args()
targets = numpy.loadtxt('/data/targets.txt')
random = numpy.random.default_rng([int(os.environ[name]) for name in ('SEED', 'RANK')])
inputs, weights = random.normal(size=(len(targets), 8)), random.normal(size=8)
for step in range(STEPS):
    error = inputs @ weights - targets
    weights -= float(sys.argv[2]) * inputs.T @ error
    print(f'step {step} loss {error @ error:.4f}')
weights.tofile('weights-' + os.environ['RANK'])
";

#[test]
#[ignore = "verify: needs root and Chromium"]
fn the_first_of_three_runs_is_repeated_bit_for_bit_and_compared() {
    let Some(mut cluster) = TeamCluster::up_with_packages(PACKAGES, &[]) else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    publish(&mut cluster);
    cluster.write("train.py", TRAINING);
    for (number, model) in [(1, "STEPS = 5\n"), (2, "STEPS = 9  # <img src=x>\n"), (3, "STEPS = 7")]
    {
        cluster.write("model.py", model);
        cluster.shell(&format!("mkdir -p ~/set; seq {number} 6 > ~/set/targets.txt")).ok();
        run(&cluster, "data add targets ../set");
        run(&cluster, &format!("data alias targets newest {number}"));
        let job = format!("run --nodes 2 --image python --packages {PACKAGES} -e SEED={number}");
        let program = format!("python train.py --lr 0.0{number} --note <img>{number}");
        run(&cluster, &format!("{job} --volume targets@newest:/data -- {program}"));
    }
    cluster.shell("rm -r ./* ~/set").ok();

    // This machine has never seen the project, and the client there has no history.
    let machine = TeamCluster::COORDINATOR;
    std::fs::write(cluster.path(machine, "/tmp/token"), cluster.read(TeamCluster::TOKEN_FILE))
        .unwrap();
    let script = format!(
        "mkdir /tmp/elsewhere; cd /tmp/elsewhere; chmod 600 /tmp/token
        export MUSTER_DATA_DIR=/tmp/client MUSTER_TOKEN_FILE=/tmp/token MUSTER_NAMESPACE={}
        export MUSTER_SERVER={}
        muster={}
        [ $($muster whoami -o name) = ada ]
        $muster run --from train@1 --fetch again
        for run in 1 2 3; do $muster cp job://train@$run $run; done
        for file in weights-0 weights-1; do cmp again/$file 1/$file; done
        sha256sum [123]/weights-? | cut -c -64 | sort -u | wc -l",
        TeamCluster::TEAM,
        cluster.machines.servers(),
        muster_binary().display()
    );
    let repeated = cluster.shell_on(machine, &script).ok();
    assert!(repeated.stdout.ends_with("\n6\n"), "{repeated:#?}");
    assert!(!repeated.stderr.contains("not recorded"), "{repeated:#?}");
    let same = run(&cluster, "diff train@1 train-repeat");
    assert_eq!(same.stdout, "No recorded value differs.\n\nThe recorded code is the same.\n");
    assert!(run(&cluster, "diff train@1 train -o wide").stdout.contains("2.5.5"));

    let tab = sign_in(&browser, &cluster);
    tab.go("/jobs");
    wait_for_rows(&tab, &["train-repeat", "train", "train@2", "train@1"]);
    tab.click("tbody tr:nth-child(4) input", "");
    tab.wait_for_text("h2", "1 selected");
    tab.click("tbody tr:nth-child(3) input", "");
    tab.click("a", "Compare 2 runs");
    for row in ["lr\t0.01\t0.02", "SEED\t1\t2", "data://targets@1\tdata://targets@2", "loss\t"] {
        tab.wait_for_text("tr", row);
    }
    tab.wait_for_text("tr", "rounds\t5\t9");
    tab.wait_for_text(".added", "+STEPS = 9  # <img src=x>");
    assert_eq!(tab.run("document.querySelectorAll('main img').length"), 0);

    let viewer = cluster.admin(&["token", "create", "--user", "bo", "--grant", "viewer"]).ok();
    cluster.write("token", &viewer.stdout);
    let muster = format!("chmod 600 token; MUSTER_TOKEN_FILE=token {}", muster_binary().display());
    let seen = cluster.shell(&format!("{muster} diff train@1 train@2")).ok();
    assert!(seen.stdout.contains("SEED") && !seen.stdout.contains("STEPS"), "{seen:#?}");
    for command in ["diff train@1 train@2 -o json", "describe train -o json", "get runs -o json"] {
        assert!(run(&cluster, command).stdout.contains("rounds"), "{command}");
        let seen = cluster.shell(&format!("{muster} {command}")).ok();
        assert!(!seen.stdout.contains("rounds"), "{seen:#?}");
    }
    assert!(seen.stderr.contains("who may copy its files"), "{seen:#?}");
}
