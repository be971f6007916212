//! The parts of a member's gateway, and the tasks that keep it up to date.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use muster_apiserver::RestContext;
use muster_driver::{Driver, DriverError};
use muster_model::MemberId;
use muster_sessions::{Tunnels, UpstreamConnection};
use muster_state::State;
use parking_lot::RwLock;
use tokio::sync::mpsc;

use crate::backend::{Backend, BackendId};
use crate::body::Budget;
use crate::egress::{AllowedHost, Egress};
use crate::leader::Scaler;
use crate::metrics::Meters;
use crate::notebook::NotebookLinks;
use crate::pool::{Pool, ReplicaDialer};
use crate::relay::Relays;
use crate::report;
use crate::table::Table;

/// 2^64 divided by the golden ratio. Its multiples are spread evenly.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// What a gateway needs from its member.
pub struct Parts {
    pub member: MemberId,
    /// The URL at which clients reach the gateway.
    pub url: String,
    /// The private hosts that every user's loggers and graphs may call.
    pub allowed_hosts: Vec<AllowedHost>,
    pub api: RestContext,
    pub tunnels: Tunnels,
    pub meters: Meters,
    pub scaler: Scaler,
    pub links: NotebookLinks,
    /// Takes the connections that notebooks make to the APIs.
    pub api_connections: mpsc::Sender<UpstreamConnection>,
}

/// The gateway of one member.
pub struct Gateway {
    pub(crate) member: MemberId,
    pub(crate) url: String,
    pub(crate) driver: Driver,
    pub(crate) api: RestContext,
    pub(crate) links: NotebookLinks,
    pub(crate) api_connections: mpsc::Sender<UpstreamConnection>,
    pub(crate) dialer: ReplicaDialer,
    pub(crate) meters: Meters,
    pub(crate) scaler: Scaler,
    pub(crate) table: RwLock<Table>,
    pub(crate) relays: Relays,
    pub(crate) egress: Egress,
    pub(crate) budget: Budget,
    draws: AtomicU64,
}

impl Gateway {
    /// Creates a gateway. It needs [`Gateway::run`] to follow the state.
    pub fn new(parts: Parts) -> Arc<Self> {
        let Parts {
            member,
            url,
            allowed_hosts,
            api,
            tunnels,
            meters,
            scaler,
            links,
            api_connections,
        } = parts;

        let gateway = Self {
            member,
            url,
            driver: api.driver.clone(),
            dialer: ReplicaDialer { tunnels, peers: api.dial.clone(), tasks: api.tasks.clone() },
            api,
            links,
            api_connections,
            meters,
            scaler,
            table: RwLock::default(),
            relays: Relays::default(),
            egress: Egress::new(allowed_hosts),
            budget: Budget::default(),
            draws: AtomicU64::new(0),
        };
        gateway.update(gateway.driver.applied());
        Arc::new(gateway)
    }

    /// Follows the state, reports the load, and serves replicas that call their upstream routes.
    ///
    /// # Errors
    /// When the coordinator stops.
    pub async fn run(self: Arc<Self>) -> Result<Infallible, DriverError> {
        tokio::select! {
            ended = self.follow() => ended,
            ended = report::announce(&self) => ended,
            never = report::report_load(&self) => never,
            never = self.serve_upstreams() => never,
        }
    }

    async fn follow(&self) -> Result<Infallible, DriverError> {
        let mut states = self.driver.states();
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            self.update(state);
            states.changed().await.map_err(|_| DriverError::Stopping)?;
        }
    }

    fn update(&self, state: Arc<State>) {
        self.table.write().update(Arc::clone(&state), self.dialer.tasks.token());
        self.meters.update(state);
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(self.table.read().state())
    }

    pub(crate) fn backend(&self, id: &BackendId) -> Option<Arc<Backend>> {
        let existing = self.table.read().backend(id);
        existing.or_else(|| self.table.write().open(id, &self.meters, self.dialer.tasks.token()))
    }

    pub(crate) fn pools(&self) -> Vec<Arc<Pool>> {
        let mut pools = self.relays.pools();
        let table = self.table.read();
        pools.extend(table.backends().flat_map(|backend| backend.pools()));
        pools.extend(table.notebooks().cloned());
        pools
    }

    /// Draws one of `choices` in proportion to its weight. Returns `None` if all weights are zero.
    pub(crate) fn draw<T>(
        &self,
        choices: impl Iterator<Item = T> + Clone,
        weight: impl Fn(&T) -> u32,
    ) -> Option<T> {
        choose(choices, weight, mix(self.draws.fetch_add(1, Ordering::Relaxed)))
    }
}

/// Scrambles a number with the finalizer of SplitMix64.
pub(crate) fn mix(number: u64) -> u64 {
    let bits = number.wrapping_add(1).wrapping_mul(GOLDEN_RATIO);
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

fn choose<T>(
    mut choices: impl Iterator<Item = T> + Clone,
    weight: impl Fn(&T) -> u32,
    random: u64,
) -> Option<T> {
    let total: u64 = choices.clone().map(|choice| u64::from(weight(&choice))).sum();
    let point = random.checked_rem(total)?;
    let mut sum = 0;
    choices.find(|choice| {
        sum += u64::from(weight(choice));
        point < sum
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn choices_are_drawn_by_their_weights() {
        let draw = |number| choose([0, 20, 80].into_iter(), |weight| *weight, mix(number));
        let count = |weight| (0..10_000).filter(|number| draw(*number) == Some(weight)).count();
        assert_eq!(count(0), 0);
        assert!((1900..2100).contains(&count(20)), "{}", count(20));
        assert_eq!(choose([0].into_iter(), |weight| *weight, 1), None);
    }
}
