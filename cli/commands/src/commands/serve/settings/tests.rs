use clap::{Args as _, FromArgMatches as _};

use super::*;
use crate::commands::serve::manifest::Service;
use crate::commands::serve::model::Location;
use crate::commands::serve::secrets::Recipient;

const SETTINGS: &str = "-e PROBA=true -e SEED=1 --min-replicas 2 --max-replicas 4 --memory 1Gi \
    --gpus 1 --packages shop --format xgboost --secret bucket -- --threshold=3";

fn parse(line: &str) -> (Serve, Value) {
    let command = Serve::augment_args(clap::Command::new("serve").no_binary_name(true));
    let args = Serve::from_arg_matches(&command.get_matches_from(line.split_whitespace())).unwrap();
    let Ok(service) = Service::new(&args, None, "iris", Recipient::RemoteModel) else {
        panic!("{line} is invalid");
    };
    let manifest = service.manifest(&Location::at(args.model.clone()));
    (args, manifest)
}

fn stored(line: &str) -> Stored {
    Stored { service: parse(line).1, variables: BTreeMap::new() }
}

fn update(stored: &Stored, line: &str) -> (Value, Changes) {
    let (args, plain) = parse(line);
    let unnamed = stored.unnamed(&plain, &args);
    let manifest = unnamed.complete(plain.clone());
    let changes = unnamed.changes(&plain, &manifest);
    (manifest, changes)
}

#[test]
fn a_canary_is_the_service_with_another_model() {
    let stored = stored(&format!("model://iris@1 {SETTINGS}"));
    let (manifest, changes) = update(&stored, "model://iris@2 --canary 20");

    assert_eq!(manifest, parse(&format!("model://iris@2 --canary 20 {SETTINGS}")).1);
    assert!(changes.dropped.is_empty(), "{changes:?}");
}

#[test]
fn what_a_canary_names_replaces_only_that_setting() {
    let stored = stored(&format!("model://iris@1 {SETTINGS}"));
    let named = "model://iris@2 --canary 20 -e SEED=2 --gpus 0 --cpus 2 --min-replicas 5 -- --fast";
    let expected = "model://iris@2 --canary 20 -e PROBA=true -e SEED=2 --min-replicas 5 --cpus 2 \
        --memory 1Gi --packages shop --format xgboost --secret bucket -- --fast";
    assert_eq!(update(&stored, named).0, parse(expected).1);
}

#[test]
fn a_canary_that_moves_the_other_end_of_the_replicas_lists_it() {
    let stored = stored("model://iris@1 --min-replicas 3 --max-replicas 4");
    let cases =
        [("--max-replicas 2", 2, "--min-replicas 3"), ("--min-replicas 5", 5, "--max-replicas 4")];
    for (option, count, dropped) in cases {
        let (manifest, changes) = update(&stored, &format!("model://iris@2 --canary 20 {option}"));
        assert_eq!(at(&manifest, PREDICTOR)["minReplicas"], count);
        assert_eq!(at(&manifest, PREDICTOR)["maxReplicas"], count);
        assert!(changes.kept.is_empty() && changes.replicas.is_some(), "{changes:?}");
        assert_eq!(Vec::from_iter(changes.dropped), [dropped]);
    }
}

#[test]
fn a_canary_gives_no_maximum_to_a_service_without_one() {
    let mut stored = stored("model://iris@1 --min-replicas 2");
    take(&mut stored.service, PREDICTOR, "maxReplicas");
    let (manifest, changes) = update(&stored, "model://iris@2 --canary 20");

    assert_eq!(at(&manifest, PREDICTOR)["minReplicas"], 2);
    assert_eq!(at(&manifest, PREDICTOR)["maxReplicas"], Value::Null);
    assert!(changes.dropped.is_empty(), "{changes:?}");
}

