//! The arguments of `muster login`.

use clap::Args;

use crate::discovery::TrustArgs;

/// `muster login`
#[derive(Debug, Args)]
pub(crate) struct Login {
    /// The cluster's URL, several members' URLs separated by commas, or an invitation link.
    /// [default: the URL of the last login]
    #[arg(value_name = "URL")]
    pub(crate) url: Option<String>,
    /// Print an address to open on any machine, instead of starting a browser.
    #[arg(long)]
    pub(crate) no_browser: bool,
    #[command(flatten)]
    pub(crate) trust: TrustArgs,
    /// Store a certificate that is valid for a day, instead of the token.
    #[arg(long)]
    pub(crate) certificate: bool,
    /// The namespace that `-n` names on the command line.
    #[arg(skip)]
    pub(crate) namespace: Option<String>,
}
