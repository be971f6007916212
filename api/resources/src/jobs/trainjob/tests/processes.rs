use super::*;

#[test]
fn processes_are_counted_by_the_cores_of_the_container() {
    let count = |given: Value, resources: Value| {
        let changes =
            [("spec.trainer.numProcPerNode", given), ("spec.trainer.resourcesPerNode", resources)];
        let shown = environment(&with(torch(), &changes), 0);
        let line = shown.lines().find_map(|line| line.split_once("PET_NPROC_PER_NODE=")).unwrap();
        line.1.to_owned()
    };
    let cores = json!({"limits": {"cpu": "2500m"}});
    let gpus = json!({"limits": {"cpu": 8, "nvidia.com/gpu": 2}});
    for (given, resources, expected) in [
        (Value::Null, Value::Null, "1"),
        (Value::Null, cores.clone(), "3"),
        (Value::Null, gpus.clone(), "auto"),
        (json!("auto"), Value::Null, "auto"),
        (json!("auto"), cores.clone(), "3"),
        (json!("auto"), gpus.clone(), "auto"),
        (json!("cpu"), gpus.clone(), "8"),
        (json!("gpu"), cores, "gpu"),
        (json!(4), gpus, "4"),
    ] {
        assert_eq!(count(given.clone(), resources.clone()), expected, "{given} {resources}");
    }
}
