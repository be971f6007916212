//! Calls early stopping services.

use std::sync::Arc;

use muster_controllers::{db_manager, stopping_services};
use muster_kinds::experiments::{Comparison, EXPERIMENTS, StoppingRule};
use muster_model::ObjectKey;
use muster_proto::katib as wire;
use muster_proto::katib::early_stopping_client::EarlyStoppingClient;
use muster_state::State;
use tonic::Code;

use super::connection::{Error, ServiceError, connect};
use super::describe::describe;

/// Requests the rules for an experiment's next trial from its early stopping service.
///
/// # Errors
/// When no service is configured for the algorithm, or the call fails.
pub(crate) async fn stopping_rules(
    state: Arc<State>,
    namespace: String,
    experiment: String,
) -> Result<Vec<StoppingRule>, Error> {
    let key = ObjectKey { resource: EXPERIMENTS.into(), namespace, name: experiment };
    let snapshot = Arc::clone(&state);
    let described = tokio::task::spawn_blocking(move || describe(&snapshot, &key)).await;
    let wire::GetSuggestionsRequest { experiment, trials, .. } =
        described.ok().transpose()?.flatten().unwrap_or_default();
    let algorithm = early_stopping(experiment.as_ref()).unwrap_or_default().algorithm_name;
    let address = stopping_services(&state).remove(&algorithm).ok_or(Error::NoStoppingService)?;
    let db_manager_address = db_manager(&state, &algorithm);
    let request = wire::GetEarlyStoppingRulesRequest { experiment, trials, db_manager_address };
    call(&address, request).await.map_err(|source| Error::Stopping { address, source })
}

fn early_stopping(experiment: Option<&wire::Experiment>) -> Option<wire::EarlyStoppingSpec> {
    experiment?.spec.as_ref()?.early_stopping.clone()
}

async fn call(
    address: &str,
    request: wire::GetEarlyStoppingRulesRequest,
) -> Result<Vec<StoppingRule>, ServiceError> {
    let mut client = EarlyStoppingClient::new(connect(address).await?);
    let early_stopping = early_stopping(request.experiment.as_ref());
    let validation = wire::ValidateEarlyStoppingSettingsRequest { early_stopping };
    // Not every service implements validation.
    if let Err(status) = client.validate_early_stopping_settings(validation).await
        && status.code() == Code::InvalidArgument
    {
        return Err(ServiceError::InvalidSettings(status));
    }
    let reply = client.get_early_stopping_rules(request).await?;
    reply.into_inner().early_stopping_rules.into_iter().map(rule).collect()
}

fn rule(rule: wire::EarlyStoppingRule) -> Result<StoppingRule, ServiceError> {
    let comparison = match (rule.comparison(), rule.value.trim().parse::<f64>()) {
        (wire::ComparisonType::Less, Ok(_)) => Comparison::Less,
        (wire::ComparisonType::Equal, Ok(_)) => Comparison::Equal,
        (wire::ComparisonType::Greater, Ok(_)) => Comparison::Greater,
        _ => return Err(ServiceError::InvalidRule { metric: rule.name }),
    };
    let start_step = u64::try_from(rule.start_step).unwrap_or(0);
    Ok(StoppingRule { name: rule.name, value: rule.value, comparison, start_step })
}
