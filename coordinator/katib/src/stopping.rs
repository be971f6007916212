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

use crate::protocol::refusal;

/// The bound follows from so many trials, the last ones.
const MOST: usize = 100;
/// How long the `DBManager` may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// It keeps nothing: it reads the metrics of trials where each request says.
pub(crate) struct Rules;

fn read(spec: Option<wire::EarlyStoppingSpec>) -> Result<Stopping, Status> {
    let spec = spec.unwrap_or_default();
    let settings = spec.algorithm_settings.into_iter().map(|one| Setting::new(one.name, one.value));
    Stopping::new(&spec.algorithm_name, &settings.collect::<Vec<_>>()).map_err(|all| refusal(&all))
}

#[tonic::async_trait]
impl EarlyStopping for Rules {
    async fn get_early_stopping_rules(
        &self,
        request: Request<wire::GetEarlyStoppingRulesRequest>,
    ) -> Result<Response<wire::GetEarlyStoppingRulesReply>, Status> {
        let request = request.into_inner();
        let spec = request.experiment.and_then(|one| one.spec).unwrap_or_default();
        let (stopping, objective) =
            (read(spec.early_stopping)?, spec.objective.unwrap_or_default());
        let (goal, comparison) = match objective.r#type() {
            wire::ObjectiveType::Maximize => (Goal::Maximize, wire::ComparisonType::Less),
            _ => (Goal::Minimize, wire::ComparisonType::Greater),
        };
        let (name, address) = (objective.objective_metric_name, request.db_manager_address);
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_| Status::invalid_argument("db_manager_address must be HOST:PORT"))?;
        let mut metrics = DbManagerClient::new(
            endpoint.connect_timeout(PATIENCE).timeout(PATIENCE).connect_lazy(),
        );
        let trials = request
            .trials
            .into_iter()
            .map(|one| (one.name, one.status.unwrap_or_default().condition()));
        let ended =
            trials.filter(|(_, how)| [Condition::Succeeded, Condition::Earlystopped].contains(how));
        let mut all = Vec::new();
        for (trial_name, how) in ended.rev().take(MOST) {
            let asked = wire::GetObservationLogRequest {
                trial_name,
                metric_name: name.clone(),
                ..Default::default()
            };
            let log = metrics.get_observation_log(asked).await;
            let log = log.map_err(|_| {
                Status::unavailable(format!("no metrics are to be had at {address}"))
            })?;
            let log = log.into_inner().observation_log.unwrap_or_default().metric_logs;
            let values = log.into_iter().filter_map(|one| one.metric?.value.trim().parse().ok());
            let reports: Vec<_> =
                (1..).zip(values).map(|(number, value)| Report { number, value }).collect();
            all.push((reports, how));
        }
        let curves = all
            .iter()
            .map(|(reports, how)| Curve { reports, is_complete: *how == Condition::Succeeded });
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
        read(request.into_inner().early_stopping)?;
        Ok(Response::new(wire::ValidateEarlyStoppingSettingsReply {}))
    }
}
