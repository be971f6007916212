//! The site's own certificates, which a listener presents to clients that ask for one of their
//! names (SNI, RFC 6066). All other clients get the certificate from the cluster's authority.

mod pair;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::RwLock;
use rustls::SignatureScheme;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use thiserror::Error;
use tracing::{error, info, warn};

use self::pair::{NameMatch, Pair, Problem};
use crate::dial::SERVER_NAME;
use crate::identity::Identity;

/// How often the files are read. Polling, unlike inotify, also notices a changed link anywhere in
/// the path, and changes on network file systems.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);
/// How often the warning about an expiring certificate is repeated.
const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// The files of one certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteFiles {
    /// The certificate, followed by those of intermediate authorities, in PEM.
    pub chain: PathBuf,
    /// The private key in PEM.
    pub key: PathBuf,
}

/// All problems of the site's certificates.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("the site's certificates cannot be used:\n  {}", join(.0, "\n  "))]
pub struct SiteError(Vec<Problem>);

fn join(problems: &[Problem], separator: &str) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

/// The site's certificates. Clones share them, so all listeners use a reloaded one.
#[derive(Debug, Clone, Default)]
pub struct SiteCertificates(Arc<Vec<Slot>>);

#[derive(Debug)]
struct Slot {
    files: SiteFiles,
    state: RwLock<SlotState>,
}

#[derive(Debug)]
struct SlotState {
    /// The last pair that was valid, or else the one that was read at the start.
    pair: Arc<Pair>,
    /// What is wrong with the files now.
    problems: Vec<Problem>,
    warned_of_expiry: Option<SystemTime>,
}

/// The state of one certificate, for metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteStatus {
    /// The file of the chain.
    pub chain: PathBuf,
    /// When the certificate that is in use expires.
    pub expires: SystemTime,
    /// Whether the files could not be used when they were last read.
    pub has_problems: bool,
}

impl SiteCertificates {
    /// Reads and checks the certificates. One that has expired or is not valid yet is only
    /// reported: time alone, or a wrong clock, must not keep the members from starting again.
    ///
    /// # Errors
    /// Returns the problems of all files.
    pub fn load(files: &[SiteFiles], now: SystemTime) -> Result<Self, SiteError> {
        let mut slots = Vec::new();
        let mut problems = Vec::new();
        for files in files {
            match Pair::read(files) {
                Ok(pair) => {
                    let state = SlotState {
                        problems: Vec::from_iter(pair.date_problem(files, now)),
                        pair: Arc::new(pair),
                        warned_of_expiry: None,
                    };
                    slots.push(Slot { files: files.clone(), state: RwLock::new(state) });
                }
                Err(found) => problems.extend(found),
            }
        }
        if problems.is_empty() { Ok(Self(Arc::new(slots))) } else { Err(SiteError(problems)) }
    }

    /// Returns whether one of the certificates is valid for a host name.
    pub fn covers(&self, host: &str) -> bool {
        self.0.iter().any(|slot| slot.state.read().pair.matches(host).is_some())
    }

    /// Returns the state of each certificate.
    pub fn statuses(&self) -> Vec<SiteStatus> {
        let status = |slot: &Slot| {
            let state = slot.state.read();
            SiteStatus {
                chain: slot.files.chain.clone(),
                expires: state.pair.expires,
                has_problems: !state.problems.is_empty(),
            }
        };
        self.0.iter().map(status).collect()
    }

    /// Reloads the certificates when their files change, and warns before they expire.
    pub async fn watch(self) -> Result<(), Infallible> {
        if self.0.is_empty() {
            return std::future::pending().await;
        }
        loop {
            let certificates = self.clone();
            // Fails only when the runtime shuts down.
            let _ =
                tokio::task::spawn_blocking(move || certificates.reload(SystemTime::now())).await;
            tokio::time::sleep(RELOAD_INTERVAL).await;
        }
    }

    fn reload(&self, now: SystemTime) {
        for slot in self.0.iter() {
            slot.reload(now);
            slot.warn_of_expiry(now);
        }
    }

    /// Returns the certificate for a server name that the client can verify. One that has not
    /// expired is preferred, then one with the exact name, then the first.
    fn select(
        &self,
        name: &str,
        schemes: &[SignatureScheme],
        now: SystemTime,
    ) -> Option<Arc<CertifiedKey>> {
        // Members, agents and logins ask for this name, and trust only the cluster's authority.
        if name == SERVER_NAME {
            return None;
        }

        let mut best: Option<((bool, NameMatch), Arc<CertifiedKey>)> = None;
        for slot in self.0.iter() {
            let pair = Arc::clone(&slot.state.read().pair);
            let Some(name_match) = pair.matches(name) else { continue };
            let rank = (now < pair.expires, name_match);
            let is_better = best.as_ref().is_none_or(|(best_rank, _)| rank > *best_rank);
            if is_better && pair.key.key.choose_scheme(schemes).is_some() {
                best = Some((rank, Arc::clone(&pair.key)));
            }
        }
        best.map(|(_, key)| key)
    }
}

impl Slot {
    fn reload(&self, now: SystemTime) {
        let read =
            Pair::read(&self.files).and_then(|pair| match pair.date_problem(&self.files, now) {
                Some(problem) => Err(vec![problem]),
                None => Ok(pair),
            });
        let file = self.files.chain.display();
        let mut state = self.state.write();
        match read {
            Ok(pair) => {
                state.problems.clear();
                if pair.key.cert != state.pair.key.cert {
                    let names = pair.names.join(",");
                    state.pair = Arc::new(pair);
                    state.warned_of_expiry = None;
                    drop(state);
                    info!(%file, names, "reloaded a site certificate");
                }
            }
            Err(problems) if problems != state.problems => {
                let reasons = join(&problems, "; ");
                state.problems = problems;
                drop(state);
                warn!(
                    "a site certificate was not reloaded, so the last one stays in use: {reasons}"
                );
            }
            Err(_) => {}
        }
    }

    fn warn_of_expiry(&self, now: SystemTime) {
        let mut state = self.state.write();
        let is_due = state.warned_of_expiry.is_none_or(|at| now >= at + EXPIRY_WARNING_INTERVAL);
        let problem = state.pair.date_problem(&self.files, now);
        if !is_due || (problem.is_none() && !state.pair.expires_soon(now)) {
            return;
        }

        state.warned_of_expiry = Some(now);
        let expiry = state.pair.expiry_date.clone();
        drop(state);
        if let Some(problem) = problem {
            error!("browsers and other HTTP clients refuse a site certificate in use: {problem}");
        } else {
            let file = self.files.chain.display();
            warn!(%file, expiry, "a site certificate is due for renewal; replace its files");
        }
    }
}

/// Chooses between the site's certificates and the member's own.
#[derive(Debug)]
pub(crate) struct Resolver {
    pub(crate) site: SiteCertificates,
    pub(crate) identity: Identity,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let site = hello
            .server_name()
            .and_then(|name| self.site.select(name, hello.signature_schemes(), SystemTime::now()));
        Some(site.unwrap_or_else(|| self.identity.key()))
    }
}
