//! Looks for members of the cluster that a restore or a recovery is about to replace.

use std::io;
use std::path::Path;

use futures_util::future::join_all;
use muster_sessions::PeerDialer;
use muster_state::State;
use muster_trust::Credentials;

use super::new_member_id;
use crate::peers::probe;
use crate::token;
use crate::trust::Trust;

/// Returns the members of `state` that respond, as `member ID at ADDRESS`. They can be asked only
/// with the credentials in the data directory `data`.
pub(super) async fn running(data: &Path, cluster: &str, state: &State) -> io::Result<Vec<String>> {
    let dialers = &dialers(data, cluster, new_member_id(state))?;
    let probes = state.tables().members.iter().map(async |(id, member)| {
        for dialer in dialers {
            if probe(dialer, &member.address, cluster).await.is_some() {
                return Some(format!("member {} at {}", id.0, member.address));
            }
        }
        None
    });
    Ok(join_all(probes).await.into_iter().flatten().collect())
}

/// Returns a dialer for each kind of credentials in `data`, because the directory does not say
/// whether the cluster uses TLS.
fn dialers(data: &Path, cluster: &str, member: u64) -> io::Result<Vec<PeerDialer>> {
    let mut credentials = Vec::new();
    if let Some(identity) =
        Trust::member_identity(data, cluster, member).map_err(io::Error::other)?
    {
        credentials.push(Credentials::identity(&identity));
    }
    if muster_trust::paths::token_path(data).exists() {
        credentials.extend(Credentials::plain(&token::load_or_create(data)?));
    }
    Ok(credentials.into_iter().map(PeerDialer::new).collect())
}
