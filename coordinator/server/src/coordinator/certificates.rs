//! Relates a member's addresses to its own certificate and to those of the site.

use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_trust::PublicUrl;
use tracing::warn;

use super::Coordinator;

const RELOAD_TASK: TaskKind =
    TaskKind { name: "site-certificates", on_stop: OnStop::Abort, on_end: OnEnd::StopDaemon };

impl Coordinator {
    /// Returns the hosts of the member's own certificate, for clients that check the host of a URL.
    pub(super) fn certificate_hosts(&self) -> Vec<String> {
        let advertised = format!("https://{}", self.address).parse::<PublicUrl>().ok();
        let urls = [&advertised, &self.config.public_url, &self.config.public_grpc_url];

        let mut hosts = self.gateway.hosts.clone();
        hosts.extend(urls.into_iter().flatten().map(|url| url.host().to_owned()));
        hosts.sort();
        hosts.dedup();
        hosts
    }

    /// Starts to reload the site's certificates, and warns of public settings that have no effect.
    pub(super) fn watch_site_certificates(&self, tasks: &Tasks) {
        let site = self.site_certificates.clone();
        if let Some(url) = &self.config.public_url {
            if !self.config.tls_certificates.is_empty() && !site.covers(url.host()) {
                warn!(%url, "no --tls-cert is valid for the public URL, so browsers will not trust it");
            }
            let is_local = url.host() == "localhost"
                || url.host().parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
            if self.config.http.ip().is_loopback() && !is_local {
                warn!(%url, "--http-listen is on loopback, so the public URL works only through a \
                    proxy on this machine");
            }
        }

        tasks.spawn(RELOAD_TASK, site.watch());
    }
}
