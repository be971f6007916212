//! Calls suggestion services.

use std::sync::Arc;

use muster_controllers::{Proposal, Reply, suggestion_services};
use muster_kinds::experiments::Setting;
use muster_model::ObjectKey;
use muster_proto::katib as wire;
use muster_proto::katib::suggestion_client::SuggestionClient;
use muster_state::State;
use tonic::Code;

use super::connection::{Error, ServiceError, connect};
use super::describe::describe;

/// Requests an experiment's next trials from its suggestion service.
///
/// # Errors
/// When no service is configured for the algorithm, or the call fails.
pub(crate) async fn suggest(state: Arc<State>, experiment: ObjectKey) -> Result<Reply, Error> {
    let snapshot = Arc::clone(&state);
    let described = tokio::task::spawn_blocking(move || describe(&snapshot, &experiment)).await;
    let request = described.ok().transpose()?.flatten().ok_or(Error::NoSuggestionService)?;

    let algorithm = request.experiment.as_ref().and_then(|it| it.spec.as_ref()?.algorithm.as_ref());
    let address = algorithm.and_then(|it| suggestion_services(&state).remove(&it.algorithm_name));
    let address = address.ok_or(Error::NoSuggestionService)?;
    call(&address, request).await.map_err(|source| Error::Suggestion { address, source })
}

async fn call(address: &str, request: wire::GetSuggestionsRequest) -> Result<Reply, ServiceError> {
    let mut client = SuggestionClient::new(connect(address).await?);
    if request.trials.is_empty() {
        let experiment = request.experiment.clone();
        let validation = wire::ValidateAlgorithmSettingsRequest { experiment };
        match client.validate_algorithm_settings(validation).await {
            Err(status) if matches!(status.code(), Code::InvalidArgument | Code::Unknown) => {
                return Ok(Reply::Refused(status.message().into()));
            }
            Err(status) if status.code() == Code::Unavailable => return Err(status.into()),
            // Not every service implements validation.
            _ => {}
        }
    }

    let reply = client.get_suggestions(request).await?.into_inner();
    let trial = |suggested: wire::get_suggestions_reply::ParameterAssignments| Proposal {
        name: suggested.trial_name,
        assignments: suggested
            .assignments
            .into_iter()
            .map(|pair| (pair.name, pair.value))
            .collect(),
        labels: suggested.labels.into_iter().collect(),
    };

    let settings = reply.algorithm.unwrap_or_default().algorithm_settings.into_iter();
    let settings = settings.map(|setting| Setting { name: setting.name, value: setting.value });
    Ok(Reply::Suggested {
        trials: reply.parameter_assignments.into_iter().map(trial).collect(),
        settings: settings.collect(),
    })
}
