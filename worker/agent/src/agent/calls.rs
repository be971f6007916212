//! Calls from the coordinator: logs, files, programs and ports. Each is served by a task and a
//! stream of its own.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use muster_proto::v1 as wire;
use muster_proto::v1::call::Kind;
use muster_proto::v1::call_input::Body as Input;
use muster_proto::v1::call_output::Body as Output;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::data_sets::DataSets;
use super::link::{Client, Link};
use super::step_folders::StepFolders;
use super::tunnels::Tunnels;
use super::{convert, exec, files, logs, points, port};
use crate::runtime::Runtime;

/// How many messages of a call may wait for the network.
pub(super) const CHANNEL_CAPACITY: usize = 4;

const CALL: TaskKind = TaskKind { name: "call", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The messages from a caller. The call is over when this stream ends.
pub(super) type Inputs = Pin<Box<dyn Stream<Item = Result<Input, Status>> + Send>>;

/// Serves calls.
pub(super) struct Calls {
    runtime: Arc<dyn Runtime>,
    steps: StepFolders,
    data_sets: DataSets,
    link: Link,
    tunnels: Tunnels,
    tasks: Tasks,
    /// The logs and files that are being sent. Dropping a sender cancels its call.
    uploads: Vec<oneshot::Sender<Infallible>>,
}

/// Opens the stream of one call.
pub(super) struct Responder {
    id: u64,
    client: Client,
}

impl Calls {
    pub(super) fn new(
        runtime: Arc<dyn Runtime>,
        steps: StepFolders,
        data_sets: DataSets,
        link: Link,
        tunnels: Tunnels,
        tasks: Tasks,
    ) -> Self {
        Self { runtime, steps, data_sets, link, tunnels, tasks, uploads: Vec::new() }
    }

    /// Starts to serve a call.
    pub(super) fn open(&mut self, call: wire::Call) {
        let responder = Responder { id: call.id, client: self.link.client() };
        let runtime = Arc::clone(&self.runtime);
        match call.kind {
            Some(Kind::Log(log)) => {
                self.upload(responder, |sender| logs::send(log, runtime, sender))
            }
            Some(Kind::Files(wanted)) => {
                let steps = self.steps.clone();
                self.upload(responder, |sender| files::send(wanted, runtime, steps, sender));
            }
            Some(Kind::Points(wanted)) => {
                self.upload(responder, |sender| points::send(wanted, runtime, sender));
            }
            Some(Kind::DataSet(read)) => {
                let data_sets = self.data_sets.clone();
                self.upload(responder, |sender| data_sets.send(read, sender));
            }
            Some(Kind::DataSetUpload(upload)) => {
                self.spawn(self.data_sets.clone().accept(upload, responder));
            }
            Some(Kind::Exec(exec)) => {
                self.spawn(exec::serve(exec::connect_to_shim(&*runtime, exec.replica), responder));
            }
            Some(Kind::Port(wire::PortCall { replica, port })) => {
                // The port is the replica's only while the replica runs.
                let is_running = exec::connect_to_shim(&*runtime, replica).map(drop);
                let tunnels = self.tunnels.clone();
                let connect = async move {
                    is_running?;
                    let key = convert::replica(replica).ok_or(io::ErrorKind::NotFound)?;
                    tunnels.connect(key, u16::try_from(port).map_err(io::Error::other)?).await
                };
                self.spawn(async move { port::serve(connect.await, responder).await });
            }
            None => self.upload(responder, |_| async {
                Err(io::Error::other("the agent of this node does not know this call; upgrade it"))
            }),
        }
    }

    /// Cancels all uploads when the session ends. Exec and port calls continue.
    pub(super) fn close_uploads(&mut self) {
        self.uploads.clear();
    }

    /// Serves a call without inputs: sends the output of `produce`, followed by its result.
    fn upload<F>(&mut self, responder: Responder, produce: impl FnOnce(mpsc::Sender<Output>) -> F)
    where
        F: Future<Output = io::Result<()>> + Send + 'static,
    {
        self.uploads.retain(|cancel| !cancel.is_closed());
        let (cancel, cancelled) = oneshot::channel();
        self.uploads.push(cancel);
        let (sender, outputs) = mpsc::channel(CHANNEL_CAPACITY);
        let producing = produce(sender.clone());
        let sending = async move {
            let _ = sender.send(end(producing.await)).await;
            drop(sender);
            // The stream stays open until the caller has read all of it.
            std::future::pending::<()>().await;
        };

        let responding = async move {
            // If the stream breaks, the coordinator reports the error to the caller.
            let Ok(mut inputs) = responder.respond(ReceiverStream::new(outputs)).await else {
                return;
            };
            while let Some(Ok(_)) = inputs.next().await {}
        };

        self.spawn(async move {
            tokio::select! {
                () = sending => {}
                () = responding => {}
                _ = cancelled => {}
            }
        });
    }

    fn spawn(&self, call: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(CALL, async move {
            call.await;
            Ok::<(), Infallible>(())
        });
    }
}

impl Responder {
    /// Sends `outputs` to the caller, and returns what the caller sends.
    pub(super) fn respond(
        self,
        outputs: impl Stream<Item = Output> + Send + 'static,
    ) -> Pin<Box<dyn Future<Output = Result<Inputs, Status>> + Send>> {
        let Self { id, mut client } = self;
        let outputs = tokio_stream::once(Output::Call(id)).chain(outputs);
        Box::pin(async move {
            let outputs = outputs.map(|body| wire::CallOutput { body: Some(body) });
            let inputs = client.serve_call(outputs).await?.into_inner();
            let bodies = inputs.filter_map(|input| input.map(|input| input.body).transpose());
            Ok(Box::pin(bodies) as Inputs)
        })
    }
}

/// Builds the final message of a log, files or port call.
pub(super) fn end(result: io::Result<()>) -> Output {
    Output::End(wire::CallEnd { error: result.err().map(|error| error.to_string()) })
}
