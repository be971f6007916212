//! Which versions may be members of one cluster.

use muster_state::{AddMember, Body, Level};

use crate::world::{VERSION, World, previous_version};

fn add(version: &str) -> Body {
    Body::AddMember(AddMember { address: version.into(), version: version.into() })
}

#[test]
fn the_level_follows_the_oldest_member_and_then_keeps_older_ones_out() {
    let mut world = World::of_version(&[], &previous_version());
    world.command(add(VERSION)).into_result().unwrap();
    assert_eq!(world.state.meta().level, Level::PREVIOUS);

    world.announce(VERSION).unwrap();
    assert_eq!(world.state.meta().level, Level::CURRENT);
    let added = world.command(add(&previous_version())).into_result();
    for refusal in [added, world.announce(&previous_version())] {
        let refusal = refusal.unwrap_err().to_string();
        let needed = format!("needs version {} or newer", Level::CURRENT);
        assert!(refusal.contains(&needed), "{refusal}");
    }
}

#[test]
fn a_member_before_the_previous_release_is_told_how_to_upgrade() {
    let mut world = World::of_version(&[], &previous_version());
    for refusal in [world.command(add("0.1.0")).into_result(), world.announce("0.1.0")] {
        let refusal = refusal.unwrap_err().to_string();
        let steps = format!(
            "stop all daemons of the cluster and start {} on each, or upgrade all of them to {}",
            Level::CURRENT,
            Level::PREVIOUS
        );
        assert!(refusal.contains("version 0.1.0") && refusal.contains(&steps), "{refusal}");
    }
}
