//! Single sign-on for `muster login` (ADR 55).
//!
//! The command begins with the hash of a secret. When the provider sends the browser back, the
//! leader issues a credential that is derived from that hash and a new confirmation code, and gives
//! the browser only the code. The command then presents its secret and the code, from which the
//! leader derives the same credential. Nothing is stored until the provider has authenticated the
//! person.

mod callback;
mod code;

use std::convert::Infallible;
use std::num::NonZeroU16;
use std::sync::Arc;

use muster_apiserver::{RestContext, audit, provider_status, status_of, with_code};
use muster_driver::Clock;
use muster_model::{CredentialKind, ErrorCode, TokenId};
use muster_oidc::{Challenge, CommandLine, RelyingParty, SIGN_IN_TIMEOUT};
use muster_proto::v1 as wire;
use muster_state::State;
use muster_trust::{Fingerprint, Seed, UserToken};
use tonic::{Code, Request, Response, Status};
use tracing::{info, warn};

pub(crate) use self::callback::is_callback;
use self::code::ConfirmationCode;

/// The `SignIn` gRPC service, and the handler of the provider's redirect.
#[derive(Debug, Clone)]
pub(crate) struct SignInApi {
    pub(crate) context: RestContext,
    /// The authority that tokens pin.
    pub(crate) authority: Fingerprint,
}

impl SignInApi {
    fn provider(&self) -> Result<&RelyingParty, Status> {
        self.context.provider.as_deref().ok_or_else(|| {
            let message = "a member of the coordinator has no single sign-on; an admin must give \
                           all members the same --oidc-* flags";
            with_code(Code::FailedPrecondition, ErrorCode::SIGN_IN_FAILED, message)
        })
    }

    fn seed(&self, challenge: Challenge, code: &ConfirmationCode) -> Result<Seed, Status> {
        let bytes = self.provider()?.credential_seed(challenge, code.as_str());
        Ok(Seed::from_bytes(&bytes).expect("a seed has 32 bytes"))
    }
}

#[tonic::async_trait]
impl wire::sign_in_server::SignIn for SignInApi {
    async fn begin_login(
        &self,
        request: Request<wire::BeginLoginRequest>,
    ) -> Result<Response<wire::BeginLoginReply>, Status> {
        let Some(provider) = &self.context.provider else {
            return Ok(Response::new(wire::BeginLoginReply::default()));
        };
        let wire::BeginLoginRequest { challenge, port } = request.into_inner();
        let challenge = <[u8; 32]>::try_from(challenge)
            .map_err(|_| Status::invalid_argument("challenge: it must have 32 bytes"))?;
        let port =
            u16::try_from(port).map_err(|_| Status::invalid_argument("port: it is too large"))?;

        let command = CommandLine { challenge: Challenge(challenge), port: NonZeroU16::new(port) };
        let url = provider.begin_for(command).await.map_err(|error| provider_status(&error))?;
        Ok(Response::new(wire::BeginLoginReply { url }))
    }

    async fn finish_login(
        &self,
        request: Request<wire::FinishLoginRequest>,
    ) -> Result<Response<wire::FinishLoginReply>, Status> {
        let wrong_code = || {
            let message = "the confirmation code is wrong, too old, or from another `muster login`";
            with_code(Code::NotFound, ErrorCode::SIGN_IN_FAILED, message)
        };
        let wire::FinishLoginRequest { secret, code } = request.into_inner();
        let code = ConfirmationCode::parse(&code).ok_or_else(wrong_code)?;
        let seed = self.seed(Challenge::of(&secret), &code)?;
        let token =
            UserToken::with_unique_name(CredentialKind::Login.name(), &seed, self.authority);
        let id = TokenId::of_user_token(&token.name);

        let people = self.context.driver.read_linearizable(State::people).await;
        let people = people.map_err(|error| status_of(&error))?;
        let now = Clock.now();
        let stored = people.token(&id).filter(|stored| {
            stored.hash == token.hash().0 && now <= stored.created.plus(SIGN_IN_TIMEOUT.into())
        });
        let stored = stored.ok_or_else(wrong_code)?;

        if let Some(person) = stored.holder.as_ref().and_then(|holder| people.get(holder.person)) {
            audit::signed_in(person.name.as_str());
        }
        audit::object("tokens", "", &id.0);
        let ttl_s = stored.expires.map_or(0, |end| end.0.saturating_sub(now.0).div_ceil(1000));
        Ok(Response::new(wire::FinishLoginReply { token: token.expose(), ttl_s }))
    }
}

/// Logs whether the provider can be used. The coordinator does not wait for it.
pub(crate) async fn report_provider(provider: Arc<RelyingParty>) -> Result<(), Infallible> {
    let redirect_url = provider.redirect_url();
    match provider.probe().await {
        Ok(()) => info!(redirect_url, "single sign-on is on; the provider must know this URL"),
        Err(error) => warn!(redirect_url, %error, "nobody can sign in with the provider yet"),
    }
    Ok(())
}
