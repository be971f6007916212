//! How the status of a service shows that it has followed an alias.

use muster_controllers::model_versions::Model;
use muster_kinds::models::ModelVersion;
use muster_kinds::serving::{ConditionStatus, ConditionType};
use muster_model::Uid;
use muster_state::{Body, PutObject};
use serde_json::json;

use super::World;

/// Stores the model `net` with two versions, without running the controllers.
fn set_alias(world: &mut World, version: &str) {
    let mut model = Model::new("default", "net");
    for digit in ["1", "2"] {
        model.add(ModelVersion { digest: digit.repeat(64), ..Default::default() }, 0).unwrap();
    }
    model.set_alias("best", version).unwrap();
    let put = PutObject {
        based_on: world.member.state.tables().objects.version(&model.key),
        ..PutObject::new(model.key.clone(), Uid("net".into()), model.to_json())
    };
    world.member.command(Body::PutObject(put)).into_result().unwrap();
}

/// Returns the number that the status has for the alias, and what it says of that version.
fn observed(world: &World) -> (Option<u32>, ConditionStatus) {
    let (latest, _) = world.condition(ConditionType::LatestDeploymentReady);
    (world.status().observed_versions[0].number, latest)
}

#[test]
fn a_status_names_the_version_that_its_conditions_describe() {
    let mut world = World::new(false);
    world.apply(json!({"sklearn": {"storageUri": "model://net@best"}}));
    assert_eq!(observed(&world), (None, ConditionStatus::False));

    set_alias(&mut world, "1");
    assert_eq!(observed(&world), (None, ConditionStatus::False));
    world.run();
    assert_eq!(observed(&world), (Some(1), ConditionStatus::True));

    set_alias(&mut world, "2");
    assert_eq!(observed(&world), (Some(1), ConditionStatus::True));
    world.member.settle();
    assert_eq!(observed(&world), (Some(2), ConditionStatus::Unknown));

    set_alias(&mut world, "1");
    world.member.settle();
    assert_eq!(observed(&world), (Some(1), ConditionStatus::True));
}
