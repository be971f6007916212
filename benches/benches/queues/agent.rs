//! A simulated agent whose replicas exit after the time that their command names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use muster_client::SESSION_PROTOCOL;
use muster_client::api::agent_message::Body as FromAgent;
use muster_client::api::agents_client::AgentsClient;
use muster_client::api::coordinator_message::Body as ToAgent;
use muster_client::api::{self, order, report};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Endpoint;

/// A quarter of the default lease, as in real agents.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(2_500);

/// A job's command is this text and the job's index in [`Record::jobs`].
pub(super) const COMMAND_PREFIX: &str = "simulated-job-";

/// What all agents have seen.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) jobs: Vec<JobRecord>,
    pub(super) finished: usize,
    pub(super) last_finish: Option<Instant>,
    pub(super) preemptions: usize,
}

#[derive(Debug)]
pub(super) struct JobRecord {
    pub(super) run_time: Duration,
    /// When the job was last told to prepare.
    pub(super) admitted: Option<Instant>,
    pub(super) has_finished: bool,
}

/// A job, an attempt and a generation.
type ReplicaKey = (u64, u32, u32);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Ready,
    Running,
    Exited,
}

struct Agent {
    record: Arc<Mutex<Record>>,
    /// The phase of each replica, and its job's index.
    replicas: BTreeMap<ReplicaKey, (Phase, usize)>,
    exits: BTreeMap<(tokio::time::Instant, ReplicaKey), api::ReplicaRef>,
}

/// Serves one session until the coordinator stops.
pub(super) async fn run(
    server: String,
    token: String,
    number: usize,
    cores: u64,
    record: Arc<Mutex<Record>>,
) {
    let (messages, outbound) = mpsc::unbounded_channel();
    // A send fails only once the coordinator has stopped.
    let send = |body| drop(messages.send(api::AgentMessage { body: Some(body) }));
    send(FromAgent::Hello(api::Hello {
        node_name: format!("n{number}"),
        address: "127.0.0.1".into(),
        version: env!("CARGO_PKG_VERSION").into(),
        protocol: SESSION_PROTOCOL,
        capacity: [("cpu".to_owned(), cores * 1000)].into_iter().collect(),
        instance: number.to_be_bytes().to_vec(),
        agent: format!("agent-{number}"),
        ..api::Hello::default()
    }));

    let mut request = tonic::Request::new(UnboundedReceiverStream::new(outbound));
    let bearer = format!("Bearer {token}").parse().expect("a header");
    request.metadata_mut().insert("authorization", bearer);
    let endpoint = Endpoint::from_shared(server).expect("an address").tcp_nodelay(true);
    let mut client = AgentsClient::new(endpoint.connect_lazy());
    let mut session = client.session(request).await.expect("the agent is welcome").into_inner();
    let mut agent = Agent { record, replicas: BTreeMap::new(), exits: BTreeMap::new() };
    let mut heartbeats = tokio::time::interval(HEARTBEAT_INTERVAL);

    let mut number = 0;
    loop {
        let next_exit = agent.exits.first_key_value().map(|((at, _), _)| *at);
        let now = tokio::time::Instant::now();
        let reports: Vec<api::Report> = tokio::select! {
            message = session.message() => match message {
                Ok(Some(api::CoordinatorMessage { body: Some(ToAgent::Orders(orders)) })) => {
                    orders.orders.into_iter().filter_map(|order| agent.obey(order)).collect()
                }
                Ok(Some(_)) => continue,
                _ => return,
            },
            () = tokio::time::sleep_until(next_exit.unwrap_or(now)), if next_exit.is_some() => agent.due_exits(),
            _ = heartbeats.tick() => {
                number += 1;
                send(FromAgent::Heartbeat(api::Heartbeat { number, hearing: true, ..Default::default() }));
                continue;
            }
        };

        if !reports.is_empty() {
            send(FromAgent::Reports(api::Reports { reports }));
        }
    }
}

impl Agent {
    fn obey(&mut self, order: api::Order) -> Option<api::Report> {
        let replica = order.replica?;
        let key = (replica.job, replica.attempt, replica.generation);
        let mut record = self.record.lock().expect("no thread panics");
        let what = match (order.what?, self.replicas.get_mut(&key)) {
            (order::What::Prepare(prepare), None) => {
                let index = job_index(&prepare.launch_spec).expect("the command has the index");
                record.jobs[index].admitted = Some(Instant::now());
                self.replicas.insert(key, (Phase::Ready, index));
                report::What::Ready(api::Ready {
                    store_port: Some(29_500),
                    free_port: Some(29_501),
                })
            }
            (order::What::Run(_), Some((phase @ Phase::Ready, index))) => {
                *phase = Phase::Running;
                let exit = tokio::time::Instant::now() + record.jobs[*index].run_time;
                self.exits.insert((exit, key), replica);
                report::What::Running(api::Running {})
            }
            (order::What::Stop(_), Some((Phase::Exited, _))) => return None,
            (order::What::Stop(_), known) => {
                let status = match known {
                    Some((Phase::Running, _)) => api::exited::Status::Signal(15),
                    _ => api::exited::Status::NeverStarted(true),
                };
                self.replicas.insert(key, (Phase::Exited, 0));
                record.preemptions += 1;
                let status = Some(status);
                report::What::Exited(api::Exited { status, after_stop: true, ..Default::default() })
            }
            _ => return None,
        };

        Some(api::Report { replica: Some(replica), what: Some(what), ..Default::default() })
    }

    fn due_exits(&mut self) -> Vec<api::Report> {
        let mut record = self.record.lock().expect("no thread panics");
        let now = tokio::time::Instant::now();
        let mut reports = Vec::new();
        while let Some(entry) = self.exits.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, key), replica) = entry.remove_entry();
            let Some((phase @ Phase::Running, index)) = self.replicas.get_mut(&key) else {
                continue;
            };
            *phase = Phase::Exited;
            // A job that was preempted just as it exited runs again.
            let is_first = !std::mem::replace(&mut record.jobs[*index].has_finished, true);
            record.finished += usize::from(is_first);
            record.last_finish = Some(Instant::now());
            let status = Some(api::exited::Status::Code(0));
            let what = report::What::Exited(api::Exited { status, ..Default::default() });
            reports.push(api::Report {
                replica: Some(replica),
                what: Some(what),
                ..Default::default()
            });
        }
        reports
    }
}

/// Finds the index without parsing the specification, which would take time from the coordinator.
fn job_index(launch_spec: &[u8]) -> Option<usize> {
    let (_, rest) = str::from_utf8(launch_spec).ok()?.split_once(COMMAND_PREFIX)?;
    rest.split('"').next()?.parse().ok()
}
