//! Decides who may use the rendezvous store of this replica's gang (ADR 59).

use std::sync::Arc;
use std::time::Duration;

use muster_agent_core::launch::value_of;
use muster_model::{EnvSource, GenerationContext, parse_switch};
use muster_rendezvous::{Access, Error, Key, OwnerCheck, Verifier};
use sha2::{Digest as _, Sha256};

use crate::network::Network;
use crate::record::Launch;

/// The variable of a job or an agent that lets anybody use the store.
pub(super) const OPEN_STORE_VARIABLE: &str = "MUSTER_OPEN_STORE";
/// The variable in which torchft finds its lighthouse.
pub(super) const LIGHTHOUSE_VARIABLE: &str = "TORCHFT_LIGHTHOUSE";

const VERIFIER_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the rules for the store that this replica holds, or `None` if the store is open. Calls
/// `notice` with what the job's owner should know.
pub(super) fn rules(
    launch: &Launch,
    context: &GenerationContext,
    network: &'static dyn Network,
    mut notice: impl FnMut(String),
) -> Option<Access> {
    match parse_switch(OPEN_STORE_VARIABLE, open_store_setting(launch)) {
        Ok(Some(true)) => return None,
        Ok(None) if uses_torchft(launch) => return None,
        Ok(_) => {}
        Err(error) => notice(error.to_string()),
    }

    let key = generation_key(launch, context)?;
    Some(Access {
        key,
        verifiers: launch.spec.gang_size.saturating_sub(1) as usize,
        is_own: owner_check(launch, network),
        timeout: VERIFIER_TIMEOUT,
    })
}

/// Starts to confirm this replica's connections to the store of another replica, if there is one.
pub(super) fn start_verifier(
    launch: &Launch,
    context: &GenerationContext,
    network: &'static dyn Network,
) -> Result<Option<Verifier>, Error> {
    let Some(port) = context.store_port else { return Ok(None) };
    let Some(key) = generation_key(launch, context) else { return Ok(None) };

    let host = context.leader_address.clone();
    let rank = launch.spec.id.rank.0;
    Verifier::start(host, port, rank, key, owner_check(launch, network)).map(Some)
}

/// The groups of torchft are separate jobs, and they all meet in the store of one of them.
fn uses_torchft(launch: &Launch) -> bool {
    let pod = &launch.spec.role.pod;
    let mut variables = pod.main_container().env.iter();
    matches!(pod.options().lighthouse(), Ok(Some(_)))
        || variables.any(|variable| variable.name == LIGHTHOUSE_VARIABLE)
}

/// Returns the job's value of the variable, or else the agent's.
fn open_store_setting(launch: &Launch) -> Option<&str> {
    let variables = &launch.spec.role.pod.main_container().env;
    let variable = variables.iter().rfind(|variable| variable.name == OPEN_STORE_VARIABLE);
    match variable.map(|variable| &variable.source) {
        Some(EnvSource::Value(value)) => Some(value),
        _ => value_of(&launch.node.portable, OPEN_STORE_VARIABLE),
    }
}

/// Each generation has its own key, because somebody else may bind the port of a store that has
/// ended, and receive the key from a verifier that is late.
pub(super) fn generation_key(launch: &Launch, context: &GenerationContext) -> Option<Key> {
    let digest = Sha256::new().chain_update(launch.spec.store_access.key?);
    Some(digest.chain_update(context.generation.0.to_be_bytes()).finalize().into())
}

fn owner_check(launch: &Launch, network: &'static dyn Network) -> OwnerCheck {
    let marker = launch.marker.clone();
    Arc::new(move |client, store| network.is_own_connection(client, store, &marker))
}
