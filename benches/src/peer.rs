//! Another system that Muster is compared with.

use crate::samples::is_measurement;

/// Whether a peer takes part, and if not, why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Peer {
    /// The peer takes part. Contains its version.
    Present(String),
    /// The peer is skipped. Contains the reason.
    Absent(String),
}

impl Peer {
    /// Looks for a peer. It takes part only in measurements, and only if `version` finds it.
    pub fn find(name: &str, version: impl FnOnce() -> Option<String>) -> Self {
        let peer = if is_measurement() {
            version()
                .map_or_else(|| Self::Absent(format!("{name} is not installed")), Self::Present)
        } else {
            Self::Absent(format!("{name} takes part in measurements only (cargo bench)"))
        };
        peer.print();
        peer
    }

    /// Prints the peer's version, or why it is skipped.
    pub fn print(&self) {
        match self {
            Self::Present(version) => println!("beside: {version}"),
            Self::Absent(reason) => eprintln!("skipped: {reason}"),
        }
    }

    /// Whether it takes part.
    pub fn is_present(&self) -> bool {
        matches!(self, Self::Present(_))
    }
}
