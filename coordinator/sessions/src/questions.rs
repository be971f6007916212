//! What only nodes know, such as what they use at this moment: their agents are asked, and nobody remembers the answers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use muster_model::NodeId;
use muster_proto::v1 as wire;
use muster_proto::v1::{answer, question};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use crate::hub::Hub;

/// An agent of version 0.1 does not answer at all.
type Answers = mpsc::Sender<(NodeId, answer::What)>;

/// Asks agents.
#[derive(Debug)]
pub struct Questions {
    hub: Arc<Hub>,
    next: AtomicU64,
    asking: Mutex<BTreeMap<u64, Answers>>,
}

impl Questions {
    /// Over the sessions of agents.
    #[must_use]
    pub fn new(hub: Arc<Hub>) -> Self {
        Self { hub, next: AtomicU64::new(1), asking: Mutex::default() }
    }

    /// Asks all agents that are connected. Those that do not answer in time are missing.
    pub async fn ask(
        &self,
        about: question::About,
        within: Duration,
    ) -> BTreeMap<NodeId, answer::What> {
        let all = self.hub.connected().into_iter().map(|node| (node, about.clone()));
        self.ask_each(all.collect(), within).await
    }

    /// Likewise, some agents, each its own question.
    pub async fn ask_each(
        &self,
        questions: BTreeMap<NodeId, question::About>,
        within: Duration,
    ) -> BTreeMap<NodeId, answer::What> {
        let connected = |(node, about)| Some((self.hub.sessions(Some(node)).pop()?, about));
        let sessions: Vec<_> = questions.into_iter().filter_map(connected).collect();
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, mut answers) = mpsc::channel(sessions.len().max(1));
        {
            let mut asking = self.asking();
            // Of those who have asked and went away.
            asking.retain(|_, answers| !answers.is_closed());
            asking.insert(number, sender);
        }
        for (session, about) in &sessions {
            let question = wire::Question { number, about: Some(about.clone()) };
            session.put(|changes| changes.questions.push(question));
        }
        let mut all = BTreeMap::new();
        let complete = async {
            while all.len() < sessions.len()
                && let Some((node, answer)) = answers.recv().await
            {
                all.insert(node, answer);
            }
        };
        // What is there then is the answer.
        let _ = tokio::time::timeout(within, complete).await;
        self.asking().remove(&number);
        all
    }

    /// Takes an agent's answer.
    pub fn answered(&self, node: NodeId, answer: wire::Answer) {
        if let (Some(answers), Some(what)) = (self.asking().get(&answer.number), answer.what) {
            let _ = answers.try_send((node, what));
        }
    }

    fn asking(&self) -> MutexGuard<'_, BTreeMap<u64, Answers>> {
        self.asking.lock()
    }
}
