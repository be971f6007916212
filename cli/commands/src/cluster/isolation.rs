//! Finds the nodes on which the jobs of other people run under the account of the agent. For
//! `muster up`, that is the account of the cluster's owner, who has its keys.

use muster_client::Client;
use muster_launch::nodes::LabelledNode;
use muster_model::{ISOLATION_LABEL, ObjectMeta};
use serde_json::Value;

use super::folder::first_names;
use super::nodes::is_cordoned;
use super::objects::{self, parse_all};
use crate::exit::Failure;
use crate::output::print_message;

pub(crate) const POLICIES: &str = "isolationpolicies";
/// The name of the only IsolationPolicy.
pub(crate) const POLICY: &str = "cluster";
/// Stands for any namespace, as in a grant.
pub(crate) const ALL_NAMESPACES: &str = "";
pub(crate) const REMEDY: &str =
    "`muster account require-isolation` keeps all jobs on nodes whose agents isolate users";

/// Whether the jobs of a namespace start only on nodes that isolate users.
async fn is_required(client: &Client, namespaces: &[&str]) -> Result<bool, Failure> {
    let Some(policy) = objects::find(client, POLICIES, POLICY).await? else { return Ok(false) };
    let spec = &policy["spec"];
    let is_listed = |name: &&str| {
        spec["namespaces"].as_array().is_some_and(|listed| listed.iter().any(|it| it == *name))
    };
    Ok(spec["allNamespaces"] == true || namespaces.iter().all(is_listed))
}

/// Removes the nodes that the jobs of a namespace may not use, unless those are all.
pub(crate) async fn keep_usable(
    client: &Client,
    namespace: &str,
    nodes: &mut Vec<LabelledNode>,
) -> Result<(), Failure> {
    let isolates = |node: &LabelledNode| node.labels.contains_key(ISOLATION_LABEL);
    let is_mixed = nodes.iter().any(isolates) && !nodes.iter().all(isolates);
    if is_mixed && is_cluster_admin(client).await && is_required(client, &[namespace]).await? {
        nodes.retain(isolates);
    }
    Ok(())
}

/// Others do not try to list users or nodes, which would be logged as a denial.
pub(crate) async fn is_cluster_admin(client: &Client) -> bool {
    ask_if_cluster_admin(client).await.unwrap_or(false)
}

/// Like [`is_cluster_admin`], but tells a refusal from a missing answer.
pub(crate) async fn ask_if_cluster_admin(client: &Client) -> Result<bool, Failure> {
    let caller = client.who_am_i().await?;
    Ok(caller.grants.iter().any(|grant| grant.namespace.is_empty() && grant.role == "admin"))
}

/// Says where the jobs of these namespaces can run under the account of an agent, if anywhere.
pub(crate) async fn exposure(
    client: &Client,
    namespaces: &[&str],
) -> Result<Option<String>, Failure> {
    if is_required(client, namespaces).await? {
        return Ok(None);
    }
    let nodes = parse_all(&objects::list(client, "nodes", "").await?)?;
    let isolates = |node: &Value| node.label(ISOLATION_LABEL) == Some("true");
    let open = nodes.iter().filter(|node| !isolates(node) && !is_cordoned(node));
    let names: Vec<String> = open.map(|node| node.name().to_owned()).collect();
    if names.is_empty() {
        return Ok(None);
    }

    let lack = if nodes.iter().any(isolates) {
        ""
    } else {
        ", and no node isolates users yet, which takes a `muster agent` that root starts"
    };
    Ok(Some(format!(
        "other people's jobs can run on {} under the account that runs Muster there, with access \
         to its files and keys{lack}",
        first_names(&names)
    )))
}

/// Warns an admin of the cluster who has added nodes, or has let people into these namespaces.
pub(crate) async fn warn_of_exposure(client: &Client, namespaces: &[&str]) {
    if namespaces.is_empty() || !is_cluster_admin(client).await {
        return;
    }
    match exposure(client, namespaces).await {
        Ok(Some(exposure)) => print_message(format!("warning: {exposure}; {REMEDY}")),
        Ok(None) => {}
        // The command itself has succeeded.
        Err(error) => {
            print_message(format!("warning: cannot check which nodes isolate users: {error}"));
        }
    }
}
