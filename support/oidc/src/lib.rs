//! L2: signs people in with an OpenID Connect provider.
//!
//! [`RelyingParty`] runs the authorization code flow with PKCE, a state and a nonce. It stores
//! nothing for a sign-in that has begun, so any member can finish what another began (ADR 55).
//! The generic types of `openidconnect` stay inside this crate.

mod claims;
mod config;
mod error;
mod http;
mod metadata;
mod relying_party;
mod state;
#[cfg(test)]
mod tests;

pub use claims::Identity;
pub use config::{CALLBACK_PATH, Config, ConfigError, DEFAULT_LIFETIME};
pub use error::Error;
pub use relying_party::{Begun, RelyingParty};
pub use state::{Challenge, CommandLine, SIGN_IN_TIMEOUT, is_command_line_callback};
