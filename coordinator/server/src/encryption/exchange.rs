//! Passes keys between members, over their authenticated connections and never through the log.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use muster_apiserver::{audit, status_of, with_code};
use muster_driver::{Key, KeyError};
use muster_model::ErrorCode;
use muster_proto::v1 as wire;
use muster_state::KeyId;
use tokio::task::block_in_place;
use tokio::time::timeout;
use tonic::{Code, Response, Status};
use tracing::info;

use super::KeyKeeper;

/// How long another member has to answer.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

impl KeyKeeper {
    /// Returns the ids and addresses of the other members.
    pub(super) fn other_members(&self) -> Vec<(u64, String)> {
        let mut members = self.driver.members().borrow().clone();
        members.remove(&self.driver.role().member);
        members.into_iter().collect()
    }

    /// Asks another member which keys it has.
    pub(super) async fn report_of(&self, address: &str) -> Result<wire::KeyReport, Status> {
        let mut client = self.dialer.client(address).map_err(invalid_address)?;
        let request = wire::KeyReportRequest { cluster: self.cluster.clone() };
        within_timeout(client.report_keys(request)).await
    }

    async fn exchange_with(
        &self,
        address: &str,
        offered: Vec<Vec<u8>>,
        wanted: Vec<String>,
    ) -> Result<wire::ExchangeKeysReply, Status> {
        let mut client = self.dialer.client(address).map_err(invalid_address)?;
        let request = wire::ExchangeKeysRequest { cluster: self.cluster.clone(), offered, wanted };
        within_timeout(client.exchange_keys(request)).await
    }

    /// Gets those of the `missing` keys that other members have.
    pub(super) async fn fetch(&self, missing: &BTreeSet<KeyId>) {
        let others = self.other_members();
        join_all(others.iter().map(|(member, address)| self.fetch_from(*member, address, missing)))
            .await;
    }

    async fn fetch_from(&self, member: u64, address: &str, missing: &BTreeSet<KeyId>) {
        // Exchanges are audited, so a member that waits for a lost key asks for none.
        let Ok(wire::KeyReport { keys: mut wanted, .. }) = self.report_of(address).await else {
            return;
        };
        wanted.retain(|id| missing.contains(&KeyId(id.clone())));
        if wanted.is_empty() {
            return;
        }

        let Ok(reply) = self.exchange_with(address, Vec::new(), wanted).await else { return };
        for key in reply.keys.iter().filter_map(|bytes| Key::from_bytes(bytes)) {
            info!(key = %key.id(), member, "got an encryption key from another member");
            self.local.lock().keyring.insert(key);
        }
        // The slowest member must not delay the Secrets. A failure recurs in the caller.
        let _ = self.install_keys().await;
    }

    /// Makes a key as durable as a log entry, so that the loss of a minority loses no Secret.
    pub(super) async fn store_on_majority(&self, key: &Key) -> Result<(), Status> {
        let refused = |problems: String| {
            let message = format!("the new key cannot be stored, so nothing changed: {problems}");
            with_code(Code::FailedPrecondition, ErrorCode::ENCRYPTION_KEY_MISSING, message)
        };
        self.store(key).map_err(|error| refused(error.to_string()))?;

        let others = self.other_members();
        let offer = |address| self.exchange_with(address, vec![key.expose().to_vec()], Vec::new());
        let results = join_all(others.iter().map(|(_, address)| offer(address))).await;

        let mut holders = BTreeSet::from([self.driver.role().member]);
        let mut problems = Vec::new();
        for ((member, _), result) in others.iter().zip(results) {
            match result {
                Ok(_) => drop(holders.insert(*member)),
                Err(status) => problems.push(format!("member {member}: {}", status.message())),
            }
        }

        let raft_status = self.driver.status().await.map_err(|error| status_of(&error))?;
        let voters = &raft_status.membership.voters;
        let voting_holders = voters.iter().filter(|voter| holders.contains(&voter.0)).count();
        if voting_holders <= voters.len() / 2 {
            return Err(refused(problems.join("; ")));
        }
        Ok(())
    }

    fn store(&self, key: &Key) -> Result<(), KeyError> {
        block_in_place(|| {
            let mut local = self.local.lock();
            self.directory.store(key)?;
            local.stored.insert(key.id());
            local.keyring.insert(key.clone());
            Ok(())
        })
    }

    /// Serves another member's exchange.
    pub(crate) async fn exchange(
        &self,
        request: wire::ExchangeKeysRequest,
    ) -> Result<wire::ExchangeKeysReply, Status> {
        for bytes in &request.offered {
            let key = Key::from_bytes(bytes)
                .ok_or_else(|| Status::invalid_argument("a key has the wrong length"))?;
            audit::object("encryptionkeys", "", &key.id().0);
            self.store(&key).map_err(|error| Status::failed_precondition(error.to_string()))?;
        }
        // The entries that use an offered key follow at once.
        self.install_keys().await.map_err(|error| status_of(&error))?;

        let mut keys = Vec::new();
        for id in request.wanted {
            audit::object("encryptionkeys", "", &id);
            keys.extend(self.local.lock().keyring.get(&KeyId(id)).map(|key| key.expose().to_vec()));
        }
        Ok(wire::ExchangeKeysReply { keys })
    }
}

fn invalid_address(error: muster_trust::AddressError) -> Status {
    Status::invalid_argument(error.to_string())
}

async fn within_timeout<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, Status> {
    let reply = timeout(CALL_TIMEOUT, call).await;
    let reply = reply.map_err(|_| Status::deadline_exceeded("it does not respond"))?;
    reply.map(Response::into_inner)
}
