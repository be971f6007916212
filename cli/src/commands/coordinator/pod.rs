//! A member that is a pod of a StatefulSet.
//!
//! The leader keeps short-lived join tokens in two Secrets, from which new members and agents take
//! them. It also labels its pod, so that a Service can select it for clients that cannot follow a
//! redirect to an address within the Kubernetes cluster.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use muster_client::api;
use muster_commands::args::Global;
use muster_commands::connect::connect;
use muster_commands::exit::Failure;
use muster_coordinator::RoleView;
use muster_model::JoinRole;
use muster_service::{OnEnd, OnStop, TaskKind, Tasks};
use muster_trust::{JoinToken, TokenError};
use serde_json::{Value, json};
use thiserror::Error;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::kubernetes_api::{Error as ApiError, KubernetesApi};

const POD_TASK: TaskKind = TaskKind { name: "pod", on_stop: OnStop::Abort, on_end: OnEnd::Log };

/// The label that is `leader` or `follower` on the pods of members.
const ROLE_LABEL: &str = "raft-role";
/// The key of the token in a Secret.
const TOKEN_KEY: &str = "token";
const TOKEN_TTL: Duration = Duration::from_secs(3600);
/// A token is replaced long before it expires, because the kubelet updates mounted Secrets late.
const MIN_REMAINING_TTL: Duration = Duration::from_secs(1800);
const TOKEN_USES: u32 = 10_000;
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Error)]
enum Error {
    #[error(transparent)]
    Kubernetes(#[from] ApiError),
    #[error(transparent)]
    Coordinator(#[from] muster_client::Error),
    #[error("{0}")]
    Connect(Failure),
    #[error("{secret} has an invalid token: {source}")]
    Token { secret: String, source: TokenError },
}

/// The pod in which this member runs.
#[derive(Debug)]
pub(super) struct Pod {
    api: KubernetesApi,
    name: String,
    secret_prefix: String,
}

impl Pod {
    pub(super) fn open(secret_prefix: &str) -> Result<Self, Failure> {
        let api = KubernetesApi::of_this_pod()
            .map_err(|error| Failure::usage(format!("--join-secrets: {error}")))?;
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Ok(Self { api, name, secret_prefix: secret_prefix.to_owned() })
    }

    /// Waits for the token with which a new member joins. Returns `None` if it is to create the
    /// cluster. A first pod that has lost its volume finds a token, and so creates no second one.
    pub(super) async fn wait_for_join_token(&self) -> Option<JoinToken> {
        let secret = self.secret(JoinRole::Member);
        loop {
            match self.read_token(&secret).await {
                Ok(Some(token)) => {
                    info!(
                        "joining with the token in {secret}. If all members have lost their \
                         volumes, remove its data to create a new cluster"
                    );
                    return Some(token);
                }
                Ok(None) if self.name.ends_with("-0") => return None,
                Ok(None) => info!("waiting for the first member to put a token into {secret}"),
                Err(error) => warn!(%error, "cannot read the join token; retrying"),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Starts to keep the pod's label and, while this member leads, the Secrets up to date.
    pub(super) fn start(self, global: &Global, roles: watch::Receiver<RoleView>, tasks: &Tasks) {
        let pod = Arc::new(self);
        tasks.spawn(POD_TASK, Arc::clone(&pod).keep_label(roles.clone()));
        tasks.spawn(POD_TASK, pod.keep_tokens(global.clone(), roles));
    }

    async fn keep_label(
        self: Arc<Self>,
        mut roles: watch::Receiver<RoleView>,
    ) -> Result<(), Infallible> {
        loop {
            let leads = roles.borrow().leads;
            let role = if leads { "leader" } else { "follower" };
            let patch = json!({"metadata": {"labels": {ROLE_LABEL: role}}});
            if let Err(error) = self.api.patch(&format!("pods/{}", self.name), &patch).await {
                warn!(%error, "cannot label this pod with its role; retrying");
                sleep(RETRY_INTERVAL).await;
            } else if roles.wait_for(|role| role.leads != leads).await.is_err() {
                return Ok(());
            }
        }
    }

    async fn keep_tokens(
        self: Arc<Self>,
        global: Global,
        mut roles: watch::Receiver<RoleView>,
    ) -> Result<(), Infallible> {
        while roles.wait_for(|role| role.leads).await.is_ok() {
            if let Err(error) = self.renew_tokens(&global).await {
                warn!(%error, "cannot renew the join tokens; retrying");
                sleep(RETRY_INTERVAL).await;
            } else {
                let _ = timeout(CHECK_INTERVAL, roles.wait_for(|role| !role.leads)).await;
            }
        }
        Ok(())
    }

    async fn renew_tokens(&self, global: &Global) -> Result<(), Error> {
        // A client keeps its certificate, which expires, so each round has a new one.
        let client = connect(global).map_err(Error::Connect)?;
        let known = client.list_tokens().await?;

        for role in [JoinRole::Member, JoinRole::Agent] {
            let secret = self.secret(role);
            match self.read_token(&secret).await {
                Ok(Some(token)) if is_fresh(&token.id, &known, SystemTime::now()) => continue,
                Ok(_) | Err(Error::Token { .. }) => {}
                Err(error) => return Err(error),
            }

            let purpose = api::JoinPurpose { role: role.to_string(), uses: TOKEN_USES };
            let request = api::CreateTokenRequest {
                ttl_s: TOKEN_TTL.as_secs(),
                purpose: Some(api::create_token_request::Purpose::Join(purpose)),
                seed: Vec::new(),
            };
            let created = client.create_token(request).await?;

            let patch = json!({"data": {TOKEN_KEY: STANDARD.encode(&created.token)}});
            if let Err(error) = self.api.patch(&secret, &patch).await {
                // Otherwise the retries would fill the cluster's table of tokens.
                client.remove_token(&created.id).await?;
                return Err(error.into());
            }
            info!(token = %created.id, "put a new join token into {secret}");
        }
        Ok(())
    }

    fn secret(&self, role: JoinRole) -> String {
        format!("secrets/{}-{role}", self.secret_prefix)
    }

    async fn read_token(&self, secret: &str) -> Result<Option<JoinToken>, Error> {
        let object = self.api.get(secret).await?;
        token_in(&object).map_err(|source| Error::Token { secret: secret.to_owned(), source })
    }
}

fn token_in(secret: &Value) -> Result<Option<JoinToken>, TokenError> {
    let Some(encoded) = secret["data"][TOKEN_KEY].as_str() else { return Ok(None) };
    let bytes = STANDARD.decode(encoded).map_err(|_| TokenError::Part("encoding"))?;
    JoinToken::parse(&String::from_utf8_lossy(&bytes)).map(Some)
}

/// Whether the join token with this id is among the `known` ones, and will work for a while.
fn is_fresh(id: &str, known: &[api::TokenInfo], now: SystemTime) -> bool {
    let id = format!("join-{id}");
    let Some(token) = known.iter().find(|token| token.id == id) else { return false };
    let expires = token.expires.map(|end| SystemTime::UNIX_EPOCH + Duration::from_millis(end));
    token.used < token.uses && expires.is_none_or(|expires| expires > now + MIN_REMAINING_TTL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_replaced_when_it_is_old_used_up_or_removed() {
        let after = |minutes: u64| SystemTime::UNIX_EPOCH + Duration::from_secs(minutes * 60);
        let token = api::TokenInfo {
            id: "join-a".into(),
            uses: 2,
            used: 1,
            expires: Some(3_600_000),
            ..api::TokenInfo::default()
        };
        let used_up = [api::TokenInfo { used: 2, ..token.clone() }];
        let known = [token];

        assert!(is_fresh("a", &known, after(29)));
        assert!(!is_fresh("a", &known, after(31)));
        assert!(!is_fresh("a", &used_up, after(0)));
        assert!(!is_fresh("b", &known, after(0)));
    }

    #[test]
    fn a_damaged_token_does_not_count_as_a_missing_one() {
        assert_eq!(token_in(&json!({"kind": "Secret"})), Ok(None));
        assert!(token_in(&json!({"data": {"token": STANDARD.encode("mst1.cut")}})).is_err());
    }
}
