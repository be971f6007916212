//! Asks members and other agents whether the cluster has a leader, while this agent cannot reach
//! one.

use std::convert::Infallible;
use std::time::Duration;

use muster_agent_core::{LeaderQuery, LeaderStatus};
use muster_proto::v1 as wire;
use muster_proto::v1::witness_client::WitnessClient;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_trust::{Credentials, Dialer, is_refused};
use tokio::sync::mpsc;
use tonic::service::interceptor::InterceptedService;

const LEADER_PROBE: TaskKind =
    TaskKind { name: "ask-for-leader", on_stop: OnStop::Abort, on_end: OnEnd::Log };
/// Timeout for a probe. A later reply would be useless because the next round has started by then.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The reply to one probe.
#[derive(Debug)]
pub(super) struct ProbeReply {
    /// The probe round that the reply belongs to.
    pub(super) round: u64,
    /// The address of the member or agent that was probed.
    pub(super) address: String,
    pub(super) answer: LeaderStatus,
}

/// Probes all members and witnesses concurrently, and sends each reply to `replies`.
pub(super) fn probe_all(
    questions: LeaderQuery,
    credentials: &Credentials,
    replies: &mpsc::Sender<ProbeReply>,
    tasks: &Tasks,
) {
    let LeaderQuery { round, members, witnesses } = questions;
    let with_dialer = |addresses: Vec<String>, dialer: Dialer| {
        addresses.into_iter().map(move |address| (address, dialer.clone()))
    };
    let members = with_dialer(members, credentials.dialer().clone());
    for (address, dialer) in members.chain(with_dialer(witnesses, credentials.dialer().to_agents()))
    {
        let credentials = credentials.clone();
        let replies = replies.clone();
        tasks.spawn(LEADER_PROBE, async move {
            if let Some(answer) = probe(&address, &dialer, credentials).await {
                // The send fails only if the agent is shutting down.
                let _ = replies.send(ProbeReply { round, address, answer }).await;
            }
            Ok::<(), Infallible>(())
        });
    }
}

/// Probes one address. Returns `None` if there is no reply, which proves nothing about a leader.
async fn probe(address: &str, dialer: &Dialer, credentials: Credentials) -> Option<LeaderStatus> {
    let endpoint = dialer.endpoint(address).ok()?.connect_timeout(PROBE_TIMEOUT);
    let channel = dialer.channel(&endpoint);
    let mut client = WitnessClient::new(InterceptedService::new(channel, credentials));
    let mut request = tonic::Request::new(wire::AskRequest {});
    request.set_timeout(PROBE_TIMEOUT);
    let response = tokio::time::timeout(PROBE_TIMEOUT, client.ask(request)).await.ok()?;
    match response {
        Ok(reply) if reply.get_ref().leader => Some(LeaderStatus::Leader),
        Ok(_) => Some(LeaderStatus::NoLeader),
        // A process that is not running cannot be the leader.
        Err(status) => is_refused(&status).then_some(LeaderStatus::NoLeader),
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_refused_connection_is_an_answer_and_silence_is_none() {
        let credentials = Credentials::plain("token").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let response = probe(&address, credentials.dialer(), credentials.clone());
        // A peer that accepts the connection and closes it has not replied.
        let hangs_up = async { drop(listener.accept().await) };
        let (answer, ()) = tokio::join!(response, hangs_up);
        assert_eq!(answer, None);
        drop(listener);
        // A process that another test is spawning may briefly hold a copy of the listener.
        let no_leader = async {
            while probe(&address, credentials.dialer(), credentials.clone()).await
                != Some(LeaderStatus::NoLeader)
            {}
        };
        tokio::time::timeout(Duration::from_secs(20), no_leader).await.unwrap();
    }
}
