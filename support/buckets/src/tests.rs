//! The client against a server that does what real ones do.

mod redirects;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, TcpListener};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use object_store::ClientOptions;
use object_store::client::{HttpConnector as _, HttpErrorKind, HttpRequest};
use parking_lot::Mutex;

use crate::guard::Guard;
use crate::transport::{Bucket, Connector};
use crate::{Author, Error, Identity, IdentityError, Location, NamespaceRules, Reach};

struct Server {
    url: String,
    /// The heads of all requests so far, in lower case.
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    /// Answers each request with what `respond` returns for its head, and closes the connection.
    fn start(respond: impl Fn(&str) -> String + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let seen = Arc::clone(&requests);
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let head = head.join("\n").to_lowercase();
                seen.lock().push(head.clone());
                let _ = stream.write_all(respond(&head).as_bytes());
            }
        });
        Self { url, requests }
    }

    fn location(&self, uri: &str) -> Location {
        let setting = |name: &str| match name {
            "AWS_ENDPOINT_URL_S3" => Some(self.url.clone()),
            "AWS_ENDPOINT_URL" => Some("not used".into()),
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" => Some("key".into()),
            _ => None,
        };
        Location::new(uri, setting, None).unwrap()
    }
}

fn response(status: &str, length: usize, body: &str) -> String {
    format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: \
         {length}\r\n\r\n{body}"
    )
}

fn listing(objects: &[(&str, usize)]) -> String {
    let entries = objects.iter().map(|(key, size)| {
        format!(
            "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>2024-01-01T00:00:00Z</LastModified></Contents>"
        )
    });
    let body = format!("<ListBucketResult>{}</ListBucketResult>", entries.collect::<String>());
    response("200 OK", body.len(), &body)
}

#[tokio::test]
async fn a_download_is_resumed_for_as_long_as_bytes_arrive() {
    // Each connection breaks after one byte, more often than object_store retries.
    const TEXT: &str = "abcdefghijklm";
    let server = Server::start(|head| {
        let Some((_, range)) = head.split_once("range: bytes=") else {
            return response("200 OK", TEXT.len(), &TEXT[..1]);
        };
        let start: usize = range.split('-').next().unwrap().parse().unwrap();
        // object_store asks for a closed range. Refusing that ends its retries without a backoff.
        if range.split_once('-').unwrap().1.starts_with(|next: char| next.is_ascii_digit()) {
            return response("403 Forbidden", 0, "");
        }
        let status = format!("206 Part\r\nContent-Range: bytes {start}-12/13");
        response(&status, TEXT.len() - start, &TEXT[start..=start])
    });
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    server.location("s3://bucket/file").download(&file).await.unwrap();
    assert_eq!(std::fs::read_to_string(file).unwrap(), TEXT);
    assert!(server.requests.lock().last().unwrap().contains("if-match: \"1\""));
}

#[tokio::test]
async fn empty_folders_are_created_and_keys_that_are_no_paths_are_skipped() {
    let server = Server::start(|head| match head.split(' ').nth(1).unwrap() {
        "/bucket/in/a" => response("200 OK", 1, "a"),
        path if path.contains("list-type") => {
            listing(&[("in/", 0), ("in//b", 1), ("in/../c", 1), ("in/a", 1), ("in/empty/", 0)])
        }
        _ => response("404 Not Found", 0, ""),
    });
    let folder = tempfile::tempdir().unwrap();
    let location = server.location("s3://bucket/in");
    location.download(folder.path()).await.unwrap();
    assert_eq!(crate::files(folder.path()).unwrap(), [folder.path().join("a")]);
    assert!(folder.path().join("empty").is_dir());
    assert_eq!(location.take_skipped_keys(), ["in//b", "in/../c"]);
}

#[tokio::test]
async fn the_region_of_a_bucket_is_followed_and_objects_are_deleted_one_by_one() {
    let server = Server::start(|head| match head {
        _ if !head.contains("/eu-west-1/s3/") => {
            response("301 Moved\r\nx-amz-bucket-region: eu-west-1", 0, "")
        }
        _ if head.starts_with("get ") => listing(&[("job/old/a", 1)]),
        _ if head.starts_with("delete ") => response("204 No Content", 0, ""),
        _ => response("501 Not Implemented", 0, ""),
    });
    server.location("s3://bucket/job").delete("old").await.unwrap();
    let requests = server.requests.lock();
    assert_eq!(requests.len(), 3, "only the first request is redirected: {requests:#?}");
    assert!(requests[2].starts_with("delete /bucket/job/old/a "), "{requests:#?}");
}

#[tokio::test]
async fn an_upload_may_take_longer_than_a_server_may_be_silent() {
    const READ_TIMEOUT: Duration = Duration::from_millis(20);
    muster_trust::install_crypto_provider();
    let bucket = Bucket {
        credentials: None,
        guard: None,
        configured_region: String::new(),
        actual_region: OnceLock::new(),
        skipped_keys: Mutex::default(),
        accepts_gzip: Default::default(),
    };
    let options = ClientOptions::new().with_allow_http(true).with_read_timeout(READ_TIMEOUT);
    let client = Connector(Arc::new(bucket)).connect(&options).unwrap();
    let request = |server: &TcpListener, body: &str| {
        let mut request = HttpRequest::new(body.to_owned().into());
        *request.method_mut() = "PUT".parse().unwrap();
        *request.uri_mut() = format!("http://{}/a", server.local_addr().unwrap()).parse().unwrap();
        request
    };
    let [slow, silent] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let error = client.execute(request(&silent, "")).await.unwrap_err();
    assert_eq!(error.kind(), HttpErrorKind::Timeout);

    let upload = request(&slow, "0123456789");
    std::thread::spawn(move || {
        let (mut stream, _) = slow.accept().unwrap();
        let mut reader = BufReader::new(&stream);
        let head = (&mut reader).lines().map_while(Result::ok);
        head.take_while(|line| !line.is_empty()).for_each(drop);
        for _ in 0..10 {
            std::thread::park_timeout(READ_TIMEOUT);
            reader.read_exact(&mut [0]).unwrap();
        }
        stream.write_all(response("200 OK", 0, "").as_bytes()).unwrap();
    });
    assert!(client.execute(upload).await.unwrap().status().is_success());
}

