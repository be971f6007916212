//! Asks early stopping services.

use std::sync::Arc;

use muster_controllers::{Answer, db_manager, stopping_services};
use muster_kinds::experiment::{Comparison, EXPERIMENTS, StoppingRule};
use muster_model::ObjectKey;
use muster_proto::katib as wire;
use muster_proto::katib::early_stopping_client::EarlyStoppingClient;
use muster_state::State;
use tonic::Code;

use super::{connect, describe};

/// The rules for the next trial of an experiment.
pub(crate) async fn rules(state: Arc<State>, namespace: String, name: String) -> Answer {
    let key = ObjectKey { resource: EXPERIMENTS.into(), namespace, name };
    let own = Arc::clone(&state);
    let described = tokio::task::spawn_blocking(move || describe(&own, &key)).await;
    let wire::GetSuggestionsRequest { experiment, trials, .. } =
        described.ok().flatten().unwrap_or_default();
    let early_stopping = experiment.clone().and_then(|one| one.spec?.early_stopping);
    let algorithm = early_stopping.clone().unwrap_or_default().algorithm_name;
    let address = stopping_services(&state).remove(&algorithm);
    let address = address.ok_or("its early stopping is no service's any more")?;
    let failed = |error: String| format!("the early stopping service {address}: {error}");
    let mut client = EarlyStoppingClient::new(connect(&address).await.map_err(failed)?);
    let validation = wire::ValidateEarlyStoppingSettingsRequest { early_stopping };
    // Not every service has it.
    if let Err(status) = client.validate_early_stopping_settings(validation).await
        && status.code() == Code::InvalidArgument
    {
        return Err(failed(status.message().into()));
    }
    let db_manager_address = db_manager(&state, &algorithm);
    let request = wire::GetEarlyStoppingRulesRequest { experiment, trials, db_manager_address };
    let reply = client.get_early_stopping_rules(request).await;
    let reply =
        reply.map_err(|status| failed(format!("{:?}: {}", status.code(), status.message())))?;
    let rules: Result<Vec<_>, _> =
        reply.into_inner().early_stopping_rules.into_iter().map(rule).collect();
    serde_json::to_string(&rules.map_err(failed)?).map_err(|error| error.to_string())
}

fn rule(rule: wire::EarlyStoppingRule) -> Result<StoppingRule, String> {
    let comparison = match (rule.comparison(), rule.value.trim().parse::<f64>()) {
        (wire::ComparisonType::Less, Ok(_)) => Comparison::Less,
        (wire::ComparisonType::Equal, Ok(_)) => Comparison::Equal,
        (wire::ComparisonType::Greater, Ok(_)) => Comparison::Greater,
        _ => return Err(format!("its rule for {} lacks a comparison or a number", rule.name)),
    };
    let start_step = u64::try_from(rule.start_step).unwrap_or(0);
    Ok(StoppingRule { name: rule.name, value: rule.value, comparison, start_step })
}
