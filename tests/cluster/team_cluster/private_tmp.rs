//! A member gets what the ranks left in their private `/tmp`.

use muster_tests::TeamCluster;

use crate::running::private_tmp::advised_commands;

#[test]
#[ignore = "verify: needs root"]
fn a_member_copies_what_each_rank_of_a_failed_job_left_in_tmp() {
    let Some(cluster) = TeamCluster::up() else { return };
    // Rank 0 fails, and rank 1 saves while it is being stopped.
    let program = "import os, signal, socket, sys, time
def save(*_):
    os.mkdir('/tmp/out', 0o700)
    print(os.environ['RANK'], file=open('/tmp/out/model', 'w'), flush=True)
    sys.exit(1)
signal.signal(signal.SIGTERM, lambda *_: save(time.sleep(1)))
if os.environ['RANK'] == '0':
    save(socket.create_server(('', 8000)).accept())
while socket.socket().connect_ex((os.environ['MASTER_ADDR'], 8000)):
    time.sleep(0.05)
signal.pause()";
    cluster.write("train.py", program);
    let run = ["run", "--nodes", "2", "--image", "python", "--", "python", "train.py"];

    let failed = cluster.muster(&run);
    for command in advised_commands(&failed) {
        cluster.muster(&command).ok();
    }
    assert_eq!(
        cluster.shell("cat train-outputs/private-tmp/*/out/model").ok().stdout,
        "0\n1\n",
        "{failed:#?}"
    );
    for node in TeamCluster::NODES {
        cluster.shell_on(node, "test ! -e /tmp/out").ok();
    }

    cluster.write("train.py", "");
    let again = cluster.muster(&run).ok();
    assert!(!again.stderr.contains("private /tmp"), "{again:#?}");
    cluster.muster(&["cp", "job://train@1", "../earlier"]).ok();
    assert_eq!(cluster.shell("cat ../earlier/private-tmp/*/out/model").ok().stdout, "0\n1\n");
}
