//! Calls the URLs that users name in loggers and graphs.
//!
//! These calls leave from the coordinator's machine, which may reach more than its users may. They
//! therefore go only to routes of the user's namespace, public addresses, and allowed hosts.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use ipnet::IpNet;
use muster_apiserver::OPERATOR_USER;
use muster_model::{ObjectKey, is_dns1123_subdomain};
use muster_service::root_cause;
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use thiserror::Error;

use crate::address::{self, Address};
use crate::body::{Body, BoxError};
use crate::call::{Call, Lineage};
use crate::gateway::Gateway;
use crate::refusal::Refusal;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Where clouds serve the credentials of a machine.
const METADATA_NETWORKS: [&str; 5] =
    ["169.254.0.0/16", "fe80::/10", "fd00:ec2::/32", "100.100.100.200/32", "168.63.129.16/32"];
/// The IPv4 networks that are not part of the internet, and the IPv6 tunnels to IPv4.
const PRIVATE_NETWORKS: [&str; 11] = [
    "0.0.0.0/8",
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "172.16.0.0/12",
    "192.0.0.0/24",
    "192.168.0.0/16",
    "198.18.0.0/15",
    "224.0.0.0/3",
    "2001::/32",
    "2002::/16",
];
const GLOBAL_IPV6: &str = "2000::/3";

/// A host that loggers and graphs may call although it is not public.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AllowedHost {
    Name(String),
    Network(IpNet),
}

/// The error of parsing an [`AllowedHost`].
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("it is neither a host name, an IP address, nor a network such as 10.1.0.0/16")]
pub struct InvalidHost;

impl FromStr for AllowedHost {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        let name = text.to_ascii_lowercase();
        match (text.parse::<IpNet>(), text.parse::<IpAddr>()) {
            (Ok(network), _) => Ok(Self::Network(network)),
            (_, Ok(address)) => Ok(Self::Network(address.into())),
            _ if is_dns1123_subdomain(&name) => Ok(Self::Name(name)),
            _ => Err(InvalidHost),
        }
    }
}

#[derive(Debug, Error)]
#[error(
    "{0} is not a public address; name a service of the same namespace, or ask an admin to start \
     the coordinator with --gateway-allow {0}"
)]
struct Denied(String);

/// Why a URL outside the cluster was not called, or did not respond.
#[derive(Debug, Error)]
enum CallError {
    #[error(transparent)]
    Denied(#[from] Denied),
    #[error(transparent)]
    Http(#[from] reqwest::Error),
}

/// The addresses that one kind of user may call.
#[derive(Debug, Clone)]
pub struct Policy {
    allowed: Arc<[AllowedHost]>,
    /// Whether the user owns the coordinator, and so has access to its networks anyway.
    is_operator: bool,
}

impl Policy {
    pub fn new(allowed: Arc<[AllowedHost]>, is_operator: bool) -> Self {
        Self { allowed, is_operator }
    }

    /// Whether the coordinator may connect to an address that `host` resolves to.
    pub fn permits(&self, host: &str, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_in = |network: &&str| network.parse().is_ok_and(|net: IpNet| net.contains(&address));
        let is_allowed = self.allowed.iter().any(|allowed| match allowed {
            AllowedHost::Name(name) => name == host,
            AllowedHost::Network(network) => network.contains(&address),
        });
        let is_public = || {
            (address.is_ipv4() || is_in(&GLOBAL_IPV6))
                && !PRIVATE_NETWORKS.iter().any(is_in)
                // Binding succeeds only for this machine's own addresses.
                && UdpSocket::bind((address, 0)).is_err()
        };
        is_allowed || !METADATA_NETWORKS.iter().any(is_in) && (self.is_operator || is_public())
    }
}

/// Checks the very addresses that are dialled, so that a name cannot change after its check.
impl Resolve for Policy {
    fn resolve(&self, name: Name) -> Resolving {
        let policy = self.clone();
        let host = name.as_str().to_owned();
        Box::pin(async move {
            let found = tokio::net::lookup_host((host.clone(), 0)).await?;
            let permitted: Vec<SocketAddr> =
                found.filter(|address| policy.permits(&host, address.ip())).collect();
            if permitted.is_empty() {
                return Err(Box::new(Denied(host)) as BoxError);
            }
            Ok(Box::new(permitted.into_iter()) as Addrs)
        })
    }
}

/// The clients for the operator and for other users. They share no connections.
pub(crate) struct Egress {
    allowed: Arc<[AllowedHost]>,
    clients: [OnceLock<reqwest::Client>; 2],
}

impl Egress {
    pub(crate) fn new(allowed: Vec<AllowedHost>) -> Self {
        Self { allowed: allowed.into(), clients: Default::default() }
    }

    async fn post(
        &self,
        url: Url,
        post: Post,
        is_operator: bool,
    ) -> Result<Response<Body>, CallError> {
        let policy = Policy { allowed: Arc::clone(&self.allowed), is_operator };
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        if host.parse().is_ok_and(|address| !policy.permits(host, address)) {
            return Err(Denied(host.to_owned()).into());
        }
        let slot = &self.clients[usize::from(is_operator)];
        let client = match slot.get() {
            Some(client) => client,
            None => build_client(policy).map(|built| slot.get_or_init(|| built))?,
        };
        let request = client.post(url).headers(post.headers).body(post.body);
        // The coordinator's APIs do not trust requests of proxies for coming from its own user.
        let request = request.header(header::VIA, HeaderValue::from_static("1.1 muster"));
        let response = request.send().await.map_err(reqwest::Error::without_url)?;
        Ok(Response::<reqwest::Body>::from(response).map(Body::streaming))
    }
}

/// Calls URLs that an admin has named. They may be private, but not a cloud's metadata service.
pub struct AdminClient(Egress);

impl Default for AdminClient {
    fn default() -> Self {
        Self(Egress::new(Vec::new()))
    }
}

impl std::fmt::Debug for AdminClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AdminClient").finish_non_exhaustive()
    }
}

