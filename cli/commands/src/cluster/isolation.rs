//! Finds the nodes that the jobs of a namespace may use, if it requires isolation.

use muster_client::Client;
use muster_launch::nodes::LabelledNode;
use muster_model::ISOLATION_LABEL;

use super::objects;
use crate::exit::Failure;

pub(crate) const POLICIES: &str = "isolationpolicies";
/// The name of the only IsolationPolicy.
pub(crate) const POLICY: &str = "cluster";

/// Whether the jobs of a namespace start only on nodes that isolate users.
async fn is_required(client: &Client, namespace: &str) -> Result<bool, Failure> {
    let Some(policy) = objects::find(client, POLICIES, POLICY).await? else { return Ok(false) };
    let spec = &policy["spec"];
    let is_listed =
        spec["namespaces"].as_array().is_some_and(|all| all.iter().any(|it| it == namespace));
    Ok(spec["allNamespaces"] == true || is_listed)
}

/// Removes the nodes that the jobs of a namespace may not use, unless those are all.
pub(crate) async fn keep_usable(
    client: &Client,
    namespace: &str,
    nodes: &mut Vec<LabelledNode>,
) -> Result<(), Failure> {
    let isolates = |node: &LabelledNode| node.labels.contains_key(ISOLATION_LABEL);
    let is_mixed = nodes.iter().any(isolates) && !nodes.iter().all(isolates);
    if is_mixed && is_cluster_admin(client).await && is_required(client, namespace).await? {
        nodes.retain(isolates);
    }
    Ok(())
}

/// Others do not try to list users or nodes, which would be logged as a denial.
pub(crate) async fn is_cluster_admin(client: &Client) -> bool {
    let is_admin =
        |grant: &muster_proto::v1::Grant| grant.namespace.is_empty() && grant.role == "admin";
    client.who_am_i().await.is_ok_and(|caller| caller.grants.iter().any(is_admin))
}
