//! The authorization code flow.

use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use openidconnect::core::{
    CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreErrorResponseType,
    CoreGenderClaim, CoreIdToken, CoreIdTokenVerifier, CoreTokenResponse,
};
use openidconnect::{
    AccessToken, AuthType, AuthorizationCode, ClaimsVerificationError, ClientId, ClientSecret,
    CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, IssuerUrl, Nonce,
    OAuth2TokenResponse as _, PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError,
    Scope, StandardErrorResponse, SubjectIdentifier, TokenResponse as _, UserInfoClaims,
    UserInfoError,
};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::claims::{Claims, Identity};
use crate::config::{Config, ConfigError, redirect_url};
use crate::error::{Error, printable, with_causes};
use crate::http::{HttpClient, REQUEST_TIMEOUT};
use crate::metadata::{Metadata, MetadataCache};
use crate::state::{Challenge, Client, CommandLine, StateKey, encode, parameter, random_bytes};

/// How far this machine's clock may be ahead of the provider's.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);
/// The number of callbacks that may call the provider at once. Anybody can send a callback.
const MAX_CONCURRENT_CALLBACKS: usize = 16;

/// A client with the endpoints of a discovery document.
type ProviderClient = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// A sign-in to the web page that has begun.
#[derive(Clone)]
pub struct Begun {
    /// Where to send the browser.
    pub url: String,
    /// The secret that the browser keeps for [`RelyingParty::finish`].
    pub pending: String,
}

/// Muster as a client of one provider.
#[derive(Debug)]
pub struct RelyingParty {
    config: Config,
    label: String,
    redirect_url: RedirectUrl,
    key: StateKey,
    http: HttpClient,
    metadata: MetadataCache,
    callbacks: Semaphore,
}

impl RelyingParty {
    /// Creates the client without calling the provider. All members must pass the same
    /// `cluster_secret`.
    ///
    /// # Errors
    /// If the settings or their files are invalid.
    pub fn new(
        config: Config,
        public_url: &str,
        cluster_secret: &str,
    ) -> Result<Self, ConfigError> {
        config.validate(Some(public_url))?;
        let invalid = |problem: String| ConfigError {
            problems: vec![problem],
            redirect_url: redirect_url(public_url),
        };
        let issuer = IssuerUrl::new(config.issuer.clone())
            .map_err(|error| invalid(format!("--oidc-issuer: {error}")))?;
        let redirect_url = RedirectUrl::new(redirect_url(public_url))
            .map_err(|error| invalid(format!("--public-url: {error}")))?;

        Ok(Self {
            label: issuer.url().host_str().unwrap_or(&config.issuer).to_owned(),
            redirect_url,
            key: StateKey::new(cluster_secret),
            http: HttpClient::new(&config, issuer.url()).map_err(invalid)?,
            metadata: MetadataCache::new(issuer),
            callbacks: Semaphore::new(MAX_CONCURRENT_CALLBACKS),
            config,
        })
    }

    /// Returns the provider's host name, for buttons and messages.
    pub fn label(&self) -> &str {
        &self.label
    }

    /// Returns how long the credential of a sign-in is valid.
    pub fn lifetime(&self) -> Duration {
        self.config.lifetime()
    }

    /// Returns the URL that must be registered at the provider.
    pub fn redirect_url(&self) -> &str {
        self.redirect_url.as_str()
    }

    /// Fetches the provider's discovery document and keys.
    ///
    /// # Errors
    /// If nobody could sign in now.
    pub async fn probe(&self) -> Result<(), Error> {
        self.metadata.get(&self.http).await.map(drop)
    }

    /// Begins a sign-in to the web page.
    ///
    /// # Errors
    /// If the provider cannot be used.
    pub async fn begin(&self) -> Result<Begun, Error> {
        let pending = encode(&random_bytes::<32>());
        let url = self.authorization_url(Client::Page(Challenge::of(pending.as_bytes()))).await?;
        Ok(Begun { url, pending })
    }

    /// Finishes a sign-in to the web page, given the query with which the provider redirected.
    ///
    /// # Errors
    /// Why the person is not signed in.
    pub async fn finish(&self, pending: &str, query: &str) -> Result<Identity, Error> {
        self.complete(Client::Page(Challenge::of(pending.as_bytes())), query).await
    }

    /// Begins a sign-in for `muster login`, and returns the URL for the browser.
    ///
    /// # Errors
    /// If the provider cannot be used.
    pub async fn begin_for(&self, command: CommandLine) -> Result<String, Error> {
        self.authorization_url(Client::CommandLine(command)).await
    }

    /// Returns the `muster login` to which a callback belongs.
    ///
    /// # Errors
    /// If its state is invalid, too old, or the web page's.
    pub fn command_of(&self, query: &str) -> Result<CommandLine, Error> {
        let state = parameter(query, "state").ok_or(Error::State)?;
        match self.key.open(&state, SystemTime::now())? {
            Client::CommandLine(command) => Ok(command),
            Client::Page(_) => Err(Error::State),
        }
    }

