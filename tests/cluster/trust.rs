//! Authentication and authorization.

mod expiry;
mod routes;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use muster_tests::{Instance, Job, Outcome, muster, own_account_flags, skip, until};

/// A coordinator and an agent in one process, with TLS.
struct TlsInstance {
    instance: Instance,
}

impl TlsInstance {
    fn up() -> Self {
        let mut instance = Instance::new();
        instance.flags = vec!["--tls".into()];
        instance.use_tls();
        instance.start(muster_tests::Role::Up);
        instance.wait_until_ready();
        Self { instance }
    }

    /// Creates a token and writes it to a file.
    fn token(&self, name: &str, arguments: &[&str]) -> PathBuf {
        let created = self.instance.muster(&[&["token", "create"], arguments].concat()).ok();
        write_private(&self.instance.data().join(name), &created.stdout)
    }

    /// Returns the name of the built-in agent's node.
    fn own_node(&self) -> String {
        let nodes = self.instance.muster(&["nodes", "-o", "json"]).ok().json();
        nodes["items"][0]["metadata"]["name"].as_str().expect("a node").to_owned()
    }

    /// Runs a command with a user's token.
    fn as_user(&self, token: &Path, arguments: &[&str]) -> Outcome {
        let mut command = muster();
        command.env("MUSTER_SERVER", self.instance.server()).env("MUSTER_TOKEN_FILE", token);
        Outcome::of(command.args(arguments).output().expect("muster runs"))
    }

    /// Runs an agent that must fail to join, and returns its standard error.
    fn failed_join_output(&self, data: &Path, token: Option<&Path>) -> String {
        let mut command = muster();
        command.env("MUSTER_DATA_DIR", data).env("MUSTER_SERVER", self.instance.server());
        command.args(["agent", "--node-name", "second", "--address", "127.0.0.1"]);
        command.args(own_account_flags());
        if let Some(token) = token {
            command.arg("--join-token-file").arg(token);
        }
        let outcome = Outcome::of(command.output().expect("muster runs"));
        // A bad token is refused, and without a token the agent cannot start.
        assert_eq!(outcome.code, if token.is_some() { 3 } else { 4 }, "{outcome:#?}");
        outcome.stderr
    }
}

pub(crate) fn write_private(path: &Path, text: &str) -> PathBuf {
    fs::write(path, text).expect("the file system is writable");
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))
        .expect("the permissions can be set");
    path.to_owned()
}

#[test]
#[ignore = "verify: starts daemons"]
fn tokens_that_are_forged_expired_used_up_or_for_another_role_let_nobody_in() {
    let secure = TlsInstance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let data = folder.path();
    let good = secure.token("good", &["--role", "agent"]);
    let text = fs::read_to_string(&good).expect("it exists");
    let assert_join_fails = |token: &Path, words: &str| {
        let stderr = secure.failed_join_output(data, Some(token));
        assert!(stderr.contains("M1012") && stderr.contains(words), "{words}: {stderr}");
    };
    assert!(secure.failed_join_output(data, None).contains("token create --role agent"));

    // Forged tokens: another token's secret, an unknown ID, a truncated secret, another cluster's
    // fingerprint.
    let parts: Vec<&str> = text.trim().split('.').collect();
    let other = fs::read_to_string(secure.token("other", &["--role", "agent"])).expect("it exists");
    let others: Vec<&str> = other.trim().split('.').collect();
    let with = |index: usize, part: &str| {
        let mut parts = parts.clone();
        parts[index] = part;
        write_private(&data.join("forged"), &parts.join("."))
    };
    assert_join_fails(&with(2, others[2]), "the token is unknown");
    assert_join_fails(&with(1, "aaaaaaaa"), "the token is unknown");

    assert_join_fails(&with(2, &parts[2][1..]), "damaged");
    assert_join_fails(&with(3, &"0".repeat(64)), "another cluster");
    assert_join_fails(&write_private(&data.join("short"), &text[..40]), "cut short");
    assert_join_fails(&secure.token("member", &["--role", "member"]), "another role");
    assert_join_fails(&secure.token("ada", &["--user", "ada", "--grant", "admin"]), "mst1");

    let short = secure.token("expired", &["--role", "agent", "--ttl", "1s"]);
    let created_at = Instant::now();
    // The token is still valid until its TTL has passed.
    until("its second is over", || {
        (created_at.elapsed() > Duration::from_millis(1_100)).then_some(())
    });
    assert_join_fails(&short, "has expired");

    // The failed attempts have not used up the valid token. It admits one agent, but not a second.
    let mut first = muster();
    first.env("MUSTER_DATA_DIR", data.join("first")).env("MUSTER_SERVER", secure.instance.server());
    first.args(["agent", "--node-name", "first", "--address", "127.0.0.1"]);
    first.args(own_account_flags()).arg("--join-token-file");

    let mut first = first.arg(&good).stderr(Stdio::null()).spawn().expect("muster runs");
    until("the first agent is in", || {
        secure.instance.muster(&["nodes"]).stdout.contains("first ").then_some(())
    });
    assert_join_fails(&good, "used as often as allowed");
    first.kill().expect("the child can be killed");
    first.wait().expect("the child can be awaited");
}

