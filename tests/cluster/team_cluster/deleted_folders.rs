//! What a rank or the user deletes stays deleted, and named folders come home.

use muster_tests::TeamCluster;

use super::run;

/// Each rank saves a shard, and rank 0 keeps one checkpoint. The first start fails at its end.
const ROTATING: &str = "import os, shutil, socket, sys, time
first = os.environ['RANK'] == '0'
found = sorted(os.listdir('out')) if os.path.exists('out') else []
print('finds', *found, 'only', flush=True)
if os.environ['MUSTER_GENERATION'] != '1':
    sys.exit()
for step in '123':
    os.makedirs(f'out/{step}')
    open(f'out/{step}/shard-{first}', 'w').write('weights')
if first:
    socket.create_server(('', 8000)).accept()
    shutil.rmtree('out/1')
    sys.exit(1)
while socket.socket().connect_ex((os.environ['MASTER_ADDR'], 8000)):
    time.sleep(0.05)";

#[test]
#[ignore = "verify: needs root"]
fn folders_that_a_rank_or_the_user_has_deleted_are_gone_on_all_nodes() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.write("train.py", ROTATING);
    let train = "--nodes 2 --image python -- python train.py";
    let line = format!("run --rm --fetch ../got {train}");
    assert_eq!(cluster.muster(&line.split(' ').collect::<Vec<_>>()).code, 1);
    // The job stays, because rank 0 has never seen the other node's part of the first folder.
    run(&cluster, "cp train/worker-1:out/1 ../remains");
    assert_eq!(cluster.read("../remains/shard-False"), "weights");
    run(&cluster, "cp train:out ../first");
    assert_eq!(cluster.shell("ls ../first").ok().stdout, "2\n3\n");

    run(&cluster, "delete train --path out/3");
    assert_ne!(cluster.muster(&["delete", "train", "--path", "."]).code, 0);
    let resumed = run(&cluster, &format!("run --resume train {train}"));
    assert_eq!(resumed.stdout.matches("finds 2 only").count(), 2, "{resumed:#?}");
    for warning in ["may overwrite", "muster.init()", "GPUs: none"] {
        assert!(!resumed.stderr.contains(warning), "{resumed:#?}");
    }
    run(&cluster, "cp train/worker-1:.muster-replaced/before-2/out/1/shard-False ..");

    cluster.write(
        "save.sh",
        "for to in $1 $HOME/${2#?/}; do mkdir -p $to; echo >>$to/n; done
        [ $(wc -l <$1/n) = 2 ]",
    );
    let save =
        "--max-restarts 1 --restart-args= --image python -- sh save.sh /var/tmp/out ~/runs/a";
    run(&cluster, &format!("run --fetch ../saved {save}"));
    for path in ["worker-0-var-tmp/out/n", "worker-0-home/runs/a/n"] {
        assert_eq!(cluster.read(&format!("../saved/private-tmp/{path}")), "\n\n");
    }
    assert_ne!(cluster.muster(&["delete", "save", "--path", "private-tmp"]).code, 0);
}

/// Saves two checkpoints in each start, of which it keeps the last two.
const KEEPING_TWO: &str = "import muster, signal
resume = muster.init(keep=2)
for step in (3, 4) if resume else (1, 2):
    muster.step(step)
    with muster.checkpoint(step) as checkpoint:
        checkpoint.path('weights').write_text('1')
print('saved', flush=True)
resume or signal.pause()";

#[test]
#[ignore = "verify: needs root"]
fn discarded_checkpoints_do_not_come_back_from_a_drained_node() {
    let Some(cluster) = TeamCluster::up() else { return };
    cluster.admin(&["nodes", "cordon", "node-2"]).ok();
    cluster.write("train.py", KEEPING_TWO);
    run(&cluster, "run --detach --image python -- python train.py");
    cluster.wait_for_logs("train", "saved", 1);
    cluster.admin(&["nodes", "uncordon", "node-2"]).ok();
    cluster.admin(&["nodes", "drain", "node-1", "--grace-period", "1"]).ok();
    cluster.wait_for_phase("train", "Succeeded");

    run(&cluster, "cp job://train ../all");
    let found = cluster.shell("find ../all -path '*/step-*/weights' | sort").ok().stdout;
    assert!(found.lines().count() == 2 && !found.contains("-g1/"), "{found}");

    // Only rank 0 creates the folder.
    cluster.admin(&["nodes", "uncordon", "node-1"]).ok();
    let script = "import os, signal, socket, time
if os.environ['RANK'] == '0':
    os.mkdir('ddpm'), socket.create_server(('', 8000)).accept(), signal.pause()
while socket.socket().connect_ex((os.environ['MASTER_ADDR'], 8000)):
    time.sleep(0.05)
os.listdir('ddpm')";
    cluster.write("list.py", script);
    let failed = cluster.muster(&["run", "-N2", "--image", "python", "--", "python", "list.py"]);
    assert!(failed.stderr.contains("has \"ddpm\""), "{failed:#?}");
}
