//! Findings, from an agent's reports to those who may see them.

use muster_client::api;
use muster_client::api::agent_message::Body as FromAgent;
use muster_client::api::agents_client::AgentsClient;
use muster_client::api::coordinator_message::Body as ToAgent;
use muster_client::api::order::What as Order;
use muster_client::api::report::What as Report;
use muster_client::api::watch_event::Type;
use muster_tests::{Job, until};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use crate::fixture::{JOBS, RBAC, Server, User, hello, role_binding, user_subject};

/// What only readers of the job's logs may learn.
const FILE: &str = "private.py";
const PAGE: &str = "page=job&kind=PyTorchJob&namespace=default&name=train";

/// Acts as the agent of a job's only replica. Its rank 7 of 4,096 is at another line, and only the
/// report before its exit has a loss that is not finite.
fn run_briefly(owner: &User, while_running: impl FnOnce()) {
    let mut while_running = Some(while_running);
    let (sender, receiver) = mpsc::unbounded_channel();
    let send = |body| sender.send(api::AgentMessage { body: Some(body) }).expect("a session");
    send(FromAgent::Hello(hello("node")));
    let mut agents = AgentsClient::new(owner.channel());
    let session = agents.session(owner.authorize(UnboundedReceiverStream::new(receiver)));
    let mut messages = owner.wait(session).expect("the node is welcome").into_inner();

    let mut processes: Vec<_> = (0..4096).map(|rank| json!({"signals": {"rank": rank}})).collect();
    processes[7]["signals"]["place"] = json!({"line": FILE});
    let running = json!({"processes": processes});
    let health = json!({
        "processes": [{"signals": {"membership": "alone", "steps": 9}, "state": "ended"}],
        "not_finite_loss": {"curve": FILE, "points": 1000},
    });
    let status = Some(api::exited::Status::Code(0));
    let exited = api::Exited { status, ..Default::default() };
    loop {
        let message = owner.wait(messages.message()).expect("no error").expect("a message");
        let Some(ToAgent::Orders(orders)) = message.body else { continue };
        for api::Order { replica, what, .. } in orders.orders {
            let report = |all: Vec<Report>| {
                let one = |what| api::Report { replica, what: Some(what), ..Default::default() };
                let reports = all.into_iter().map(one).collect();
                send(FromAgent::Reports(api::Reports { reports }));
            };
            match what {
                Some(Order::Prepare(_)) => report(vec![Report::Ready(api::Ready::default())]),
                Some(Order::Run(_)) => {
                    // Orders are repeated.
                    let Some(while_running) = while_running.take() else { continue };
                    report(vec![
                        Report::Running(api::Running {}),
                        Report::Health(running.to_string().into_bytes()),
                        Report::Health(b"malformed".to_vec()),
                    ]);
                    while_running();
                    let last = Report::Health(health.to_string().into_bytes());
                    report(vec![last, Report::Exited(exited.clone())]);
                }
                _ => return,
            }
        }
    }
}

/// Returns the job as a get, a list and a watch show it.
fn views(user: &User) -> [api::Object; 3] {
    let namespace = || "default".to_owned();
    let kind = || "pytorchjobs".to_owned();
    let get = api::GetRequest { kind: kind(), namespace: namespace(), name: "train".into() };
    let list = api::ListRequest { kind: kind(), namespace: namespace(), ..Default::default() };
    let watch = api::WatchRequest { kind: kind(), namespace: namespace(), ..Default::default() };
    let mut events = user.wait(user.client.watch(watch)).expect("the watch opens");
    let event = user.wait(events.next()).expect("no error").expect("an event");
    assert_eq!(event.r#type(), Type::Added);
    [
        user.wait(user.client.get(get)).expect("the job"),
        user.wait(user.client.list(list)).expect("the list").items.remove(0),
        event.object.expect("the job"),
    ]
}

#[test]
fn a_job_ends_with_its_findings_and_only_readers_of_its_logs_see_them() {
    let server = Server::start();
    let owner = &server.owner;
    let viewer = server.user("ada", &["viewer:default"]);
    let watcher = server.user("bob", &["viewer:other"]);
    let rule = json!({
        "apiGroups": ["", "kubeflow.org"], "resources": ["pytorchjobs", "events", "pods"],
        "verbs": ["get", "list", "watch"],
    });
    owner.apply(json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "Role", "metadata": {"name": "watches"},
        "rules": [rule],
    }));
    owner.apply(role_binding("watches", "Role", "watches", &user_subject("bob")));
    until("the rule takes effect", || (watcher.get(JOBS).code == 200).then_some(()));

    owner.apply(Job::shell("train", 0, "true").manifest());
    run_briefly(owner, || {
        let view = until("the page shows the ranks", || {
            Some(viewer.view(PAGE)).filter(|view| view["positions"]["rows"][0].is_object())
        });
        let rows = &view["positions"]["rows"];
        assert_eq!([&rows[0]["ranks"], &rows[1]["ranks"]], ["7", "0-6, 8-4095"]);
        assert!(!watcher.view(PAGE).to_string().contains(FILE));
    });

    let summary = viewer.explain("train").summary.expect("a summary");
    assert_eq!((summary.phase.as_str(), summary.findings.len()), ("Succeeded", 1));
    for (user, may_see) in [(&viewer, true), (&watcher, false)] {
        let page = until("the page shows the end", || {
            Some(user.view(PAGE)).filter(|view| view["job"]["phase"] == "Succeeded")
        });
        assert_eq!(page["findings"].to_string().contains(FILE), may_see);
        for job in views(user) {
            assert_eq!(String::from_utf8_lossy(&job.json).contains(FILE), may_see);
            assert_eq!(job.summary.expect("a summary").findings.len(), usize::from(may_see));
        }
    }

    let events = watcher.get("/api/v1/namespaces/default/events").text();
    assert!(events.contains("NotFinite") && !events.contains(FILE), "{events}");
    assert!(!watcher.get(JOBS).text().contains(FILE));
}
