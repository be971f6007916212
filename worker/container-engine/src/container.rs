//! Creates, inspects and removes containers.

use std::collections::HashMap;
use std::pin::Pin;
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::errors::Error as ApiError;
use bollard::models::{
    ContainerCreateBody, ContainerState, DeviceMapping, DeviceRequest, HostConfig,
    HostConfigLogConfig, ResourcesUlimits,
};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, CreateContainerOptionsBuilder, InspectImageOptions,
    KillContainerOptionsBuilder, ListContainersOptionsBuilder, RemoveContainerOptionsBuilder,
};
use muster_shim::Failure;
use muster_shim::machine::cgroup::CPU_PERIOD_MICROS;
use muster_shim::monitor::{Bind, NewContainer};
use rustix::process::{Resource, getrlimit};
use tokio_stream::Stream;

use crate::engine::{Engine, error_message, is_missing};
use crate::gpu::toolkit_name;
use crate::libpod;

/// The label with the name of the replica's directory, by which its containers are found.
const REPLICA_LABEL: &str = "muster.dev/replica";
/// How often and at which intervals an inspection is repeated after an internal error.
const INSPECTION_RETRIES: u32 = 10;
const INSPECTION_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The output stream of a container.
pub type Output = Pin<Box<dyn Stream<Item = Result<LogOutput, ApiError>> + Send>>;

/// The lifecycle state of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerStatus {
    /// It is running. Holds the host pid of its init process.
    Running(i32),
    /// It has exited, but its exit code is not known yet.
    Ending,
    Ended {
        /// The exit code, or 128 plus the number of a signal.
        code: i64,
        out_of_memory: bool,
    },
}

impl Engine {
    /// Creates a container without starting it.
    pub async fn create(&self, container: &NewContainer) -> Result<(), Failure> {
        self.check_user(container).await?;
        let options = CreateContainerOptionsBuilder::new().name(&container.name).build();
        let body = self.body(container);
        if !container.gpus.is_empty() && self.is_podman().await? {
            return libpod::create(&self.socket, container, body).await;
        }
        match self.api.create_container(Some(options), body).await {
            Ok(_) => Ok(()),
            Err(error) => Err(not_started(&error)),
        }
    }

    /// Enforces `runAsNonRoot`.
    async fn check_user(&self, container: &NewContainer) -> Result<(), Failure> {
        if !container.security.non_root || self.user.is_some() {
            return Ok(());
        }
        let user = match container.security.user {
            Some(user) => user.to_string(),
            None => {
                let image =
                    self.api.inspect_image(&container.image, None::<InspectImageOptions>).await;
                let image = image.map_err(|error| not_started(&error))?;
                image.config.and_then(|config| config.user).unwrap_or_default()
            }
        };
        match user.split(':').next().unwrap_or_default() {
            "" | "0" | "root" => Err(Failure::permanent(
                "the container would run as root, which its runAsNonRoot forbids: set runAsUser",
            )),
            _ => Ok(()),
        }
    }

    fn body(&self, container: &NewContainer) -> ContainerCreateBody {
        let non_empty = |arguments: &[String]| (!arguments.is_empty()).then(|| arguments.to_vec());
        let labels = container.labels.iter().cloned();
        let labels = labels.chain([(REPLICA_LABEL.to_owned(), container.replica.clone())]);
        let bind = |bind: &Bind| {
            let mode = if bind.read_only { "ro" } else { "rw" };
            format!("{}:{}:{mode}", bind.source, bind.target)
        };

        let tmpfs = |(path, limit): &(String, Option<u64>)| {
            let size = limit.map(|bytes| format!(",size={bytes}")).unwrap_or_default();
            // Docker defaults to `noexec`, which breaks compilers such as Triton that put code
            // there.
            (path.clone(), format!("mode=1777,exec{size}"))
        };

        let security = &container.security;
        let group = security.group.map(|group| format!(":{group}")).unwrap_or_default();
        let user = security.user.map(|user| format!("{user}{group}"));
        let groups: Vec<String> = security.groups.iter().map(u32::to_string).collect();
        let limits = container.limits;
        let number = |amount: u64| i64::try_from(amount).unwrap_or(i64::MAX);
        let positive = |amount: u64| (amount > 0).then(|| number(amount));

        ContainerCreateBody {
            hostname: container.host_name.clone(),
            image: Some(container.image.clone()),
            entrypoint: non_empty(&container.command),
            cmd: non_empty(&container.args),
            env: Some(
                container
                    .environment
                    .iter()
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect(),
            ),
            working_dir: container.directory.clone(),
            labels: Some(labels.collect()),
            user: self.user.clone().or(user),
            host_config: Some(HostConfig {
                // Ranks reach each other at their nodes' addresses, and through shared memory on
                // the same node.
                network_mode: Some("host".into()),
                ipc_mode: Some("host".into()),
                binds: Some(container.binds.iter().map(bind).collect()),
                tmpfs: Some(container.memory.iter().map(tmpfs).collect()),
                // The shim keeps the log.
                log_config: Some(HostConfigLogConfig { typ: Some("none".into()), config: None }),
                security_opt: Some(vec!["no-new-privileges".into()]),
                group_add: Some(groups),
                readonly_rootfs: Some(security.read_only_root),
                ulimits: Some(ulimits()),
                cpu_shares: (limits.cpu_request > 0).then(|| number(limits.shares())),
                cpu_period: (limits.cpu_limit > 0).then(|| number(CPU_PERIOD_MICROS)),
                cpu_quota: (limits.cpu_limit > 0).then(|| number(limits.quota())),
                memory: positive(limits.memory_limit),
                memory_swap: positive(limits.memory_limit),
                devices: Some(devices(container)),
                device_requests: (!container.gpus.is_empty()).then(|| vec![gpus(&container.gpus)]),
                ..HostConfig::default()
            }),
            ..ContainerCreateBody::default()
        }
    }

