//! Ends open streams when the person who opened them loses access.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use muster_driver::Clock;
use muster_model::ErrorCode;
use tonic::Code;

use super::auth::AuthCache;
use super::caller::{Caller, SignedIn};
use super::guard::Guard;
use crate::grpc_status::with_code;

/// The longest wait between two checks of an expiry, because cluster time can be set.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);

impl Guard {
    /// Returns a future that completes when the caller's person is removed, or their credential is
    /// removed or expires. It never completes for other callers.
    pub fn ended(&self, caller: &Caller) -> BoxFuture<'static, ()> {
        let person = match caller {
            Caller::User { notebook: Some(notebook), .. } => notebook.person.clone(),
            Caller::User { person, .. } => person.clone(),
            _ => None,
        };
        match person {
            Some(person) => wait_for_end(self.auth_cache.clone(), person).boxed(),
            None => std::future::pending().boxed(),
        }
    }
}

/// Runs a task until it is done or `ended`, which comes from [`Guard::ended`], completes.
pub(crate) async fn until_ended(ended: BoxFuture<'static, ()>, task: impl Future<Output = ()>) {
    tokio::select! {
        () = task => {}
        () = ended => {}
    }
}

async fn wait_for_end(auth_cache: AuthCache, person: Arc<SignedIn>) {
    let mut changes = auth_cache.changes.clone();
    loop {
        changes.borrow_and_update();
        let Some(time_left) = time_left(&auth_cache, &person) else { return };
        tokio::select! {
            Ok(()) = changes.changed() => {}
            () = tokio::time::sleep(time_left.min(RECHECK_INTERVAL)) => {}
        }
    }
}

/// Returns for how long a person's access lasts, or `None` if it has ended.
fn time_left(auth_cache: &AuthCache, person: &SignedIn) -> Option<Duration> {
    let people = &auth_cache.snapshot().people;
    people.get(person.id).filter(|person| person.removed.is_none())?;
    let Some(credential) = &person.credential else { return Some(Duration::MAX) };
    let now = Clock.now();
    let token = people.token(credential).filter(|token| !token.has_expired(now))?;
    Some(token.expires.map_or(Duration::MAX, |end| Duration::from_millis(end.since(now).0)))
}

type FrameResult<B> = Result<Frame<<B as Body>::Data>, <B as Body>::Error>;

/// The body of a response, which breaks off when the caller's access has ended.
pub(crate) struct RevocableBody<B: Body> {
    inner: B,
    /// `None` once the body has broken off.
    ended: Option<BoxFuture<'static, ()>>,
    /// Returns the last frame, which keeps the client from taking the body for complete.
    last_frame: fn() -> FrameResult<B>,
    /// A body of one frame is complete before a check could matter.
    has_started: bool,
}

const ENDED_MESSAGE: &str = "the user or the token was removed, or the token has expired";

impl RevocableBody<axum::body::Body> {
    pub(crate) fn http(inner: axum::body::Body, ended: BoxFuture<'static, ()>) -> Self {
        let last_frame = || Err(axum::Error::new(ENDED_MESSAGE));
        Self { inner, ended: Some(ended), last_frame, has_started: false }
    }
}

impl RevocableBody<tonic::body::Body> {
    pub(crate) fn grpc(inner: tonic::body::Body, ended: BoxFuture<'static, ()>) -> Self {
        let last_frame = || {
            let status =
                with_code(Code::Unauthenticated, ErrorCode::UNAUTHENTICATED, ENDED_MESSAGE);
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers)?;
            Ok(Frame::trailers(trailers))
        };
        Self { inner, ended: Some(ended), last_frame, has_started: false }
    }
}

impl<B: Body + Unpin> Body for RevocableBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let body = &mut *self;
        let Some(ended) = &mut body.ended else { return Poll::Ready(None) };
        let frame = Pin::new(&mut body.inner).poll_frame(context);

        // The reply of a single call is not held back, even if that call removed its own token.
        let is_stream = match &frame {
            Poll::Pending => true,
            Poll::Ready(Some(Ok(frame))) => frame.is_data() && body.has_started,
            Poll::Ready(_) => false,
        };
        body.has_started = true;
        if is_stream && ended.poll_unpin(context).is_ready() {
            body.ended = None;
            return Poll::Ready(Some((body.last_frame)()));
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.ended.is_none() || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
