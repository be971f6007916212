//! Reports what is encrypted, with which key, and how far each member is.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use muster_apiserver::status_of;
use muster_proto::v1 as wire;
use muster_state::State;
use tonic::Status;

use super::KeyKeeper;
use crate::backup::replaced_files;

/// How many unreadable Secrets are listed by name.
const MAX_NAMES: usize = 1000;

impl KeyKeeper {
    /// Describes this member's keys and files.
    pub(crate) fn report(&self) -> wire::KeyReport {
        let replaced = replaced_files(&self.data);
        let local = self.local.lock();
        wire::KeyReport {
            keys: local.keyring.iter().map(|(id, _)| id.to_string()).collect(),
            stored_keys: local.stored.iter().map(ToString::to_string).collect(),
            directory: self.directory.0.display().to_string(),
            problems: local.problems.clone(),
            purged_index: self.driver.purged().0,
            replaced_files: replaced.exists().then(|| replaced.display().to_string()),
        }
    }

    /// Describes the cluster. Only the leader can.
    pub(crate) async fn status(&self) -> Result<wire::EncryptionStatus, Status> {
        let state = self.driver.snapshot().await.map_err(|error| status_of(&error))?;
        let mut status = describe_secrets(&state);
        let Some(encryption) = state.encryption() else { return Ok(status) };
        status.key = Some(encryption.key.to_string());
        status.since_ms = encryption.since.0;
        status.is_rewriting = state.needs_rewrite();

        let others = self.other_members();
        let reports = join_all(others.iter().map(|(_, address)| self.report_of(address))).await;
        let ids = others.iter().map(|(member, _)| *member);
        let mut reports: BTreeMap<u64, _> = ids.zip(reports.into_iter().map(Result::ok)).collect();
        reports.insert(self.driver.role().member, Some(self.report()));

        let in_use = state.keys_in_use();
        let unused = encryption.former_keys.iter().filter(|id| !in_use.contains(id));
        let unused: Vec<&String> = unused.map(|id| &id.0).collect();
        let purge_index = state.purge_index().unwrap_or_default().0;
        let is_up_to_date = |report: &wire::KeyReport| {
            !status.is_rewriting
                && report.purged_index >= purge_index
                && report.stored_keys.contains(&encryption.key.0)
                && !report.stored_keys.iter().any(|id| unused.contains(&id))
        };

        let members = reports.into_iter().map(|(member, report)| wire::MemberEncryption {
            member,
            is_up_to_date: report.as_ref().is_some_and(is_up_to_date),
            report,
        });
        status.members = members.collect();
        Ok(status)
    }
}

fn describe_secrets(state: &State) -> wire::EncryptionStatus {
    let mut status = wire::EncryptionStatus::default();
    let mut by_key = BTreeMap::new();
    for (name, secret) in state.secrets() {
        let Some(key) = secret.encryption_key() else {
            status.plain_secrets += 1;
            continue;
        };
        let usage = by_key
            .entry(key)
            .or_insert_with(|| wire::KeyUsage { key: key.to_string(), ..Default::default() });
        usage.secrets += 1;

        if secret.missing_key().is_some() {
            usage.unreadable += 1;
            if status.unreadable_secrets.len() < MAX_NAMES {
                status.unreadable_secrets.push(format!("{}/{}", name.namespace, name.name));
            }
        }
    }
    status.keys = by_key.into_values().collect();
    status
}
