use muster_model::annotations::MAX_RUN_TIME;

use super::*;

fn changed(mut queue: Value, change: &QueueChange) -> Value {
    change.apply(&mut queue).unwrap();
    queue
}

/// A queue in a cohort with 8 GPUs of any model, 2 cores, a lending limit and a time limit.
fn queue() -> Value {
    let change = QueueChange {
        gpus: Some(GpuQuotas::Total(8)),
        amounts: [(ResourceName::cpu(), Setting::Set(2000))].into(),
        cohort: Setting::Set("shared".into()),
        lend: Setting::Set(4),
        annotations: [(MAX_RUN_TIME, Setting::Set("2d".into()))].into(),
        ..QueueChange::default()
    };
    changed(Team { name: "a", namespace: "a" }.cluster_queue(), &change)
}

fn gpus(quotas: GpuQuotas) -> QueueChange {
    QueueChange { gpus: Some(quotas), ..QueueChange::default() }
}

fn models(models: &[(&str, Option<u64>)]) -> QueueChange {
    let quota = |(name, count): &(&str, Option<u64>)| ModelQuota {
        flavor: FlavorName((*name).into()),
        vendor: GpuVendor::Nvidia,
        count: *count,
    };
    gpus(GpuQuotas::ByModel(models.iter().map(quota).collect()))
}

/// Lists each quota as `flavor resource nominal/lending limit`.
fn quotas(queue: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    for flavor in read_groups(queue).iter().flat_map(|group| &group.flavors) {
        for (resource, quota) in &flavor.quotas {
            let lent = quota.lending_limit.map(|limit| format!("/{limit}")).unwrap_or_default();
            lines.push(format!("{} {resource} {}{lent}", flavor.flavor, quota.nominal));
        }
    }
    lines
}

#[test]
fn a_change_leaves_everything_that_it_does_not_name() {
    assert_eq!(changed(queue(), &QueueChange::default()), queue());

    let mut expected = queue();
    expected["spec"]["resourceGroups"][0]["flavors"][0]["resources"][1]["nominalQuota"] =
        "6".into();
    assert_eq!(changed(queue(), &gpus(GpuQuotas::Total(6))), expected);
    assert_eq!(changed(queue(), &QueueChange::of_nvidia_gpus(6)), expected);
}

#[test]
fn quotas_by_model_replace_the_one_for_any_model_and_change_one_by_one() {
    let mut queue = queue();
    let removed = models(&[("h100", Some(6)), ("a100", Some(2))]).apply(&mut queue).unwrap();
    assert_eq!(removed, ["the quota of 8 GPUs of any model"]);
    let cores = "default cpu 2000";
    assert_eq!(quotas(&queue), [cores, "h100 nvidia.com/gpu 6/4", "a100 nvidia.com/gpu 2/2"]);
    assert_eq!(nvidia_gpus(&queue), 8);

    let queue = changed(queue, &models(&[("a100", Some(3))]));
    assert_eq!(quotas(&queue), [cores, "h100 nvidia.com/gpu 6/4", "a100 nvidia.com/gpu 3/2"]);
    let ambiguous = gpus(GpuQuotas::Total(4)).apply(&mut queue.clone());
    assert_eq!(ambiguous, Err(ChangeError::SeveralModels(vec!["h100".into(), "a100".into()])));
    let any = changed(queue.clone(), &gpus(GpuQuotas::AnyModel(8)));
    assert_eq!(any, self::queue());

    let mut queue = changed(queue, &models(&[("a100", None)]));
    assert_eq!(quotas(&queue), [cores, "h100 nvidia.com/gpu 6/4"]);
    assert_eq!(models(&[("h100", None)]).apply(&mut queue), Err(ChangeError::LastModel));
}

#[test]
fn leaving_the_cohort_reports_what_goes_with_it_and_lending_then_needs_one() {
    let weight = QueueChange { weight: Setting::Set("2".into()), ..QueueChange::default() };
    let mut queue = changed(queue(), &weight);
    let leave = QueueChange { cohort: Setting::Unset, ..QueueChange::default() };
    let removed = leave.apply(&mut queue).unwrap();
    assert_eq!(removed, ["the limits for borrowing and lending", "the weight"]);
    assert_eq!(quotas(&queue), ["default cpu 2000", "default nvidia.com/gpu 8"]);
    assert_eq!(queue["metadata"]["annotations"][MAX_RUN_TIME], "2d");

    let lend = QueueChange { lend: Setting::Set(1), ..QueueChange::default() };
    assert_eq!(lend.apply(&mut queue), Err(ChangeError::NoCohort));
}
