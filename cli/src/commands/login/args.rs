//! The arguments of `muster login`.

use clap::Args;

/// `muster login`
#[derive(Debug, Args)]
pub(crate) struct Login {
    /// The coordinator, https://HOST:PORT, or several of its members, separated by commas.
    #[arg(value_name = "URL")]
    pub(crate) url: String,
    /// Store a certificate that is valid for a day, instead of the token.
    #[arg(long)]
    pub(crate) certificate: bool,
}