    /// Finishes a sign-in for `muster login`.
    ///
    /// # Errors
    /// Why the person is not signed in.
    pub async fn finish_for(&self, command: CommandLine, query: &str) -> Result<Identity, Error> {
        self.complete(Client::CommandLine(command), query).await
    }

    /// Derives the seed of the credential that a command gets for a confirmation code.
    pub fn credential_seed(&self, challenge: Challenge, code: &str) -> [u8; 32] {
        self.key.derive("credential", &[&challenge.0[..], code.as_bytes()].concat())
    }

    async fn authorization_url(&self, client: Client) -> Result<String, Error> {
        let metadata = self.metadata.get(&self.http).await?;
        let state = self.key.sign(client, SystemTime::now());
        let nonce = self.nonce(&state);
        let challenge = PkceCodeChallenge::from_code_verifier_sha256(&self.verifier(&state));

        let (url, _, _) = self
            .client(&metadata, None)
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                || CsrfToken::new(state),
                || nonce,
            )
            .add_scopes(self.scopes(&metadata))
            .set_pkce_challenge(challenge)
            .url();
        Ok(url.into())
    }

    /// Returns the scopes besides `openid`. Some providers send groups only for the scope `groups`,
    /// and others refuse a scope that they do not know.
    fn scopes(&self, metadata: &Metadata) -> Vec<Scope> {
        let mut scopes = self.config.scopes.clone();
        if scopes.is_empty() {
            scopes = vec!["email".into(), "profile".into()];
            let mut supported = metadata.scopes_supported().into_iter().flatten();
            if supported.any(|scope| scope.as_str() == "groups") {
                scopes.push("groups".into());
            }
        }
        scopes.into_iter().filter(|scope| scope != "openid").map(Scope::new).collect()
    }

    fn nonce(&self, state: &str) -> Nonce {
        Nonce::new(encode(&self.key.derive("nonce", state.as_bytes())))
    }

    fn verifier(&self, state: &str) -> PkceCodeVerifier {
        PkceCodeVerifier::new(encode(&self.key.derive("verifier", state.as_bytes())))
    }

    fn client(&self, metadata: &Metadata, secret: Option<String>) -> ProviderClient {
        let methods = metadata.token_endpoint_auth_methods_supported();
        let accepts_basic = methods
            .is_none_or(|methods| methods.contains(&CoreClientAuthMethod::ClientSecretBasic));
        let auth_type = if accepts_basic { AuthType::BasicAuth } else { AuthType::RequestBody };

        let id = ClientId::new(self.config.client_id.clone());
        CoreClient::from_provider_metadata((**metadata).clone(), id, secret.map(ClientSecret::new))
            .set_redirect_uri(self.redirect_url.clone())
            .set_auth_type(auth_type)
    }

    async fn complete(&self, expected: Client, query: &str) -> Result<Identity, Error> {
        let state = parameter(query, "state").ok_or(Error::State)?;
        if self.key.open(&state, SystemTime::now())? != expected {
            return Err(Error::State);
        }
        let code = self.authorization_code(query)?;

        let Ok(_permit) = tokio::time::timeout(REQUEST_TIMEOUT, self.callbacks.acquire()).await
        else {
            return Err(Error::Unreachable("too many sign-ins are waiting for it".into()));
        };
        let metadata = self.metadata.get(&self.http).await?;
        let secret = self.config.read_client_secret().map_err(Error::Misconfigured)?;
        let client = self.client(&metadata, secret);
        let tokens = self.exchange(&client, code, &state).await?;
        let id_token =
            tokens.id_token().ok_or_else(|| Error::Misconfigured("it sent no ID token".into()))?;

        let nonce = self.nonce(&state);
        let subject = match self.verify(id_token, &metadata, &nonce) {
            // The provider may have rotated its keys.
            Err(Error::Signature(_)) => {
                let metadata = self.metadata.refresh(&self.http, Instant::now()).await?;
                self.verify(id_token, &metadata, &nonce)?
            }
            verdict => verdict?,
        };

        let mut claims = all_claims(id_token)
            .ok_or_else(|| Error::Misconfigured("its ID token cannot be read".into()))?;
        if claims.is_incomplete(&self.config) {
            claims.complete(self.userinfo(&client, tokens.access_token(), subject).await?);
        }
        claims.admit(&self.config)
    }

    fn authorization_code(&self, query: &str) -> Result<AuthorizationCode, Error> {
        // RFC 9207: a provider may name itself in the callback.
        if let Some(issuer) = parameter(query, "iss")
            && issuer != self.config.issuer
        {
            let expected = &self.config.issuer;
            return Err(Error::Issuer(format!("{} is not {expected}", printable(&issuer))));
        }
        if let Some(error) = parameter(query, "error") {
            let description = parameter(query, "error_description");
            return Err(Error::Refused(oauth_error(&error, description.as_ref())));
        }
        let code = parameter(query, "code");
        code.map(AuthorizationCode::new).ok_or_else(|| Error::Refused("it sent no code".into()))
    }

    async fn exchange(
        &self,
        client: &ProviderClient,
        code: AuthorizationCode,
        state: &str,
    ) -> Result<CoreTokenResponse, Error> {
        let request = client
            .exchange_code(code)
            .map_err(|_| Error::Misconfigured("it has no token endpoint".into()))?;
        let reply = request.set_pkce_verifier(self.verifier(state)).request_async(&self.http).await;
        reply.map_err(|error| match error {
            RequestTokenError::Request(error) => error,
            RequestTokenError::ServerResponse(response) => token_refusal(&response),
            // The parser's message may quote a token.
            RequestTokenError::Parse(error, _) => Error::Misconfigured(format!(
                "the reply of its token endpoint is invalid at `{}`",
                printable(&error.path().to_string())
            )),
            RequestTokenError::Other(reason) => {
                Error::Misconfigured(format!("its token endpoint failed: {}", printable(&reason)))
            }
        })
    }

    /// Verifies an ID token, and returns its subject.
    fn verify(
        &self,
        token: &CoreIdToken,
        metadata: &Metadata,
        nonce: &Nonce,
    ) -> Result<SubjectIdentifier, Error> {
        // The verifier of a public client refuses unsigned tokens and symmetric signatures.
        let id = ClientId::new(self.config.client_id.clone());
        let issuer = metadata.issuer().clone();
        let verifier =
            CoreIdTokenVerifier::new_public_client(id.clone(), issuer, metadata.jwks().clone())
                .allow_any_alg()
                .set_other_audience_verifier_fn(|_| true)
                .set_time_fn(|| (SystemTime::now() - CLOCK_TOLERANCE).into());
        let claims = token.claims(&verifier, nonce).map_err(verification_error)?;

        // A token with several audiences must say which of them it was issued to.
        let party = claims.authorized_party();
        if party.map_or(claims.audiences().len() > 1, |party| *party != id) {
            return Err(Error::Audience(format!("its authorized party is not {}", id.as_str())));
        }
        Ok(claims.subject().clone())
    }

    /// Returns the claims of the userinfo endpoint, or none if the provider has no such endpoint.
    async fn userinfo(
        &self,
        client: &ProviderClient,
        token: &AccessToken,
        subject: SubjectIdentifier,
    ) -> Result<Claims, Error> {
        let Ok(request) = client.user_info(token.clone(), Some(subject)) else {
            return Ok(Claims::default());
        };
        let failed = |error: &(dyn std::error::Error + 'static)| {
            Error::Misconfigured(format!("its userinfo endpoint failed: {}", with_causes(error)))
        };

        let reply = request.request_async(&self.http).await;
        let userinfo: UserInfoClaims<Claims, CoreGenderClaim> = match reply {
            Ok(userinfo) => userinfo,
            Err(UserInfoError::Request(error)) => return Err(error),
            Err(error) => return Err(failed(&error)),
        };
        let claims = serde_json::to_value(&userinfo).and_then(serde_json::from_value);
        claims.map_err(|error| failed(&error))
    }
}

