//! Adds a step without GPUs before `muster.trl`, which reads the same arguments, model and data.

use muster_model::annotations::GPU_FRACTION;
use serde_json::{Value, json};

use super::blueprint::{Blueprint, Step};
use super::trainer::{PathMapping, path_of};
use crate::parse::cursor::items;

const NAME: &str = "check";
const TRAINING_COMMAND: [&str; 3] = ["torchrun", "-m", "muster.trl"];
const CHECK_COMMAND: [&str; 4] = ["python", "-m", "muster.trl", "--check_only"];
/// Bad input fails again, but the hub or the node may have failed once.
const CHECK_BACKOFF_LIMIT: u32 = 1;

/// Adds the step if the trainer runs `muster.trl`. Errors in its template, which is a copy of the
/// trainer's, are mapped to the same fields.
pub(super) fn add(blueprint: &mut Blueprint, path_mappings: &mut Vec<PathMapping>) {
    let Some(index) = blueprint.trainer() else { return };
    let trainer = &blueprint.steps[index];
    let Some(job) = checking_job(&trainer.job) else { return };
    if blueprint.has(NAME) {
        return;
    }

    let trainer_path = path_of(&trainer.name);
    let check_path = path_of(NAME);
    for (from, origin) in path_mappings.clone() {
        path_mappings.extend(from.rebase(&trainer_path, &check_path).map(|from| (from, origin)));
    }
    path_mappings.push((check_path, trainer_path));

    let Some(jobs) = blueprint.job_set["replicatedJobs"].as_array_mut() else { return };
    let earlier = items(&jobs[index]["dependsOn"]).to_vec();
    let mut written = json!({"name": NAME, "dependsOn": earlier, "template": {"spec": job}});
    written["template"]["spec"]["backoffLimit"] = CHECK_BACKOFF_LIMIT.into();
    let dependency = json!({"name": NAME, "status": "Complete"});
    jobs[index]["dependsOn"] = earlier.into_iter().chain([dependency]).collect();
    jobs.insert(index, written);

    let after = trainer.after.clone();
    blueprint.steps[index].after.push(NAME.to_owned());
    let step = Step { name: NAME.to_owned(), ancestor: String::new(), pods: 1, after, job };
    blueprint.steps.insert(index, step);
}

/// Derives the checking job from the trainer's. Returns `None` for another command, and if the
/// trainer may have files that another pod does not see.
fn checking_job(trainer: &Value) -> Option<Value> {
    let pod = &trainer["template"]["spec"];
    let [container] = items(&pod["containers"]) else { return None };
    let volumes = items(&pod["volumes"]);
    let has_own_files = !items(&pod["initContainers"]).is_empty()
        || volumes.iter().any(|volume| volume["hostPath"].is_object());
    if container["command"] != json!(TRAINING_COMMAND) || has_own_files {
        return None;
    }

    // An emptyDir in common would make the step an init container of the trainer.
    let is_scratch = |mount: &Value| {
        volumes.iter().any(|it| it["name"] == mount["name"] && it["emptyDir"].is_object())
    };
    let mounts = items(&container["volumeMounts"]).iter().filter(|mount| !is_scratch(mount));
    let mut container = container.clone();
    container["name"] = NAME.into();
    container["command"] = json!(CHECK_COMMAND);
    container["resources"] = json!({});
    container["volumeMounts"] = mounts.cloned().collect();

    let mut job = trainer.clone();
    job["template"]["spec"]["containers"] = json!([container]);
    if let Some(Value::Object(annotations)) = job.pointer_mut("/template/metadata/annotations") {
        annotations.remove(GPU_FRACTION);
    }
    Some(job)
}
