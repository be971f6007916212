//! `muster shell-env`: the variables with which kubectl, the SDKs and HTTP clients use a cluster.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use muster_launch::shell::shell_line;
use muster_trust::{Fingerprint, ServerTrust, write_private};
use serde_json::json;

use super::kubeconfig::access::{Access, User, user_token};
use super::kubeconfig::render;
use crate::args::{Format, Global};
use crate::connect::{active_login, connect};
use crate::exit::Failure;
use crate::login::config_folder;
use crate::output::{line, print_message, print_value};
use crate::target::get_request;

/// The copy of the system's authorities, next to the bundle that was made from them.
const SYSTEM_AUTHORITIES_FILE: &str = "system-authorities.pem";
const TOKEN_VARIABLE: &str = "MUSTER_GATEWAY_TOKEN";

/// `muster shell-env`
#[derive(Debug, Args)]
pub(crate) struct ShellEnv {
    /// Also point the openai client to this service.
    #[arg(long, value_name = "SERVICE")]
    openai: Option<String>,
    /// The address at which clients reach the cluster, as for `muster kubeconfig`.
    #[arg(long, value_name = "HOST:PORT")]
    server_address: Option<String>,
    /// The output format.
    #[arg(long, short, value_enum, default_value_t)]
    output: Syntax,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum Syntax {
    /// Commands for sh, bash, zsh and fish.
    #[default]
    Shell,
    /// JSON, for scripts.
    Json,
}

pub(super) async fn run(global: &Global, args: &ShellEnv) -> Result<ExitCode, Failure> {
    let access = Access::find(global, args.server_address.as_deref()).await?;
    let token = match &access.user {
        User::Token(token) => Some(token.clone()),
        User::Login(login) if !login.token.is_empty() => Some(user_token(&login.token)?.bearer()),
        User::Login(_) | User::Operator(_) => None,
    };

    // Each cluster, user and namespace has its own files, so that other shells keep theirs.
    let settings = config_folder().ok_or_else(|| {
        Failure::usage("there is no home directory for the kubeconfig; set XDG_CONFIG_HOME")
    })?;
    let namespace = muster_model::Namespace::new(&global.namespace)
        .map_err(|error| Failure::usage(format!("--namespace: {error}")))?;
    let clusters = settings.join("clusters");
    let folder = clusters.join(folder_of(&access));
    let system = system_authorities(&clusters)?;
    let kubeconfig = folder.join(format!("{namespace}.kubeconfig"));
    let ca_file = folder.join("ca-bundle.pem");

    let mut variables = BTreeMap::from([
        ("KUBECONFIG", kubeconfig.display().to_string()),
        ("MUSTER_CA_FILE", ca_file.display().to_string()),
        ("MUSTER_GATEWAY", access.gateway.clone()),
    ]);
    if let Some(service) = &args.openai {
        let Some(token) = &token else {
            return Err(Failure::usage(
                "the openai client needs a token, and you use a certificate; log in without \
                 --certificate, or set --token-file",
            ));
        };
        connect(global)?.get(get_request("inferenceservices", namespace.as_str(), service)).await?;
        let url = format!("{}/serving/{namespace}/{service}/openai/v1", access.gateway);
        variables.insert("OPENAI_BASE_URL", url);
        variables.insert("OPENAI_API_KEY", token.clone());
        variables.insert("SSL_CERT_FILE", ca_file.display().to_string());
        if system.is_empty() {
            print_message(
                "this system has no certificate authorities, so programs that read SSL_CERT_FILE \
                 will trust only the cluster; install ca-certificates and run this again",
            );
        }
    }
    if let Some(token) = token {
        variables.insert(TOKEN_VARIABLE, token);
    } else {
        print_message("you use a certificate, so there is no MUSTER_GATEWAY_TOKEN");
    }

    write(&ca_file, &ca_bundle(global, &access, &system)?)?;
    write(&folder.join(SYSTEM_AUTHORITIES_FILE), &system)?;
    write(&kubeconfig, &format!("{:#}\n", render(&access, namespace.as_str())?))?;
    match args.output {
        Syntax::Json => print_value(&json!(variables), Format::Json)?,
        Syntax::Shell => {
            // The shell may still hold the token of another cluster.
            variables.entry(TOKEN_VARIABLE).or_default();
            line(exports(&variables)?);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the commands that set the variables.
fn exports(variables: &BTreeMap<&str, String>) -> Result<String, Failure> {
    let mut commands = Vec::new();
    for (name, value) in variables {
        // No quoting of these means the same in sh and in fish.
        if value.contains(|c: char| c == '\\' || c.is_control()) {
            return Err(Failure::usage(format!(
                "the value of {name} has a backslash or a control character; use -o json"
            )));
        }
        commands.push(format!("export {name}={}", shell_line(&[value])));
    }
    Ok(commands.join("\n"))
}

/// Returns the relative path of the folder for a cluster and a user.
fn folder_of(access: &Access) -> PathBuf {
    let short = |fingerprint: Fingerprint| fingerprint.to_string()[..16].to_owned();
    let user = match &access.user {
        User::Login(_) => "login".to_owned(),
        User::Operator(_) => "operator".to_owned(),
        User::Token(token) => format!("token-{}", short(Fingerprint::of(token.as_bytes()))),
    };
    Path::new(&short(access.authority.fingerprint())).join(user)
}

/// Returns the system's authorities in PEM. After an earlier call, `SSL_CERT_FILE` hides them
/// behind a bundle whose additions must not be passed on to the bundle of another cluster.
fn system_authorities(clusters: &Path) -> Result<String, Failure> {
    let bundle = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let Some(bundle) = bundle.filter(|bundle| bundle.starts_with(clusters)) else {
        return Ok(ServerTrust::System.pem()?);
    };

    let copy = bundle.with_file_name(SYSTEM_AUTHORITIES_FILE);
    std::fs::read_to_string(&copy).map_err(|error| {
        Failure::usage(format!("{}: {error}; unset SSL_CERT_FILE", copy.display()))
    })
}

/// Returns every authority that may have signed the gateway's certificate: the system's, the one
/// that the login named, and the cluster's.
fn ca_bundle(global: &Global, access: &Access, system: &str) -> Result<String, Failure> {
    let mut bundle = format!("{system}{}", access.authority.pem());
    if let Some(file) = active_login(global)?.and_then(|login| login.ca_file) {
        bundle.push_str(&ServerTrust::File(file).pem()?);
    }
    Ok(bundle)
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    write_private(path, text).map_err(|error| Failure::usage(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_or_refused() {
        let export = |value: &str| exports(&BTreeMap::from([("A", value.to_owned())])).ok();

        assert_eq!(export("it's $(id)").as_deref(), Some(r"export A='it'\''s $(id)'"));
        assert_eq!(export(r"a\'; id"), None);
        assert_eq!(export("a\n'; id"), None);
    }
}
