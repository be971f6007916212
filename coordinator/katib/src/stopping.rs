//! Katib's `EarlyStopping` service, with Muster's rules.

use std::time::Duration;

use muster_proto::katib as wire;
use muster_proto::katib::db_manager_client::DbManagerClient;
use muster_proto::katib::early_stopping_server::EarlyStopping;
use muster_proto::katib::trial_status::TrialConditionType as Condition;
use muster_tuning::stopping::{Curve, Report, Stopping};
use muster_tuning::{Goal, Setting};
use tonic::transport::Endpoint;
use tonic::{Request, Response, Status};

use crate::protocol::invalid_argument;

/// The early stopping threshold is computed from at most this many of the latest trials.
const MAX_TRIALS: usize = 100;
/// Timeout for connecting to and calling the `DBManager`.
const DB_MANAGER_TIMEOUT: Duration = Duration::from_secs(10);

/// A stateless service that reads the metrics of trials from the address in each request.
pub(crate) struct EarlyStoppingService;

fn parse_spec(spec: Option<wire::EarlyStoppingSpec>) -> Result<Stopping, Status> {
    let spec = spec.unwrap_or_default();
    let settings = spec
        .algorithm_settings
        .into_iter()
        .map(|setting| Setting::new(setting.name, setting.value));
    Stopping::new(&spec.algorithm_name, &settings.collect::<Vec<_>>())
        .map_err(|problems| invalid_argument(&problems))
}

#[tonic::async_trait]
impl EarlyStopping for EarlyStoppingService {
    async fn get_early_stopping_rules(
        &self,
        request: Request<wire::GetEarlyStoppingRulesRequest>,
    ) -> Result<Response<wire::GetEarlyStoppingRulesReply>, Status> {
        let request = request.into_inner();
        let spec = request.experiment.and_then(|experiment| experiment.spec).unwrap_or_default();
        let stopping = parse_spec(spec.early_stopping)?;
        let objective = spec.objective.unwrap_or_default();
        let (goal, comparison) = match objective.r#type() {
            wire::ObjectiveType::Maximize => (Goal::Maximize, wire::ComparisonType::Less),
            _ => (Goal::Minimize, wire::ComparisonType::Greater),
        };
        let name = objective.objective_metric_name;
        let address = request.db_manager_address;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| Status::invalid_argument("db_manager_address must be HOST:PORT"))?;
        let mut metrics = DbManagerClient::new(
            endpoint.connect_timeout(DB_MANAGER_TIMEOUT).timeout(DB_MANAGER_TIMEOUT).connect_lazy(),
        );

        let trials = request
            .trials
            .into_iter()
            .map(|trial| (trial.name, trial.status.unwrap_or_default().condition()));
        let ended = trials.filter(|(_, condition)| {
            [Condition::Succeeded, Condition::Earlystopped].contains(condition)
        });

        let mut histories = Vec::new();
        for (trial_name, condition) in ended.rev().take(MAX_TRIALS) {
            let log_request = wire::GetObservationLogRequest {
                trial_name,
                metric_name: name.clone(),
                ..Default::default()
            };
            let log = metrics.get_observation_log(log_request).await;
            let log = log.map_err(|_| {
                Status::unavailable(format!("cannot read metrics from the DBManager at {address}"))
            })?;
            let log = log.into_inner().observation_log.unwrap_or_default().metric_logs;
            let values =
                log.into_iter().filter_map(|entry| entry.metric?.value.trim().parse().ok());
            let reports: Vec<_> =
                (1..).zip(values).map(|(number, value)| Report { number, value }).collect();
            histories.push((reports, condition));
        }

        let curves = histories.iter().map(|(reports, condition)| Curve {
            reports,
            is_complete: *condition == Condition::Succeeded,
        });
        let rule = stopping.first_bound(goal, &curves.collect::<Vec<_>>()).map(|bound| {
            wire::EarlyStoppingRule {
                name,
                value: bound.value.to_string(),
                comparison: comparison.into(),
                start_step: i32::try_from(bound.number).unwrap_or(i32::MAX),
            }
        });

        let early_stopping_rules = Vec::from_iter(rule);
        Ok(Response::new(wire::GetEarlyStoppingRulesReply { early_stopping_rules }))
    }

    async fn set_trial_status(
        &self,
        _: Request<wire::SetTrialStatusRequest>,
    ) -> Result<Response<wire::SetTrialStatusReply>, Status> {
        Err(Status::unimplemented("this service cannot change the trials of another cluster"))
    }

    async fn validate_early_stopping_settings(
        &self,
        request: Request<wire::ValidateEarlyStoppingSettingsRequest>,
    ) -> Result<Response<wire::ValidateEarlyStoppingSettingsReply>, Status> {
        parse_spec(request.into_inner().early_stopping)?;
        Ok(Response::new(wire::ValidateEarlyStoppingSettingsReply {}))
    }
}