/// Returns the payload of a verified ID token. The library keeps only the standard claims.
fn all_claims(token: &CoreIdToken) -> Option<Claims> {
    let payload = BASE64.decode(token.to_string().split('.').nth(1)?).ok()?;
    serde_json::from_slice(&payload).ok()
}

fn oauth_error(error: &str, description: Option<&String>) -> String {
    match description {
        Some(description) => printable(&format!("{error} ({description})")),
        None => printable(error),
    }
}

fn token_refusal(response: &StandardErrorResponse<CoreErrorResponseType>) -> Error {
    let reason = oauth_error(response.error().as_ref(), response.error_description());
    match response.error() {
        CoreErrorResponseType::InvalidClient | CoreErrorResponseType::UnauthorizedClient => {
            Error::Misconfigured(format!("it does not accept the client ID or secret: {reason}"))
        }
        _ => Error::Refused(format!("{reason}; sign in again")),
    }
}

fn verification_error(error: ClaimsVerificationError) -> Error {
    match error {
        ClaimsVerificationError::InvalidIssuer(reason) => Error::Issuer(printable(&reason)),
        ClaimsVerificationError::InvalidAudience(reason) => Error::Audience(printable(&reason)),
        ClaimsVerificationError::InvalidNonce(_) => Error::Nonce,
        ClaimsVerificationError::Expired(_) => Error::Expired,
        ClaimsVerificationError::SignatureVerification(cause) => {
            Error::Signature(with_causes(&cause))
        }
        other => Error::Misconfigured(format!("its ID token is unusable: {}", with_causes(&other))),
    }
}
