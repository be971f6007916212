//! The usage page, and the users' shares of recent usage.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use muster_driver::Clock;
use muster_model::{AccessRole, RecentUsage, Timestamp, UserName};
use muster_state::{Grouping, Period, SummaryKey, UsageQuery, UsageSummary};
use serde_json::{Value, json};

use super::view::{PAGE_ROWS, View};

/// The usage of one user, namespace, queue or type of GPU.
struct Group {
    total: UsageSummary,
    by_period: BTreeMap<Timestamp, UsageSummary>,
}

pub(super) fn page(view: View<'_>) -> Value {
    let (period, count) = match view.text("range") {
        "day" => (Period::Hour, 24),
        "week" => (Period::Day, 7),
        "year" => (Period::Month, 12),
        _ => (Period::Day, 30),
    };

    let now = Clock.now();
    let previous = |start: &Timestamp| Some(period.start(Timestamp(start.0.checked_sub(1)?)));
    let mut periods: Vec<_> =
        std::iter::successors(Some(period.start(now)), previous).take(count).collect();
    periods.reverse();

    let query = UsageQuery {
        since: periods[0],
        until: period.end(now),
        now,
        namespaces: &|namespace| view.caller.views(namespace),
        user: "",
    };

    let mut by = Grouping { period: Some(period), ..Grouping::default() };
    match view.text("by") {
        "team" => by.namespace = true,
        "queue" => by.queue = true,
        "type" => by.gpu_type = true,
        _ => by.user = true,
    }

    let mut groups: BTreeMap<String, Group> = BTreeMap::new();
    for (key, sum) in view.state.usage_report(query, by) {
        // Only the field that is grouped by is not empty.
        let SummaryKey { period, namespace, queue, gpu_type, user } = key;
        let group = groups.entry([namespace, queue, gpu_type, user].concat());
        let group = group.and_modify(|group| group.total.add(&sum));
        let group = group.or_insert(Group { total: sum, by_period: BTreeMap::new() });
        group.by_period.insert(period, sum);
    }

    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, group)| Reverse((group.total.gpu_millis, group.total.cpu_millis)));
    // Without any GPU time, the page shows CPU time.
    let has_gpus = groups.first().is_none_or(|(_, group)| group.total.gpu_millis > 0);
    let millis = |sum: &UsageSummary| if has_gpus { sum.gpu_millis } else { sum.cpu_millis };
    let millis_in = |group: &Group, start: &Timestamp| group.by_period.get(start).map_or(0, millis);
    let rows = groups.iter().take(PAGE_ROWS).map(|(name, group)| {
        json!({
            "name": name,
            "hours": hours(millis(&group.total)),
            "attempts": group.total.attempts,
            "meanWait": group.total.wait_millis.checked_div(group.total.attempts),
            "values": periods
                .iter()
                .map(|start| hours(millis_in(group, start)))
                .collect::<Vec<_>>(),
        })
    });

    let totals = periods.iter().map(|start| {
        hours(groups.iter().map(|(_, group)| millis_in(group, start)).fold(0, u64::saturating_add))
    });
    json!({
        "unit": if has_gpus { "GPU" } else { "CPU" },
        "periods": periods,
        "sums": totals.collect::<Vec<_>>(),
        "groups": rows.collect::<Vec<_>>(),
        "groupCount": groups.len(),
    })
}

fn hours(millis: u64) -> f64 {
    (millis as f64 / 3600.0).round() / 1000.0
}

/// Returns each user's share of the recent usage, which decides whose job goes first. Those who may
/// not view the whole cluster get only their own.
pub(super) fn shares(view: View<'_>) -> Vec<Value> {
    let now = Clock.now();
    let mut users: BTreeMap<&UserName, (RecentUsage, u64)> = BTreeMap::new();
    users.extend(view.state.recent_usage().iter().map(|(user, usage)| (user, (*usage, 0))));
    for (_, allocation) in view.state.tables().allocations.iter() {
        let (usage, milli_gpus) = users.entry(&allocation.record.user).or_default();
        usage.add(allocation.rate().weight(), allocation.record.start, now);
        *milli_gpus += allocation.rate().milli_gpus;
    }
    if users.len() < 2 {
        return Vec::new();
    }
    let total = users.values().map(|(usage, _)| usage.at(now)).fold(1, u64::saturating_add);
    let sees_all = view.caller.require(AccessRole::Viewer, None, "list").is_ok();
    let own_name = view.caller.user_name();
    users.retain(|user, _| sees_all || own_name.as_ref() == Some(*user));
    let mut users: Vec<_> = users.into_iter().collect();
    users.sort_by_key(|(_, (usage, _))| Reverse(usage.at(now)));
    let rows = users.into_iter().take(PAGE_ROWS).map(|(user, (usage, milli_gpus))| {
        let percent = (usage.at(now) as f64 * 100.0 / total as f64).round();
        json!({"user": user, "percent": percent, "gpus": milli_gpus as f64 / 1000.0})
    });
    rows.collect()
}
