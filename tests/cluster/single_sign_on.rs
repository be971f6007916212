//! `muster login` and `muster logout`, with real identity providers and without one.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use muster_tests::{
    Browser, Instance, Job, Members, OidcProvider, Outcome, PendingLogin, Role, has_programs,
    muster, until,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

/// A person's machine, which has no data directory.
struct Laptop(TempDir);

impl Laptop {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = muster();
        command.args(arguments).env("XDG_CONFIG_HOME", self.0.path()).env("HOME", self.0.path());
        for variable in ["BROWSER", "DISPLAY", "WAYLAND_DISPLAY", "SSH_CONNECTION"] {
            command.env_remove(variable);
        }
        command
    }

    fn muster(&self, arguments: &[&str]) -> Outcome {
        Outcome::of(self.command(arguments).output().unwrap())
    }

    fn login_command(&self, member: &Instance) -> Command {
        let mut command = self.command(&["login", &public_url(member), "--ca-file"]);
        command.arg(member.data().join("trust/ca.crt"));
        command
    }

    /// Starts a login as on a desktop. The test plays the browser.
    fn begin_with_browser(&self, member: &Instance) -> PendingLogin {
        let mut command = self.login_command(member);
        command.env("BROWSER", "true");
        PendingLogin::start(command)
    }

    fn log_in(&self, member: &Instance, provider: &OidcProvider, subject: &str) -> Outcome {
        let login = self.begin_with_browser(member);
        let page = provider.visit(&provider.authorize(&login.url, subject));
        assert!(page.starts_with("You "), "the command has not answered: {page}");
        login.finish(&[])
    }

    fn login_file(&self) -> PathBuf {
        self.0.path().join("muster/login.json")
    }

    /// Returns a machine that has a copy of this one's login.
    fn copy(&self) -> Self {
        let other = Self::new();
        fs::create_dir(other.0.path().join("muster")).unwrap();
        fs::copy(self.login_file(), other.login_file()).unwrap();
        other
    }
}

fn public_url(instance: &Instance) -> String {
    format!("https://{}", instance.http())
}

fn start(instance: &mut Instance, flags: Vec<String>) {
    instance.coordinator_flags = flags;
    instance.coordinator_flags.push(format!("--public-url={}", public_url(instance)));
    instance.use_tls();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
}

fn person(name: &str, groups: &[&str]) -> Value {
    json!({"email": format!("{name}@example.org"), "email_verified": true, "groups": groups})
}

fn create_team_of_group(admin: &Instance) {
    admin.muster(&["team", "create", "vision", "--owner", "lead"]).ok();
    admin.muster(&["team", "add", "vision", "--group", "vision"]).ok();
}

#[track_caller]
fn assert_fails(outcome: &Outcome, cause: &str) {
    assert!(outcome.code != 0 && outcome.stderr.contains(cause), "{cause}: {outcome:?}");
}

#[test]
fn incomplete_settings_are_refused_at_once_with_the_redirect_url() {
    let laptop = Laptop::new();
    let outcome = laptop.muster(&[
        "coordinator",
        "--public-url=https://muster.test",
        "--oidc-issuer=http://id.test",
        "--oidc-client-secret-file=missing",
    ]);

    for cause in ["https:// URL", "--oidc-client-id", "missing", "https://muster.test/sign-in"] {
        assert_fails(&outcome, cause);
    }
}

#[test]
fn without_a_provider_a_token_or_an_invitation_is_pasted() {
    let mut instance = Instance::new();
    start(&mut instance, Vec::new());
    let laptop = Laptop::new();
    let paste = |text: &str| {
        let mut command = laptop.login_command(&instance);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut process = command.spawn().unwrap();
        process.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
        Outcome::of(process.wait_with_output().unwrap())
    };
    assert_fails(&paste(""), "--token-file");

    // A token that the user has brought outlasts a logout.
    let token = instance.muster(&["token", "create", "--user", "ada", "--grant", "viewer"]).ok();
    for _ in 0..2 {
        assert!(paste(&token.stdout).ok().stdout.contains("as ada"));
        laptop.muster(&["logout"]).ok();
    }

    let invitation = instance.muster(&["user", "invite", "ada"]).ok();
    let printed = format!("{} {}", invitation.stdout, invitation.stderr);
    let link = printed.split_whitespace().find(|word| word.contains("#/invitation/")).unwrap();
    let other_cluster = format!("--ca-fingerprint={}", "ab".repeat(32));
    assert_fails(&laptop.muster(&["login", link, &other_cluster]), "another cluster");
    let homeless = Laptop::new();
    fs::write(homeless.0.path().join("muster"), "").unwrap();
    assert_fails(&homeless.muster(&["login", link]), "cannot be saved");
    assert!(laptop.muster(&["login", link]).ok().stdout.contains("as ada"));
    assert_fails(&paste(link), "invitation");
    laptop.muster(&["whoami"]).ok();
}

