//! Feeds the replicas' reports on their health to [`Reports`], and commits what it finds.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use muster_diagnosis::reports::{Reports, Sender, decode_report};
use muster_driver::{Clock, Driver, DriverError};
use muster_model::NodeId;
use muster_proto::v1 as wire;
use muster_proto::v1::report::What;
use muster_sessions::{Hub, convert};
use muster_state::Body;
use parking_lot::Mutex;
use tracing::debug;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Takes note of a report. Returns a command that must be committed before it.
pub(crate) fn note(
    reports: &Mutex<Reports>,
    driver: &Driver,
    node: NodeId,
    report: &wire::Report,
) -> Option<Body> {
    let (id, fence) = convert::replica(report.replica)?;
    let sender = Sender { node, id, fence };
    match report.what.as_ref()? {
        What::Health(json) => {
            let health = decode_report(json)?;
            reports.lock().add(&driver.applied(), sender, health, Clock.now())
        }
        What::Exited(_) => reports.lock().before_exit(&driver.applied(), sender, Clock.now()),
        _ => None,
    }
}

/// Judges the reports whenever this member is the leader.
pub(crate) async fn run(
    driver: Driver,
    hub: Arc<Hub>,
    reports: Arc<Mutex<Reports>>,
) -> Result<Infallible, DriverError> {
    loop {
        driver.leads().await?;
        let rounds = async {
            loop {
                tokio::time::sleep(ROUND_INTERVAL).await;
                let connected = hub.connected();
                let commands = reports.lock().round(&driver.applied(), &connected, Clock.now());
                for error in driver.submit_all(commands).await.into_iter().filter_map(Result::err) {
                    // The next reports lead to the same command.
                    debug!(%error, "a finding could not be stored");
                }
            }
        };
        tokio::select! {
            _ = driver.deposed() => *reports.lock() = Reports::default(),
            never = rounds => return never,
        }
    }
}
