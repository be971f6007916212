//! Simulated agents. They use the real protocol but run no processes, and carry out every order at
//! once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use muster_client::SESSION_PROTOCOL;
use muster_client::api::agent_message::Body as FromAgent;
use muster_client::api::agents_client::AgentsClient;
use muster_client::api::coordinator_message::Body as ToAgent;
use muster_client::api::{self, order, report};
use serde_json::json;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

/// A quarter of the default lease, as in real agents.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(2_500);

/// Limits concurrent connects. Of thousands at once some are reset, and unlike real agents these do
/// not retry.
static CONNECTING: Semaphore = Semaphore::const_new(64);

/// A fleet of simulated agents.
#[derive(Debug)]
pub(super) struct Agents {
    /// How many of their replicas run.
    running: Arc<AtomicUsize>,
    /// The number of agents whose exit reports are known to be committed.
    settled: Arc<AtomicUsize>,
    /// When this changes, that many replicas of each agent exit.
    ends: watch::Sender<usize>,
    pub(super) barrier: Arc<Barrier>,
}

/// The checkpoints of all their replicas.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    /// The step that they acknowledge when it changes.
    pub(super) step: watch::Sender<u64>,
    /// The number of commit notifications that replicas have received.
    pub(super) heard: watch::Sender<usize>,
}

/// One simulated agent.
struct Agent {
    messages: mpsc::Sender<api::AgentMessage>,
    /// The replicas that run, by job and rank.
    replicas: BTreeMap<(u64, u32), api::ReplicaRef>,
    running: Arc<AtomicUsize>,
    settled: Arc<AtomicUsize>,
    barrier: Arc<Barrier>,
    /// The ranks that wait for a commit.
    saving: BTreeSet<u32>,
}

impl Agents {
    /// Connects `count` agents, each with capacity for `room` replicas of one CPU.
    pub(super) fn connect(
        runtime: &tokio::runtime::Runtime,
        server: &str,
        token: &str,
        count: usize,
        room: usize,
    ) -> Self {
        let (ends, _) = watch::channel(0);
        let agents = Self {
            running: Arc::default(),
            settled: Arc::default(),
            ends,
            barrier: Arc::default(),
        };

        for number in 0..count {
            let (messages, outbound) = mpsc::channel(64);
            let agent = Agent {
                messages,
                replicas: BTreeMap::new(),
                running: Arc::clone(&agents.running),
                settled: Arc::clone(&agents.settled),
                barrier: Arc::clone(&agents.barrier),
                saving: BTreeSet::new(),
            };

            let ends = agents.ends.subscribe();
            let hello = api::Hello {
                node_name: format!("n{number}"),
                address: "127.0.0.1".into(),
                version: env!("CARGO_PKG_VERSION").into(),
                protocol: SESSION_PROTOCOL,
                capacity: [("cpu".to_owned(), room as u64 * 1000)].into_iter().collect(),
                instance: number.to_be_bytes().to_vec(),
                agent: format!("agent-{number}"),
                ..api::Hello::default()
            };

            let server = server.to_owned();
            let token = token.to_owned();
            runtime.spawn(run(server, token, hello, agent, outbound, ends));
        }

        agents
    }

    /// How many replicas run.
    pub(super) fn running(&self) -> usize {
        self.running.load(Ordering::Relaxed)
    }

    /// Lets `each` replicas of every agent exit successfully, all at once.
    pub(super) fn end(&self, each: usize) {
        self.ends.send_replace(each);
    }

    /// How many agents know that the coordinator has committed these ends.
    pub(super) fn settled(&self) -> usize {
        self.settled.load(Ordering::Relaxed)
    }
}

