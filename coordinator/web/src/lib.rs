//! L2: the web page (`docs/web.md`): its files, and the calls that it makes.
//!
//! A call comes from a browser to the HTTP port on loopback, or from the proxy of `muster web` to the gRPC port, which is the one
//! that a login knows. The leader answers it.

mod actions;
mod browser;
mod experiment;
mod job;
mod jobs;
mod log;
mod nodes;
mod pages;
mod proxy;
mod routes;
mod run;
mod site;
mod streams;
mod subject;
mod submit;
mod view;

pub use browser::BrowserGuard;
pub use proxy::WebProxy;
pub use routes::{WebService, is_call, is_site};
pub use streams::WebStreams;
