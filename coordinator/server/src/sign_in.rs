//! Single sign-on for `muster login` (ADR 55).
//!
//! The command begins with the hash of a secret. When the provider sends the browser back, the
//! leader issues a short-lived invitation that is derived from that hash and a new confirmation
//! code, and gives the browser only the code. The command then presents its secret and the code,
//! from which the leader derives the same invitation, and exchanges it for a login. Nothing is
//! stored until the provider has authenticated the person.

mod callback;
mod code;

use std::convert::Infallible;
use std::num::NonZeroU16;
use std::sync::Arc;

use muster_apiserver::{
    CredentialRequest, RestContext, audit, issue_credential, provider_status, status_of, with_code,
};
use muster_driver::Clock;
use muster_model::{CredentialKind, ErrorCode, TokenId};
use muster_oidc::{Challenge, CommandLine, RelyingParty, SIGN_IN_TIMEOUT};
use muster_proto::v1 as wire;
use muster_state::{Basis, State};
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

    /// Returns the seed of a sign-in's invitation or of its login.
    fn seed(
        &self,
        kind: CredentialKind,
        challenge: Challenge,
        code: &ConfirmationCode,
    ) -> Result<Seed, Status> {
        let input = format!("{}:{}", kind.name(), code.as_str());
        let bytes = self.provider()?.credential_seed(challenge, &input);
        Ok(Seed::from_bytes(&bytes).expect("a seed has 32 bytes"))
    }

    /// Returns the id and the hash of the token that a seed gives.
    fn token_of(&self, kind: CredentialKind, seed: &Seed) -> (TokenId, [u8; 32]) {
        let token = UserToken::with_unique_name(kind.name(), seed, self.authority);
        (TokenId::of_user_token(&token.name), token.hash().0)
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
        let challenge = Challenge::of(&secret);
        let invitation_seed = self.seed(CredentialKind::Invitation, challenge, &code)?;
        let invitation = self.token_of(CredentialKind::Invitation, &invitation_seed);
        let seed = self.seed(CredentialKind::Login, challenge, &code)?;
        let login = self.token_of(CredentialKind::Login, &seed);

        // A wrong code writes nothing. The login exists already if the command is retrying.
        let people = self.context.driver.read_linearizable(State::people).await;
        let people = people.map_err(|error| status_of(&error))?;
        let now = Clock.now();
        let is_recent = |(id, hash): &(TokenId, [u8; 32])| {
            people.token(id).is_some_and(|stored| {
                stored.hash == *hash && now < stored.created.plus(SIGN_IN_TIMEOUT.into())
            })
        };
        if !is_recent(&invitation) && !is_recent(&login) {
            return Err(wrong_code());
        }

        let provider = self.provider()?;
        let (id, hash) = invitation;
        let request = CredentialRequest {
            basis: Basis::Invitation { id, hash },
            kind: CredentialKind::Login,
            ttl: Some(provider.lifetime().into()),
            description: format!("muster login with {}", provider.label()),
            seed,
            ca: self.authority,
        };
        let issued = issue_credential(&self.context.driver, request).await;
        let issued = issued.map_err(|error| status_of(&error))?;
        audit::signed_in(&issued.name);

        let now = Clock.now();
        let ttl_s = issued.expires.map_or(0, |end| end.0.saturating_sub(now.0).div_ceil(1000));
        Ok(Response::new(wire::FinishLoginReply { token: issued.token.expose(), ttl_s }))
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