async fn run(
    server: String,
    token: String,
    hello: api::Hello,
    mut agent: Agent,
    outbound: mpsc::Receiver<api::AgentMessage>,
    mut ends: watch::Receiver<usize>,
) {
    let mut steps = agent.barrier.step.subscribe();
    agent.send(FromAgent::Hello(hello)).await;
    let mut request = tonic::Request::new(ReceiverStream::new(outbound));
    let bearer = format!("Bearer {token}").parse().expect("a header");
    request.metadata_mut().insert("authorization", bearer);

    let endpoint = Endpoint::from_shared(server).expect("an address").tcp_nodelay(true);
    let mut client = AgentsClient::new(endpoint.connect_lazy());
    let permit = CONNECTING.acquire().await;
    let session = client.session(request).await.expect("the agent is welcome");
    drop(permit);

    let mut session = session.into_inner();
    let mut beat = tokio::time::interval(HEARTBEAT_INTERVAL);
    let mut number = 0;
    let mut awaited = None;
    loop {
        tokio::select! {
            message = session.message() => match message {
                Ok(Some(message)) => match message.body {
                    Some(ToAgent::Orders(orders)) => agent.handle_orders(orders.orders).await,
                    Some(ToAgent::Heard(heard)) if awaited.is_some_and(|awaited| awaited <= heard.number) => {
                        awaited = None;
                        agent.settled.fetch_add(1, Ordering::Relaxed);
                    }
                    _ => {}
                },
                // The coordinator was stopped.
                _ => return,
            },
            _ = beat.tick() => {
                number += 1;
                agent.beat(number).await;
            }
            _ = steps.changed() => agent.save().await,
            changed = ends.changed() => {
                if changed.is_err() {
                    return;
                }
                let count = *ends.borrow_and_update();
                agent.end(count).await;
                // Heartbeats are read, and answered, once the reports before them are committed.
                number += 1;
                awaited = Some(number);
                agent.beat(number).await;
            }
        }
    }
}

impl Agent {
    async fn send(&self, body: FromAgent) {
        // The send fails once the coordinator has stopped.
        let _ = self.messages.send(api::AgentMessage { body: Some(body) }).await;
    }

    async fn report(&self, reports: Vec<api::Report>) {
        if !reports.is_empty() {
            self.send(FromAgent::Reports(api::Reports { reports })).await;
        }
    }

    async fn beat(&self, number: u64) {
        let beat = api::Heartbeat { number, hearing: true, ..api::Heartbeat::default() };
        self.send(FromAgent::Heartbeat(beat)).await;
    }

    async fn handle_orders(&mut self, orders: Vec<api::Order>) {
        let mut reports = Vec::new();
        // Parsing every order would take the core that the coordinator needs.
        let committed = format!(r#""step":{}}},"aborted":null"#, *self.barrier.step.borrow());
        for api::Order { replica, what, training } in orders {
            let Some(replica) = replica else { continue };
            if str::from_utf8(&training).is_ok_and(|text| text.contains(&committed))
                && self.saving.remove(&replica.rank)
            {
                self.barrier.heard.send_modify(|heard| *heard += 1);
            }

            let key = (replica.job, replica.rank);
            let what = match what {
                Some(order::What::Prepare(_)) => {
                    let ready = api::Ready { store_port: Some(29_500), free_port: Some(29_501) };
                    report::What::Ready(ready)
                }
                Some(order::What::Run(_)) => {
                    if self.replicas.insert(key, replica).is_some() {
                        continue;
                    }
                    self.running.fetch_add(1, Ordering::Relaxed);
                    report::What::Running(api::Running {})
                }
                _ => continue,
            };

            reports.push(api::Report {
                replica: Some(replica),
                what: Some(what),
                ..Default::default()
            });
        }

        self.report(reports).await;
    }

    async fn save(&mut self) {
        let step = *self.barrier.step.borrow();
        let shards = json!({"Ok": {"count": 1, "bytes": 1, "digest": 1}});
        let saved = json!({"checkpoint": {"generation": 1, "step": step}, "shards": shards});
        let what =
            Some(report::What::Training(json!({"step": step, "saved": saved}).to_string().into()));
        self.saving = self.replicas.values().map(|replica| replica.rank).collect();
        let report = |replica: &api::ReplicaRef| api::Report {
            replica: Some(*replica),
            what: what.clone(),
            ..Default::default()
        };
        self.report(self.replicas.values().map(report).collect()).await;
    }

    async fn end(&mut self, count: usize) {
        let mut reports = Vec::new();
        for _ in 0..count {
            let Some((_, replica)) = self.replicas.pop_first() else { break };
            let status = Some(api::exited::Status::Code(0));
            let what = report::What::Exited(api::Exited { status, ..api::Exited::default() });
            reports.push(api::Report {
                replica: Some(replica),
                what: Some(what),
                ..Default::default()
            });
        }
        self.report(reports).await;
    }
}
