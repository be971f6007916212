//! The versions that are lost with a node.

use muster_client::Client;
use muster_kinds::models::{CopyState, DATA_SETS};

use crate::cluster::objects;
use crate::commands::model::show::StoredModel;
use crate::exit::Failure;
use crate::json::decode;

/// Describes the versions of all namespaces that this node keeps, and no other.
pub(crate) async fn only_on(client: &Client, node: &str) -> Result<Vec<String>, Failure> {
    let mut found = Vec::new();
    for object in objects::list(client, DATA_SETS, "").await? {
        let set: StoredModel = decode(&object.json)?;
        let key = object.r#ref.unwrap_or_default();
        for version in &set.spec.versions {
            let copies = set.copies(version).unwrap_or_default();
            let is_safe =
                copies.iter().any(|it| it.node != node && it.state == CopyState::Complete);
            if !is_safe && copies.iter().any(|copy| copy.node == node) {
                let size = muster_disk::human_size(version.bytes);
                found.push(format!("{}/{}@{} ({size})", key.namespace, key.name, version.number));
            }
        }
    }
    Ok(found)
}