#[test]
fn a_bundle_without_certificates_is_refused() {
    for bundle in ["/dev/zero", "/missing", "-----BEGIN"] {
        let setting = |name: &str| (name == "AWS_CA_BUNDLE").then(|| bundle.to_owned());
        assert!(
            matches!(Location::new("s3://bucket", setting, None), Err(Error::Authorities)),
            "{bundle}"
        );
    }
}

#[derive(Debug)]
struct Rules(Reach);

impl NamespaceRules for Rules {
    fn reach(&self, _: &str, _: IpAddr, _: Author) -> Reach {
        self.0
    }

    fn is_reserved(&self, name: &str) -> bool {
        name == "state.backup"
    }
}

/// Returns the identity of a container whose token file has this text, and its provider.
fn container_identity(token: &str) -> (Identity, Server, tempfile::NamedTempFile) {
    let provider = Server::start(|_| {
        let body = r#"{"AccessKeyId": "id", "SecretAccessKey": "secret", "Token": "session",
            "Expiration": "2999-01-01T00:00:00Z"}"#;
        response("200 OK", body.len(), body)
    });
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, token).unwrap();
    let variable = |name: &str| match name {
        "MUSTER_BUCKET_IDENTITY" => Some("container".to_owned()),
        "AWS_CONTAINER_CREDENTIALS_FULL_URI" => Some(provider.url.clone()),
        "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE" => Some(file.path().display().to_string()),
        _ => None,
    };
    (Identity::from_variables(&variable).unwrap().unwrap(), provider, file)
}

/// Looks an object up as a daemon does for a namespace with an identity.
async fn look_up(server: &Server, uri: &str, reach: Reach, author: Author) -> Result<bool, Error> {
    let (identity, _provider, _file) = container_identity("proof");
    let setting = |name: &str| (name == "AWS_ENDPOINT_URL").then(|| server.url.clone());
    let guard = Guard::new(Arc::new(Rules(reach)), author);
    Location::open(uri, &setting, Some(identity), Some(guard))?.exists().await
}

#[tokio::test]
async fn a_namespace_reaches_a_private_address_only_if_it_is_an_s3_server() {
    let other = Server::start(|_| response("200 OK", 6, "secret"));
    assert!(look_up(&other, "s3://admin/status", Reach::OnlyStorage, Author::Other).await.is_err());
    let requests = std::mem::take(&mut *other.requests.lock());
    assert!(requests.len() == 1 && requests[0].starts_with("get / "), "{requests:?}");

    assert!(look_up(&other, "s3://admin/status", Reach::Forbidden, Author::Owner).await.is_err());
    assert_eq!(other.requests.lock().len(), 0);

    let storage = Server::start(|head| {
        let denied = "<?xml version=\"1.0\"?>\n<Error>\n<Code>AccessDenied</Code></Error>";
        if head.starts_with("get / ") {
            return response("403 Forbidden", denied.len(), denied);
        }
        response("200 OK", 0, "")
    });
    assert!(look_up(&storage, "s3://team/a", Reach::OnlyStorage, Author::Other).await.unwrap());
}

#[tokio::test]
async fn the_identity_signs_only_for_the_owners_servers_and_never_for_backups() {
    for (uri, author, is_signed) in [
        ("s3://team/a", Author::Owner, true),
        ("s3://team/a", Author::Other, false),
        ("s3://backups/state.backup", Author::Owner, false),
    ] {
        let server = Server::start(|_| response("200 OK", 0, ""));
        assert!(look_up(&server, uri, Reach::Allowed, author).await.unwrap());
        let request = server.requests.lock().remove(0);
        for header in ["authorization:", "x-amz-security-token:"] {
            assert_eq!(request.contains(header), is_signed, "{request}");
        }
    }
}

#[tokio::test]
async fn a_token_file_may_end_in_a_newline_and_is_read_again() {
    let (identity, provider, file) = container_identity("first\nsecond\n");
    assert!(matches!(identity.lend().await, Err(IdentityError::Unavailable(_))));
    assert_eq!(provider.requests.lock().len(), 0);

    std::fs::write(&file, "proof\r\n").unwrap();
    assert!(identity.lend().await.unwrap().contains("AWS_SESSION_TOKEN=session"));
    assert!(provider.requests.lock()[0].lines().any(|line| line == "authorization: proof"));
}

#[test]
fn the_name_of_a_bucket_cannot_choose_the_host() {
    let setting = |name: &str| (name == "AWS_S3_ADDRESSING_STYLE").then(|| "virtual".to_owned());
    assert!(Location::new("s3://my.bucket-1/key", setting, None).is_ok());
    for uri in ["s3://other.example?/key", "s3://other.example#/key", "s3://a:1\\/key"] {
        assert!(matches!(Location::new(uri, setting, None), Err(Error::Uri)), "{uri}");
    }
}
