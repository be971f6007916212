//! The metrics of the site's certificates.

use std::time::UNIX_EPOCH;

use muster_trust::SiteCertificates;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Registry, Unit};

/// The position of a certificate among the `--tls-cert` flags, from 1. `/metrics` needs no token,
/// so it shows no paths.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CertificateLabel {
    certificate: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct SiteMetrics {
    expiry: Family<CertificateLabel, Gauge>,
    reload_failed: Family<CertificateLabel, Gauge>,
}

impl SiteMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = Self::default();
        registry.register_with_unit(
            "site_certificate_expiry_timestamp",
            "Expiry of a site certificate that is in use, in Unix time",
            Unit::Seconds,
            metrics.expiry.clone(),
        );
        registry.register(
            "site_certificate_reload_failed",
            "Whether the files of a site certificate cannot be used",
            metrics.reload_failed.clone(),
        );
        metrics
    }

    pub(super) fn update(&self, site: &SiteCertificates) {
        for (index, status) in site.statuses().iter().enumerate() {
            let label = CertificateLabel { certificate: index + 1 };
            let expiry = status.expires.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
            self.expiry.get_or_create(&label).set(i64::try_from(expiry).unwrap_or(i64::MAX));
            self.reload_failed.get_or_create(&label).set(i64::from(status.has_problems));
        }
    }
}