#[test]
fn a_canary_with_other_packages_keeps_the_image_and_lists_those_that_it_drops() {
    let predictor = |line: &str, image: &str, packages: &str| {
        let (args, mut manifest) = parse(line);
        let model = at_mut(&mut manifest, MODEL);
        model["modelFormat"]["name"] = PYTHON_FORMAT.into();
        model["args"] = json!([format!("{IMAGE_ARGUMENT}{image}")]);
        at_mut(&mut manifest, POD_ANNOTATIONS)[PACKAGES] = packages.into();
        (args, manifest)
    };
    let service = predictor("p.py", "python:3.11", "scikit-learn==1.5, six==1.16").1;
    let stored = Stored { service, variables: BTreeMap::new() };
    let check = |args: &Serve, plain: &Value, image: &str, dropped: &[&str]| {
        let unnamed = stored.unnamed(plain, args);
        let manifest = unnamed.complete(plain.clone());
        assert_eq!(image_of(&manifest), Some(image));
        assert_eq!(Vec::from_iter(unnamed.changes(plain, &manifest).dropped), dropped);
    };

    let (args, plain) =
        predictor("p.py --canary 50 --packages six", "pytorch/pytorch:latest", "six");
    check(&args, &plain, "python:3.11", &["--packages scikit-learn"]);
    let (args, plain) =
        predictor("p.py --canary 50", "python:3.12", "scikit-learn==1.6, six==1.16");
    check(&args, &plain, "python:3.12", &["--image python:3.11"]);
}

#[test]
fn another_version_lists_what_it_drops_without_the_values_of_variables() {
    let with_settings = stored(&format!("model://iris@1 {SETTINGS}"));
    let line = "model://iris@2 -e SEED=2 --memory 2Gi";
    let (manifest, changes) = update(&with_settings, line);

    assert_eq!(manifest, parse(line).1);
    let dropped = [
        "-- --threshold=3",
        "--env PROBA",
        "--format xgboost",
        "--gpus 1",
        "--max-replicas 4",
        "--min-replicas 2",
        "--packages",
        "--secret bucket",
    ];
    assert_eq!(Vec::from_iter(changes.dropped), dropped);
    assert!(update(&stored("s3://a/b --canary 5"), "model://iris@2").1.dropped.is_empty());
}

#[test]
fn a_canary_keeps_the_fields_of_a_manifest_unless_it_has_another_server() {
    let model =
        json!({"modelFormat": {"name": "sklearn"}, "runtime": "own", "storageUri": "s3://a"});
    let transformer = json!({"containers": [{"image": "shop"}]});
    let spec = json!({"predictor": {"model": model, "timeout": 9}, "transformer": transformer});
    let mut stored = Stored { service: json!({"spec": spec}), variables: BTreeMap::new() };

    let (manifest, _) = update(&stored, "model://iris@2 --canary 20");
    assert_eq!(manifest["spec"]["transformer"], transformer);
    assert_eq!(at(&manifest, MODEL)["runtime"], "own");

    let (manifest, changes) = update(&stored, "model://iris@2 --canary 20 --format onnx");
    assert_eq!(at(&manifest, PREDICTOR)["timeout"], 9);
    assert_eq!(Vec::from_iter(changes.dropped), ["spec.predictor.model.runtime"]);

    take(&mut stored.service, MODEL, "runtime");
    assert!(at(&update(&stored, "model://iris@2 --canary 20").0, MODEL)["runtime"].is_null());
}

#[test]
fn a_secret_that_is_named_again_replaces_its_earlier_values() {
    // Every process has this variable.
    let mut stored = stored("model://iris@1 -e PATH=plain");
    let sources = ["old", "other"].map(|name| json!({"secretRef": {"name": name}}));
    at_mut(&mut stored.service, MODEL)["envFrom"] = json!(sources);
    stored.variables.insert("old".into(), vec!["PATH".into()]);
    stored.variables.insert("other".into(), vec!["SHOP_KEY".into()]);

    let (manifest, _) = update(&stored, "model://iris@2 --canary 20 --secret PATH");
    let model = at(&manifest, MODEL);
    assert_eq!((items(&model["env"]).len(), items(&model["envFrom"]).len()), (0, 2));
    assert_eq!(model["envFrom"][0], sources[1]);
    let (_, changes) = update(&stored, "model://iris@2 --secret PATH");
    assert_eq!(Vec::from_iter(changes.dropped), ["--secret SHOP_KEY"]);
}
