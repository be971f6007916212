//! `muster login`, `logout` and `whoami`

pub(crate) mod args;

use std::process::ExitCode;

use muster_client::Client;
use muster_model::ErrorCode;
use muster_trust::{CaCertificate, Identity, KeyAndRequest};
use serde_json::json;

use self::args::Login as Args;
use super::token::grant;
use crate::args::{Format, Global};
use crate::connect::{connect, read_token};
use crate::exit::Failure;
use crate::login::{Login, user};
use crate::output::{line, print_message, print_value};

/// Saves the login only if the coordinator accepts the token.
pub(super) async fn login(global: &Global, args: &Args) -> Result<ExitCode, Failure> {
    let Some(file) = &global.token_file else {
        return Err(Failure::usage(
            "set the file with your user token with --token-file; - is standard input",
        ));
    };
    let token = read_token(file)?;
    let client = Client::new(&args.url, user(&token)?)?;
    let me = client.who_am_i().await?;
    let certificate =
        if args.certificate { Some(request_certificate(&client).await?) } else { None };
    let token = if certificate.is_some() { String::new() } else { token };
    let path = Login { server: args.url.clone(), token }.store(certificate.as_ref())?;
    let grants: Vec<String> = me.grants.iter().map(grant).collect();
    line(format!("logged in to {} as {} ({})", args.url, me.who, grants.join(", ")));
    print_message(format!("saved in {}", path.display()));
    Ok(ExitCode::SUCCESS)
}

/// Requests a certificate for the user of `client`. The key never leaves this machine.
async fn request_certificate(client: &Client) -> Result<Identity, Failure> {
    let refused = |reason: &dyn std::fmt::Display| {
        Failure::unreachable(ErrorCode::UNAUTHENTICATED, reason.to_string())
    };
    let key_and_request = KeyAndRequest::new().map_err(|error| refused(&error))?;
    let reply = client.certify(key_and_request.request().to_vec()).await?;
    let ca = CaCertificate::from_pem(&reply.ca).map_err(|error| refused(&error))?;
    let identity = key_and_request.to_identity(&reply.certificate, &ca, &reply.cluster);
    identity.map_err(|error| refused(&error))
}

pub(super) fn logout() -> Result<ExitCode, Failure> {
    line(if Login::forget()? { "logged out" } else { "you were not logged in" });
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn who_am_i(global: &Global, format: Format) -> Result<ExitCode, Failure> {
    let client = connect(global)?;
    let me = client.who_am_i().await?;
    let grants: Vec<String> = me.grants.iter().map(grant).collect();
    match format {
        Format::Json | Format::Yaml => print_value(
            &json!({ "who": me.who, "grants": grants, "server": client.address() }),
            format,
        )?,
        Format::Name => line(&me.who),
        Format::Table | Format::Wide => {
            line(format!("{} ({}) at {}", me.who, grants.join(", "), client.address()));
        }
    }
    Ok(ExitCode::SUCCESS)
}
