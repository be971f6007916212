//! Tests the HTTP API with the unmodified `kube` crate and the configuration from `muster
//! kubeconfig`.

use std::time::Duration;

use kube::api::{ApiResource, DynamicObject};
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::GroupVersionKind;
use kube::{Api, Client, Config};
use muster_tests::{Instance, Job};

mod applying;
mod driving;
mod follower;
mod refusals;

/// The timeout for a condition, which allows for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A running instance and a client for it.
struct Cluster {
    instance: Instance,
    client: Client,
}

impl Cluster {
    async fn open() -> Self {
        let instance = Instance::up();
        let client = client(&instance, true).await;
        Self { instance, client }
    }

    fn jobs(&self) -> Api<DynamicObject> {
        Api::default_namespaced_with(self.client.clone(), &pytorch_jobs())
    }

    /// Converts a job to the client's object type.
    fn object(&self, job: Job) -> DynamicObject {
        let text = std::fs::read(job.write(self.instance.data())).expect("it was written");
        serde_json::from_slice(&text).expect("it is an object")
    }
}

/// Creates a client. With `retries`, it retries temporary server errors for minutes.
async fn client(instance: &Instance, retries: bool) -> Client {
    let printed = instance.muster(&["kubeconfig"]).ok().stdout;
    let config = Kubeconfig::from_yaml(&printed).expect("it is a configuration");
    let config = Config::from_custom_kubeconfig(config, &KubeConfigOptions::default()).await;
    let mut config = config.expect("everything that it names is there");
    config.default_retry = retries;
    Client::try_from(config).expect("its certificates can be read")
}

fn pytorch_jobs() -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk("kubeflow.org", "v1", "PyTorchJob"))
}

/// Returns a predicate that checks whether a job's condition is true.
fn has_condition(wanted: &str) -> impl Fn(Option<&DynamicObject>) -> bool {
    move |job| {
        let conditions = job.and_then(|job| job.data["status"]["conditions"].as_array());
        let is_wanted = |condition: &serde_json::Value| {
            condition["type"] == wanted && condition["status"] == "True"
        };
        conditions.is_some_and(|conditions| conditions.iter().any(is_wanted))
    }
}

/// Awaits `future`, and panics on timeout.
fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> impl Future<Output = T> {
    // The futures of `kube` are large.
    let future = Box::pin(tokio::time::timeout(WAIT_TIMEOUT, future));
    async move {
        future
            .await
            .unwrap_or_else(|_| panic!("timed out after {WAIT_TIMEOUT:?} waiting until {what}"))
    }
}
