//! A provider on loopback that can misbehave in ways that real ones cannot be made to.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::{CONTENT_TYPE, LOCATION};
use axum::http::{Response, StatusCode};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::{Mutex, MutexGuard};

use crate::state::{Challenge, encode, parameter, random_bytes};

pub(super) struct SigningKey {
    pub(super) id: String,
    pair: EcdsaKeyPair,
}

impl SigningKey {
    pub(super) fn new() -> Self {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        Self { id: encode(&random_bytes::<6>()), pair }
    }

    pub(super) fn sign(&self, claims: &Value) -> String {
        let message = unsigned(&json!({"alg": "ES256", "kid": self.id}), claims);
        let signature = self.pair.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", encode(signature.as_ref()))
    }

    pub(super) fn public(&self) -> Value {
        let (x, y) = self.pair.public_key().as_ref()[1..].split_at(32);
        json!({"kty": "EC", "crv": "P-256", "kid": self.id, "x": encode(x), "y": encode(y)})
    }
}

/// Returns the first two parts of a JWT.
pub(super) fn unsigned(header: &Value, claims: &Value) -> String {
    format!("{}.{}", encode(header.to_string().as_bytes()), encode(claims.to_string().as_bytes()))
}

/// What the provider answers, and what it was asked.
#[derive(Default)]
pub(super) struct Script {
    pub(super) document: Value,
    pub(super) keys: Vec<Value>,
    pub(super) code_challenge: String,
    pub(super) id_token: String,
    pub(super) userinfo: Value,
    pub(super) requested_paths: Vec<String>,
}

pub(super) struct Provider {
    pub(super) issuer: String,
    script: Arc<Mutex<Script>>,
}

impl Provider {
    pub(super) async fn start(key: &SigningKey) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let document = json!({
            "issuer": issuer,
            "authorization_endpoint": format!("{issuer}/authorize"),
            "token_endpoint": format!("{issuer}/token"),
            "userinfo_endpoint": format!("{issuer}/userinfo"),
            "jwks_uri": format!("{issuer}/keys"),
            "response_types_supported": ["code"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256", "HS256", "none"],
        });

        let script = Script { document, keys: vec![key.public()], ..Script::default() };
        let script = Arc::new(Mutex::new(script));
        let routes = Router::new().fallback(answer).with_state(Arc::clone(&script));
        #[expect(clippy::disallowed_methods, reason = "the server ends with the test's runtime")]
        tokio::spawn(async move { axum::serve(listener, routes).await });
        Self { issuer, script }
    }

    /// Returns the script. The provider hangs while it is held.
    pub(super) async fn script(&self) -> MutexGuard<'_, Script> {
        self.script.lock().await
    }

    pub(super) async fn requests_to(&self, path: &str) -> usize {
        self.script().await.requested_paths.iter().filter(|requested| *requested == path).count()
    }
}

async fn answer(State(script): State<Arc<Mutex<Script>>>, request: Request) -> Response<String> {
    let path = request.uri().path().to_owned();
    let form = axum::body::to_bytes(request.into_body(), 1 << 16).await.unwrap();
    let verifier = parameter(str::from_utf8(&form).unwrap(), "code_verifier").unwrap_or_default();
    let mut script = script.lock().await;
    script.requested_paths.push(path.clone());

    let is_verified = encode(&Challenge::of(verifier.as_bytes()).0) == script.code_challenge;
    let tokens = json!({"access_token": "a", "token_type": "Bearer", "id_token": script.id_token});
    let (status, body) = match path.as_str() {
        "/.well-known/openid-configuration" => (StatusCode::OK, script.document.clone()),
        "/keys" => (StatusCode::OK, json!({"keys": script.keys})),
        "/token" if is_verified => (StatusCode::OK, tokens),
        "/token" => (StatusCode::BAD_REQUEST, json!({"error": "invalid_grant"})),
        "/userinfo" => (StatusCode::OK, script.userinfo.clone()),
        "/moved" => (StatusCode::TEMPORARY_REDIRECT, Value::Null),
        "/huge" => (StatusCode::OK, json!("x".repeat(2 << 20))),
        _ => (StatusCode::BAD_GATEWAY, Value::Null),
    };
    let response = Response::builder().status(status).header(CONTENT_TYPE, "application/json");
    response.header(LOCATION, "/elsewhere").body(body.to_string()).unwrap()
}