#[test]
fn a_user_may_do_what_was_granted_and_nothing_else() {
    let secure = TlsInstance::up();
    let data = secure.instance.data();
    let ada =
        secure.token("ada", &["--user", "ada", "--grant", "viewer", "--grant", "editor:team"]);
    let job = Job::shell("mine", 0, "true").write(data);
    let file = job.to_string_lossy().into_owned();
    let may = |arguments: &[&str]| {
        let outcome = secure.as_user(&ada, arguments);
        assert_eq!(outcome.code, 0, "{arguments:?}: {outcome:#?}");
    };

    let may_not = |arguments: &[&str]| {
        let outcome = secure.as_user(&ada, arguments);
        assert_eq!(outcome.code, 3, "{arguments:?}: {outcome:#?}");
        assert!(outcome.stderr.contains("M1014"), "{arguments:?}: {outcome:#?}");
    };

    may(&["get", "-A"]);
    may(&["nodes"]);
    may(&["-n", "team", "apply", "-f", &file]);
    may(&["-n", "team", "wait", "mine", "--for=condition=Succeeded"]);
    may(&["-n", "team", "logs", "mine"]);
    may(&["-n", "team", "delete", "mine"]);
    may(&["members"]);
    may_not(&["apply", "-f", &file]);
    may_not(&["run", &file]);
    may_not(&["delete", "mine"]);

    may_not(&["nodes", "cordon", "any"]);
    may_not(&["nodes", "remove", "any"]);
    may(&["token", "list"]);
    may_not(&["user", "list"]);
    may_not(&["token", "create", "--user", "eve", "--grant", "admin"]);
    may_not(&["members", "transfer"]);
    may_not(&["backup", &data.join("stolen").to_string_lossy()]);
    assert!(!data.join("stolen").exists());

    let bob = secure.token("bob", &["--user", "bob", "--grant", "viewer:team"]);
    assert_eq!(secure.as_user(&bob, &["-n", "team", "get"]).code, 0);
    assert_eq!(secure.as_user(&bob, &["get"]).code, 0, "his only namespace is the default");
    assert_eq!(secure.as_user(&bob, &["-n", "default", "get"]).code, 3);
    assert_eq!(secure.as_user(&bob, &["get", "-A"]).code, 3);
    assert_eq!(secure.as_user(&bob, &["nodes"]).code, 3);

    // A removed token is rejected.
    secure.instance.muster(&["token", "remove", "user-ada"]).ok();
    let gone = secure.as_user(&ada, &["get"]);
    assert!(gone.code == 3 && gone.stderr.contains("M1009"), "{gone:#?}");
}

