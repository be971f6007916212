//! Serves the logs, curves and outputs in the directory of an agent that no longer runs.
//!
//! Its node has no capacity, and it reports every replica as lost. It carries out no order, so it
//! starts, signals and deletes nothing, and it does not write to the directory.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use muster_agent_core::{Action, Replicas};
use muster_machine::Overrides;
use muster_proto::v1 as wire;
use muster_proto::v1::agent_message::Body as ToCoordinator;
use muster_proto::v1::call::Kind;
use muster_proto::v1::coordinator_message::Body as FromCoordinator;
use muster_proto::v1::outputs_question::Operation;
use muster_service::Tasks;
use muster_trust::Credentials;
use tokio::sync::{Notify, mpsc};

use super::caches::NodeCaches;
use super::calls::Calls;
use super::daemon::Error;
use super::data_sets::DataSets;
use super::identity::Identity;
use super::link::{Link, LinkEvent};
use super::step_folders::StepFolders;
use super::tunnels::Tunnels;
use super::{convert, enrol};
use crate::runtime::{
    Config as RuntimeConfig, ExecutionEnvironment, ImageError, ImageRequest, Images,
    ProcessRuntime, Runtime,
};

const ADDRESS: &str = "127.0.0.1";
const EVENT_CHANNEL_CAPACITY: usize = 64;
const MAX_RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// Stands in for the agent of a node. Its coordinator must have a lease that outlasts it, because
/// it sends no heartbeats.
pub struct FileServer {
    link: Link,
    hello: wire::Hello,
    calls: Calls,
    connected: Arc<Notify>,
}

impl FileServer {
    /// Opens the directory of an agent, for the coordinator at a loopback URL with its owner's
    /// token. Returns `None` if the agent has never joined a cluster.
    pub fn open(
        data: &Path,
        coordinator: &str,
        token: &str,
        tasks: &Tasks,
    ) -> Result<Option<Self>, Error> {
        let Some((node, agent)) = Identity::admitted_node(data).map_err(Error::Identity)? else {
            return Ok(None);
        };
        let unusable = |source: io::Error| Error::DataDirectory { path: data.to_owned(), source };
        let data = std::fs::canonicalize(data).map_err(unusable)?;
        let credentials = Credentials::plain(token).ok_or(enrol::Error::Token)?;
        let link = Link::new(coordinator, credentials.clone())?;

        let machine = muster_machine::detect_without_gpus(&data, &Overrides::default())?;
        let config = RuntimeConfig::new(data.clone(), node.as_str(), ADDRESS, &machine, &[]);
        let claims = config.claims.clone();
        let runtime = ProcessRuntime::for_reading(config, Arc::new(NoImages), tasks.clone());
        let runtime: Arc<dyn Runtime> = Arc::new(runtime);
        let steps = StepFolders::new(&data, claims, false, machine.boot_id, credentials.clone());
        let caches = NodeCaches { data: data.clone(), environments: data, budget: None };
        let tunnels =
            Tunnels::new(node.to_string(), credentials, Arc::clone(&runtime), tasks.clone());
        let data_sets = DataSets::new(caches, link.clone());
        let calls = Calls::new(runtime, steps, data_sets, link.clone(), tunnels, tasks.clone());

        let hello = wire::Hello {
            node_name: node.to_string(),
            agent,
            address: ADDRESS.to_owned(),
            version: env!("CARGO_PKG_VERSION").into(),
            protocol: muster_proto::SESSION_PROTOCOL,
            serves_calls: true,
            ..wire::Hello::default()
        };
        Ok(Some(Self { link, hello, calls, connected: Arc::default() }))
    }

    /// Returns a future that completes once the coordinator has accepted this node.
    pub fn connected(&self) -> impl Future<Output = ()> + use<> {
        let connected = Arc::clone(&self.connected);
        async move { connected.notified().await }
    }

    /// Answers the coordinator until the daemon stops.
    pub async fn run(mut self) -> Result<(), Infallible> {
        let (sender, mut events) = mpsc::channel(EVENT_CHANNEL_CAPACITY);
        let hello = self.hello.clone();
        let link = self.link.clone().run(move || hello.clone(), sender, MAX_RECONNECT_DELAY);
        let answering = async {
            let mut session = None;
            while let Some(event) = events.recv().await {
                match event {
                    LinkEvent::Up(sender, _) => session = Some(sender),
                    LinkEvent::Down => self.calls.close_uploads(),
                    LinkEvent::Message(message) => {
                        let reply = message.body.and_then(|body| self.answer(body));
                        if let Some((session, reply)) = session.as_ref().zip(reply) {
                            // The next session begins with all orders.
                            let _ = session.send(wire::AgentMessage { body: Some(reply) }).await;
                        }
                    }
                }
            }
        };
        tokio::select! {
            _ = link => Ok(()),
            () = answering => Ok(()),
        }
    }

    fn answer(&mut self, message: FromCoordinator) -> Option<ToCoordinator> {
        match message {
            FromCoordinator::Welcome(_) => self.connected.notify_one(),
            FromCoordinator::Orders(orders) => return Some(report_losses(orders)),
            FromCoordinator::Call(mut call) => {
                // A call without a kind is refused.
                call.kind = call.kind.filter(only_reads);
                self.calls.open(call);
            }
            FromCoordinator::Question(question) => {
                let answer = wire::Answer { number: question.number, what: None };
                return Some(ToCoordinator::Answer(answer));
            }
            _ => {}
        }
        None
    }
}

fn only_reads(call: &Kind) -> bool {
    match call {
        Kind::Log(_) | Kind::Points(_) => true,
        Kind::Files(files) => {
            files.outputs.as_ref().is_none_or(|question| question.operation() != Operation::Remove)
        }
        _ => false,
    }
}

/// Returns what an agent that knows no replica reports about these orders.
fn report_losses(orders: wire::Orders) -> ToCoordinator {
    let orders = orders.orders.into_iter().filter_map(convert::order);
    let actions = Replicas::new().apply_orders(false, orders).into_iter();
    let reports = actions.filter_map(|action| match action {
        Action::Report(id, fence, observation) => Some(convert::report(id, fence, &observation)),
        _ => None,
    });
    ToCoordinator::Reports(wire::Reports { reports: reports.collect() })
}

struct NoImages;

impl muster_files::Sources for NoImages {}

impl Images for NoImages {
    fn environment_for(
        &self,
        _image: &ImageRequest<'_>,
        _progress: &mut dyn FnMut(String),
    ) -> Result<ExecutionEnvironment, ImageError> {
        Err(ImageError::permanent("this node only serves files"))
    }
}
