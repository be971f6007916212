//! Signing in to the page over TLS, at any member.

use muster_tests::{Browser, Instance, Job, Members, OidcProvider, Role, Tab};
use serde_json::json;

use super::{FAILED_REQUEST, submit};

/// The test on a team's cluster verifies certificates.
fn browser() -> Option<Browser> {
    let browser = Browser::start_with(&["--ignore-certificate-errors"])?;
    browser.expect_errors(FAILED_REQUEST);
    Some(browser)
}

fn submit_to_team(instance: &Instance, name: &str) {
    let job = Job::shell(name, 0, "true").with("/spec/runPolicy/suspend", json!(true));
    submit(instance, job.with("/metadata/namespace", json!("vision")));
}

fn create_token(instance: &Instance, ttl: &str) -> String {
    let create = ["token", "create", "--user", "ada", "--grant", "editor:vision", "--ttl", ttl];
    instance.muster(&[&create[..], &["--description", ttl]].concat()).ok().stdout.trim().to_owned()
}

fn paste(tab: &Tab<'_>, token: &str) {
    tab.fill("#token:enabled", token);
    tab.press("Enter");
}

/// Sends a request with a bearer token, and returns its status.
fn status(tab: &Tab<'_>, method: &str, path: &str, bearer: &str) -> u64 {
    let options =
        json!({"method": method, "headers": {"authorization": format!("Bearer {bearer}")}});
    let script = format!("fetch('{path}', {options}).then(answer => answer.status)");
    tab.run(&script).as_u64().expect("a status")
}

#[test]
#[ignore = "long: a browser and three members"]
fn a_token_opens_a_session_at_a_follower_that_allows_only_the_calls_of_the_page() {
    let Some(browser) = browser() else { return };
    let mut members = Members::start_secure(3);
    let leader = members.leader();
    let admin = &members.instances[leader];
    let page = format!("https://{}", members.instances[(leader + 1) % 3].http());
    submit_to_team(admin, "deep");
    let token = create_token(admin, "1h");

    let tab = browser.open(&format!("{page}/#/PyTorchJob/vision/deep"));
    paste(&tab, "hello");
    tab.wait_for_text("[role=alert]", "not a user token");
    assert_eq!(tab.run("document.body.innerText.includes('Sign in with')"), false);
    paste(&tab, &token);
    tab.wait_for_text("h1", "deep Suspended");

    let session = super::session(&tab);
    for path in ["/api/v1/namespaces/vision/secrets", "/apis/v2beta1/runs?namespace=vision"] {
        assert_eq!(status(&tab, "GET", path, &session), 401, "{path}");
    }
    let (bearer, authority) = token.rsplit_once('.').unwrap();
    assert_eq!(status(&tab, "GET", "/web/stream?page=jobs", bearer), 401);
    let renewal = json!({"method": "POST", "body": json!({"token": format!("{session}.{authority}")}).to_string()});
    assert_eq!(tab.run(&format!("fetch('/web/sign-in', {renewal}).then(it => it.status)")), 401);

    // The leader grants a forwarded call the roles of this token, and not those of Ada's others.
    submit(admin, Job::shell("foreign", 0, "true").with("/spec/runPolicy/suspend", json!(true)));
    let create = ["token", "create", "--user", "ada", "--grant", "editor:default"];
    admin.muster(&[&create[..], &["--description", "other team"]].concat()).ok();
    for (job, expected) in [("vision&name=deep", 200), ("default&name=foreign", 403)] {
        let path = format!("/web/manifest?kind=PyTorchJob&namespace={job}");
        assert_eq!(status(&tab, "GET", &path, &session), expected, "{job}");
    }

    for target in ["https://other.test/", "//other.test/notebook/vision/lab/"] {
        tab.go(&format!("/open?target={target}"));
        tab.wait_for_text("dialog", "does not lead to a notebook");
        tab.click("dialog button", "Close");
        tab.wait("document.querySelector('dialog') == null");
    }
    assert_eq!(tab.run("location.origin"), page);

    admin.muster(&["notebook", "create", "lab", "-n", "vision", "--gpus", "9", "--detach"]).ok();
    tab.wait_for_text("td", "lab");
    tab.go("/open?target=/notebook/vision/lab/");
    tab.wait_for_text("dialog", "Run muster notebook open lab -n vision");
    tab.click("dialog button", "Close");

    // The session outlives its leader, and a sign-out at a follower ends it.
    members.instances[leader].kill(Role::Coordinator);
    tab.go("/PyTorchJob/vision/deep");
    tab.wait_for_text("h1", "deep Suspended");
    tab.click("button", "Account");
    tab.click("button", "Sign out");
    tab.wait_for_text("h1", "Sign in");
    muster_tests::until("the session has ended", || {
        (status(&tab, "POST", "/web/action", &session) == 401).then_some(())
    });

    paste(&tab, &create_token(&members.instances[members.leader()], "20s"));
    tab.wait_for_text("h1", "deep Suspended");
    tab.wait_for_text("[role=alert]", "expired");
    assert_eq!(tab.run("location.hash"), "#/PyTorchJob/vision/deep");
}

#[test]
#[ignore = "verify: needs Chromium and an identity provider"]
fn single_sign_on_returns_to_the_link_that_was_opened() {
    let Some(browser) = browser() else { return };
    let mut instance = Instance::new();
    let provider = OidcProvider::mock(instance.data());
    provider.set_user("ada", &json!({"email": "ada@example.org", "email_verified": true}));
    provider.set_user("eve", &json!({"email": "eve@example.org", "email_verified": false}));

    let public_url = format!("https://{}", instance.http().replace("127.0.0.1", "muster.test"));
    instance.coordinator_flags = provider.coordinator_flags();
    instance.coordinator_flags.push(format!("--public-url={public_url}"));
    instance.use_tls();
    instance.start(Role::Coordinator);
    instance.wait_until_ready();
    instance.muster(&["team", "create", "vision", "--owner", "ada@example.org"]).ok();
    submit_to_team(&instance, "deep");

    // The link names the member, and not the address to which the provider returns.
    let tab = browser.open(&format!("https://{}/#/PyTorchJob/vision/deep", instance.http()));
    let sign_in_as = |subject: &str| {
        tab.click("button:enabled", "Sign in with 127.0.0.1");
        tab.fill("input[name=sub]", subject);
        tab.press("Enter");
    };
    sign_in_as("eve");
    tab.wait_for_text("[role=alert]", "verified");
    sign_in_as("ada");
    tab.wait_for_text("h1", "deep Suspended");
    tab.wait_for_text(".status", "ada@example.org");
    assert_eq!(tab.run("location.href"), format!("{public_url}/#/PyTorchJob/vision/deep"));

    // A session needs no provider, and an answer that this tab has not asked for does not end it.
    drop(provider);
    tab.load(&format!("{public_url}/sign-in?code=1&state=2"));
    tab.wait_for_text("dialog", "not started in this tab");
    tab.wait_for_text(".status", "live · ada@example.org");
}
