//! Questions about what only a node knows, such as its current usage. The answers are not stored.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, FuturesUnordered};
use muster_model::NodeId;
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};

use super::{AgentCalls, Call, CallOutput};

impl AgentCalls {
    /// Asks all connected agents. Those that do not answer in time are missing from the result.
    pub async fn ask_all(
        self: &Arc<Self>,
        about: question::About,
        timeout: Duration,
    ) -> BTreeMap<NodeId, answer::What> {
        let questions = self.hub.connected().into_iter().map(|node| (node, about.clone()));
        self.ask_each(questions.collect(), timeout).await
    }

    /// Asks each of some agents its own question. Those that do not answer in time are missing from
    /// the result.
    pub async fn ask_each(
        self: &Arc<Self>,
        questions: BTreeMap<NodeId, question::About>,
        timeout: Duration,
    ) -> BTreeMap<NodeId, answer::What> {
        let answers = FuturesUnordered::new();
        for (node, about) in questions {
            answers.push(self.ask(node, about));
        }
        answers.take_until(tokio::time::sleep(timeout)).filter_map(ready).collect().await
    }

    async fn ask(
        self: &Arc<Self>,
        node: NodeId,
        about: question::About,
    ) -> Option<(NodeId, answer::What)> {
        let mut outputs = self.open(node, Call::Question(about)).await.ok()?;
        match outputs.next().await? {
            Ok(CallOutput::Answer(answer)) => Some((node, answer)),
            _ => None,
        }
    }

    /// Accepts an answer from an agent's session.
    pub fn accept_answer(&self, answer: wire::Answer) {
        let outputs = stream::iter(answer.what.map(|what| Ok(CallOutput::Answer(what))));
        // The caller may have timed out.
        let _ = self.connect(answer.number, outputs.boxed());
    }
}