#[test]
#[ignore = "verify: needs an identity provider"]
fn a_login_begins_at_one_member_returns_to_another_and_ends_with_a_logout() {
    let mut members = Members::start_secure(3);
    let provider = OidcProvider::mock(members.agent.data());
    provider.set_user("1", &person("ada", &["vision"]));
    let balancer = public_url(&members.instances[0]);
    for member in &mut members.instances {
        member.coordinator_flags.extend(provider.coordinator_flags());
        member.coordinator_flags.push(format!("--public-url={balancer}"));
        member.kill(Role::Coordinator);
        member.start(Role::Coordinator);
        member.wait_until_ready();
    }
    let leader = members.leader();
    let [first, second] = [1, 2].map(|offset| &members.instances[(leader + offset) % 3]);
    create_team_of_group(first);

    let laptop = Laptop::new();
    let mut command = laptop.command(&["login", &first.own_server(), "--ca-file"]);
    command.arg(first.data().join("trust/ca.crt"));
    let login = PendingLogin::start(command);
    let callback = provider.authorize(&login.url, "1").replace(&balancer, &public_url(second));
    let page = provider.visit(&callback);
    let code = PendingLogin::code_on(&page);
    assert!(provider.visit(&callback).contains("invalid_grant"), "a callback works once");

    // Somebody who overhears the code cannot use it with their own command.
    let stranger = Laptop::new();
    assert_fails(&PendingLogin::start(stranger.login_command(first)).finish(&[code]), "is wrong");
    let outcome = login.finish(&["AAAA-AAAA-AAAA", &code.to_lowercase()]).ok();
    assert!(outcome.stdout.contains("as ada@example.org (editor:vision)"), "{outcome:?}");
    assert_eq!(fs::metadata(laptop.login_file()).unwrap().permissions().mode() & 0o777, 0o600);

    let copy = laptop.copy();
    copy.muster(&["get"]).ok();
    laptop.muster(&["logout"]).ok();
    until("the copy is refused", || (copy.muster(&["get"]).code != 0).then_some(()));
    assert_fails(&copy.muster(&["get"]), "muster login");

    let audit = until("the sign-in is in an audit log", || {
        let read = |member: &Instance| fs::read_to_string(member.data().join("audit/changes.log"));
        let audit: String = members.instances.iter().flat_map(read).collect();
        let is_sign_in = |line: &str| line.contains("/sign-in") && line.contains("ada@example.org");
        audit.lines().any(is_sign_in).then_some(audit)
    });
    for text in members.instances.iter().map(Instance::logs).chain([audit]) {
        assert!(!text.contains(OidcProvider::CLIENT_SECRET) && !text.contains("code="), "{text}");
    }
}

/// Relays connections to `target`, and delays what is sent to it. Returns its own address.
#[expect(clippy::disallowed_methods, reason = "the delay is the fault under test")]
fn slow_link_to(target: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let relay = |mut from: TcpStream, mut to: TcpStream, delay: Duration| {
        thread::spawn(move || {
            let mut buffer = vec![0; 1 << 16];
            while let Ok(length @ 1..) = from.read(&mut buffer) {
                thread::sleep(delay);
                if to.write_all(&buffer[..length]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Both);
        })
    };

    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let Ok(far) = TcpStream::connect(&target) else { continue };
            relay(near.try_clone().unwrap(), far.try_clone().unwrap(), Duration::from_millis(150));
            relay(far, near, Duration::ZERO);
        }
    });
    address
}

#[test]
#[ignore = "long: a member behind a slow link"]
fn a_follower_is_given_time_to_learn_of_a_new_login() {
    let members = Members::start_secure(3);
    let admin = &members.instances[0];
    let token = admin.data().join("join-token");
    fs::write(&token, admin.muster(&["token", "create", "--role=member"]).ok().stdout).unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();

    let mut follower = Instance::new();
    follower.use_tls();
    let address = |member: &Instance| member.own_server().replace("https://", "");
    follower.coordinator_flags = vec![
        "--tls".into(),
        format!("--advertise={}", slow_link_to(address(&follower))),
        format!("--join={}", address(admin)),
        format!("--join-token-file={}", token.display()),
    ];
    follower.start(Role::Coordinator);
    members.wait_for_voters(4);

    let laptop = Laptop::new();
    for _ in 0..5 {
        let invitation = admin.muster(&["user", "invite", "ada"]).ok();
        let link = format!("{}/#/invitation/{}", follower.own_server(), invitation.stdout.trim());
        laptop.muster(&["login", &link]).ok();
        laptop.muster(&["whoami"]).ok();
    }
}

