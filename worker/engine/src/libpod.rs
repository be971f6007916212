//! Containers with GPUs, as Podman makes them: by its own API. The one that it shares with Docker leaves devices of CDI
//! out before Podman 5.6, without a word.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bollard::models::{ContainerCreateBody, ResourcesUlimits};
use muster_shim::Failure;
use muster_shim::monitor::NewContainer;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use crate::container::not_started_because;
use crate::gpu::toolkit_name;

/// Makes the container that `body` describes, with its GPUs.
pub(crate) async fn create(
    socket: &Path,
    container: &NewContainer,
    body: ContainerCreateBody,
) -> Result<(), Failure> {
    let spec = spec(container, body).to_string();
    let answer = post(socket, "/v4.0.0/libpod/containers/create", &spec).await;
    let (status, text) = answer.map_err(|error| not_started_because(&error.to_string()))?;
    if status == 201 {
        return Ok(());
    }
    let told = serde_json::from_str::<Value>(&text).ok();
    let told = told.as_ref().and_then(|told| told["message"].as_str());
    Err(not_started_because(told.unwrap_or(&text)))
}

/// A `SpecGenerator` of Podman.
fn spec(container: &NewContainer, body: ContainerCreateBody) -> Value {
    let host = body.host_config.unwrap_or_default();
    let environment: BTreeMap<_, _> = container.environment.iter().cloned().collect();
    let binds = container.binds.iter().map(|bind| {
        let mode = if bind.read_only { "ro" } else { "rw" };
        json!({"type": "bind", "source": bind.source, "destination": bind.target, "options": ["rbind", mode]})
    });
    let memory = host.tmpfs.iter().flatten().map(|(path, options)| {
        let options: Vec<&str> = options.split(',').collect();
        json!({"type": "tmpfs", "source": "tmpfs", "destination": path, "options": options})
    });
    let limit = |limit: &ResourcesUlimits| json!({"type": limit.name, "soft": limit.soft, "hard": limit.hard});
    json!({
        "name": container.name,
        "image": container.image,
        "entrypoint": body.entrypoint,
        "command": body.cmd,
        "env": environment,
        "work_dir": body.working_dir.unwrap_or_default(),
        "create_working_dir": true,
        "labels": body.labels,
        "user": body.user.unwrap_or_default(),
        "groups": host.group_add,
        "read_only_filesystem": host.readonly_rootfs,
        "mounts": binds.chain(memory).collect::<Vec<_>>(),
        "devices": container.gpus.iter().map(|gpu| json!({"path": format!("nvidia.com/gpu={}", toolkit_name(*gpu))})).collect::<Vec<_>>(),
        "netns": {"nsmode": "host"},
        "ipcns": {"nsmode": "host"},
        "log_configuration": {"driver": "none"},
        "no_new_privileges": true,
        "r_limits": host.ulimits.iter().flatten().map(limit).collect::<Vec<_>>(),
        "resource_limits": {
            "cpu": {"shares": host.cpu_shares, "period": host.cpu_period, "quota": host.cpu_quota},
            "memory": {"limit": host.memory, "swap": host.memory_swap},
        },
    })
}

/// One request on a connection of its own, and the answer's status and body. In HTTP/1.0 the body ends with the connection.
async fn post(socket: &Path, path: &str, body: &str) -> io::Result<(u16, String)> {
    let mut stream = UnixStream::connect(socket).await?;
    let head = format!(
        "POST {path} HTTP/1.0\r\nHost: podman\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((&answer, ""));
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| io::Error::other("the engine's answer is not understood"))?;
    Ok((status, body.to_owned()))
}
