//! Builds a curl command that calls a service.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;

use muster_client::Client;
use muster_launch::shell::shell_line;
use muster_model::ErrorCode;
use muster_model::routes::notebook::GATEWAY_VARIABLE;
use muster_trust::{Identity, KeyAndRequest, UserToken, write_private};
use serde::Deserialize;
use serde_json::{Value, json};

use super::chosen::Chosen;
use crate::args::Global;
use crate::connect::{active_login, data_dir, is_tls, read_token};
use crate::exit::Failure;
use crate::login::{Login, config_folder};
use crate::output::print_message;

/// A request that suits the model, as the built-in server suggests it.
#[derive(Deserialize)]
struct Example {
    path: String,
    /// Null if it is too long for a command line.
    body: Value,
    #[serde(default)]
    chosen: Chosen,
    #[serde(default)]
    warnings: Vec<String>,
}

/// How to call a service, and what its server has chosen.
pub(super) struct Usage {
    pub(super) command: String,
    pub(super) chosen: Chosen,
    pub(super) warnings: Vec<String>,
}

/// With what the user is known to the cluster.
enum Proof {
    Token(String),
    /// A file with a key and a certificate.
    Certificate(PathBuf),
}

/// Asks the revision at `latest_url` for a request, which the command sends to `url`.
pub(super) async fn usage(
    client: &Client,
    global: &Global,
    url: &str,
    latest_url: &str,
    name: &str,
) -> Result<Usage, Failure> {
    let is_plain_gateway = !is_tls(url);
    let mut url = url.to_owned();
    let mut example_url = format!("{latest_url}/v1/models/{name}/example");
    let is_notebook = std::env::var_os(GATEWAY_VARIABLE).is_some();
    let mut needs_credentials = !is_plain_gateway || (global.token_file.is_some() && !is_notebook);
    if !needs_credentials && !is_notebook && is_refused_on_loopback(&example_url).await {
        needs_credentials = true;
        // The gateway accepts TLS on the same port. Without it, a certificate cannot be used, and
        // a token would go to whichever program has that port on this machine.
        if is_tls(&client.address()) {
            url = url.replacen("http://", "https://", 1);
            example_url = example_url.replacen("http://", "https://", 1);
        }
    }

    let mut words = vec!["curl".to_owned()];
    if needs_credentials {
        let file = write_settings(client, global, &url).await?;
        words.extend(["-K".to_owned(), file.display().to_string()]);
    }

    let proxies: &[&str] =
        if is_tls(&url) { &["https_proxy", "HTTPS_PROXY"] } else { &["http_proxy"] };
    let has_proxy = proxies
        .iter()
        .chain(&["all_proxy", "ALL_PROXY"])
        .any(|name| std::env::var_os(name).is_some());
    if has_proxy && is_plain_gateway {
        words.extend(["--noproxy".to_owned(), "*".to_owned()]);
    }

    // Asking with curl also shows whether the command will work.
    let answer = tokio::process::Command::new("curl")
        .args(&words[1..])
        .args(["--silent", "--show-error", "--fail", "--max-time", "20"])
        .arg(example_url)
        .stdin(Stdio::null())
        .output()
        .await;

    if let Some(failed) = answer.as_ref().ok().filter(|answer| !answer.status.success()) {
        let reason = String::from_utf8_lossy(&failed.stderr);
        print_message(format!("warning: {name} cannot be called from here: {}", reason.trim()));
    }

    let example =
        answer.ok().and_then(|answer| serde_json::from_slice::<Example>(&answer.stdout).ok());
    let example = example.filter(|example| example.path.starts_with('/')).unwrap_or_else(|| {
        let path = format!("/v1/models/{name}:predict");
        Example {
            path,
            body: json!({"instances": [[0]]}),
            chosen: Chosen::new(),
            warnings: Vec::new(),
        }
    });
    let curl = |arguments: &[&str]| format!("{} {}", shell_line(&words), shell_line(arguments));

    let target = format!("{url}{}", example.path);
    let command = match example.body {
        Value::Null => {
            let download = curl(&["-s", &format!("{url}/v1/models/{name}/example/body")]);
            format!("{download} | {}", curl(&[&target, "-d", "@-"]))
        }
        body => curl(&[&target, "-d", &body.to_string()]),
    };
    Ok(Usage { command, chosen: example.chosen, warnings: example.warnings })
}

/// Whether a gateway on loopback asks for credentials. It admits only some programs of the
/// coordinator's own user without them.
async fn is_refused_on_loopback(url: &str) -> bool {
    let address = url.split('/').nth(2).and_then(|address| address.parse::<SocketAddr>().ok());
    if !address.is_some_and(|address| address.ip().is_loopback()) {
        return false;
    }

    let answer = tokio::process::Command::new("curl")
        .args(["--silent", "--noproxy", "*", "--max-time", "5", "--output", "/dev/null"])
        .args(["--write-out", "%{http_code}", url])
        .stdin(Stdio::null())
        .output()
        .await;
    answer.is_ok_and(|answer| answer.stdout == b"401")
}

/// Writes the credentials to a file of curl's options, which keeps them off the command line.
async fn write_settings(client: &Client, global: &Global, url: &str) -> Result<PathBuf, Failure> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let address = rest.split('/').next().unwrap_or(rest);
    let folder = config_folder().map_or_else(|| data_dir(global), Ok)?;
    let stem = address.replace(|c: char| !c.is_ascii_alphanumeric() && c != '.', "_");
    let write = |ending: &str, text: &str| {
        let file = folder.join(format!("{stem}.{ending}"));
        let written = write_private(&file, text);
        written.map(|()| file).map_err(|error| Failure::usage(error.to_string()))
    };

    let proof = proof(client, global)?;
    let mut options = vec![match &proof {
        Proof::Token(token) => ("header", format!("Authorization: Bearer {token}")),
        Proof::Certificate(file) => ("cert", file.display().to_string()),
    }];
    if scheme == "https" {
        let authority = write("ca.pem", &authority(client, &proof).await?)?;
        options.push(("cacert", authority.display().to_string()));
    }

    let lines = options.iter().map(|(name, value)| format!("{name} = {}\n", json!(value)));
    write("curl", &lines.collect::<String>())
}

/// Chooses as [`crate::connect`] does.
fn proof(client: &Client, global: &Global) -> Result<Proof, Failure> {
    let bearer = |token: String| {
        Proof::Token(UserToken::parse(&token).map_or(token.clone(), |user| user.bearer()))
    };
    if let Some(file) = &global.token_file {
        return read_token(file).map(bearer);
    }
    Ok(match active_login(global)? {
        Some(login) if login.token.is_empty() => Proof::Certificate(Login::certificate_path()?),
        Some(login) => bearer(login.token),
        None if !is_tls(&client.address()) => {
            bearer(read_token(&muster_trust::paths::token_path(&data_dir(global)?))?)
        }
        None => Proof::Certificate(muster_trust::paths::operator_path(&data_dir(global)?)),
    })
}

/// Returns the certificate of the cluster's authority. A token holds only its fingerprint.
async fn authority(client: &Client, proof: &Proof) -> Result<String, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::unreachable(ErrorCode::UNAUTHENTICATED, error.to_string())
    };
    if let Proof::Certificate(file) = proof
        && let Some(identity) = Identity::load(file).map_err(|error| failed(&error))?
    {
        return Ok(identity.ca().pem());
    }
    let request = KeyAndRequest::new().map_err(|error| failed(&error))?;
    Ok(client.certify(request.request().to_vec()).await?.ca)
}
