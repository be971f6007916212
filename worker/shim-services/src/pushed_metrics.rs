//! Katib's `DBManager` for the program of one replica. `report_metrics` of Katib's Python package
//! sends metrics here.
//!
//! The shim serves it at the port that the package uses, on a loopback address that is unique to
//! the replica. The replica's hosts file maps the service's name to that address.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::thread;

use muster_model::Timestamp;
use muster_proto::katib::db_manager_server::{DbManager, DbManagerServer};
use muster_proto::katib::{
    DeleteObservationLogReply, DeleteObservationLogRequest, GetObservationLogReply,
    GetObservationLogRequest, MetricLog, ObservationLog, ReportObservationLogReply,
    ReportObservationLogRequest,
};
use muster_shim::machine::random;
use muster_shim::{PushedMetric, log_error};
use parking_lot::Mutex;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

/// The port of Katib's `DBManager`.
const DB_MANAGER_PORT: u16 = 6789;
/// How many addresses are tried.
const BIND_ATTEMPTS: usize = 16;
/// How many values are kept for programs that read their metrics back.
const MAX_KEPT_VALUES: usize = 10_000;

struct Service {
    on_metrics: Box<dyn Fn(Vec<PushedMetric>) + Send + Sync>,
    /// The most recent values received.
    kept: Mutex<Vec<MetricLog>>,
}

/// Why the service is not available.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{address}:{}: {source}", DB_MANAGER_PORT)]
    Bind { address: Ipv4Addr, source: io::Error },
    #[error(transparent)]
    Serve(#[from] tonic::transport::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Serves until the process ends.
pub(crate) fn serve(
    listener: TcpListener,
    on_metrics: Box<dyn Fn(Vec<PushedMetric>) + Send + Sync>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let service = Service { on_metrics, kept: Mutex::default() };
    thread::Builder::new().name("metrics".into()).spawn(move || {
        if let Err(error) = accept(listener, service) {
            log_error(format_args!("pushed metrics are not accepted any more: {error}"));
        }
    })?;
    Ok(())
}

fn accept(listener: TcpListener, service: Service) -> Result<(), Error> {
    muster_service::block_on(async {
        let incoming = TcpListenerStream::new(tokio::net::TcpListener::from_std(listener)?);
        let server = Server::builder().add_service(DbManagerServer::new(service));
        Ok(server.serve_with_incoming(incoming).await?)
    })?
}

/// Binds the port at a random loopback address, so that every replica has the port to itself.
pub(crate) fn bind() -> Result<(TcpListener, Ipv4Addr), Error> {
    (1..BIND_ATTEMPTS).find_map(|_| try_bind().ok()).map_or_else(try_bind, Ok)
}

fn try_bind() -> Result<(TcpListener, Ipv4Addr), Error> {
    let number = u32::from_str_radix(&random::hexadecimal()?[..6], 16).unwrap_or_default();
    let [_, b, c, d] = number.to_be_bytes();
    // Avoid the host's usual loopback addresses, and network and broadcast addresses.
    let address = Ipv4Addr::new(127, b | 1, c, d.clamp(1, 254));
    match TcpListener::bind(SocketAddr::from((address, DB_MANAGER_PORT))) {
        Ok(listener) => Ok((listener, address)),
        Err(source) => Err(Error::Bind { address, source }),
    }
}

#[tonic::async_trait]
impl DbManager for Service {
    async fn report_observation_log(
        &self,
        request: Request<ReportObservationLogRequest>,
    ) -> Result<Response<ReportObservationLogReply>, Status> {
        let logs = request.into_inner().observation_log.unwrap_or_default().metric_logs;
        let parse = |log: &MetricLog| {
            let metric = log.metric.clone().unwrap_or_default();
            let time: Result<jiff::Timestamp, _> = log.time_stamp.parse();
            let time = time.ok().and_then(|time| u64::try_from(time.as_millisecond()).ok());
            let at = time.map(Timestamp).ok_or_else(|| {
                let reason =
                    format!("the time {:?} of {} is not RFC 3339", log.time_stamp, metric.name);
                Status::invalid_argument(reason)
            })?;
            Ok(PushedMetric { name: metric.name, at, value: metric.value })
        };
        let values = logs.iter().map(parse).collect::<Result<Vec<_>, Status>>()?;
        (self.on_metrics)(values);
        let mut kept = self.kept.lock();
        kept.extend(logs);
        let surplus = kept.len().saturating_sub(MAX_KEPT_VALUES);
        kept.drain(..surplus);
        Ok(Response::new(ReportObservationLogReply {}))
    }

    async fn get_observation_log(
        &self,
        request: Request<GetObservationLogRequest>,
    ) -> Result<Response<GetObservationLogReply>, Status> {
        let wanted = request.into_inner().metric_name;
        let kept = self.kept.lock();
        let is_wanted = |log: &&MetricLog| {
            wanted.is_empty() || log.metric.as_ref().is_some_and(|metric| metric.name == wanted)
        };
        let metric_logs = kept.iter().filter(is_wanted).cloned().collect();
        let observation_log = Some(ObservationLog { metric_logs });
        Ok(Response::new(GetObservationLogReply { observation_log }))
    }

    async fn delete_observation_log(
        &self,
        _: Request<DeleteObservationLogRequest>,
    ) -> Result<Response<DeleteObservationLogReply>, Status> {
        Err(Status::permission_denied("the metrics of a trial go with the trial; delete that"))
    }
}