#[test]
#[ignore = "verify: starts daemons"]
fn login_remembers_a_user_and_nothing_secret_is_open_to_others() {
    let secure = TlsInstance::up();
    let data = secure.instance.data();
    let ada = secure.token("ada", &["--user", "ada", "--grant", "viewer"]);
    let home = tempfile::tempdir().expect("a directory");
    let at_home = |arguments: &[&str]| {
        let mut command = muster();
        command.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME").args(arguments);
        Outcome::of(command.output().expect("muster runs"))
    };

    let token = ada.to_string_lossy().into_owned();
    at_home(&["login", &secure.instance.server(), "--token-file", &token]).ok();
    assert_eq!(at_home(&["whoami", "-o", "name"]).ok().stdout.trim(), "ada");
    assert_eq!(at_home(&["get"]).code, 0);

    let mut ignored = muster();
    ignored.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME");
    ignored.env("MUSTER_DATA_DIR", data).arg("get");
    let ignored = Outcome::of(ignored.output().expect("muster runs")).ok();
    assert_eq!(ignored.stderr.matches("ignore your login").count(), 1, "{ignored:?}");
    let chosen = at_home(&["get", "--data-dir", &data.to_string_lossy()]).ok();
    assert!(!chosen.stderr.contains("ignore your login"), "{chosen:?}");

    let kept = home.path().join(".config/muster/login.json");
    let mode = |path: &Path| fs::metadata(path).expect("it exists").permissions().mode() & 0o777;
    assert_eq!(mode(&kept), 0o600);
    at_home(&["logout"]).ok();
    assert!(!kept.exists());

    for secret in ["ca.key", "operator.pem", "ca.crt"] {
        assert_eq!(mode(&data.join("trust").join(secret)), 0o600, "{secret}");
    }

    assert_eq!(mode(data), 0o700);
    // The secret appears neither in logs nor on command lines.
    let text = fs::read_to_string(&ada).expect("it exists");
    let secret = text.split('.').nth(2).expect("a token has four parts");
    assert!(!secure.instance.logs().contains(secret));

    for process in fs::read_dir("/proc").expect("it exists").flatten() {
        let line = fs::read(process.path().join("cmdline")).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&line).contains(secret));
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_user_may_keep_a_certificate_instead_of_the_token_until_it_is_taken_back() {
    let secure = TlsInstance::up();
    let ada = secure.token("ada", &["--user", "ada", "--grant", "viewer"]);
    let home = tempfile::tempdir().expect("a directory");
    let at_home = |arguments: &[&str]| {
        let mut command = muster();
        command.env("HOME", home.path()).env_remove("XDG_CONFIG_HOME").args(arguments);
        Outcome::of(command.output().expect("muster runs"))
    };

    let token = ada.to_string_lossy().into_owned();
    let log_in = || {
        let server = secure.instance.server();
        at_home(&["login", &server, "--token-file", &token, "--certificate"]).ok();
    };
    log_in();

    let kept = home.path().join(".config/muster");
    let text = fs::read_to_string(&ada).expect("it exists");
    let secret = text.split('.').nth(2).expect("a token has four parts");
    for file in ["login.json", "login.pem"] {
        let path = kept.join(file);
        let mode = fs::metadata(&path).expect("it exists").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
        assert!(!fs::read_to_string(&path).expect("it is ours").contains(secret), "{file}");
    }

    assert_eq!(at_home(&["whoami", "-o", "name"]).ok().stdout.trim(), "ada");
    at_home(&["get"]).ok();
    let refused = at_home(&["nodes", "cordon", "any"]);
    assert!(refused.code == 3 && refused.stderr.contains("M1014"), "{refused:#?}");

    // Revoke the certificate. The token stays valid and yields a new one, after up to a second
    // because certificate times are whole seconds.
    secure.instance.muster(&["token", "revoke", "user/ada"]).ok();
    let refused = at_home(&["get"]);
    assert!(refused.code == 3 && refused.stderr.contains("was revoked"), "{refused:#?}");
    until("a new certificate counts", || {
        log_in();
        (at_home(&["get"]).code == 0).then_some(())
    });

    // Removing the token also invalidates the certificate.
    secure.instance.muster(&["token", "remove", "user-ada"]).ok();
    let refused = at_home(&["get"]);
    assert!(refused.code == 3 && refused.stderr.contains("M1009"), "{refused:#?}");
    at_home(&["logout"]).ok();
    assert!(!kept.join("login.pem").exists());
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_certificate_that_was_taken_back_is_worth_nothing_and_one_of_another_cluster_never_was() {
    let secure = TlsInstance::up();
    let folder = tempfile::tempdir().expect("a directory");
    let log = folder.path().join("log");
    let start = |server: &str, token: Option<&Path>| {
        let mut command = muster();
        command.env("MUSTER_DATA_DIR", folder.path().join("agent")).env("MUSTER_SERVER", server);
        command.args(["agent", "--node-name", "second", "--address", "127.0.0.1"]);
        command.args(own_account_flags());
        if let Some(token) = token {
            command.arg("--join-token-file").arg(token);
        }
        command
            .stderr(fs::File::create(&log).expect("the file system is writable"))
            .spawn()
            .expect("muster runs")
    };

    let wait_for_log = |words: &str| {
        until(words, || fs::read_to_string(&log).unwrap_or_default().contains(words).then_some(()));
    };
    let token = secure.token("join", &["--role", "agent"]);
    let mut agent = start(&secure.instance.server(), Some(&token));
    wait_for_log("session with the coordinator opened");

    let logs = secure.instance.logs();
    let subject = logs.split("subject=").nth(1).expect("its name is in the log");
    let subject = subject.split_whitespace().next().expect("its name").to_owned();
    assert!(subject.starts_with("agent/second/"), "{subject}");

    secure.instance.muster(&["token", "revoke", &subject]).ok();
    wait_for_log("was revoked");
    agent.kill().expect("the child can be killed");
    agent.wait().expect("the child can be awaited");

    // The agent and another cluster do not trust each other.
    let other = TlsInstance::up();
    let mut agent = start(&other.instance.server(), None);
    wait_for_log("another cluster");
    agent.kill().expect("the child can be killed");
    agent.wait().expect("the child can be awaited");
}

#[test]
#[ignore = "verify: needs root"]
fn ranks_run_as_the_user_that_root_names_and_not_as_root() {
    if !rustix::process::geteuid().is_root() {
        skip!(Machine, "only root can start an agent as somebody else");
        return;
    }

    let secure = TlsInstance::up();
    let folder = tempfile::tempdir().expect("a directory");
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755))
        .expect("the permissions can be set");

    let data = folder.path().join("agent");
    let token = secure.token("join", &["--role", "agent"]);
    let start = |as_whom: &str| {
        let mut command = muster();
        command.env("MUSTER_DATA_DIR", &data).env("MUSTER_SERVER", secure.instance.server());
        command.args(["agent", "--node-name", "second", "--address", "127.0.0.1"]);
        command.arg("--join-token-file").arg(&token);
        command.args(["--run-as", as_whom]);
        command.stderr(
            fs::File::create(folder.path().join("log")).expect("the file system is writable"),
        );
        command.spawn().expect("muster runs")
    };

    let mut agent = start("nobody");
    secure.instance.muster(&["nodes", "cordon", &secure.own_node()]).ok();
    let job = Job::shell("who", 0, "id -un; echo home $HOME; cat /etc/shadow || echo closed");
    let outcome = secure.instance.muster(&["run", &job.write(folder.path()).to_string_lossy()]);
    agent.kill().expect("the child can be killed");
    agent.wait().expect("the child can be awaited");
    assert_eq!(outcome.code, 0, "{outcome:#?}");

    for words in ["] nobody\n", "] closed\n"] {
        assert!(outcome.stdout.contains(words), "{words}: {outcome:#?}");
    }
    assert!(!outcome.stdout.contains("home /root"), "{outcome:#?}");
}
