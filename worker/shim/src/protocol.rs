//! The protocol between an agent and a shim: one JSON object per line, over the replica's control
//! socket.
//!
//! The shim reports its state when a connection is made, and after every change. Orders are
//! idempotent: a connection may break at any time, and after reconnecting the agent resends the
//! orders that still apply. An agent must be able to talk to shims of older versions, so fields and
//! variants are only ever added, and each side ignores unknown ones.

use muster_health::ReplicaHealth;
use muster_model::curves::CurveReport;
use muster_model::run_record::Software;
use muster_model::{
    EnvTemplate, Exit, GenerationContext, Metric, Millis, Progress, StepOutputs, TrainingOrder,
    TrainingReport,
};
use serde::{Deserialize, Serialize};

use crate::standby::{Forecast, Readiness};

/// The version of the protocol, for debugging.
const PROTOCOL_VERSION: u32 = 1;

pub const MAX_LINE_BYTES: usize = 1 << 20;

/// The envelope of a message.
#[derive(Debug, Serialize, Deserialize)]
struct Line<T> {
    v: u32,
    #[serde(flatten)]
    body: T,
}

/// A message from the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Order {
    /// The generation is open: start the processes.
    Start(GenerationContext),
    /// Stop within the grace period, counted from now. A later order can shorten the period, but
    /// not extend it.
    Stop { grace: Millis },
    /// Replaces the lease, which limits how long the replica may run. `None` removes the limit.
    Lease(Option<LeaseDeadline>),
    /// The order for the training processes. It precedes the start or stop order that it belongs
    /// to.
    Training(Box<TrainingOrder>),
    /// For a standby: start an interpreter for each Python process of the forecast.
    Preload(Box<Forecast>),
    /// For a standby: become the replica of your generation, whose role has these variables. They
    /// name the latest checkpoint, which was not known earlier.
    Claim(Vec<EnvTemplate>),
}

/// The end of a lease, by the machine's boot clock (`CLOCK_BOOTTIME`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseDeadline {
    /// When the processes get SIGTERM.
    pub stop: Millis,
    /// When the remaining processes get SIGKILL.
    pub kill: Millis,
    /// When the agent last had contact with a leader. A watched replica is not isolated while this
    /// is recent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_contact: Option<Millis>,
}

/// A message from the shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Report {
    /// The replica's lifecycle stage.
    Stage(Stage),
    /// Whether its readiness probes succeed.
    Serving(bool),
    /// The progress that its program reports.
    Progress(Progress),
    /// All metrics of the program.
    Metrics(Vec<Metric>),
    /// The summary of its curves.
    Curves(CurveReport),
    /// The software of its main container.
    Software(Box<Software>),
    /// The outputs of a pipeline step. Sent before the exit is reported.
    Outputs(StepOutputs),
    /// The training status.
    Training(Box<TrainingReport>),
    /// The current health of its training. It is not repeated for an agent that connects later.
    Health(Box<ReplicaHealth>),
    /// What the replica's next generation will start.
    Forecast(Box<Forecast>),
    /// The state of a standby, or why a running replica has no forecast.
    Readiness(Readiness),
    /// A message for the job's events.
    Notice { text: String },
}

/// The lifecycle stage of a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Volumes are mounted and init containers run.
    Preparing {
        /// The current step.
        step: String,
    },
    /// The replica is prepared and waits for the generation to open.
    Ready {
        /// The port of the rendezvous store, if this replica runs it.
        store_port: Option<u16>,
        /// A port that is reserved for the program.
        free_port: Option<u16>,
    },
    /// The processes run.
    Running,
    /// No process of the replica is left.
    Exited(Exit),
}

/// Encodes a message with its newline.
///
/// # Panics
/// Never: messages contain nothing that JSON cannot represent.
pub fn line<T: Serialize>(body: &T) -> Vec<u8> {
    let line = Line { v: PROTOCOL_VERSION, body };
    let mut bytes =
        serde_json::to_vec(&line).expect("messages contain nothing that JSON cannot represent");
    bytes.push(b'\n');
    bytes
}

/// Decodes a message; `None` if it is unknown.
pub fn read<T: for<'de> Deserialize<'de>>(line: &[u8]) -> Option<T> {
    serde_json::from_slice::<Line<T>>(line).ok().map(|line| line.body)
}

#[cfg(test)]
mod tests {
    use muster_model::{ExitStatus, Generation};

    use super::*;

    #[test]
    fn messages_keep_their_format() {
        let stop = Order::Stop { grace: Millis(500) };
        let text = line(&stop);
        assert_eq!(text, b"{\"v\":1,\"stop\":{\"grace\":500}}\n");
        assert_eq!(read::<Order>(&text), Some(stop));

        let start = Order::Start(GenerationContext {
            generation: Generation(2),
            leader_address: "::1".into(),
            store_port: Some(1),
            free_port: None,
            peers: Vec::new(),
        });
        assert_eq!(read::<Order>(&line(&start)), Some(start));

        let lease = Order::Lease(Some(LeaseDeadline {
            stop: Millis(7),
            kill: Millis(9),
            leader_contact: None,
        }));
        assert_eq!(line(&lease), b"{\"v\":1,\"lease\":{\"stop\":7,\"kill\":9}}\n");
        assert_eq!(read::<Order>(&line(&lease)), Some(lease));
        assert_eq!(read::<Order>(&line(&Order::Lease(None))), Some(Order::Lease(None)));

        let exited = Report::Stage(Stage::Exited(Exit {
            status: ExitStatus::Signal(9),
            after_stop: true,
            message: None,
        }));
        assert_eq!(
            line(&exited),
            b"{\"v\":1,\"stage\":{\"exited\":{\"status\":{\"Signal\":9},\"after_stop\":true}}}\n"
        );
        assert_eq!(read::<Report>(&line(&exited)), Some(exited));
        let running = Report::Stage(Stage::Running);
        assert_eq!(read::<Report>(&line(&running)), Some(running));
    }

    #[test]
    fn unknown_messages_are_ignored() {
        assert_eq!(read::<Order>(b"{\"v\":9,\"dance\":{}}"), None);
        assert_eq!(read::<Order>(b"no json"), None);
        assert_eq!(
            read::<Order>(b"{\"v\":9,\"new\":1,\"stop\":{\"grace\":1,\"why\":\"x\"}}"),
            Some(Order::Stop { grace: Millis(1) })
        );
    }
}
