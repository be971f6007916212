//! The `PreviewRetention` call.

use muster_controllers::Expired;
use muster_driver::Clock;
use muster_kinds::Resource;
use muster_kinds::retention::Retention;
use muster_proto::v1 as wire;
use muster_state::{Owned, State};
use tonic::Status;

use super::api::ApiContext;
use super::selection::job_reference;

/// How many objects one message names.
const CHUNK_LENGTH: usize = 1000;

pub(super) type Replies =
    tokio_stream::Iter<std::vec::IntoIter<Result<wire::PreviewRetentionReply, Status>>>;

pub(super) async fn preview(context: &ApiContext, spec: &str) -> Result<Replies, Status> {
    let spec = serde_json::from_str(spec)
        .map_err(|error| Status::invalid_argument(format!("the policy is not JSON: {error}")))?;
    let policy = Retention::of_spec(&spec);
    let find = move |state: &State| (state.clone(), Expired::find(state, policy, Clock.now()));
    let (state, expired) = context.render(find).await?;

    let targets = crate::retention::preview(&context.data, &state, expired).await;
    let replies = targets.chunks(CHUNK_LENGTH).map(|chunk| {
        let expired = chunk.iter().filter_map(|target| reference(&state, target)).collect();
        Ok(wire::PreviewRetentionReply { expired })
    });
    Ok(tokio_stream::iter(replies.collect::<Vec<_>>()))
}

fn reference(state: &State, target: &Owned) -> Option<wire::Ref> {
    match target {
        Owned::Job(id) => job_reference(state, *id)?.r#ref,
        Owned::Object(key) => Some(wire::Ref {
            kind: Resource::named(&key.resource).first()?.info().kind.to_owned(),
            namespace: key.namespace.clone(),
            name: key.name.clone(),
            uid: state.tables().objects.get(key)?.uid.to_string(),
        }),
    }
}
