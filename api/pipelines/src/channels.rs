//! The names that the SDK gives to groups, and to the values that it hands down into them.

use crate::spec::Task;

/// The prefix with which the SDK names an outer value inside a group.
pub(crate) const CHANNEL_PREFIX: &str = "pipelinechannel--";
/// Separates the name of a loop's item from that of one of its fields.
const FIELD_SEPARATOR: &str = "-subvar-";
/// The prefixes of the components that the SDK generates for groups. Any other DAG is a pipeline.
const GROUP_PREFIXES: [&str; 3] = ["comp-for-loop-", "comp-condition-", "comp-exit-handler-"];

/// Whether a task is a loop, a condition or an exit handler of the SDK.
pub(crate) fn is_group(task: &Task) -> bool {
    GROUP_PREFIXES.iter().any(|prefix| task.component_ref.name.starts_with(prefix))
}

/// Splits the name that the SDK gives to a field of a loop's item into the item and the field.
pub(crate) fn split_field(name: &str) -> Option<(&str, &str)> {
    // A field is a Python identifier. A longer rest names the item of a loop over that field.
    name.rsplit_once(FIELD_SEPARATOR).filter(|(_, field)| !field.contains('-'))
}

/// Returns the field that `name` stands for, if it is one of the loop's item in the input `item`.
pub(crate) fn item_field<'n>(item: &str, name: &'n str) -> Option<&'n str> {
    split_field(name).and_then(|(owner, field)| (owner == item).then_some(field))
}