impl AdminClient {
    /// Posts JSON, and returns the status of the response. Redirects are not followed.
    ///
    /// # Errors
    /// There is no response. The error does not contain the path or the login of the URL.
    pub async fn post_json(&self, url: &str, body: String) -> Result<StatusCode, BoxError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        let post = Post { headers, body: body.into(), lineage: Lineage::default() };
        Ok(self.0.post(Url::parse(url)?, post, true).await?.status())
    }
}

fn build_client(policy: Policy) -> Result<reqwest::Client, CallError> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(muster_trust::external_client(roots))
        .dns_resolver(policy)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT);
    Ok(builder.build()?)
}

/// A request that the gateway makes.
pub(crate) struct Post {
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
    pub(crate) lineage: Lineage,
}

/// A whole response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) body: Bytes,
}

async fn read_reply(gateway: &Gateway, mut response: Response<Body>) -> Result<Reply, Refusal> {
    match response.body_mut().read_all(&gateway.budget).await {
        Ok(body) => Ok(Reply { status: response.status(), body }),
        Err(Refusal::Overloaded) => Err(Refusal::Overloaded),
        Err(_) => Err(Refusal::Broken("the response was cut short or too large".into())),
    }
}

/// Posts to a route. Without a `target`, it posts to the route's path for predictions.
pub(crate) fn post_to_route<'a>(
    gateway: &'a Arc<Gateway>,
    address: Address<'a>,
    target: Option<String>,
    post: Post,
) -> BoxFuture<'a, Result<Reply, Refusal>> {
    Box::pin(async move {
        let predict_path =
            gateway.find(address)?.route().and_then(|route| route.predict_path.clone());
        let target = PathAndQuery::try_from(target.or(predict_path).unwrap_or_else(|| "/".into()))
            .map_err(|error| Refusal::Broken(format!("the path is invalid: {error}")))?;
        let mut call = Call::post(target, post.headers, post.body, post.lineage);
        read_reply(gateway, gateway.call(address, &mut call).await?).await
    })
}

/// Posts to a URL that `object` names.
pub(crate) async fn post(
    gateway: &Arc<Gateway>,
    object: &ObjectKey,
    url: &str,
    post: Post,
) -> Result<Reply, Refusal> {
    // Messages name only the host, because the rest of a URL may hold a secret.
    let url = Url::parse(url).map_err(|error| Refusal::Broken(format!("invalid URL: {error}")))?;
    let host = url.host_str().unwrap_or_default().to_owned();
    let failed = |cause| Refusal::Broken(format!("cannot call {host}: {cause}"));
    let namespace = &*object.namespace;
    let target = url.query().map_or(url.path().into(), |query| format!("{}?{query}", url.path()));

    let (is_gateway, is_operator) = {
        let state = gateway.state();
        let mut gateways = state.tables().members.iter().filter_map(|(_, m)| m.gateway.as_deref());
        let is_gateway =
            gateways.any(|own| Url::parse(own).is_ok_and(|own| own.origin() == url.origin()));
        let owner = state.tables().objects.get(object).and_then(|object| object.owner.as_ref());
        (is_gateway, owner.is_some_and(|owner| owner.0 == OPERATOR_USER))
    };

    if let Some(found) = address::in_path(&target)
        && is_gateway
    {
        if found.address.namespace != namespace {
            return Err(failed(format!("only services of namespace {namespace} can be called")));
        }
        return post_to_route(gateway, found.address, Some(found.rest), post).await;
    }

    let local = address::in_cluster_host(&host, namespace).map(|name| Address { namespace, name });
    if let Some(address) = local.filter(|address| gateway.find(*address).is_ok()) {
        return post_to_route(gateway, address, Some(target), post).await;
    }

    let response = gateway.egress.post(url, post, is_operator).await;
    let response = response.map_err(|error| failed(root_cause(&error)))?;
    read_reply(gateway, response).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn permits(allowed: &[&str], is_operator: bool, address: &str) -> bool {
        let allowed = allowed.iter().map(|host| host.parse().unwrap()).collect();
        Policy { allowed, is_operator }.permits("sink.internal", address.parse().unwrap())
    }

    #[test]
    fn private_addresses_are_for_the_operator_unless_they_are_allowed() {
        for private in ["127.0.0.1", "0.0.0.0", "10.1.2.3", "::1", "::ffff:192.168.0.1", "fd12::1"]
        {
            assert!(!permits(&[], false, private), "{private}");
            assert!(permits(&[], true, private), "{private}");
            assert!(permits(&["Sink.Internal"], false, private), "{private}");
        }
        assert!(permits(&["10.1.0.0/16"], false, "10.1.2.3"));
        assert!(!permits(&["10.1.0.0/16", "other.internal"], false, "10.2.0.1"));
        assert!(!permits(&[], true, "169.254.0.1"));
        assert!(permits(&[], false, "203.0.113.7"));
        assert_eq!("http://sink".parse::<AllowedHost>(), Err(InvalidHost));
    }
}
