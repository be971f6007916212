//! Makes one request to a registry in a process without privileges.
//!
//! The worker reads an [`Order`] as JSON, and writes frames: a tag, a 32-bit length and a payload.

use std::io::{self, Write as _};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Command;
use tokio::sync::watch;

use crate::client::{MAX_METADATA_BYTES, RegistryClient, Request, tls_config};
use crate::error::{Error, ErrorClass};
use crate::registry::{Login, Registries};
use crate::store::Progress;

/// The tag of a frame with a part of the answer.
const DATA: u8 = 0;
/// The tag of a frame with a [`Report`] as JSON.
const REPORT: u8 = 1;

/// Starts a worker for each request of a pull.
pub(crate) struct Downloader {
    pub(crate) image: String,
    pub(crate) registries: Registries,
    pub(crate) login: Option<Login>,
    pub(crate) progress: watch::Sender<Progress>,
}

#[derive(Serialize, Deserialize)]
struct Order {
    image: String,
    registries: Registries,
    login: Option<Login>,
    request: Request,
}

#[derive(Serialize, Deserialize)]
enum Report {
    RetryReason(Option<String>),
    Failed { message: String, class: ErrorClass },
    Done,
}

impl Downloader {
    /// Streams the answer to `on_chunk`, until it ends or `on_chunk` returns false.
    pub(crate) async fn fetch(
        &self,
        request: Request,
        on_chunk: impl AsyncFnMut(Bytes) -> bool,
    ) -> Result<(), Error> {
        self.supervise(request, on_chunk).await.unwrap_or_else(|error| {
            let message = format!("the process that downloads it has failed: {error}");
            Err(Error::Worker { message, class: ErrorClass::Transient })
        })
    }

    async fn supervise(
        &self,
        request: Request,
        mut on_chunk: impl AsyncFnMut(Bytes) -> bool,
    ) -> io::Result<Result<(), Error>> {
        let order = Order {
            image: self.image.clone(),
            registries: self.registries.clone(),
            login: self.login.clone(),
            request,
        };

        let variables = std::env::vars_os().filter(|(name, _)| {
            let name = name.to_string_lossy().to_ascii_uppercase();
            name.ends_with("_PROXY") || name.starts_with("SSL_CERT_")
        });
        let mut command = Command::from(super::command("download"));
        let mut worker = command.envs(variables).kill_on_drop(true).spawn()?;
        let pipes = worker.stdin.take().zip(worker.stdout.take());
        let (mut input, mut output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
        input.write_all(&serde_json::to_vec(&order)?).await?;
        drop(input);

        loop {
            let tag = output.read_u8().await?;
            let length = output.read_u32().await? as usize;
            if length > MAX_METADATA_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }

            let mut payload = vec![0; length];
            output.read_exact(&mut payload).await?;
            let result = match tag {
                DATA => {
                    if on_chunk(payload.into()).await {
                        continue;
                    } else {
                        Ok(())
                    }
                }
                _ => match serde_json::from_slice(&payload)? {
                    Report::RetryReason(reason) => {
                        self.progress.send_modify(|progress| progress.retry_reason = reason);
                        continue;
                    }
                    Report::Failed { message, class } => Err(Error::Worker { message, class }),
                    Report::Done => Ok(()),
                },
            };

            worker.kill().await?;
            return Ok(result);
        }
    }
}

/// The worker's side.
pub(super) fn run() -> io::Result<()> {
    let order: Order = serde_json::from_reader(io::stdin().lock())?;
    // Only root may be able to read the certificate authorities.
    let tls = tls_config(&order.registries);
    muster_privileges::workers::become_temporary_account()?;
    let (progress, mut changes) = watch::channel(Progress::default());
    let fetch = async {
        let Order { image, registries, login, request } = &order;
        let image = image.parse()?;
        let client =
            RegistryClient::new(&image, registries, login.as_ref(), tls?, &progress).await?;
        client.fetch(request, async |chunk: Bytes| write_frame(DATA, &chunk).is_ok()).await
    };

    let report_retries = async {
        while changes.changed().await.is_ok() {
            let reason = changes.borrow_and_update().retry_reason.clone();
            report(&Report::RetryReason(reason))?;
        }
        Ok(())
    };

    muster_service::block_on(async {
        tokio::select! {
            result = report_retries => result,
            result = fetch => {
                report(&Report::RetryReason(None))?;
                report(&match result {
                    Ok(()) => Report::Done,
                    Err(error) => {
                        Report::Failed { message: error.to_string(), class: error.class() }
                    }
                })
            }
        }
    })?
}

fn report(report: &Report) -> io::Result<()> {
    write_frame(REPORT, &serde_json::to_vec(report)?)
}

fn write_frame(tag: u8, payload: &[u8]) -> io::Result<()> {
    let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
    let mut output = io::stdout().lock();
    output.write_all(&[tag])?;
    output.write_all(&length.to_be_bytes())?;
    output.write_all(payload)?;
    output.flush()
}
