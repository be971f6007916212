//! `muster kubeconfig`: a configuration for kubectl and other Kubernetes clients.

use std::path::Path;
use std::process::ExitCode;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use muster_model::ErrorCode;
use muster_trust::{
    CaCertificate, SERVER_NAME, UserToken, exists, key_and_certificates, read_private,
};
use serde_json::{Value, json};

use crate::args::{Format, Global};
use crate::connect::{data_dir, read_token};
use crate::daemon::Endpoint;
use crate::exit::Failure;
use crate::output::print_value;

/// `muster kubeconfig`
#[derive(Debug, Args)]
pub(crate) struct Kubeconfig {
    /// The address at which clients reach the HTTP API, if it is not the one that it listens on.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) server_address: Option<String>,
    /// The default namespace of clients.
    #[arg(long, short = 'n', default_value = "default", value_name = "NAMESPACE")]
    pub(crate) namespace: String,
    /// Print JSON instead of YAML.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print the operator's certificate as an ExecCredential.
    #[arg(long, hide = true)]
    pub(crate) credential: bool,
}

pub(super) fn run(global: &Global, args: &Kubeconfig) -> Result<ExitCode, Failure> {
    let data = data_dir(global)?;
    if args.credential {
        print_value(&credential(&data)?, Format::Json)?;
        return Ok(ExitCode::SUCCESS);
    }

    let Some(endpoint) = Endpoint::find_running(&data) else {
        return Err(Failure::unreachable(
            ErrorCode::NO_COORDINATOR,
            format!(
                "no coordinator is running on {}, which must have the cluster's certificate \
                 authority: start it with `muster up`, or, on a member's machine, set its data \
                 directory with --data-dir",
                data.display()
            ),
        ));
    };

    let is_tls = endpoint.grpc.starts_with("https://");
    let server = match &args.server_address {
        Some(address) => address.clone(),
        None => endpoint.http.rsplit('/').next().unwrap_or_default().to_owned(),
    };

    let ca = CaCertificate::read(&muster_coordinator::https_authority_path(&data, is_tls))
        .map_err(|error| Failure::unreachable(ErrorCode::UNAUTHENTICATED, error.to_string()))?;
    let config = json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "muster", "cluster": {
            "server": format!("https://{server}"),
            "certificate-authority-data": STANDARD.encode(ca.pem()),
            // The name in the certificates of all members.
            "tls-server-name": SERVER_NAME,
        }}],
        "users": [{"name": "muster", "user": user(global, &data, is_tls)?}],
        "contexts": [{"name": "muster", "context": {
            "cluster": "muster", "user": "muster", "namespace": args.namespace,
        }}],
        "current-context": "muster",
    });

    let format = if args.json { Format::Json } else { Format::Yaml };
    print_value(&config, format)?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the `user` entry of the kubeconfig.
fn user(global: &Global, data: &Path, is_tls: bool) -> Result<Value, Failure> {
    let file = match (&global.token_file, is_tls) {
        (Some(file), _) => file.clone(),
        (None, false) => muster_coordinator::token_path(data),
        // The operator's certificate is valid for a day and renewed in its file, so clients read it
        // every time.
        (None, true) => {
            let program = std::env::current_exe()?;
            return Ok(json!({"exec": {
                "apiVersion": "client.authentication.k8s.io/v1",
                "command": program,
                "args": ["--data-dir", data, "kubeconfig", "--credential"],
                "interactiveMode": "Never",
            }}));
        }
    };

    let token = read_token(&file)?;
    let token = if UserToken::has_prefix(&token) {
        let token = UserToken::parse(&token)
            .map_err(|error| Failure::unreachable(ErrorCode::UNAUTHENTICATED, error.to_string()))?;
        token.bearer()
    } else if is_tls {
        return Err(Failure::usage(format!(
            "{} has no user token; create one with `muster token create --user`",
            file.display()
        )));
    } else {
        token
    };

    Ok(json!({"token": token}))
}

/// The operator's certificate as an ExecCredential
/// (`k8s.io/client-go/pkg/apis/clientauthentication/v1`).
fn credential(data: &Path) -> Result<Value, Failure> {
    let path = muster_coordinator::operator_path(data);
    if !exists(&path) {
        return Err(Failure::usage(format!(
            "there is no operator certificate in {}; only members with TLS have one",
            data.display()
        )));
    }
    let text = read_private(&path)
        .map_err(|error| Failure::unreachable(ErrorCode::UNAUTHENTICATED, error.to_string()))?;
    let (key, certificates) = key_and_certificates(&text)
        .map_err(|error| Failure::unreachable(ErrorCode::UNAUTHENTICATED, error.to_string()))?;
    Ok(json!({
        "apiVersion": "client.authentication.k8s.io/v1",
        "kind": "ExecCredential",
        "status": {"clientCertificateData": certificates, "clientKeyData": key},
    }))
}
