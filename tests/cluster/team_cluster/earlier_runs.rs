//! A member uses the runs that later ones have replaced, from a machine without their history.

use muster_tests::{Browser, TeamCluster};

use super::browser::publish;
use super::results_table::{sign_in, wait_for_rows};
use super::run;

const TRAINING: &str = "
import os, sys, muster
rate, rank = sys.argv[2], os.environ['RANK']
resume = muster.init()
if resume:
    print('continues', resume.path(rank).read_text())
    raise SystemExit
muster.step(1, loss=float(rate))
with muster.checkpoint(1) as checkpoint:
    checkpoint.path(rank).write_text(rate)
print('trained', rate)
open(f'model-{rank}', 'w').write(rate)
";

#[test]
#[ignore = "long: needs root and Chromium"]
fn earlier_runs_are_read_resumed_and_pruned() {
    let Some(mut cluster) = TeamCluster::up() else { return };
    let Some(browser) = Browser::start_as_member(&cluster) else { return };
    publish(&mut cluster);
    cluster.write("train.py", TRAINING);
    let program = "--nodes 2 --image python -- python train.py --lr";
    for rate in [3, 2, 1] {
        let line = format!("run --secret KEY {program} {rate}");
        let muster = muster_tests::muster_binary();
        cluster.shell(&format!("KEY=hidden {} {line}", muster.display())).ok();
    }
    assert_eq!(run(&cluster, "get secrets -o name").stdout.matches("/run-").count(), 1);
    let removed = cluster.shell("find ~ -type d -name runs -prune -print -exec rm -r {} +").ok();
    assert_ne!(removed.stdout, "");

    assert!(run(&cluster, "logs train --previous").stdout.contains("trained 2"));
    run(&cluster, "cp job://train@1 ../first");
    assert_eq!(cluster.shell("cat ../first/model-?").ok().stdout, "33");
    run(&cluster, "model add net train@1");
    run(&cluster, "mark train@1 --remove");
    run(&cluster, "cp net@1 ../net");
    assert_eq!(cluster.read("../net/1"), "3");
    let mounted = "run --rm --image busybox --volume job://train@2:/in -- cat /in/model-1";
    assert_eq!(run(&cluster, mounted).stdout, "[worker-0] 2\n");

    let tab = sign_in(&browser, &cluster);
    tab.go("/jobs");
    wait_for_rows(&tab, &["train", "train@2", "train@1"]);
    tab.click("td.name a", "train@1");
    tab.wait_for_text(".log", "trained 3");

    for (option, rate) in [("--resume train@1", 3), ("--resume", 2)] {
        let resumed = run(&cluster, &format!("run {option} {program} {rate}"));
        assert_eq!(resumed.stdout.matches(&format!("continues {rate}")).count(), 2, "{resumed:#?}");
    }

    assert!(run(&cluster, "disk -o wide").stdout.contains("outputs/train@1"));
    let careful = run(&cluster, "disk prune");
    assert!(careful.stderr.contains("with outputs, such as train@1"), "{careful:#?}");
    run(
        &cluster,
        "run -d --after failure:train --image busybox --volume job://train@2:/in -- true",
    );
    let pruned = run(&cluster, "disk prune --outputs");
    assert!(pruned.stdout.contains("train@1 deleted"), "{pruned:#?}");
    assert!(pruned.stderr.contains("model-0"), "{pruned:#?}");
    run(&cluster, "get jobs train train@2");
}
