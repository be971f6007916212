//! The webhooks that are called when jobs end.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use muster_tests::{Instance, Outcome, Role, until};
use serde_json::{Value, json};

const TOKEN: &str = "token-in-the-url";

/// A web server that answers every request with one status.
struct Receiver {
    url: String,
    status: Arc<Mutex<u16>>,
    /// The bodies that it has accepted.
    accepted: Arc<Mutex<Vec<Value>>>,
}

impl Receiver {
    fn start(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let url = url_of(&listener);
        let receiver = Self { url, status: Arc::new(Mutex::new(status)), accepted: Arc::default() };
        let status = Arc::clone(&receiver.status);
        let accepted = Arc::clone(&receiver.accepted);

        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                // A coordinator that is killed leaves an incomplete request.
                let Some(body) = read_body(BufReader::new(&stream)) else { continue };
                let status = *status.lock().expect("no thread panics");
                if status == 200 {
                    accepted.lock().expect("no thread panics").push(body);
                }
                let _ = write!(stream, "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n");
            }
        });
        receiver
    }

    /// The jobs of the accepted notifications, each with its phase, in alphabetical order.
    fn endings(&self) -> Vec<String> {
        let bodies = self.accepted.lock().expect("no thread panics");
        let text = |body: &Value| format!("{} {}", body["name"], body["phase"]).replace('"', "");
        let mut endings: Vec<String> = bodies.iter().map(text).collect();
        endings.sort();
        // A call that timed out, or was on its way at a kill, is repeated.
        endings.dedup();
        endings
    }
}

fn url_of(listener: &TcpListener) -> String {
    format!("http://{}/{TOKEN}", listener.local_addr().expect("it is bound"))
}

fn read_body(mut request: BufReader<&std::net::TcpStream>) -> Option<Value> {
    let mut length = 0;
    for line in request.by_ref().lines() {
        let line = line.ok()?.to_lowercase();
        if line.is_empty() {
            break;
        }
        if let Some(number) = line.strip_prefix("content-length: ") {
            length = number.parse().ok()?;
        }
    }
    serde_json::from_reader(request.take(length)).ok()
}

fn create_webhook(instance: &Instance, name: &str, url: &str) {
    let webhook = json!({
        "apiVersion": "muster.dev/v1", "kind": "Webhook",
        "metadata": {"name": name}, "spec": {"url": url},
    });
    instance.apply("webhook.json", &webhook.to_string()).ok();
}

fn submit(instance: &Instance, name: &str, webhooks: &str, program: &str) -> Outcome {
    let work = instance.data().join("work");
    std::fs::create_dir_all(&work).expect("the file system is writable");
    let options = format!("run -d --name {name} --notify {webhooks} --max-restarts 0");
    let line = format!("{options} --image busybox -- {program}");
    let mut command = instance.command(&line.split(' ').collect::<Vec<_>>());
    Outcome::of(command.current_dir(work).output().expect("muster runs"))
}

fn wait_for_event(instance: &Instance, job: &str, text: &str) -> String {
    until(&format!("{job} has the event {text:?}"), || {
        Some(instance.muster(&["describe", job]).ok().stdout).filter(|shown| shown.contains(text))
    })
}

fn wait_for_deliveries(instance: &Instance) {
    until("no notification is left", || {
        let left = instance.muster(&["get", "notifications", "-o", "json"]).ok().json();
        (left["items"] == json!([])).then_some(())
    });
}

#[test]
#[ignore = "verify: starts daemons"]
fn each_ending_reaches_its_webhooks_although_another_one_hangs() {
    let instance = Instance::up();
    let chat = Receiver::start(200);
    let pager = Receiver::start(200);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    create_webhook(&instance, "chat", &chat.url);
    create_webhook(&instance, "pager", &pager.url);
    create_webhook(&instance, "silent", &url_of(&silent));

    let refused = submit(&instance, "typo", "caht", "true");
    assert!(refused.code != 0 && refused.stderr.contains("chat, pager, silent"), "{refused:?}");

    submit(&instance, "good", "silent,chat,failure:pager", "true").ok();
    submit(&instance, "bad", "chat,failure:pager", "false").ok();
    wait_for_event(&instance, "good", "Notified the webhook chat");
    wait_for_event(&instance, "bad", "Notified the webhook chat");
    wait_for_event(&instance, "bad", "Notified the webhook pager");
    let shown = wait_for_event(&instance, "good", "did not answer within 10 s");
    assert!(!shown.contains(TOKEN), "{shown}");

    instance.muster(&["delete", "webhook", "silent"]).ok();
    wait_for_event(&instance, "good", "an admin has withdrawn it");
    wait_for_deliveries(&instance);
    assert_eq!(chat.endings(), ["bad Failed", "good Succeeded"]);
    assert_eq!(pager.endings(), ["bad Failed"]);
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_dry_run_refuses_an_unknown_webhook_although_its_name_is_taken() {
    let instance = Instance::up();
    let work = tempfile::tempdir().unwrap();
    let run = |options: &str, program: &str| {
        let line = format!("run {options} --image busybox -- {program}");
        let mut command = instance.command(&line.split(' ').collect::<Vec<_>>());
        Outcome::of(command.current_dir(&work).output().unwrap())
    };
    run("--name ended", "true").ok();
    run("--name active -d", "sleep 600").ok();

    for name in ["ended", "active"] {
        run(&format!("--name {name} --dry-run"), "true").ok();
        let refused = run(&format!("--name {name} --dry-run --notify chat"), "true");
        assert!(refused.code != 0 && refused.stderr.contains("no webhook chat"), "{refused:?}");
        assert!(refused.stderr.contains(&format!("{name} is invalid")), "{refused:?}");
    }
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_job_may_name_a_webhook_of_the_same_file() {
    let instance = Instance::up();
    let chat = Receiver::start(200);
    let webhook = json!({
        "apiVersion": "muster.dev/v1", "kind": "Webhook",
        "metadata": {"name": "chat"}, "spec": {"url": chat.url},
    });
    let container = json!({"name": "main", "image": "busybox", "command": ["true"]});
    let job = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": "train", "annotations": {"muster.dev/notify": "chat"}},
        "spec": {"template": {"spec": {"containers": [container], "restartPolicy": "Never"}}},
    });
    instance.apply("both.json", &format!("{webhook}\n{job}\n")).ok();
    wait_for_event(&instance, "train", "Notified the webhook chat");
}

#[test]
#[ignore = "verify: starts daemons"]
fn a_notification_outlives_its_job_and_a_killed_coordinator() {
    let mut instance = Instance::up();
    let chat = Receiver::start(503);
    create_webhook(&instance, "chat", &chat.url);
    submit(&instance, "train", "chat", "true").ok();
    wait_for_event(&instance, "train", "it answered 503");
    instance.muster(&["delete", "train"]).ok();

    instance.kill(Role::Up);
    *chat.status.lock().unwrap() = 200;
    instance.start(Role::Up);
    wait_for_deliveries(&instance);
    assert_eq!(chat.endings(), ["train Succeeded"]);
}