#[test]
#[ignore = "long: needs an identity provider"]
fn each_sign_in_checks_the_account_and_replaces_the_groups() {
    let mut instance = Instance::new();
    let provider = OidcProvider::mock(instance.data());
    start(&mut instance, provider.coordinator_flags());
    create_team_of_group(&instance);
    let laptop = Laptop::new();
    let log_in = |subject: &str, claims: &Value| {
        provider.set_user(subject, claims);
        laptop.log_in(&instance, &provider, subject)
    };

    // Nobody has been authenticated, so nothing is written.
    let before = instance.applied().unwrap();
    let login = PendingLogin::start(laptop.login_command(&instance));
    let callback = provider.authorize(&login.url, "<b>");
    let forged = callback.replace("state=cli.", "state=cli.A");
    assert!(provider.visit(&forged).contains("was not begun here"));
    assert!(provider.visit(&callback).contains("\"&lt;b&gt;\" is not verified"));
    assert_fails(&login.finish(&["AAAA-AAAA-AAAA"]), "is wrong");
    let unverified = json!({"email": "ada@example.org", "email_verified": false});
    assert_fails(&log_in("eve", &unverified), "is not verified");
    assert_eq!(instance.applied().unwrap(), before);

    // A verified address links the person whom an admin has added, and only once.
    instance.muster(&["user", "add", "ada@example.org"]).ok();
    log_in("ada", &person("ada", &["vision"])).ok();
    let earlier = laptop.copy();
    earlier.muster(&["get", "-n", "vision"]).ok();
    assert_fails(&log_in("eve", &person("ada", &[])), "is not linked");

    assert!(log_in("ada", &person("ada", &[])).ok().stdout.contains("no role yet"));
    assert_fails(&earlier.muster(&["get", "-n", "vision"]), "M1014");

    instance.muster(&["user", "remove", "ada@example.org"]).ok();
    assert_fails(&laptop.muster(&["whoami"]), "M1009");
    assert_fails(&log_in("ada", &person("ada", &["vision"])), "was removed");
}

#[test]
#[ignore = "long: needs an identity provider"]
fn an_address_names_one_person_in_any_case() {
    let mut instance = Instance::new();
    let provider = OidcProvider::mock(instance.data());
    start(&mut instance, provider.coordinator_flags());
    let laptop = Laptop::new();
    let log_in = |subject: &str, name: &str| {
        provider.set_user(subject, &person(name, &[]));
        laptop.log_in(&instance, &provider, subject)
    };
    instance.muster(&["user", "add", "Bob.Smith@example.org"]).ok();
    instance.muster(&["team", "create", "vision", "--owner", "Bob.Smith@Example.org"]).ok();
    let added = instance.muster(&["team", "add", "vision", "Cy.Lee@example.org"]).ok();
    assert!(added.stderr.contains("With single sign-on, the role applies"), "{added:?}");

    let bob = log_in("bob", "Bob.Smith").ok();
    let summary = format!("to {} as bob.smith@example.org (admin:vision)", public_url(&instance));
    assert!(bob.stdout.contains(&summary), "{bob:?}");
    assert_fails(&log_in("eve", "BOB.SMITH"), "is not linked");
    assert_fails(&log_in("eve", "b\u{43e}b.smith"), "`muster user remove bob.smith@example.org`");
    assert!(log_in("cy", "Cy.Lee").ok().stdout.contains("as cy.lee@example.org (editor:vision)"));

    // An editor reads what `TrainerClient` reads, and nothing else in that namespace.
    laptop.muster(&["get", "clustertrainingruntimes"]).ok();
    let get = |name: &str| laptop.muster(&["get", "configmap", name, "-n", "kubeflow-system"]);
    get("kubeflow-trainer-public").ok();
    assert_fails(&get("other"), "M1014");

    instance.muster(&["team", "remove", "vision", "CY.LEE@example.org"]).ok();
    assert!(laptop.muster(&["whoami"]).ok().stdout.starts_with("cy.lee@example.org (no role) at"));
    instance.muster(&["user", "remove", "Cy.Lee@example.org"]).ok();
    assert_fails(&log_in("cy", "CY.lee"), "was removed");

    let invitation = instance.muster(&["user", "invite", "dee"]).ok();
    let command = format!("login {}\n", public_url(&instance));
    assert!(invitation.stderr.contains(&command), "{invitation:?}");
}

