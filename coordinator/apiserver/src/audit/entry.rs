//! Collects what the audit log says about the request that the current task serves.

use std::cell::RefCell;
use std::net::IpAddr;

use http::Method;
use muster_driver::Clock;
use muster_kinds::{Resource, rfc3339};
use muster_model::ErrorCode;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};

use super::file::AuditLog;
use super::line::{Api, Effect, Line, Object, Verdict, bounded};
use super::methods::is_always_recorded;
use crate::access::{Caller, OPERATOR_USER};
use crate::grpc_status::stable_code;

/// The user as whom a member forwards a request whose sender is not known yet, such as a sign-in.
pub const ANONYMOUS_USER: &str = "system:anonymous";
/// The most lines that one refused request gets.
const MAX_REFUSED_OBJECTS: usize = 100;

tokio::task_local! {
    static CURRENT: RefCell<Option<Entry>>;
}

/// The record of one request. Dropping it writes its lines.
#[derive(Debug)]
pub struct Entry {
    log: AuditLog,
    /// Its object is the one that was last authorized, and is used if nothing reaches the writer.
    line: Line,
    /// The objects of the write that is under way or was refused.
    attempted: Vec<Object>,
    /// The objects that were written.
    applied: Vec<Object>,
    /// Whether the request is recorded even if it is not denied.
    is_change: bool,
    /// Whether the caller's credentials were verified.
    is_authenticated: bool,
    /// Whether the leader serves and records the request instead of this member.
    is_forwarded: bool,
}

/// What only the member that received a request knows about it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Origin {
    source: Option<IpAddr>,
    impersonator: String,
}

impl Entry {
    /// Starts the record of a call to a path such as `/muster.v1.Muster/Apply`.
    pub fn grpc(log: &AuditLog, path: &str, source: Option<IpAddr>) -> Self {
        let method = path.trim_start_matches('/').trim_start_matches("muster.v1.");
        Self::new(log, Api::Grpc, method, source, is_always_recorded(method))
    }

    /// Starts the record of an HTTP request. `path` has no query.
    pub fn http(log: &AuditLog, method: &Method, path: &str, source: Option<IpAddr>) -> Self {
        let api = match path.split('/').nth(1) {
            Some("" | "assets" | "sign-in" | "web") => Api::Web,
            _ if path.starts_with("/apis/v2beta1/") => Api::Pipelines,
            _ => Api::Kubernetes,
        };
        Self::new(log, api, &format!("{method} {path}"), source, !method.is_safe())
    }

    fn new(
        log: &AuditLog,
        api: Api,
        action: &str,
        source: Option<IpAddr>,
        is_change: bool,
    ) -> Self {
        let line = Line {
            time: String::new(),
            user: String::new(),
            impersonator: String::new(),
            notebook: String::new(),
            source,
            api,
            action: bounded(action),
            object: Object::default(),
            detail: String::new(),
            result: Verdict::Unknown,
            code: String::new(),
            dry_run: false,
        };

        let attempted = Vec::new();
        let applied = Vec::new();
        let is_authenticated = false;
        let is_forwarded = false;
        Self {
            log: log.clone(),
            line,
            attempted,
            applied,
            is_change,
            is_authenticated,
            is_forwarded,
        }
    }

    /// Continues the record that another member began.
    pub(crate) fn with_origin(mut self, origin: Origin) -> Self {
        self.line.source = origin.source;
        self.line.impersonator = origin.impersonator;
        self
    }

    /// Runs the request's handler, which should end with [`conclude_grpc`] or [`conclude_http`].
    pub fn record<F: Future>(self, handler: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(RefCell::new(Some(self)), handler)
    }

    /// Runs a part of the request that comes before its handler.
    pub(crate) fn extend<T>(self, part: impl FnOnce() -> T) -> (Self, T) {
        CURRENT.sync_scope(RefCell::new(Some(self)), || {
            let output = part();
            (CURRENT.with(RefCell::take).expect("only this function takes the entry"), output)
        })
    }

    fn conclude(&mut self, result: Verdict, code: String) {
        self.line.result = result;
        self.line.code = code;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.is_forwarded || !(self.is_change || self.line.result == Verdict::Denied) {
            return;
        }
        self.line.time = rfc3339(Clock.now());
        let is_ok = self.line.result == Verdict::Ok;
        let subject = std::mem::take(&mut self.line.object);
        let mut others = std::mem::take(&mut self.attempted);
        if others.is_empty() && (self.applied.is_empty() || !is_ok) {
            others.push(subject);
        }
        if matches!(self.line.result, Verdict::Denied | Verdict::Refused) {
            others.truncate(MAX_REFUSED_OBJECTS);
        }
        self.line.dry_run &= is_ok;
        for object in self.applied.drain(..) {
            let code = if is_ok { self.line.code.clone() } else { String::new() };
            self.log.append(Line { object, result: Verdict::Ok, code, ..self.line.clone() }, true);
        }
        let is_known_change = self.is_change && (self.is_authenticated || is_ok);
        for object in others {
            self.log.append(Line { object, ..self.line.clone() }, is_known_change);
        }
    }
}

/// Changes the current entry. Returns `None` if there is none, as in a stream that outlives its
/// request.
///
/// An entry with a result no longer changes: a handler may report a refusal and go on to validate
/// the rest.
fn try_update<T>(change: impl FnOnce(&mut Entry) -> T) -> Option<T> {
    let is_open = |entry: &&mut Entry| entry.line.result == Verdict::Unknown;
    CURRENT.try_with(|entry| entry.borrow_mut().as_mut().filter(is_open).map(change)).ok()?
}

