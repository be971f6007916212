//! Leader election by a Lease. Clocks are never compared: a standby measures how long the Lease has
//! stayed the same.

use std::time::Duration;

use muster_operator_core::api_path;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::api::{Api, ApiError};
use crate::controller::now;
use crate::options::Options;

const API_VERSION: &str = "coordination.k8s.io/v1";
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Lease<'a> {
    api: &'a Api,
    collection: String,
    name: &'a str,
    identity: String,
    duration: Duration,
    /// The `spec` as it was last read, and since when it has been so.
    observed: Option<(Value, Instant)>,
    /// When the last successful renewal was begun.
    renewed: Instant,
}

impl<'a> Lease<'a> {
    pub(crate) fn new(api: &'a Api, options: &'a Options) -> Self {
        let namespace = options.leader_election_namespace.as_deref().unwrap_or(api.own_namespace());
        let host = std::env::var("HOSTNAME").unwrap_or_else(|_| "muster-operator".to_owned());
        Self {
            api,
            collection: api_path(API_VERSION, Some(namespace), "leases"),
            name: &options.leader_election_id,
            identity: format!("{host}_{}", uuid::Uuid::new_v4()),
            duration: Duration::from_secs(options.lease_seconds.into()),
            observed: None,
            renewed: Instant::now(),
        }
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection, self.name)
    }

    /// How long a renewal is good for. The rest of the duration is for requests in flight.
    fn validity(&self) -> Duration {
        self.duration * 2 / 3
    }

    fn retry_interval(&self) -> Duration {
        self.duration * 2 / 15
    }

    /// Returns when this process is the leader.
    pub(crate) async fn acquire(&mut self) {
        let mut last_sentence = String::new();
        loop {
            let sentence = match timeout(self.validity(), self.try_take()).await {
                Ok(Ok(true)) => return tracing::info!("leading as {}", self.identity),
                Ok(Ok(false)) => "standing by, since another operator has the Lease".to_owned(),
                Ok(Err(error)) => {
                    format!("no job runs until the operator gets {}: {error}", self.path())
                }
                Err(_) => format!("no job runs until the API server answers for {}", self.path()),
            };
            if sentence != last_sentence {
                tracing::info!("{sentence}");
                last_sentence = sentence;
            }
            sleep(self.retry_interval()).await;
        }
    }

    /// Renews the Lease, and returns when it may be another's.
    pub(crate) async fn hold(&mut self) {
        loop {
            let deadline = self.renewed + self.validity();
            let interval = self.retry_interval();
            let renewal = async {
                sleep(interval).await;
                self.try_take().await
            };
            let cause = match timeout_at(deadline, renewal).await {
                Ok(Ok(true) | Err(_)) => continue,
                Ok(Ok(false)) => "another operator has taken it".to_owned(),
                Err(_) => format!(
                    "the API server has not renewed it for {:?}; see --lease-seconds",
                    self.validity()
                ),
            };
            return tracing::warn!("lost the Lease, because {cause}; the pods run on");
        }
    }

    /// Lets a standby take over at once.
    pub(crate) async fn release(&mut self) {
        let release = async {
            let own = self.api.get(&self.path()).await.ok()?;
            let mut lease = own.filter(|lease| lease["spec"]["holderIdentity"] == self.identity)?;
            lease["spec"]["holderIdentity"] = Value::Null;
            self.api.replace(&self.path(), &lease).await.ok()
        };
        // Without it, the standby only waits longer.
        drop(timeout(RELEASE_TIMEOUT, release).await);
    }

    /// Takes or renews the Lease. Returns `false` if another operator has it.
    async fn try_take(&mut self) -> Result<bool, ApiError> {
        let start = Instant::now();
        let existing = self.api.get(&self.path()).await?;
        let is_new = existing.is_none();
        let mut lease = existing.unwrap_or_else(
            || json!({"apiVersion": API_VERSION, "kind": "Lease", "metadata": {"name": self.name}}),
        );
        let spec = &mut lease["spec"];
        let since = match &self.observed {
            Some((observed, since)) if observed == spec => *since,
            _ => Instant::now(),
        };
        self.observed = Some((spec.clone(), since));

        let at = now();
        let time = muster_kinds::rfc3339(at).replace('Z', &format!(".{:03}000Z", at.0 % 1000));
        if spec["holderIdentity"] != self.identity {
            let is_held = spec["holderIdentity"].as_str().is_some_and(|holder| !holder.is_empty());
            let duration =
                spec["leaseDurationSeconds"].as_u64().map_or(self.duration, Duration::from_secs);
            if is_held && start < since + duration {
                return Ok(false);
            }
            spec["holderIdentity"] = json!(self.identity);
            spec["acquireTime"] = json!(time);
            spec["leaseTransitions"] =
                json!(spec["leaseTransitions"].as_u64().map_or(0, |count| count + 1));
        }

        spec["renewTime"] = json!(time);
        spec["leaseDurationSeconds"] = json!(self.duration.as_secs());
        if is_new {
            self.api.create(&self.collection, &lease).await?
        } else {
            self.api.replace(&self.path(), &lease).await?
        };

        self.renewed = start;
        Ok(true)
    }
}
