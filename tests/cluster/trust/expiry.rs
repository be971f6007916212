//! Certificates of machines that were off until they had expired, or whose clocks have stepped.

use std::fs;

use muster_tests::{Instance, Job, Members, Outcome, Role, muster, own_account_flags, skip, until};

use super::write_private;
use crate::clocks::{set_clock, wait_for_offset, with_clock};
use crate::troubles::faketime;

/// A cluster of two members, whose machines and clients live four weeks ago.
struct PastCluster {
    first: Instance,
    second: Instance,
}

impl PastCluster {
    fn start(library: &str) -> Self {
        let environment = [
            ("LD_PRELOAD", library),
            ("FAKETIME", "-28d"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("NO_FAKE_STAT", "1"),
        ];
        let member = || {
            let mut member = Instance::new();
            member.use_tls();
            member.coordinator_flags = vec!["--tls".into()];
            member.environment =
                environment.map(|(name, value)| (name.into(), value.into())).into();
            member
        };

        let mut cluster = Self { first: member(), second: member() };
        cluster.first.start(Role::Coordinator);
        cluster.first.wait_until_ready();

        let sponsor = cluster.first.server().replace("https://", "");
        let token = cluster.join_token("member", &cluster.second);
        let flags = ["--join".into(), sponsor, "--join-token-file".into(), token];
        cluster.second.coordinator_flags.extend(flags);
        cluster.second.start(Role::Coordinator);
        until("both members vote", || {
            let members = cluster.muster(&["members"]).stdout.to_lowercase();
            let votes = |line: &&str| line.contains("leader") || line.contains("voter");
            (members.lines().filter(votes).count() == 2).then_some(())
        });
        cluster
    }

    fn muster(&self, arguments: &[&str]) -> Outcome {
        let mut command = self.first.command(arguments);
        command.envs(self.first.environment.clone());
        Outcome::of(command.output().expect("muster runs"))
    }

    /// Writes a join token into a machine's data directory, and returns its path.
    fn join_token(&self, role: &str, machine: &Instance) -> String {
        let token = self.muster(&["token", "create", "--role", role, "--ttl", "29d"]).ok().stdout;
        write_private(&machine.data().join("join"), &token).display().to_string()
    }

    /// Lets a node join, and switches it off. Its next start is in the present.
    fn add_stopped_node(&self, name: &str) -> Instance {
        let mut node = Instance::new();
        let token = self.join_token("agent", &node);
        node.servers = Some(self.first.server());
        node.flags = vec!["--node-name".into(), name.into(), "--join-token-file".into(), token];
        node.environment.clone_from(&self.first.environment);
        node.start(Role::Agent);
        wait_for_log(&node, SESSION_OPENED, 1);

        node.stop(Role::Agent);
        node.environment.clear();
        node
    }
}

const SESSION_OPENED: &str = "session with the coordinator opened";

#[track_caller]
fn wait_for_log(machine: &Instance, text: &str, times: usize) {
    until(text, || (machine.logs().matches(text).count() >= times).then_some(()));
}

/// Starts a node's agent without a join token, and checks that it gets no certificate.
#[track_caller]
fn assert_renewal_is_refused(node: &Instance, name: &str, reason: &str) {
    let identity = node.data().join("agent/trust/identity.pem");
    let before = fs::read(&identity).expect("the node has joined");

    let agent = ["agent", "--address", "127.0.0.1", "--node-name", name];
    let refused = node.muster(&[&agent[..], own_account_flags()].concat());
    assert_eq!(refused.code, 3, "{refused:#?}");
    assert!(refused.stderr.contains(reason), "{refused:#?}");
    assert!(refused.stderr.contains("muster token create --role agent"), "{refused:#?}");
    assert!(fs::read(&identity).expect("it is kept") == before, "the identity has changed");
}

#[test]
#[ignore = "verify: needs faketime"]
fn after_a_month_members_and_known_nodes_return_but_revoked_and_removed_nodes_do_not() {
    let Some(library) = faketime() else {
        skip!(Package, "libfaketime is not installed (apt install faketime)");
        return;
    };

    let cluster = PastCluster::start(&library);
    let [mut early, mut late, mut readmitted, revoked, removed] =
        ["early", "late", "readmitted", "revoked", "removed"]
            .map(|name| cluster.add_stopped_node(name));
    early.flags = vec!["--node-name".into(), "early".into()];
    cluster.muster(&["token", "revoke", "agent/readmitted"]).ok();
    fs::remove_file(readmitted.data().join("join")).expect("the node has joined with a token");
    cluster.join_token("agent", &readmitted);
    cluster.muster(&["token", "revoke", "agent/revoked"]).ok();
    until("the node is removed", || {
        (cluster.muster(&["nodes", "remove", "removed"]).code == 0).then_some(())
    });

    let PastCluster { mut first, mut second } = cluster;
    for member in [&mut first, &mut second] {
        member.stop(Role::Coordinator);
        member.environment.clear();
    }

    readmitted.start(Role::Agent);
    wait_for_log(&readmitted, "cannot get a certificate yet", 1);

    // The second message shows that the agent has started without a certificate, and keeps trying.
    early.start(Role::Agent);
    wait_for_log(&early, "cannot get a certificate yet", 2);

    // Nothing is decided unless both members are back.
    first.start(Role::Coordinator);
    second.start(Role::Coordinator);
    first.wait_until_ready();
    late.start(Role::Agent);
    for node in [&early, &late] {
        wait_for_log(node, "renewed the agent's certificate", 1);
        wait_for_log(node, SESSION_OPENED, 2);
    }

    wait_for_log(&readmitted, "joining again with the token", 1);
    wait_for_log(&readmitted, SESSION_OPENED, 2);

    let job = Job::shell("back", 0, "true").write(first.data());
    first.muster(&["run", &job.to_string_lossy()]).ok();

    assert_renewal_is_refused(&revoked, "revoked", "was revoked");
    assert_renewal_is_refused(&removed, "removed", "was removed from the cluster");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_revoked_member_is_removed_because_it_could_renew_its_own_certificate() {
    let members = Members::start_secure(3);
    members.muster(&["token", "revoke", "member/3"]).ok();

    until("two members are left", || members.list().filter(|list| list.len() == 2));
}

#[test]
#[ignore = "verify: starts daemons"]
fn the_last_member_is_revoked_although_it_cannot_be_removed() {
    let mut member = Instance::new();
    member.use_tls();
    member.coordinator_flags = vec!["--tls".into()];
    member.start(Role::Coordinator);
    member.wait_until_ready();

    let revoked = member.muster(&["token", "revoke", "member/1"]).ok();
    assert!(revoked.stdout.contains("member/1 are revoked"), "{revoked:#?}");
    wait_for_log(&member, "muster members remove 1", 1);
}

#[test]
#[ignore = "verify: needs faketime"]
fn a_revocation_covers_a_certificate_that_was_issued_while_the_clock_was_ahead() {
    let Some(mut member) = with_clock("+0") else { return };
    member.use_tls();
    member.coordinator_flags = vec!["--tls".into()];
    member.start(Role::Coordinator);
    member.wait_until_ready();
    let token = member.muster(&["token", "create", "--user", "ada", "--grant", "viewer"]).ok();
    let token = write_private(&member.data().join("ada"), &token.stdout);

    let home = tempfile::tempdir().expect("a directory");
    let as_ada = |arguments: &[&str]| {
        let mut command = muster();
        command.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME").args(arguments);
        Outcome::of(command.output().expect("muster runs"))
    };
    let set_hours_ahead = |hours: i64| {
        set_clock(&member, &format!("+{hours}h"));
        wait_for_offset(&member, hours * 3600);
    };

    set_hours_ahead(2);
    let token = token.to_string_lossy();
    as_ada(&["login", &member.server(), "--token-file", &token, "--certificate"]).ok();
    as_ada(&["get"]).ok();

    set_hours_ahead(0);
    member.muster(&["token", "revoke", "user/ada"]).ok();

    set_hours_ahead(3);
    let refused = as_ada(&["get"]);
    assert!(refused.code == 3 && refused.stderr.contains("was revoked"), "{refused:#?}");
}