#[test]
#[ignore = "long: needs an identity provider"]
fn only_a_confirmed_sign_in_becomes_a_login_and_refusals_say_what_to_do() {
    let mut instance = Instance::new();
    let provider = OidcProvider::mock(instance.data());
    start(&mut instance, provider.coordinator_flags());
    let laptop = Laptop::new();
    let begin = |group_count: usize| {
        let groups: Vec<String> = (0..group_count).map(|index| format!("g{index}")).collect();
        let mut claims = person("ada", &[]);
        claims["groups"] = json!(groups);
        provider.set_user("ada", &claims);
        let login = PendingLogin::start(laptop.login_command(&instance));
        let page = provider.visit(&provider.authorize(&login.url, "ada"));
        (login, page)
    };
    let kinds = || {
        let ada = instance.muster(&["user", "describe", "ada@example.org", "-o", "json"]).ok();
        let credentials = ada.json()["credentials"].as_array().unwrap().clone();
        credentials.iter().map(|credential| credential["kind"].clone()).collect::<Vec<_>>()
    };

    let (_, page) = begin(1001);
    assert!(page.contains("send only the groups") && !page.contains("try again"), "{page}");

    let (login, _) = begin(610);
    assert_fails(&login.finish(&["AAAA-AAAA-AAAA"]), "is wrong");
    assert_eq!(kinds(), ["invitation"]);
    let (login, page) = begin(610);
    login.finish(&[PendingLogin::code_on(&page)]).ok();
    assert_eq!(kinds(), ["login"]);

    let list = instance.muster(&["user", "list"]).ok().stdout;
    assert!(list.contains(" more") && list.lines().all(|row| row.len() < 160), "{list}");

    // A restore without the trust directory creates another authority.
    let mut other = Instance::new();
    start(&mut other, Vec::new());
    let mut saved: Value = serde_json::from_slice(&fs::read(laptop.login_file()).unwrap()).unwrap();
    saved["server"] = other.own_server().into();
    fs::write(laptop.login_file(), saved.to_string()).unwrap();
    let advice = format!("`muster login {} --ca-file", public_url(&instance));
    assert_fails(&laptop.muster(&["login"]), &advice);
}

#[test]
#[ignore = "long: waits for a provider that hangs"]
fn work_goes_on_while_the_provider_hangs_and_sign_ins_follow_its_new_key() {
    let mut members = Members::start_secure(1);
    let mut provider = OidcProvider::mock(members.agent.data());
    let instance = &mut members.instances[0];
    let release = instance.data().join("release");
    let script = format!("until [ -e {} ]; do sleep 0.1; done", release.display());
    let manifest = Job::shell("steady", 0, &script).write(instance.data());
    instance.muster(&["apply", "-f", manifest.to_str().unwrap()]).ok();
    instance.wait_for_phase("steady", "Running");

    provider.signal(Signal::STOP);
    instance.kill(Role::Coordinator);
    start(instance, provider.coordinator_flags());
    let laptop = Laptop::new();
    let try_login = || Outcome::of(laptop.login_command(instance).output().unwrap());
    assert_fails(&try_login(), "did not answer");
    provider.signal(Signal::KILL);
    until("the provider is down", || try_login().stderr.contains("refused").then_some(()));
    fs::write(release, "").unwrap();
    instance.wait_for_phase("steady", "Succeeded");
    assert!(instance.logs().contains("nobody can sign in with the provider yet"));

    // The second restart replaces a key that the coordinator has cached.
    for _ in 0..2 {
        provider.restart();
        provider.set_user("ada", &person("ada", &[]));
        until("the provider is back", || try_login().stderr.contains("Open this").then_some(()));
        laptop.log_in(instance, &provider, "ada").ok();
    }

    drop(provider);
    laptop.muster(&["whoami"]).ok();
}

