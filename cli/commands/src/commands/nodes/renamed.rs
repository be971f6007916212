//! Finds a node by the present name of its host.

use muster_client::{Client, Error, api};
use muster_model::annotations::HOST_NAME;

use crate::exit::Failure;
use crate::target::get_request;

/// Returns the name of the node on the host `name`, if it keeps an earlier one. A node that has
/// `name` itself comes first. Otherwise returns `name`, for the command to use or refuse.
pub(super) async fn node_name(client: &Client, name: &str) -> Result<String, Failure> {
    match client.get(get_request("nodes", "", name)).await {
        Err(error) if error.is_not_found() => {}
        Ok(_) | Err(Error::Refused { .. }) => return Ok(name.to_owned()),
        Err(error) => return Err(error.into()),
    }

    let selector = format!("{HOST_NAME}={name}");
    let request = api::ListRequest { kind: "nodes".into(), selector, ..Default::default() };
    let nodes = match client.list(request).await {
        Err(Error::Refused { .. }) => return Ok(name.to_owned()),
        reply => reply?.items,
    };
    Ok(match &nodes[..] {
        [api::Object { r#ref: Some(node), .. }] => node.name.clone(),
        _ => name.to_owned(),
    })
}
