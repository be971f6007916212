//! Logs and files of replicas.

use std::future::ready;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{StreamExt as _, TryStreamExt as _};
use muster_model::NodeId;
use muster_proto::v1 as wire;

use super::{AgentCalls, Call, CallError, CallOutput, CallOutputs};

/// A log that is being read. Dropping it cancels the call.
#[derive(derive_more::Debug)]
#[debug("LogReader {{ .. }}")]
pub struct LogReader(CallOutputs);

impl AgentCalls {
    /// Reads a log from a node, or from whichever node has it.
    pub fn read_log(self: &Arc<Self>, node: Option<NodeId>, log: wire::LogCall) -> LogReader {
        LogReader(self.download(node, move || Call::Log(log.clone())))
    }

    /// Asks a question about files of a node, or of whichever node has them.
    pub fn read_files(
        self: &Arc<Self>,
        node: Option<NodeId>,
        files: wire::FilesCall,
    ) -> BoxStream<'static, Result<Bytes, CallError>> {
        let outputs = self.download(node, move || Call::Files(files.clone()));
        let data = |output| match output {
            CallOutput::Data(bytes) => ready(Ok(Some(bytes))),
            _ => ready(Ok(None)),
        };
        outputs.try_filter_map(data).boxed()
    }

    /// Calls a node, or all nodes, and continues with the first that does not fail.
    pub(super) fn download(
        self: &Arc<Self>,
        node: Option<NodeId>,
        call: impl Fn() -> Call,
    ) -> CallOutputs {
        let nodes = node.map_or_else(|| self.hub.connected(), |node| [node].into());
        let attempt = |node| {
            let calls = Arc::clone(self);
            let call = call();
            async move {
                let mut outputs = calls.open(node, call).await?;
                let first = outputs.try_next().await?;
                Ok::<_, CallError>(stream::iter(first.map(Ok)).chain(outputs).boxed())
            }
        };
        let mut attempts: FuturesUnordered<_> = nodes.into_iter().map(attempt).collect();
        let first_success = async move {
            let mut result: Result<CallOutputs, _> = Err(CallError::NotConnected);
            while result.is_err()
                && let Some(attempt) = attempts.next().await
            {
                result = attempt;
            }
            result
        };
        stream::once(first_success).try_flatten().boxed()
    }
}

impl LogReader {
    /// Returns the next lines, or `None` at the end of the log. This method is cancel safe.
    ///
    /// # Errors
    /// If no agent that was asked has the log, or the connection breaks.
    pub async fn next(&mut self) -> Result<Option<Vec<wire::LogLine>>, CallError> {
        while let Some(output) = self.0.try_next().await? {
            if let CallOutput::Lines(lines) = output {
                return Ok(Some(lines));
            }
        }
        Ok(None)
    }
}
