//! Katib's gRPC services, for its clients and for experiments that run elsewhere.

use jiff::Timestamp;
use muster_client::{Client, Error};
use muster_model::is_of_last_attempt;
use muster_proto::katib::db_manager_server::{DbManager, DbManagerServer};
use muster_proto::katib::early_stopping_server::EarlyStoppingServer;
use muster_proto::katib::suggestion_server::{Suggestion, SuggestionServer};
use muster_proto::katib::{
    DeleteObservationLogReply, DeleteObservationLogRequest, GetObservationLogReply,
    GetObservationLogRequest, GetSuggestionsReply, GetSuggestionsRequest, Metric, MetricLog,
    ObservationLog, ReportObservationLogReply, ReportObservationLogRequest,
    ValidateAlgorithmSettingsReply, ValidateAlgorithmSettingsRequest,
};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::Server;
use tonic::{Request, Response, Status};

use crate::protocol;
use crate::stopping::EarlyStoppingService;

/// The service name in Katib's health checks.
const HEALTH_SERVICE_NAME: &str = "manager.v1beta1.Suggestion";

/// Serves suggestions until `shutdown` completes. With `metrics`, it also serves early stopping and
/// the metrics of trials.
///
/// The protocol has neither authentication nor TLS, and early stopping connects to the address that
/// a request names. Pass `metrics` only for a listener on loopback.
///
/// # Errors
/// When the listener fails.
pub async fn serve(
    listener: TcpListener,
    metrics: Option<TrialMetrics>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health.set_service_status(HEALTH_SERVICE_NAME, tonic_health::ServingStatus::Serving).await;
    Server::builder()
        .add_service(health_service)
        .add_service(SuggestionServer::new(SuggestionService))
        .add_optional_service(
            metrics.is_some().then(|| EarlyStoppingServer::new(EarlyStoppingService)),
        )
        .add_optional_service(metrics.map(DbManagerServer::new))
        .serve_with_incoming_shutdown(TcpListenerStream::new(listener), shutdown)
        .await
}

/// The `Suggestion` service with Muster's search algorithms. It is stateless: each request carries
/// all trials.
struct SuggestionService;

#[tonic::async_trait]
impl Suggestion for SuggestionService {
    async fn get_suggestions(
        &self,
        request: Request<GetSuggestionsRequest>,
    ) -> Result<Response<GetSuggestionsReply>, Status> {
        let request = request.into_inner();
        // Fitting a model can take a while.
        let suggested = tokio::task::spawn_blocking(move || protocol::suggest(request)).await;
        suggested.map_err(|error| Status::internal(error.to_string()))?.map(Response::new)
    }

    async fn validate_algorithm_settings(
        &self,
        request: Request<ValidateAlgorithmSettingsRequest>,
    ) -> Result<Response<ValidateAlgorithmSettingsReply>, Status> {
        let experiment = request.into_inner().experiment.unwrap_or_default();
        protocol::search(&experiment)?;
        Ok(Response::new(ValidateAlgorithmSettingsReply {}))
    }
}

/// Katib's `DBManager` service, which reads the metrics of the trials in one namespace of a
/// cluster.
pub struct TrialMetrics {
    pub client: Client,
    pub namespace: String,
}

#[tonic::async_trait]
impl DbManager for TrialMetrics {
    async fn get_observation_log(
        &self,
        request: Request<GetObservationLogRequest>,
    ) -> Result<Response<GetObservationLogReply>, Status> {
        let GetObservationLogRequest { trial_name, metric_name, start_time, end_time } =
            request.into_inner();
        let reported = self.client.metrics(&self.namespace, &trial_name).await;
        let reported = reported.map_err(|error| match error {
            Error::Refused { kind, message, .. } => Status::new(kind, message),
            error => Status::unavailable(error.to_string()),
        })?;

        let bound = |text: &str| match text {
            "" => Ok(None),
            text => text.parse::<Timestamp>().map(Some).map_err(|error| {
                Status::invalid_argument(format!("the time {text:?} is not RFC 3339: {error}"))
            }),
        };

        let start = bound(&start_time)?;
        let end = bound(&end_time)?;
        let mut logs = Vec::new();
        for metric in reported.metrics {
            if !metric_name.is_empty() && metric.name != metric_name {
                continue;
            }
            // Katib's log has no numbers, so early stopping would take an extreme of an earlier
            // attempt for one of the first reports.
            for value in metric.values.into_iter().filter(|it| is_of_last_attempt(it.number)) {
                let at = i64::try_from(value.at_ms).unwrap_or(i64::MAX);
                let at = Timestamp::from_millisecond(at).unwrap_or_default();
                if start.is_none_or(|start| at >= start) && end.is_none_or(|end| at <= end) {
                    let metric = Metric { name: metric.name.clone(), value: value.value };
                    logs.push((at, metric));
                }
            }
        }

        logs.sort_by_key(|(at, _)| *at);
        let log = |(at, metric): (Timestamp, _)| MetricLog {
            time_stamp: at.to_string(),
            metric: Some(metric),
        };
        let observation_log = ObservationLog { metric_logs: logs.into_iter().map(log).collect() };
        Ok(Response::new(GetObservationLogReply { observation_log: Some(observation_log) }))
    }

    async fn report_observation_log(
        &self,
        _: Request<ReportObservationLogRequest>,
    ) -> Result<Response<ReportObservationLogReply>, Status> {
        Err(Status::permission_denied("only the program of a trial reports its metrics"))
    }

    async fn delete_observation_log(
        &self,
        _: Request<DeleteObservationLogRequest>,
    ) -> Result<Response<DeleteObservationLogReply>, Status> {
        Err(Status::permission_denied(
            "metrics are deleted with their trial; delete the trial instead",
        ))
    }
}
