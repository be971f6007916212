//! What the operator tells a sidecar. `sidecar.rs` of muster-operator-core writes it.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use muster_model::{Generation, Millis, Rank, RoleName};
use muster_rendezvous::Reservation;
use serde::Deserialize;

use crate::error::Error;
use crate::link::GangKey;

const KEY_VARIABLE: &str = "MUSTER_SIDECAR_KEY";
const MIN_KEY_CHARS: usize = 32;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Config {
    /// The volume that is shared with the pod's other containers.
    pub(crate) directory: PathBuf,
    pub(crate) generation: Generation,
    pub(crate) rank: Rank,
    /// In the order of their ranks.
    pub(crate) roles: Vec<Role>,
    /// The port for the kubelet and the other sidecars. With 0, a free one is chosen.
    pub(crate) port: u16,
    /// The `HOST:PORT` of rank 0's sidecar.
    pub(crate) leader: String,
    /// The pod's termination grace period.
    pub(crate) grace: Millis,
    pub(crate) store: Option<Store>,
    /// Whether to listen on 127.0.0.1 only.
    #[serde(default)]
    loopback: bool,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Role {
    pub(crate) name: RoleName,
    pub(crate) replicas: u32,
}

/// The rendezvous store that this sidecar serves.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Store {
    pub(crate) port: u16,
    pub(crate) world_size: Option<u32>,
}

impl Config {
    pub(crate) fn parse(json: &str) -> Result<Self, Error> {
        let config: Self =
            serde_json::from_str(json).map_err(|error| Error::Config(error.to_string()))?;
        if config.rank.0 >= config.size() {
            return Err(Error::Config(format!("the gang has no rank {}", config.rank)));
        }
        if config.generation.0 == 0 {
            return Err(Error::Config("generations count from 1".into()));
        }
        Ok(config)
    }

    pub(crate) fn size(&self) -> u32 {
        self.roles.iter().fold(0, |size, role| size.saturating_add(role.replicas))
    }

    /// Reads the key from the environment, because other processes can read the arguments.
    pub(crate) fn key(&self) -> Result<GangKey, Error> {
        match std::env::var(KEY_VARIABLE) {
            Ok(secret) if secret.len() >= MIN_KEY_CHARS => {
                Ok(GangKey::new(&secret, self.generation))
            }
            _ => Err(Error::Config(format!(
                "{KEY_VARIABLE} needs at least {MIN_KEY_CHARS} characters"
            ))),
        }
    }

    pub(crate) fn bind(&self, port: u16) -> Result<Reservation, Error> {
        let reservation = if self.loopback {
            Reservation::bind_loopback(Ipv4Addr::LOCALHOST, Some(port))?
        } else {
            Reservation::bind(Some(port))?
        };
        if port != 0 && reservation.port() != port {
            return Err(Error::PortInUse(port));
        }
        Ok(reservation)
    }
}
