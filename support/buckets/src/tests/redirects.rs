//! The redirects of a namespace's server, which the daemon follows within its rules.

use std::net::IpAddr;
use std::sync::Arc;

use super::{Server, container_identity, response};
use crate::guard::Guard;
use crate::{Author, Error, Location, NamespaceRules, Reach};

/// Lets the daemon's owner name any address, and judges those of others alike.
#[derive(Debug)]
struct ForOthers(Reach);

impl NamespaceRules for ForOthers {
    fn reach(&self, _: &str, _: IpAddr, author: Author) -> Reach {
        if author == Author::Owner { Reach::Allowed } else { self.0 }
    }

    fn is_reserved(&self, _: &str) -> bool {
        false
    }
}

fn redirect_to(target: &str) -> String {
    response(&format!("307 Temporary Redirect\r\nLocation: {target}"), 0, "")
}

fn redirecting_to(target: &Server) -> Server {
    let answer = redirect_to(&format!("{}/moved?signature=1", target.url));
    Server::start(move |_| answer.clone())
}

/// Looks an object up with the owner's settings: the machine's identity, or a token for `gs://`.
async fn look_up(server: &Server, uri: &str, reach: Reach) -> Result<bool, Error> {
    let (identity, _provider, _file) = container_identity("proof");
    let setting = |name: &str| match name {
        "AWS_ENDPOINT_URL" | "STORAGE_EMULATOR_HOST" => Some(server.url.clone()),
        "GOOGLE_OAUTH_ACCESS_TOKEN" => Some("token".to_owned()),
        _ => None,
    };
    let guard = Guard::new(Arc::new(ForOthers(reach)), Author::Owner);
    Location::open(uri, &setting, Some(identity), Some(guard))?.exists().await
}

#[tokio::test]
async fn a_redirect_to_another_server_is_followed_without_credentials() {
    for uri in ["s3://team/a", "gs://team/a"] {
        let target = Server::start(|_| response("200 OK", 0, ""));
        let server = redirecting_to(&target);
        assert!(look_up(&server, uri, Reach::Allowed).await.unwrap());

        assert!(server.requests.lock()[0].contains("authorization:"));
        let request = target.requests.lock().remove(0);
        assert!(request.starts_with("head /moved?signature=1 "), "{request}");
        assert!(request.contains(&target.url.replace("http://", "host: ")), "{request}");
        assert!(!request.contains("authorization") && !request.contains("token"), "{request}");
    }
}

#[tokio::test]
async fn a_redirect_reaches_only_what_any_namespace_may_name() {
    let other = Server::start(|_| response("200 OK", 6, "secret"));
    let server = redirecting_to(&other);
    assert!(look_up(&server, "s3://team/a", Reach::Forbidden).await.is_err());
    assert_eq!(other.requests.lock().len(), 0);

    assert!(look_up(&server, "s3://team/a", Reach::OnlyStorage).await.is_err());
    let requests = std::mem::take(&mut *other.requests.lock());
    assert!(requests.len() == 1 && requests[0].starts_with("get / "), "{requests:?}");

    let storage = Server::start(|_| response("200 OK\r\nx-amz-request-id: 1", 0, ""));
    assert!(look_up(&redirecting_to(&storage), "s3://team/a", Reach::OnlyStorage).await.unwrap());
}

#[tokio::test]
async fn redirects_within_a_server_keep_the_credentials_and_must_end() {
    let server = Server::start(|head| match head {
        _ if head.starts_with("head /team/a ") => redirect_to("b"),
        _ if head.starts_with("head /team/b ") => response("200 OK", 0, ""),
        _ if head.starts_with("head /team/scheme ") => redirect_to("unknown:b"),
        _ => redirect_to("again"),
    });
    assert!(look_up(&server, "s3://team/a", Reach::Forbidden).await.unwrap());
    assert!(server.requests.lock()[1].contains("authorization:"));

    for uri in ["s3://team/again", "s3://team/scheme"] {
        assert!(look_up(&server, uri, Reach::Allowed).await.is_err(), "{uri}");
    }
}