fn update(change: impl FnOnce(&mut Entry)) {
    try_update(change);
}

/// Records who sent the request.
pub fn caller(caller: &Caller) {
    update(|entry| {
        // The guard admits any well-formed join token; the state machine verifies it.
        entry.is_authenticated = match caller {
            Caller::Joiner { .. } => false,
            Caller::User { name, .. } => name != ANONYMOUS_USER,
            _ => true,
        };
        entry.line.user = bounded(&match caller {
            Caller::Owner => OPERATOR_USER.to_owned(),
            Caller::User { name, .. } => name.clone(),
            Caller::Member(id) => format!("member/{id}"),
            Caller::Agent { node, .. } => format!("agent/{node}"),
            Caller::Joiner { token, .. } => token.to_string(),
        });
        if let Some(notebook) = caller.notebook() {
            entry.line.notebook = bounded(&notebook.notebook);
            if let Some(owner) = &notebook.acts_for {
                entry.line.user = bounded(muster_state::charged_user(owner).login_name());
            }
        }
    });
}

/// Records the person whom a sign-in has identified.
pub fn signed_in(name: &str) {
    update(|entry| {
        entry.is_authenticated = true;
        // A provider's redirect is a GET request.
        entry.is_change = true;
        entry.line.user = bounded(name);
    });
}

/// Records that the caller so far acts as another user.
pub(crate) fn impersonated(user: &Caller) {
    update(|entry| entry.line.impersonator = std::mem::take(&mut entry.line.user));
    caller(user);
}

/// Records the object that the request is about. Call it before authorizing, so that a denial names
/// the object.
pub fn object(resource: &str, namespace: &str, name: &str) {
    update(|entry| {
        entry.attempted.clear();
        entry.line.object = Object::new(resource, namespace, name);
    });
}

/// Records the namespace of a failed authorization, if the handler has named no object.
pub(crate) fn namespace(namespace: &str) {
    update(|entry| {
        if entry.line.object.resource.is_empty() {
            entry.line.object.namespace = bounded(namespace);
        }
    });
}

/// Records what the action and object do not say, such as the program of an exec. It must not be
/// secret.
pub fn detail(text: &str) {
    update(|entry| entry.line.detail = bounded(text));
}

/// Records an object that is about to be written.
pub(crate) fn attempted(resource: Resource, namespace: &str, name: &str) {
    update(|entry| entry.attempted.push(written(resource, namespace, name)));
}

/// Records an object that was written. It replaces those that were attempted.
pub(crate) fn applied(resource: Resource, namespace: &str, name: &str, effect: Effect) {
    update(|entry| {
        entry.attempted.clear();
        entry.applied.push(Object { effect: Some(effect), ..written(resource, namespace, name) });
    });
}

fn written(resource: Resource, namespace: &str, name: &str) -> Object {
    let info = resource.info();
    Object::new(&info.qualified(), if info.namespaced { namespace } else { "" }, name)
}

pub fn dry_run() {
    update(|entry| entry.line.dry_run = true);
}

/// Corrects what the HTTP method suggests: an exec is a GET, and a review is a POST.
pub(crate) fn set_change(is_change: bool) {
    update(|entry| entry.is_change = is_change);
}

/// Whether the request is recorded whatever its result.
pub(crate) fn is_change() -> bool {
    try_update(|entry| entry.is_change).unwrap_or(false)
}

/// Records a missing permission that the reply reports with a successful status.
pub fn denied() {
    update(|entry| entry.conclude(Verdict::Denied, String::new()));
}

/// Records a refusal that the reply reports with a successful status.
pub fn refused(code: &str) {
    update(|entry| entry.conclude(Verdict::Refused, code.to_owned()));
}

/// Returns what the leader needs to record a request that this member forwards.
pub(crate) fn origin() -> Origin {
    let origin = try_update(|entry| Origin {
        source: entry.line.source,
        impersonator: entry.line.impersonator.clone(),
    });
    origin.unwrap_or_default()
}

/// Records that the leader has answered, and so has recorded the request.
pub(crate) fn forwarded() {
    update(|entry| entry.is_forwarded = true);
}

/// Records the result of a gRPC call.
pub fn conclude_grpc(error: Option<&Status>) {
    let Some(status) = error.filter(|status| status.code() != Code::Ok) else {
        return update(|entry| entry.conclude(Verdict::Ok, String::new()));
    };
    let code = stable_code(status).unwrap_or_else(|| format!("{:?}", status.code()));
    if code == ErrorCode::NOT_LEADER.to_string() {
        // The client repeats the call at the leader.
        return forwarded();
    }
    let result = match status.code() {
        Code::Unauthenticated | Code::PermissionDenied => Verdict::Denied,
        Code::Unavailable => Verdict::Unknown,
        _ => Verdict::Refused,
    };
    update(|entry| entry.conclude(result, code));
}

/// Records the status of an HTTP response.
pub fn conclude_http(status: u16) {
    let result = match status {
        ..=399 => Verdict::Ok,
        401 | 403 => Verdict::Denied,
        503 | 504 => Verdict::Unknown,
        _ => Verdict::Refused,
    };
    update(|entry| entry.conclude(result, status.to_string()));
}