#[test]
#[ignore = "long: waits for a login to expire"]
fn an_expired_login_says_how_to_log_in_again() {
    let mut instance = Instance::new();
    let provider = OidcProvider::mock(instance.data());
    provider.set_user("ada", &person("ada", &[]));
    start(
        &mut instance,
        [provider.coordinator_flags(), vec!["--oidc-login-ttl=10".into()]].concat(),
    );
    let laptop = Laptop::new();
    laptop.log_in(&instance, &provider, "ada").ok();

    let expired = until("the login expires", || {
        Some(laptop.muster(&["whoami"])).filter(|outcome| outcome.code != 0)
    });
    assert_fails(&expired, "expired");
    assert_fails(&expired, "`muster login`");

    let login = PendingLogin::start(laptop.command(&["login"]));
    let page = provider.visit(&provider.authorize(&login.url, "ada"));
    login.finish(&[PendingLogin::code_on(&page)]).ok();
}

#[test]
#[ignore = "long: starts Keycloak"]
fn keycloak_signs_in_the_command_line_and_the_page() {
    if !has_programs(&["mvn", "java", "openssl"]) {
        return;
    }
    let Some(browser) = Browser::start_with(&["--ignore-certificate-errors"]) else { return };
    browser.expect_errors("Failed to load resource");
    let mut instance = Instance::new();
    let provider = OidcProvider::keycloak(instance.data(), &public_url(&instance));
    let laptop = Laptop::new();

    let mut untrusting = provider.coordinator_flags();
    untrusting.retain(|flag| !flag.starts_with("--oidc-ca-file"));
    start(&mut instance, untrusting);
    assert_fails(&Outcome::of(laptop.login_command(&instance).output().unwrap()), "certificate");
    instance.kill(Role::Coordinator);
    start(&mut instance, provider.coordinator_flags());
    create_team_of_group(&instance);

    let tab = browser.open("about:blank");
    let log_in = |name: &str, expected: &str| {
        let login = laptop.begin_with_browser(&instance);
        tab.call("Network.clearBrowserCookies", json!({}));
        tab.load(&login.url);
        tab.fill("#username", name);
        tab.fill("#password", name);
        tab.press("Enter");
        tab.wait_for_text("body", expected);
        login.finish(&[])
    };
    assert_fails(&log_in("bob", "You are not logged in"), "is not verified");
    fs::write(provider.secret_file(), "stale").unwrap();
    assert_fails(&log_in("ada", "You are not logged in"), "client ID or secret");
    fs::write(provider.secret_file(), OidcProvider::CLIENT_SECRET).unwrap();
    assert!(log_in("ada", "You have signed in").ok().stdout.contains("editor:vision"));

    // Keycloak still knows the browser.
    let login = PendingLogin::start(laptop.command(&["login", "--no-browser"]));
    tab.load(&login.url);
    tab.wait_for_text("main", "Do not give it to anybody");
    let code = tab.run("document.querySelector('#code').textContent");
    login.finish(&[code.as_str().unwrap()]).ok();

    tab.load(&public_url(&instance));
    tab.click("button:enabled", "Sign in with 127.0.0.1");
    tab.wait_for_text(".status", "ada@example.org");
}

#[test]
#[ignore = "verify: needs an identity provider"]
fn the_providers_groups_expire_for_tokens_and_streams_only_if_the_owner_says_so() {
    let mut instance = Instance::new();
    let provider = OidcProvider::mock(instance.data());
    provider.set_user("1", &person("ada", &["vision"]));
    let limited = [provider.coordinator_flags(), vec!["--oidc-groups-ttl=6s".into()]].concat();
    start(&mut instance, limited);
    create_team_of_group(&instance);

    let laptop = Laptop::new();
    laptop.log_in(&instance, &provider, "1").ok();
    let file = laptop.0.path().join("token");
    fs::write(&file, laptop.muster(&["token", "create"]).ok().stdout).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let server = instance.own_server();
    let secrets = |flags: &[&str]| {
        let mut command = laptop.command(&["get", "secrets", "-n", "vision", "--server", &server]);
        Outcome::of(command.args(flags).arg("--token-file").arg(&file).output().unwrap())
    };
    for flags in [&["--watch"][..], &[]] {
        assert_fails(&secrets(flags), "groups from the identity provider have expired");
    }
    let expiry = |instance: &Instance| {
        let user = instance.muster(&["user", "describe", "ada@example.org", "-o", "json"]);
        user.ok().json()["providerGroupsExpire"].take()
    };
    assert!(expiry(&instance).is_string());
    laptop.log_in(&instance, &provider, "1").ok();
    secrets(&[]).ok();

    instance.kill(Role::Coordinator);
    start(&mut instance, provider.coordinator_flags());
    assert_eq!(expiry(&instance), Value::Null);
    secrets(&[]).ok();
}
