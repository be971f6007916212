//! Registry authentication as in the distribution specification: `WWW-Authenticate` with Basic or
//! Bearer.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, WWW_AUTHENTICATE};
use reqwest::{Client, RequestBuilder};
use serde::Deserialize;

use crate::registry::Login;

/// The credentials that a registry requires.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// A user name and password.
    Basic,
    /// A token issued by the server at `realm`.
    Bearer { realm: String, service: Option<String>, scope: Option<String> },
}

/// The token server's response. It may use either field; Docker Hub sends both.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

/// Why the token server provided no token.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TokenError {
    #[error(transparent)]
    Request(#[from] reqwest::Error),
    // The parser's message is left out because it may quote a token.
    #[error("the response of its token server is not a JSON object with a token")]
    Unreadable,
}

impl TokenResponse {
    fn parse(body: &[u8]) -> Option<String> {
        let response: Self = serde_json::from_slice(body).ok()?;
        [response.token, response.access_token]
            .into_iter()
            .flatten()
            .find(|token| !token.is_empty())
    }
}

impl Challenge {
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(WWW_AUTHENTICATE).iter();
        values.find_map(|header| Self::parse(header.to_str().ok()?))
    }

    fn parse(text: &str) -> Option<Self> {
        let (scheme, mut rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let mut realm = None;
        let mut service = None;
        let mut scope = None;
        while let Some((name, after)) = rest.split_once('=') {
            // Commas separate the parameters, but may also occur inside quotes.
            let (value, after) = match after.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"')?,
                None => after.split_once(',').unwrap_or((after, "")),
            };
            let parameter = match name.trim_matches([' ', ',']) {
                "realm" => &mut realm,
                "service" => &mut service,
                "scope" => &mut scope,
                _ => &mut None,
            };
            *parameter = Some(value.to_owned());
            rest = after;
        }
        Some(Self::Bearer { realm: realm?, service, scope })
    }

    /// Returns the `Authorization` header for this challenge, or `None` if the required login
    /// is missing.
    pub(crate) async fn authorize(
        self,
        client: &Client,
        login: Option<&Login>,
        repository: &str,
    ) -> Result<Option<String>, TokenError> {
        let (realm, service, scope) = match self {
            Self::Basic => return Ok(login.and_then(basic_header)),
            Self::Bearer { realm, service, scope } => (realm, service, scope),
        };
        let scope = scope.unwrap_or_else(|| format!("repository:{repository}:pull"));
        let mut fields = form_urlencoded::Serializer::new(String::new());
        fields.append_pair("scope", &scope);
        if let Some(service) = &service {
            fields.append_pair("service", service);
        }

        let request: RequestBuilder = if let Some(Login::IdentityToken(token)) = login {
            fields.append_pair("grant_type", "refresh_token");
            fields.append_pair("client_id", "muster");
            fields.append_pair("refresh_token", token);
            let form = "application/x-www-form-urlencoded";
            client.post(realm).header(CONTENT_TYPE, form).body(fields.finish())
        } else {
            let separator = if realm.contains('?') { '&' } else { '?' };
            let request = client.get(format!("{realm}{separator}{}", fields.finish()));
            match login.and_then(basic_header) {
                Some(header) => request.header(AUTHORIZATION, header),
                None => request,
            }
        };

        let body = request.send().await?.error_for_status()?.bytes().await?;
        let token = TokenResponse::parse(&body).ok_or(TokenError::Unreadable)?;
        Ok(Some(format!("Bearer {token}")))
    }
}

fn basic_header(login: &Login) -> Option<String> {
    let Login::Password { user, password } = login else { return None };
    Some(format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_read() {
        assert_eq!(Challenge::parse("Basic realm=\"x\""), Some(Challenge::Basic));
        let text = r#"Bearer realm="https://a.example/token",service=r.example, scope="repository:a/b:pull,push",error="x""#;
        let challenge = Challenge::Bearer {
            realm: "https://a.example/token".into(),
            service: Some("r.example".into()),
            scope: Some("repository:a/b:pull,push".into()),
        };
        assert_eq!(Challenge::parse(text), Some(challenge));
        assert_eq!(Challenge::parse("Bearer service=\"x\""), None);
        assert_eq!(Challenge::parse("Negotiate"), None);
    }
}
