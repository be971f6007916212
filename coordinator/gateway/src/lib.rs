//! L2: the gateway, which passes the requests of clients to the replicas of services.
//!
//! ```text
//!  connection -> request (caller, address) -> route -> graph
//!                                               |
//!                          backend (relay, logger, batcher) -> balancer -> pool -> tunnel
//!                             |
//!                           meter -> report -> leader (autoscaler, traffic) -> Scale
//! ```
//!
//! Every member runs one. It takes its routes from the member's applied state, so requests depend
//! on neither the leader nor the log. Only changes of a replica count are committed.

mod address;
mod autoscaler;
mod backend;
mod balancer;
mod batcher;
mod body;
mod call;
mod connection;
mod egress;
mod gateway;
mod graph;
mod grpc;
mod leader;
mod logger;
mod meter;
mod metrics;
mod notebook;
mod overload;
mod pool;
mod refusal;
mod relay;
mod repoll;
mod report;
mod request;
mod revocation;
mod route;
mod table;
mod usage;

pub use egress::{AdminClient, AllowedHost, InvalidHost, Policy as EgressPolicy};
pub use gateway::{Gateway, Parts};
pub use leader::Scaler;
pub use metrics::Meters;
pub use notebook::{InvalidDomain, NotebookDomain, NotebookLinks, NotebookSite, is_notebook_host};
pub use report::GatewayService;
