//! `muster web` as a proxy for a remote coordinator, with a user's permissions.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Command, Stdio};

use muster_tests::{Browser, Instance, Job, Members, Outcome, Role, Tab, free_port, muster};
use serde_json::json;

use super::{FAILED_REQUEST, submit, with_gpus};

/// A `muster web` process of the user ada, who has logged in at one member.
pub(super) struct Proxy {
    process: Child,
    pub(super) link: String,
    _home: tempfile::TempDir,
}

impl Proxy {
    pub(super) fn start(member: &Instance, grant: &str) -> Self {
        let home = tempfile::tempdir().expect("a directory");
        let at_home = |arguments: &[&str]| -> Command {
            let mut command = muster();
            command
                .env("XDG_CONFIG_HOME", home.path())
                .env("XDG_DATA_HOME", home.path())
                .args(arguments);
            command
        };
        let token = home.path().join("token");
        let created = member.muster(&["token", "create", "--user", "ada", "--grant", grant]).ok();
        fs::write(&token, created.stdout).expect("the file system is writable");
        fs::set_permissions(&token, fs::Permissions::from_mode(0o600))
            .expect("the permissions can be set");
        let mut login =
            at_home(&["login", &member.server(), "--token-file", &token.to_string_lossy()]);
        muster_tests::until("this member knows the token", || {
            login.output().ok().filter(|done| done.status.success())
        });
        let mut web = at_home(&["web", "--no-open", "--port", &free_port().to_string()]);
        let mut process =
            web.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("muster runs");
        let link = BufReader::new(process.stdout.take().expect("a pipe")).lines().next();
        let proxy = Self { process, link: link.expect("a link").expect("text"), _home: home };
        let second = Outcome::of(web.output().expect("muster runs"));
        assert!(second.code == 2 && second.stderr.contains("choose another --port"), "{second:?}");
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Asserts that the page received no names of other teams and shows no action buttons.
#[track_caller]
fn assert_read_only_view(tab: &Tab<'_>) {
    let sent = tab.run("import('/assets/connection.js').then(({connection}) => connection.view)");
    assert!(sent.is_object() && !sent.to_string().contains("hidden"), "{sent}");
    assert_eq!(
        tab.run(r"/Suspend\b|Delete|Submit|Clone|Nodes/.test(document.body.innerText)"),
        false
    );
}

#[test]
#[ignore = "verify: needs Chromium"]
fn a_viewer_of_one_namespace_sees_no_other_names_and_no_buttons() {
    let Some(browser) = Browser::start() else { return };
    let mut instance = Instance::new();
    instance.flags = ["--tls", "--capacity", "nvidia.com/gpu=4"].map(String::from).into();
    instance.use_tls();
    instance.start(Role::Up);
    instance.wait_until_ready();
    for (namespace, name, gpus) in [
        ("hidden", "hidden-a", 2),
        ("team", "ours", 1),
        ("hidden", "hidden-b", 4),
        ("team", "next", 4),
    ] {
        let job = with_gpus(Job::shell(name, 0, "echo hello; exec sleep 3000"), gpus);
        submit(&instance, job.with("/metadata/namespace", json!(namespace)));
    }
    let proxy = Proxy::start(&instance, "viewer:team");
    let tab = browser.open(&proxy.link);
    tab.wait_for_text("h1", "2 queued, 3 of 4 GPUs reserved");
    for (route, text) in [
        ("/", "other teams"),
        ("/queue", "2 queued, 1 from other teams"),
        ("/jobs", "Jobs 2 total"),
        ("/usage?by=team", "Totals"),
        ("/PyTorchJob/team/next", "Queued position 2"),
        ("/PyTorchJob/team/ours", "hello"),
        ("/nodes", "Access denied"),
        ("/nodes/any", "Access denied"),
    ] {
        tab.go(route);
        tab.wait_for_text("main", text);
        assert_read_only_view(&tab);
    }
    tab.go("/PyTorchJob/hidden/hidden-a");
    tab.wait_for_text("h1", "Access denied");
    tab.go("/submit?kind=PyTorchJob&namespace=team&name=ours");
    tab.wait_for_text(".warns", "needs the role editor");

    browser.expect_errors("status of 403");
    for (method, call) in [
        ("POST", "action?action=suspend&namespace=team&name=ours"),
        ("POST", "action?action=delete&namespace=team&name=ours"),
        ("POST", "action?action=checkpoint&namespace=team&name=ours"),
        ("POST", "start?namespace=hidden&name=hidden-a"),
        ("GET", "artifact?namespace=hidden&name=hidden-a"),
        ("POST", "action?action=drain&name=any"),
        ("GET", "log?namespace=hidden&name=hidden-a&rank=master-0&generation=1"),
        ("GET", "manifest?namespace=hidden&name=hidden-a"),
    ] {
        let options = format!(
            "{{method: '{method}', headers: {{authorization: 'Bearer ' + localStorage.session}}}}"
        );
        assert_eq!(
            tab.run(&format!(
                "fetch('/web/{call}&kind=PyTorchJob', {options}).then(answer => answer.status)"
            )),
            403,
            "{call}"
        );
    }
    instance.muster(&["token", "remove", "user-ada"]).ok();
    tab.wait_for_text("main", "the user token is not known here");
}

#[test]
#[ignore = "long: a browser during a failover"]
fn a_page_goes_on_when_the_leader_dies_that_the_user_has_logged_in_at() {
    let Some(browser) = Browser::start() else { return };
    browser.expect_errors(FAILED_REQUEST);
    let mut members = Members::start_secure(3);
    let leader = members.leader();
    let proxy = Proxy::start(&members.instances[leader], "admin");
    let tab = browser.open(&proxy.link);
    tab.wait_for_text("h2", "No jobs yet");
    members.instances[leader].kill(Role::Coordinator);
    let job = Job::shell("later", 0, "true").with("/spec/runPolicy/suspend", json!(true));
    let survivor = &members.instances[(leader + 1) % 3];
    muster_tests::until("another member leads", || {
        (survivor.muster(&["get"]).code == 0).then_some(())
    });
    submit(survivor, job);
    tab.wait_for_text("td", "later");
    // One of the two is a follower, which forwards its page's requests to the leader.
    for other in [1, 2] {
        tab.load("about:blank");
        tab.load(&super::link(&members.instances[(leader + other) % 3], &["later"]));
        tab.wait_for_text("h1", "later Suspended");
    }
}
