//! `muster shell-env`: the variables with which kubectl, the SDKs and HTTP clients use a cluster.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;

use clap::{Args, ValueEnum};
use muster_launch::shell::shell_line;
use muster_trust::{ServerTrust, write_private};
use serde_json::json;

use super::kubeconfig::access::{Access, User, user_token};
use super::kubeconfig::render;
use crate::args::{Format, Global};
use crate::connect::connect;
use crate::exit::Failure;
use crate::login::config_folder;
use crate::output::{line, print_message, print_value};
use crate::target::get_request;

/// `muster shell-env`
#[derive(Debug, Args)]
pub(crate) struct ShellEnv {
    /// Also point the openai client to this service.
    #[arg(long, value_name = "SERVICE")]
    openai: Option<String>,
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
    let access = Access::find(global).await?;
    let token = match &access.user {
        User::Token(token) => Some(token.clone()),
        User::Login(login) if !login.token.is_empty() => Some(user_token(&login.token)?.bearer()),
        User::Login(_) | User::Operator(_) => None,
    };

    // Each cluster and namespace has its own files, so that this changes nothing in other shells.
    let settings = config_folder().ok_or_else(|| {
        Failure::usage("there is no home directory for the kubeconfig; set XDG_CONFIG_HOME")
    })?;
    let namespace = muster_model::Namespace::new(&global.namespace)
        .map_err(|error| Failure::usage(format!("--namespace: {error}")))?;
    let cluster = access.authority.fingerprint().to_string();
    let folder = settings.join("clusters").join(&cluster[..16]);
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
    }
    if let Some(token) = token {
        variables.insert("MUSTER_GATEWAY_TOKEN", token);
    } else {
        print_message("you use a certificate, so there is no MUSTER_GATEWAY_TOKEN");
    }

    write(&ca_file, &ca_bundle(&access)?)?;
    write(&kubeconfig, &format!("{:#}\n", render(&access, namespace.as_str())?))?;
    match args.output {
        Syntax::Json => print_value(&json!(variables), Format::Json)?,
        Syntax::Shell => {
            for (name, value) in &variables {
                line(format!("export {name}={}", shell_line(&[value])));
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns every authority that may have signed the gateway's certificate: the system's, the one
/// that the login named, and the cluster's.
fn ca_bundle(access: &Access) -> Result<String, Failure> {
    let mut additions = vec![access.authority.pem()];
    if let User::Login(login) = &access.user
        && let Some(file) = &login.ca_file
    {
        additions.push(ServerTrust::File(file.clone()).pem()?);
    }

    // With SSL_CERT_FILE from an earlier call, the system's authorities are that call's bundle.
    let mut bundle = ServerTrust::System.pem()?;
    for addition in additions {
        if !bundle.contains(&addition) {
            bundle.push_str(&addition);
        }
    }
    Ok(bundle)
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    write_private(path, text).map_err(|error| Failure::usage(error.to_string()))
}
