//! Only the user's own tab can access the web page's data.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use muster_tests::{Browser, Instance, skip};

use super::{FAILED_REQUEST, four_gpus, link, log_in, request, send, session};

const STREAM: &str = "GET /web/stream?page=cluster";
const CORDON: &str = "/web/action?action=cordon&name=gpu-1";

/// Serves a trivial page on another port, and returns its URL.
fn other_page() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("an address"));
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            // Use a thread per connection, because browsers open connections that they never use.
            std::thread::spawn(move || {
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
                stream
                    .write_all(b"HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n<h1>other</h1>")
            });
        }
    });
    url
}

#[test]
#[ignore = "verify: needs Chromium"]
fn other_pages_and_old_links_get_nothing() {
    let Some(browser) = Browser::start() else { return };
    let instance = four_gpus();
    let ours = format!("http://{}", instance.http());
    let used = link(&instance, &[]);
    let tab = browser.open(&used);
    tab.wait_for_text(".status", "live");
    assert_eq!(tab.run("location.hash + document.cookie"), "#/");
    let session = session(&tab);

    for error in [FAILED_REQUEST, "CORS", "frame-ancestors", "origin was untrustworthy"] {
        browser.expect_errors(error);
    }
    let other = other_page();
    tab.load(&other);
    tab.wait_for_text("h1", "other");
    // Another origin is refused even if it knows the session.
    let call = format!(
        "fetch('{ours}{CORDON}', {{method: 'POST', headers: {{authorization: 'Bearer \
         {session}'}}}})"
    );
    assert_eq!(tab.run(&format!("{call}.then(() => 'answered', () => 'refused')")), "refused");
    let embed = format!(
        "new Promise(done => document.body.append(Object.assign(document.createElement('object'),
            {{data: '{ours}/', onload: () => done('shown'), onerror: () => done('refused')}})))"
    );
    assert_eq!(tab.run(&embed), "refused");
    tab.run(&format!(
        "document.body.innerHTML = '<form method=post \
        action=\"{ours}{CORDON}\"><button>send</button></form>'"
    ));
    tab.click("button", "send");
    tab.wait_for_text("body", "comes from another page");
    tab.load(&ours.replace("127.0.0.1", "other.test"));
    tab.wait_for_text("body", "and not for localhost");

    assert_eq!(send(&instance, &request(STREAM, &session)).0, 200);
    assert_eq!(send(&instance, &request(STREAM, "")).0, 401);
    for (line, header) in [
        (STREAM, "Origin: http://localhost:1\r\n"),
        (STREAM, "Sec-Fetch-Site: same-site\r\n"),
        ("GET /", "Sec-Fetch-Site: same-site\r\nSec-Fetch-Dest: iframe\r\n"),
        (&format!("GET {CORDON}"), ""),
        ("GET /api/v1/secrets", ""),
        ("GET /web/../api/v1/secrets", ""),
        ("GET /apis/v2beta1/runs", "Sec-Fetch-Site: same-origin\r\n"),
    ] {
        assert_eq!(send(&instance, &(request(line, &session) + header)).0, 403, "{line} {header}");
    }

    // A link from another page works, and nothing was changed.
    tab.load(&other);
    tab.wait_for_text("h1", "other");
    tab.run(&format!("document.body.innerHTML = '<a href={ours}/#/nodes>nodes</a>'"));
    tab.click("a", "nodes");
    tab.wait_for_text("h1", "1 node is ready");

    tab.run("localStorage.session = '1' + localStorage.session");
    tab.go("/queue");
    tab.wait_for_text("main", "Your session has ended. Run muster web for a new link.");
    tab.run("localStorage.clear()");
    tab.load(&used);
    tab.wait_for_text("main", "This link was used already");
    log_in(&browser, &instance).wait_for_text("h1", ", 0 queued");
}

#[test]
#[ignore = "verify: needs root"]
fn another_user_of_the_machine_can_use_neither_link_nor_session() {
    if !rustix::process::geteuid().is_root() {
        return skip!(Machine, "only root can be another user");
    }
    let instance = Instance::up();
    let refused_to_nobody = |head: &str| {
        let script = r#"exec 3<>"/dev/tcp/${0/://}"; printf '%s\r\n' "$1" >&3; cat <&3"#;
        let mut command = Command::new("bash");
        command.args(["-c", script, &instance.http(), head]).current_dir("/").uid(65534);
        let answer = String::from_utf8(command.output().expect("bash runs").stdout).expect("text");
        assert!(
            answer.starts_with("HTTP/1.1 403") && answer.contains("the user with the id 65534"),
            "{answer}"
        );
    };
    let link = link(&instance, &[]);
    let login = request("POST /web/login", link.rsplit('/').nth(1).expect("a code"));
    refused_to_nobody(&login);
    let (status, answer) = send(&instance, &login);
    assert_eq!(status, 200, "the link is not used up");
    let body = answer.lines().map_while(Result::ok).last().expect("a body");
    let body: serde_json::Value = serde_json::from_str(&body).expect("JSON");
    refused_to_nobody(&request(STREAM, body["session"].as_str().expect("a session")));
}