    /// Attaches to the output of a container, from now on.
    pub async fn attach(&self, name: &str) -> Result<Output, Failure> {
        let options = AttachContainerOptionsBuilder::new().stream(true).stdout(true).stderr(true);
        match self.api.attach_container(name, Some(options.build())).await {
            Ok(attached) => Ok(attached.output),
            Err(error) => Err(not_started(&error)),
        }
    }

    pub async fn start(&self, name: &str) -> Result<(), Failure> {
        self.api.start_container(name, None).await.map_err(|error| not_started(&error))?;
        Ok(())
    }

    /// Returns the status of a container, or `None` if it does not exist or was never started.
    pub async fn status(&self, name: &str) -> Result<Option<ContainerStatus>, Failure> {
        let found = match self.inspect(name).await {
            Ok(state) => state,
            Err(error) if is_missing(&error) => None,
            // Podman reports the state `stopped` during cleanup, which Docker's API does not
            // define.
            Err(ApiError::JsonDataError { .. }) => return Ok(Some(ContainerStatus::Ending)),
            Err(error) => return Err(not_started(&error)),
        };
        Ok(found.as_ref().and_then(parse_status))
    }

    /// Returns the state of a container. Podman sometimes fails to read it while other containers
    /// come and go, which must not make a running program count as one that has not started.
    async fn inspect(&self, name: &str) -> Result<Option<ContainerState>, ApiError> {
        let mut retries = 0;
        loop {
            match self.api.inspect_container(name, None).await {
                Err(ApiError::DockerResponseServerError { status_code: 500, .. })
                    if retries < INSPECTION_RETRIES => {}
                result => return result.map(|found| found.state),
            }
            retries += 1;
            tokio::time::sleep(INSPECTION_RETRY_INTERVAL).await;
        }
    }

    /// Sends a signal to the init process of a container.
    pub async fn signal(&self, name: &str, signal: &str) -> Result<(), Failure> {
        let options = KillContainerOptionsBuilder::new().signal(signal).build();
        let sent = self.api.kill_container(name, Some(options)).await;
        sent.map_err(|error| not_started(&error))
    }

    /// Kills and removes a container, if it exists.
    pub async fn remove(&self, name: &str) -> Result<(), Failure> {
        // Otherwise Podman would first send SIGTERM and wait.
        let _ = self.signal(name, "KILL").await;
        let options = RemoveContainerOptionsBuilder::new().force(true).v(true).build();
        match self.api.remove_container(name, Some(options)).await {
            Err(error) if !is_missing(&error) => {
                let reason = error_message(&error);
                Err(Failure::transient(format!("container {name} cannot be removed: {reason}")))
            }
            _ => Ok(()),
        }
    }

    /// Kills and removes all containers of a replica. `replica` is the name of its directory.
    pub async fn remove_all(&self, replica: &str) -> Result<(), Failure> {
        let filters = HashMap::from([("label", vec![format!("{REPLICA_LABEL}={replica}")])]);
        let options = ListContainersOptionsBuilder::new().all(true).filters(&filters).build();
        let found = self.api.list_containers(Some(options)).await.map_err(|error| {
            let reason = error_message(&error);
            Failure::transient(format!("the containers of {replica} cannot be listed: {reason}"))
        })?;
        for id in found.into_iter().filter_map(|container| container.id) {
            self.remove(&id).await?;
        }
        Ok(())
    }
}

