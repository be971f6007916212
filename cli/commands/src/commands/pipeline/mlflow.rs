//! `muster pipeline mlflow`: runs a tracking server as a job, and publishes its address to all
//! steps.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use muster_model::ErrorCode;
use muster_model::annotations::PACKAGES;
use serde_json::json;
use tokio::net::TcpStream;

use super::args::Mlflow;
use crate::args::Global;
use crate::cluster::submit::{ApplyOptions, submit_accepted};
use crate::commands::wait;
use crate::connect::{connect_or_start, data_dir};
use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::{Spinner, line, print_message};
use crate::target::{Target, get_request};

/// The name of the server's job and of the ConfigMap.
const NAME: &str = "mlflow";
/// How often to check whether the server accepts connections.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the server may take to accept connections once its job is running.
const START_TIMEOUT: Duration = Duration::from_secs(180);

pub(super) async fn start(global: &Global, args: &Mlflow) -> Result<ExitCode, Failure> {
    let owned_global = global.clone();
    let connected = tokio::task::spawn_blocking(move || connect_or_start(&owned_global)).await;
    let client = connected
        .map_err(|error| Failure::unreachable(ErrorCode::NO_COORDINATOR, error.to_string()))??;
    let socket = SocketAddr::from((Ipv4Addr::LOCALHOST, args.port));
    let get_job = get_request("jobs.batch", &global.namespace, NAME);

    if TcpStream::connect(socket).await.is_ok() && client.get(get_job).await.is_err() {
        return Err(Failure::usage(format!(
            "another program listens at {socket}; choose a --port"
        )));
    }

    let folder = data_dir(global)?.join(NAME).to_string_lossy().into_owned();
    let address = format!("http://127.0.0.1:{}", args.port);
    let manifest = manifest(&folder, &address, args.port)?;
    submit_accepted(&client, &manifest, &global.namespace, ApplyOptions::default()).await?;

    let job = Target { kind: "jobs.batch".into(), name: NAME.into() };
    wait::until_running(&client, &global.namespace, &job).await?;
    let listens = async {
        while TcpStream::connect(socket).await.is_err() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };

    if Spinner::show_during("starting MLflow", tokio::time::timeout(START_TIMEOUT, listens))
        .await
        .is_err()
    {
        return Err(std::io::Error::other(format!(
            "MLflow does not listen at {socket}; see muster logs {NAME}. On a cluster, run a \
             server that all nodes reach, and name it as MLFLOW_TRACKING_URI in the ConfigMap \
             {NAME}"
        ))
        .into());
    }

    line(&address);
    print_message(
        "steps that start from now on log to this server; muster delete job mlflow stops it and \
         keeps its data",
    );
    Ok(ExitCode::SUCCESS)
}

/// Returns the job of the server, and the ConfigMap that tells steps its address.
fn manifest(folder: &str, address: &str, port: u16) -> Result<Manifest, Failure> {
    let command = [
        "mlflow",
        "server",
        "--host",
        "127.0.0.1",
        "--workers=1",
        "--port",
        &port.to_string(),
        "--backend-store-uri",
        &format!("sqlite:///{folder}/mlflow.db"),
        "--artifacts-destination",
        &format!("{folder}/artifacts"),
    ];

    let settings = json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": NAME},
        "data": {"MLFLOW_TRACKING_URI": address, "MLFLOW_DISABLE_TELEMETRY": "true"},
    });

    let container = json!({
        "name": "main",
        "image": "python",
        // Tracking does not need MLflow's background jobs, whose processes take over 1 GB.
        "env": [{"name": "MLFLOW_SERVER_ENABLE_JOB_EXECUTION", "value": "false"}],
        "envFrom": [{"configMapRef": {"name": NAME}}],
        "command": command,
        "volumeMounts": [{"name": "data", "mountPath": folder}],
    });

    let server = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"name": NAME},
        "spec": {
            "backoffLimit": 1_000_000,
            "template": {
                "metadata": {"annotations": {PACKAGES: "mlflow"}},
                "spec": {
                    "restartPolicy": "OnFailure",
                    "containers": [container],
                    "volumes": [{
                        "name": "data",
                        "hostPath": {"path": folder, "type": "DirectoryOrCreate"},
                    }],
                },
            },
        },
    });

    Ok(Manifest::of(
        NAME.into(),
        &json!({"apiVersion": "v1", "kind": "List", "items": [settings, server]}),
        std::env::current_dir()?,
    ))
}
