//! Creates containers with GPUs through Podman's native API. Before Podman 5.6, its
//! Docker-compatible API silently drops CDI devices.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bollard::models::{ContainerCreateBody, DeviceMapping, ResourcesUlimits};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use muster_shim::Failure;
use muster_shim::monitor::NewContainer;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use crate::container::not_started_because;
use crate::gpu::toolkit_name;

/// Creates the container that `body` describes, with its GPUs.
pub(crate) async fn create(
    socket: &Path,
    container: &NewContainer,
    body: ContainerCreateBody,
) -> Result<(), Failure> {
    let spec = spec(container, body).to_string();
    let response = post(socket, "/v4.0.0/libpod/containers/create", spec).await;
    let response = response.map_err(|error| not_started_because(&error.to_string()))?;
    if response.status() == StatusCode::CREATED {
        return Ok(());
    }
    let error: Value = serde_json::from_str(response.body()).unwrap_or_default();
    Err(not_started_because(error["message"].as_str().unwrap_or(response.body())))
}

/// Builds Podman's `SpecGenerator`.
fn spec(container: &NewContainer, body: ContainerCreateBody) -> Value {
    let host = body.host_config.unwrap_or_default();
    let environment: BTreeMap<_, _> = container.environment.iter().cloned().collect();
    let binds = container.binds.iter().map(|bind| {
        let mode = if bind.read_only { "ro" } else { "rw" };
        json!({
            "type": "bind",
            "source": bind.source,
            "destination": bind.target,
            "options": ["rbind", mode],
        })
    });
    let memory = host.tmpfs.iter().flatten().map(|(path, options)| {
        let options: Vec<&str> = options.split(',').collect();
        json!({"type": "tmpfs", "source": "tmpfs", "destination": path, "options": options})
    });

    let limit = |limit: &ResourcesUlimits| {
        json!({
            "type": limit.name,
            "soft": limit.soft,
            "hard": limit.hard,
        })
    };
    json!({
        "name": container.name,
        "hostname": body.hostname.unwrap_or_default(),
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
        "devices": devices(&container.gpus, host.devices.as_deref().unwrap_or_default()),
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

/// Lists the GPUs by their CDI names, and the host's other devices by their paths.
fn devices(gpus: &[u32], others: &[DeviceMapping]) -> Value {
    let gpus = gpus.iter().map(|gpu| format!("nvidia.com/gpu={}", toolkit_name(*gpu)));
    let others = others.iter().filter_map(|device| device.path_on_host.clone());
    gpus.chain(others).map(|path| json!({"path": path})).collect()
}

/// Sends one request on a connection of its own.
async fn post(socket: &Path, path: &str, json: String) -> io::Result<Response<String>> {
    let request =
        Request::post(path).header(HOST, "podman").header(CONTENT_TYPE, "application/json");
    let request = request.body(json).map_err(io::Error::other)?;
    let stream = TokioIo::new(UnixStream::connect(socket).await?);
    let (mut sender, connection) = http1::handshake(stream).await.map_err(io::Error::other)?;
    let exchange = async move {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        Ok::<_, hyper::Error>(Response::from_parts(
            head,
            String::from_utf8_lossy(&body).into_owned(),
        ))
    };
    // The connection ends when the exchange drops its sender, and its errors reach the exchange.
    tokio::join!(exchange, connection).0.map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use hyper::body::Incoming;
    use hyper::service::service_fn;
    use tokio::net::UnixListener;

    use super::*;

    #[test]
    fn a_container_with_gpus_keeps_its_infiniband_devices() {
        let path_on_host = Some("/dev/infiniband".into());
        let found = devices(&[3], &[DeviceMapping { path_on_host, ..DeviceMapping::default() }]);
        assert_eq!(found, json!([{"path": "nvidia.com/gpu=3"}, {"path": "/dev/infiniband"}]));
    }

    #[tokio::test]
    async fn a_response_is_read_from_a_connection_that_stays_open() {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let echo = service_fn(|request: Request<Incoming>| async move {
            assert_eq!((request.method().as_str(), request.uri().path()), ("POST", "/create"));
            Response::builder().status(StatusCode::CONFLICT).body(request.into_body())
        });
        let server = async {
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            hyper::server::conn::http1::Builder::new()
                .serve_connection(stream, echo)
                .await
                .unwrap();
        };
        let (response, ()) = tokio::join!(post(&socket, "/create", "{}".into()), server);
        let response = response.unwrap();
        assert_eq!((response.status(), response.body().as_str()), (StatusCode::CONFLICT, "{}"));
    }
}