fn parse_status(state: &ContainerState) -> Option<ContainerStatus> {
    let pid = state.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 0);
    if let (Some(true), Some(pid)) = (state.running, pid) {
        return Some(ContainerStatus::Running(pid));
    }
    let status = state.status.map(|status| status.to_string()).unwrap_or_default();
    matches!(status.as_str(), "exited" | "dead" | "removing").then(|| ContainerStatus::Ended {
        code: state.exit_code.unwrap_or_default(),
        out_of_memory: state.oom_killed.unwrap_or_default(),
    })
}

/// Builds Docker's device request for GPUs.
fn gpus(gpus: &[u32]) -> DeviceRequest {
    DeviceRequest {
        device_ids: Some(gpus.iter().copied().map(toolkit_name).collect()),
        capabilities: Some(vec![vec!["gpu".into()]]),
        ..DeviceRequest::default()
    }
}

/// Returns the container's device files, and those of InfiniBand, which NCCL uses between nodes.
fn devices(container: &NewContainer) -> Vec<DeviceMapping> {
    let infiniband = Some("/dev/infiniband").filter(|path| std::path::Path::new(path).exists());
    let device = |path: &str| DeviceMapping {
        path_on_host: Some(path.into()),
        path_in_container: Some(path.into()),
        cgroup_permissions: Some("rwm".into()),
    };
    container.devices.iter().map(String::as_str).chain(infiniband).map(device).collect()
}

/// Returns the limits that a host process would get. An engine that may not raise its own limits
/// would fail with its defaults.
fn ulimits() -> Vec<ResourcesUlimits> {
    let processes = std::fs::read_to_string("/proc/sys/kernel/pid_max").ok();
    let processes = processes.and_then(|text| text.trim().parse().ok()).unwrap_or(32_768);
    let limit = |name: &str, limit: Option<i64>| ResourcesUlimits {
        name: Some(name.into()),
        soft: limit,
        hard: limit,
    };
    let at_most = |resource: Resource, cap: u64| {
        i64::try_from(getrlimit(resource).maximum.map_or(cap, |limit| limit.min(cap))).ok()
    };
    // NCCL locks memory for InfiniBand; -1 is unlimited.
    let locked =
        getrlimit(Resource::Memlock).maximum.map_or(Some(-1), |limit| i64::try_from(limit).ok());
    vec![
        limit("nofile", at_most(Resource::Nofile, 1 << 20)),
        limit("nproc", at_most(Resource::Nproc, processes)),
        limit("memlock", locked),
    ]
}

/// Converts an engine error to a start failure.
pub(crate) fn not_started(error: &ApiError) -> Failure {
    let failure = not_started_because(&error_message(error));
    let refused = matches!(error, ApiError::DockerResponseServerError { status_code: 400, .. });
    Failure { permanent: failure.permanent || refused, ..failure }
}

/// Converts an engine's error message to a start failure.
pub(crate) fn not_started_because(reason: &str) -> Failure {
    let lower = reason.to_ascii_lowercase();
    let permanent_errors = [
        "executable file not found",
        "no such file or directory",
        "exec format error",
        "unresolvable cdi devices",
    ];
    if permanent_errors.iter().any(|word| lower.contains(word)) {
        Failure::permanent(reason)
    } else {
        Failure::transient(reason)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use bollard::{API_DEFAULT_VERSION, Docker};
    use hyper::Response;
    use hyper::server::conn::http1;
    use hyper::service::service_fn;
    use hyper_util::rt::TokioIo;
    use tokio::net::UnixListener;

    use super::*;

    /// Asks an engine whose first responses are internal errors.
    async fn status_after(errors: u32) -> Result<Option<ContainerStatus>, Failure> {
        let folder = tempfile::tempdir().unwrap();
        let socket = folder.path().join("engine.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let requests = AtomicU32::new(0);
        let respond = service_fn(|_| async {
            let (status, body) = if requests.fetch_add(1, Ordering::Relaxed) < errors {
                (500, r#"{"message": "container not known"}"#)
            } else {
                (200, r#"{"State": {"Status": "running", "Running": true, "Pid": 7}}"#)
            };
            Response::builder().status(status).body(body.to_owned())
        });
        let server = async {
            loop {
                let stream = TokioIo::new(listener.accept().await.unwrap().0);
                let connection =
                    http1::Builder::new().keep_alive(false).serve_connection(stream, respond);
                connection.await.unwrap();
            }
        };

        let api = Docker::connect_with_socket(socket.to_str().unwrap(), 60, API_DEFAULT_VERSION);
        let engine = Engine { api: api.unwrap(), user: None, socket };
        tokio::select! {
            status = engine.status("main") => status,
            never = server => never,
        }
    }

    #[tokio::test]
    async fn only_a_lasting_internal_error_fails_an_inspection() {
        assert_eq!(status_after(2).await.unwrap(), Some(ContainerStatus::Running(7)));
        assert!(status_after(u32::MAX).await.unwrap_err().reason.contains("container not known"));
    }
}
