//! `muster nodes add` against sshd on machines without systemd. The member's workstation runs a
//! second cluster, which takes over the machines of the nodes.

use muster_tests::{Net, TeamCluster, has_programs, until};

use super::run;

/// The user `boss` has sudo. The other logins end up on what seem to be other systems.
const SERVER: &str = r#"
mount -t tmpfs -o mode=755 none /usr/local/bin
for user in boss plain arm old cut; do
    useradd -lm -p '*' $user; mkdir -p /fake/$user
    echo "Match User $user
    SetEnv PATH=/fake/$user:/usr/bin:/bin" >>/etc/users.conf
done
echo 'boss ALL=NOPASSWD: ALL' >/etc/sudoers.d/boss
echo 'echo riscv64' >/fake/arm/uname
echo 'echo glibc 2.12' >/fake/old/getconf
echo 'head -c 100000' >/fake/cut/cat
chmod -R a+rx /fake; mkdir /run/sshd
ssh-keygen -qN '' -t ed25519 -f /etc/host-key
/usr/sbin/sshd -f /etc/users.conf -h /etc/host-key -o AuthorizedKeysFile=/etc/owner.pub
cat /etc/host-key.pub"#;

fn with_ssh() -> Option<TeamCluster> {
    if !has_programs(&["/usr/sbin/sshd", "sudo"]) {
        return None;
    }
    let mut cluster = TeamCluster::up()?;
    let key = "mkdir ~/.ssh; ssh-keygen -qN '' -t ed25519 -f ~/.ssh/id_ed25519; cat ~/.ssh/*.pub";
    let key = cluster.shell(key).ok().stdout;

    let mut config = format!("Host closed\nHostName {}\nPort 9\n", Net::address(1));
    config += &format!("Host unknown\nHostName {}\nHostKeyAlias other\n", Net::address(1));
    let mut known_hosts = String::new();
    for node in TeamCluster::NODES {
        cluster.machines.kill(node);
        let host_key = cluster.shell_on(node, &format!("echo '{key}' >/etc/owner.pub; {SERVER}"));
        known_hosts += &format!("{} {}", Net::address(node), host_key.ok().stdout);
        config += &format!("Host gpu{node}\nHostName {}\n", Net::address(node));
    }
    cluster.write("../.ssh/config", &config);
    cluster.write("../.ssh/known_hosts", &known_hosts);
    Some(cluster)
}

#[test]
#[ignore = "long: needs root and sshd"]
fn machines_join_and_are_upgraded_and_each_bad_one_gets_its_own_error() {
    let Some(cluster) = with_ssh() else { return };
    let up = format!(
        "up -d --allow-other-users --listen {}:7450",
        Net::address(TeamCluster::WORKSTATION)
    );
    let owner = |line: &str| cluster.shell(&format!("muster --data-dir ~/own {line}"));
    owner(&up).ok();

    let expected = [
        ("closed", "Connection refused"),
        ("unknown", "Host key verification failed"),
        ("me@-oProxyCommand=false", "not the name of a host"),
        ("arm@gpu1", "riscv64"),
        ("old@gpu1", "glibc 2.12"),
        ("cut@gpu1", "the copy is incomplete"),
        ("plain@gpu1", "Joined"),
        ("boss@gpu2", "Joined"),
    ];
    let hosts = expected.map(|(host, _)| host).join(" ");
    // An agent that ssh starts does not inherit the test's variables.
    let options = "--allow-other-users --runtime process";
    let added = owner(&format!("nodes add -o json {hosts} -- {options}"));
    assert_eq!(added.code, 3, "{added:#?}");
    for (position, (_, text)) in expected.iter().enumerate() {
        assert!(added.json()[position].to_string().contains(text), "{text}: {added:#?}");
    }
    assert!(added.stderr.contains("all-reduce"), "{added:#?}");
    assert_eq!(cluster.shell_on(1, "find /home/cut/.local -type f").ok().stdout, "");

    owner("token create --user bob --grant editor:vision >~/bob; chmod 600 ~/bob").ok();
    let url = format!("https://{}:7450", Net::address(TeamCluster::WORKSTATION));
    run(&cluster, &format!("login {url} --token-file ../bob"));
    cluster.write("job.sh", "echo on $(hostname); exec sleep 1000");
    run(&cluster, "run -d --nodes 3 --image busybox -- sh job.sh");
    cluster.wait_for_logs("job", "on node-", 2);

    let again = owner("nodes add plain@gpu1 boss@gpu2").ok();
    assert_eq!(again.stdout.matches("Unchanged").count(), 2, "{again:#?}");
    let broken = owner("nodes add boss@gpu2 -- --capacity nonsense");
    assert!(broken.stderr.contains("has not started"), "{broken:#?}");
    assert!(owner("nodes add boss@gpu2").ok().stdout.contains("Unchanged"));

    let upgrade =
        "cp $(which muster) ~/new; echo >>~/new; ~/new --data-dir ~/own nodes add boss@gpu2";
    assert!(cluster.shell(upgrade).ok().stdout.contains("Updated"));
    until("all agents have connected", || {
        (owner("status -o json").json()["sessions"] == 3).then_some(())
    });
    assert_eq!(cluster.wait_for_phase("job", "Running")["restarts"], 0);
    run(&cluster, "delete job");

    // A node that was retired joins again, although its refused agent still runs.
    owner("token revoke agent/node-2").ok();
    until("the node can be removed", || (owner("nodes remove node-2").code == 0).then_some(()));
    assert_eq!(owner("nodes add boss@gpu2 -o json").ok().json()[0]["result"], "Joined");

    // No job may run here: these machines share the control groups of agents with the same path.
    let twice = owner("nodes add boss@gpu1");
    assert!(twice.stderr.contains("already has a node node-1"), "{twice:#?}");
    cluster.shell_on(1, "test ! -e /var/lib/muster-agent/agent -a ! -e /usr/local/bin/muster").ok();
    let elsewhere = cluster.shell_on(2, "muster down --stop-ranks");
    assert!(elsewhere.stderr.contains("--data-dir /var/lib/muster-agent"), "{elsewhere:#?}");

    owner("down").ok();
    run(&cluster, &format!("--data-dir ../other {up}"));
    let taken = cluster.shell("muster --data-dir ../other nodes add plain@gpu1");
    assert!(taken.stderr.contains("belongs to the cluster"), "{taken:#?}");
}
