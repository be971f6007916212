//! A coordinator in the test's process, and clients for its gRPC and HTTP APIs.

mod user;

use std::net::SocketAddr;
use std::time::Duration;

use muster_client::api::agent_message::Body as FromAgent;
use muster_client::api::agents_client::AgentsClient;
use muster_client::api::coordinator_message::Body as ToAgent;
use muster_client::api::create_token_request::Purpose;
use muster_client::{SESSION_PROTOCOL, api};
use muster_coordinator::{Addresses, Config, Coordinator};
use muster_service::{Readiness, Supervisor};
use muster_tests::{default_timeout, until};
use muster_trust::paths::https_authority_path;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt as _;
use tonic::{Status, Streaming};

pub(crate) use self::user::{Reply, User, error_code};

pub(crate) const JOBS: &str = "/apis/kubeflow.org/v1/namespaces/default/pytorchjobs";
pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(crate) const RBAC: &str = "rbac.authorization.k8s.io";

/// The only member of a new cluster, on free loopback ports. It has no agent, so no program runs.
pub(crate) struct Server {
    /// The owner of the cluster, who may do everything.
    pub(crate) owner: User,
    pub(crate) addresses: Addresses,
    supervisor: Option<Supervisor>,
    runtime: Runtime,
    _data: TempDir,
}

/// An open agent session that sends nothing after its hello.
pub(crate) struct Session {
    _messages: Streaming<api::CoordinatorMessage>,
}

impl Server {
    pub(crate) fn start() -> Self {
        Self::start_with(|_| {})
    }

    pub(crate) fn start_with(configure: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().expect("a directory");
        let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut config = Config::new(data.path().to_owned());
        config.grpc = any_port;
        config.http = any_port;
        // The nodes of tests send no heartbeats.
        config.lease = Duration::from_secs(3600);
        configure(&mut config);

        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all().build().expect("a runtime");
        let readiness = Readiness::default();
        let (supervisor, addresses) = runtime.block_on(Box::pin(async {
            let supervisor = Supervisor::new();
            let coordinator = Coordinator::bind(config).await.expect("the coordinator binds");
            let addresses = coordinator.addresses().expect("its sockets have addresses");
            coordinator.start(supervisor.tasks(), &readiness).await.expect("it starts");
            (supervisor, addresses)
        }));
        until("the coordinator is ready", || readiness.is_ready().then_some(()));

        let authority = https_authority_path(data.path(), addresses.tls);
        let owner = User::owner(runtime.handle(), &addresses, &authority);
        Self { owner, addresses, supervisor: Some(supervisor), runtime, _data: data }
    }

    /// Creates a user with a token. A grant is written as `ROLE` or `ROLE:NAMESPACE`.
    pub(crate) fn user(&self, name: &str, grants: &[&str]) -> User {
        let grants = grants.iter().map(|grant| {
            let (role, namespace) = grant.split_once(':').unwrap_or((grant, ""));
            api::Grant { role: role.into(), namespace: namespace.into() }
        });
        let user =
            api::UserPurpose { name: name.into(), grants: grants.collect(), ..Default::default() };
        let request =
            api::CreateTokenRequest { purpose: Some(Purpose::User(user)), ..Default::default() };
        let created = self.owner.wait(self.owner.client.create_token(request)).expect("a token");
        // The last part is the authority's fingerprint, which clients do not send.
        let (bearer, _) = created.token.rsplit_once('.').expect("a token has parts");
        self.owner.with_token(bearer)
    }

    /// Registers a node with eight cores. Replicas that are placed on it neither start nor stop.
    pub(crate) fn node(&self, name: &str) -> Session {
        self.open_session(hello(name)).expect("the node is welcome")
    }

    pub(crate) fn open_session(&self, hello: api::Hello) -> Result<Session, Box<Status>> {
        let first = api::AgentMessage { body: Some(FromAgent::Hello(hello)) };
        let messages = tokio_stream::once(first).chain(tokio_stream::pending());
        let request = self.owner.authorize(messages);
        let mut agents = AgentsClient::new(self.owner.channel());
        let mut messages = self.owner.wait(agents.session(request))?.into_inner();
        let first = self.owner.wait(messages.message())?.and_then(|message| message.body);
        assert!(matches!(first, Some(ToAgent::Welcome(_))), "{first:?}");
        Ok(Session { _messages: messages })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(supervisor) = self.supervisor.take() {
            self.runtime.block_on(supervisor.stop(default_timeout()));
        }
    }
}

/// The hello of an agent, with only the fields that the first version sent.
pub(crate) fn hello(node: &str) -> api::Hello {
    api::Hello {
        node_name: node.into(),
        address: "127.0.0.1".into(),
        version: env!("CARGO_PKG_VERSION").into(),
        protocol: SESSION_PROTOCOL,
        capacity: [("cpu".into(), 8000)].into(),
        instance: b"first".to_vec(),
        ..api::Hello::default()
    }
}

pub(crate) fn config_map(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

/// A RoleBinding of a `Role` or `ClusterRole` to one subject.
pub(crate) fn role_binding(name: &str, kind: &str, role: &str, subject: &Value) -> Value {
    json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding", "metadata": {"name": name},
        "roleRef": {"apiGroup": RBAC, "kind": kind, "name": role}, "subjects": [subject],
    })
}

pub(crate) fn user_subject(name: &str) -> Value {
    json!({"kind": "User", "name": name})
}
