//! Signs in with the cluster's identity provider.

use std::time::Duration;

use muster_client::{Client, api};
use muster_model::ErrorCode;
use muster_trust::{Fingerprint, Seed};

use super::loopback::Loopback;
use crate::commands::web;
use crate::exit::Failure;
use crate::output::print_message;
use crate::prompt::read_line;

/// How long the coordinator accepts a sign-in.
const SIGN_IN_TIMEOUT: Duration = Duration::from_secs(600);

/// Has the user sign in, and returns their token, or `None` if the cluster has no provider.
pub(super) async fn sign_in(
    client: &Client,
    no_browser: bool,
) -> Result<Option<api::FinishLoginReply>, Failure> {
    let secret = Seed::random();
    let challenge = Fingerprint::of(secret.expose());
    let has_browser = !no_browser && web::browser_program().is_some();
    // Over ssh, a browser may open on the other machine, from which this one's loopback is hidden.
    let is_remote = std::env::var_os("SSH_CONNECTION").is_some();
    let loopback =
        if has_browser && !is_remote { Some(Loopback::bind(challenge).await?) } else { None };

    let request = api::BeginLoginRequest {
        challenge: challenge.bytes().to_vec(),
        port: loopback.as_ref().map_or(0, Loopback::port).into(),
    };
    let url = client.begin_login(request).await?.url;
    if url.is_empty() {
        return Ok(None);
    }
    if !url.starts_with("https://") && !url.starts_with("http://") {
        let message = format!("the coordinator's sign-in address {url:?} is not a web page");
        return Err(Failure::refused(ErrorCode::SIGN_IN_FAILED, message));
    }
    if has_browser {
        web::open(&url);
    }

    let finish = async {
        match loopback {
            Some(loopback) => finish_in_browser(client, &secret, &url, loopback).await,
            None => finish_with_typed_code(client, &secret, &url).await,
        }
    };
    let finished = tokio::time::timeout(SIGN_IN_TIMEOUT, Box::pin(finish)).await.map_err(|_| {
        let message = "nobody signed in within ten minutes; run `muster login` again";
        Failure::refused(ErrorCode::SIGN_IN_FAILED, message)
    })?;
    finished.map(Some)
}

async fn finish_in_browser(
    client: &Client,
    secret: &Seed,
    url: &str,
    loopback: Loopback,
) -> Result<api::FinishLoginReply, Failure> {
    print_message(format!(
        "Sign in in your browser. If it has not opened, open this address on this machine, or use \
         --no-browser:\n\n  {url}\n"
    ));
    let (result, visitor) = loopback.receive().await?;
    let reply = match result {
        Ok(code) => client.finish_login(request(secret, code)).await.map_err(Failure::from),
        Err(cause) => Err(Failure::refused(ErrorCode::SIGN_IN_FAILED, cause)),
    };

    let text = match &reply {
        Ok(_) => "You have signed in. Close this tab, and return to the terminal.".to_owned(),
        Err(failure) => format!("You are not logged in: {failure}"),
    };
    visitor.answer(&text).await;
    reply
}

async fn finish_with_typed_code(
    client: &Client,
    secret: &Seed,
    url: &str,
) -> Result<api::FinishLoginReply, Failure> {
    print_message(format!(
        "Open this address in a browser on any machine, and sign in:\n\n  {url}\n"
    ));
    loop {
        let Some(code) = read_line("Then enter the confirmation code that it shows: ").await?
        else {
            let message = "standard input ended without a valid confirmation code; in a script, \
                           log in with --token-file";
            return Err(Failure::refused(ErrorCode::SIGN_IN_FAILED, message));
        };
        match client.finish_login(request(secret, code)).await {
            Err(error) if error.is_not_found() => print_message(error.to_string()),
            reply => return Ok(reply?),
        }
    }
}

fn request(secret: &Seed, code: String) -> api::FinishLoginRequest {
    api::FinishLoginRequest { secret: secret.expose().to_vec(), code }
}
