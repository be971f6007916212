//! `muster kubeconfig`: a configuration for kubectl and other Kubernetes clients.

pub(super) mod access;

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use muster_trust::{SERVER_NAME, exists, key_and_certificates, read_private};
use serde_json::{Value, json};

use self::access::{Access, User, user_token};
use crate::args::{Format, Global};
use crate::connect::{data_dir, unauthenticated};
use crate::exit::Failure;
use crate::login::{Login, config_folder};
use crate::output::print_value;

const CREDENTIAL_VERSION: &str = "client.authentication.k8s.io/v1";
/// How long a client may cache the login's credentials. The Python client asks again five minutes
/// early, so it uses a renewed login within a minute.
const CACHE_LIFETIME: Duration = Duration::from_secs(6 * 60);

/// `muster kubeconfig`
#[derive(Debug, Args)]
pub(crate) struct Kubeconfig {
    /// The address at which clients reach the cluster. [default: your login's address, or one that
    /// the coordinator on this machine listens on]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) server_address: Option<String>,
    /// Print JSON instead of YAML.
    #[arg(long)]
    pub(crate) json: bool,
    /// Print the operator's certificate as an ExecCredential.
    #[arg(long, hide = true)]
    pub(crate) credential: bool,
    /// Print the login's credentials instead, if the login is for the cluster with this authority.
    #[arg(long, hide = true, requires = "credential", value_name = "FINGERPRINT")]
    pub(crate) of_login: Option<String>,
}

pub(super) async fn run(global: &Global, args: &Kubeconfig) -> Result<ExitCode, Failure> {
    if args.credential {
        let status = match &args.of_login {
            Some(authority) => login_credential(authority)?,
            None => operator_credential(&data_dir(global)?)?,
        };
        let credential =
            json!({"apiVersion": CREDENTIAL_VERSION, "kind": "ExecCredential", "status": status});
        print_value(&credential, Format::Json)?;
        return Ok(ExitCode::SUCCESS);
    }

    let access = Access::find(global, args.server_address.as_deref()).await?;
    let format = if args.json { Format::Json } else { Format::Yaml };
    print_value(&render(&access, &global.namespace)?, format)?;
    Ok(ExitCode::SUCCESS)
}

/// Builds the kubeconfig.
pub(super) fn render(access: &Access, namespace: &str) -> Result<Value, Failure> {
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "muster", "cluster": {
            "server": format!("https://{}", access.address),
            "certificate-authority-data": STANDARD.encode(access.authority.pem()),
            // The name in the certificates of all members.
            "tls-server-name": SERVER_NAME,
        }}],
        "users": [{"name": "muster", "user": user(access)?}],
        "contexts": [{"name": "muster", "context": {
            "cluster": "muster", "user": "muster", "namespace": namespace,
        }}],
        "current-context": "muster",
    }))
}

/// Returns the `user` entry. Clients get credentials that are renewed by running this program.
fn user(access: &Access) -> Result<Value, Failure> {
    let mut exec = json!({
        "apiVersion": CREDENTIAL_VERSION,
        "command": std::env::current_exe()?,
        "interactiveMode": "Never",
    });
    match &access.user {
        User::Token(token) => return Ok(json!({"token": token})),
        User::Operator(data) => {
            exec["args"] = json!(["--data-dir", data, "kubeconfig", "--credential"]);
        }
        User::Login(_) => {
            let authority = access.authority.fingerprint().to_string();
            exec["args"] = json!(["kubeconfig", "--credential", "--of-login", authority]);
            // A client that an editor or a service starts may not have this shell's variables.
            if let Some(settings) = config_folder().as_deref().and_then(Path::parent) {
                exec["env"] = json!([{"name": "XDG_CONFIG_HOME", "value": settings}]);
            }
        }
    }
    Ok(json!({"exec": exec}))
}

/// Returns the login's token or certificate as the status of an ExecCredential.
fn login_credential(authority: &str) -> Result<Value, Failure> {
    let Some(login) = Login::load()? else {
        return Err(unauthenticated(&"you are not logged in; log in with `muster login`"));
    };
    // Otherwise the client would send one cluster's token to another.
    if login.authority()?.to_string() != authority {
        return Err(unauthenticated(&format!(
            "this kubeconfig is for another cluster than your login, {}; log in to that cluster, \
             or create a new one with `muster kubeconfig`",
            login.server
        )));
    }
    // Reports an expired login more clearly than the client would.
    login.credentials()?;

    let mut status = if login.token.is_empty() {
        certificate_credential(&Login::certificate_path()?)?
    } else {
        json!({"token": user_token(&login.token)?.bearer()})
    };
    status["expirationTimestamp"] =
        format!("{:.0}", jiff::Timestamp::now() + CACHE_LIFETIME).into();
    Ok(status)
}

fn operator_credential(data: &Path) -> Result<Value, Failure> {
    let path = muster_trust::paths::operator_path(data);
    if !exists(&path) {
        return Err(Failure::usage(format!(
            "there is no operator certificate in {}; only members with TLS have one",
            data.display()
        )));
    }
    certificate_credential(&path)
}

fn certificate_credential(path: &Path) -> Result<Value, Failure> {
    let text = read_private(path).map_err(|error| unauthenticated(&error))?;
    let (key, certificates) =
        key_and_certificates(&text).map_err(|error| unauthenticated(&error))?;
    Ok(json!({"clientCertificateData": certificates, "clientKeyData": key}))
}
