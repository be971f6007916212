//! The flags of a coordinator's gateway.

use std::net::SocketAddr;

use clap::Args;
use hyper::Uri;
use muster_coordinator::{AllowedHost, GatewayConfig, NotebookDomain};

/// The settings of the gateway.
#[derive(Debug, Clone, Args)]
pub(crate) struct Gateway {
    /// The address of the gateway to services. It uses TLS except on loopback. [default: the IP
    /// address of --listen, and port 7447 or else any free one]
    #[arg(long, value_name = "ADDR")]
    gateway_listen: Option<SocketAddr>,
    /// The URL to show for services, if clients reach the gateway through a load balancer.
    #[arg(long, value_name = "URL", value_parser = base_url)]
    gateway_url: Option<String>,
    /// Private hosts or networks that the loggers, graphs and artifact buckets of all users may
    /// name.
    #[arg(long, value_name = "HOST|CIDR,..", value_delimiter = ',')]
    gateway_allow: Vec<AllowedHost>,
    /// A domain whose subdomains all lead to the gateway, so that users can open notebooks with
    /// only a browser. The port defaults to the gateway's port.
    #[arg(long, value_name = "DOMAIN[:PORT]")]
    notebook_domain: Option<NotebookDomain>,
}

impl Gateway {
    pub(crate) fn config(&self) -> GatewayConfig {
        GatewayConfig {
            listen: self.gateway_listen,
            url: self.gateway_url.clone(),
            allowed_hosts: self.gateway_allow.clone(),
            notebook_domain: self.notebook_domain.clone(),
        }
    }
}

fn base_url(text: &str) -> Result<String, &'static str> {
    let is_valid = text.parse::<Uri>().is_ok_and(|url| {
        matches!(url.scheme_str(), Some("http" | "https"))
            && url.path() == "/"
            && !text.contains(['?', '#', '@'])
    });
    if is_valid {
        Ok(text.to_owned())
    } else {
        Err("write a scheme and a host without a path, such as https://models.example.com")
    }
}
