//! Sends the token of a container to its provider of credentials.
//!
//! object_store would put the file into a header unchanged, and panic if it ends in a newline. So
//! it gets an empty file, and this transport sets the header.

use std::io;
use std::path::PathBuf;

use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientOptions, HeaderValue};

use crate::transport::permanent;

/// The path of the token, which is read for each request because it is renewed.
#[derive(Debug)]
pub(crate) struct TokenFile(pub(crate) PathBuf);

impl HttpConnector for TokenFile {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = ReqwestConnector::default().connect(options)?;
        Ok(HttpClient::new(Transport { file: self.0.clone(), client }))
    }
}

#[derive(Debug)]
struct Transport {
    file: PathBuf,
    client: HttpClient,
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let unusable = |why: &dyn std::fmt::Display| {
            permanent(io::Error::other(format!("{}: {why}", self.file.display())))
        };
        let text = tokio::fs::read(&self.file).await.map_err(|error| unusable(&error))?;
        let mut token = HeaderValue::from_bytes(text.trim_ascii())
            .map_err(|_| unusable(&"it must hold the token as a single line of text"))?;
        token.set_sensitive(true);
        request.headers_mut().insert("authorization", token);
        self.client.execute(request).await
    }
}
