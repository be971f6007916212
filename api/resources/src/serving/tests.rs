use muster_model::routes::ScaleMetric;
use serde_json::{Value, json};

use super::*;
use crate::schema::core::CONTAINER;
use crate::schema::coverage::Coverage;
use crate::testing::{context, with, yaml};
use crate::{AdmitContext, Rejection, Resource};

fn service(spec: &str) -> Value {
    let mut manifest = yaml(
        "{apiVersion: serving.kserve.io/v1beta1, kind: InferenceService, metadata: {name: iris}}",
    );
    manifest["spec"] = yaml(spec);
    manifest
}

fn annotated(mut manifest: Value, annotations: &str) -> Value {
    manifest["metadata"]["annotations"] = yaml(annotations);
    manifest
}

/// A service with a model and these further fields of its predictor.
fn predictor(fields: &str) -> Value {
    service(&format!("predictor: {{sklearn: {{storageUri: 's3://m/a'}}, {fields}}}"))
}

fn runtime(kind: &str, name: &str, spec: &str) -> Value {
    let mut spec = yaml(spec);
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "kserve-container", "image": name}]);
    }
    json!({"apiVersion": "serving.kserve.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn graph(nodes: &str) -> Value {
    let mut manifest =
        yaml("{apiVersion: serving.kserve.io/v1alpha1, kind: InferenceGraph, metadata: {name: g}}");
    manifest["spec"] = json!({"nodes": yaml(nodes)});
    manifest
}

/// Returns the stored manifest and the warnings, or the errors.
fn admit(manifest: &Value, runtimes: &[Value]) -> Result<(Value, Vec<String>), Vec<String>> {
    let serving_runtimes = ServingRuntimes::new(runtimes.to_vec());
    let context = AdmitContext { serving_runtimes, ..context() };
    match Resource::of_manifest(manifest).unwrap().admit(manifest, &context) {
        Ok(admission) => {
            let warnings = admission.warnings().iter().map(ToString::to_string).collect();
            Ok((admission.manifest().clone(), warnings))
        }
        Err(Rejection::Invalid { errors, .. }) => {
            Err(errors.iter().map(ToString::to_string).collect())
        }
        Err(other) => panic!("{other}"),
    }
}

fn templates(manifest: &Value, runtimes: &[Value]) -> Vec<Result<Template, Unservable>> {
    let (stored, _) = admit(manifest, runtimes).unwrap();
    let runtimes = ServingRuntimes::new(runtimes.to_vec());
    Service::new(&stored)
        .components()
        .iter()
        .map(|component| component.template(&runtimes))
        .collect()
}

/// The template of the last component.
fn template(manifest: &Value) -> Template {
    templates(manifest, &[]).pop().unwrap().unwrap()
}

fn server(template: &Template) -> &Value {
    &template.replica.pod["spec"]["containers"][0]
}

#[test]
fn each_mistake_is_refused_at_its_field() {
    for (manifest, expected) in [
        (service("{}"), "spec.predictor: required"),
        (
            service("predictor: {minReplicas: 1}"),
            "spec.predictor: required: set one of model, sklearn",
        ),
        (
            predictor("xgboost: {storageUri: 's3://m/b'}"),
            "spec.predictor.xgboost: forbidden: sklearn is set too",
        ),
        (
            predictor("containers: [{name: kserve-container, image: i}]"),
            "spec.predictor.containers: forbidden",
        ),
        (
            predictor("canaryTrafficPercent: 101"),
            "spec.predictor.canaryTrafficPercent: invalid value 101",
        ),
        (
            predictor("minReplicas: 3, maxReplicas: 2"),
            "spec.predictor.minReplicas: invalid value 3",
        ),
        (
            predictor("scaleMetric: cpu, scaleTarget: 200"),
            "spec.predictor.scaleTarget: invalid value 200",
        ),
        (predictor("logger: {url: dumper}"), "spec.predictor.logger.url: invalid"),
        (predictor("workerSpec: {}"), "spec.predictor.workerSpec: forbidden"),
        (predictor("storageUris: [{uri: 's3://m/b'}]"), "spec.predictor.storageUris: forbidden"),
        (predictor("containers: [{name: side}]"), "spec.predictor.containers[0].image: required"),
        (service("predictor: {sklearn: {}}"), "spec.predictor.sklearn.storageUri: required"),
        (
            service("predictor: {model: {storageUri: a}}"),
            "spec.predictor.model.modelFormat.name: required",
        ),
        (
            service("predictor: {onnx: {storageUri: 'ftp://a/b'}}"),
            "spec.predictor.onnx.storageUri: forbidden: ftp://",
        ),
        (
            service("predictor: {onnx: {storageUri: a, resources: {limits: {gpu: 1}}}}"),
            "spec.predictor.onnx.resources.limits.gpu: invalid",
        ),
        (with(predictor(""), &[("spec.transformer", json!({}))]), "spec.transformer: required"),
        (
            with(
                predictor(""),
                &[("spec.explainer.alibi", json!({"type": "AnchorText", "storageUri": "a"}))],
            ),
            "spec.explainer.alibi.type: invalid",
        ),
        (
            with(
                predictor(""),
                &[("spec.canary.0", json!({"predictor": {}, "trafficPercent": 1}))],
            ),
            "spec.canary[0].predictor.name: required",
        ),
        (
            annotated(predictor(""), "serving.kserve.io/deploymentMode: ModelMesh"),
            "metadata.annotations[",
        ),
        (
            annotated(predictor(""), "serving.kserve.io/autoscalerClass: keda"),
            "metadata.annotations[",
        ),
        (annotated(predictor(""), "autoscaling.knative.dev/window: soon"), "metadata.annotations["),
        (
            graph("other: {routerType: Sequence, steps: [{serviceName: a}]}"),
            "spec.nodes.root: required",
        ),
        (
            graph("root: {routerType: Splitter, steps: [{serviceName: a, weight: 9}]}"),
            "spec.nodes.root.steps: invalid value 9",
        ),
        (
            graph("root: {routerType: Sequence, steps: [{nodeName: root}]}"),
            "spec.nodes: forbidden: the nodes form a cycle",
        ),
        (
            graph("root: {routerType: Sequence, steps: [{nodeName: rot}]}"),
            "spec.nodes.root.steps[0].nodeName: invalid",
        ),
        (
            graph("root: {routerType: Ensemble, steps: [{name: a}]}"),
            "spec.nodes.root.steps[0]: required",
        ),
        (runtime("ServingRuntime", "r", "containers: []"), "spec.containers: required"),
    ] {
        let errors = admit(&manifest, &[]).expect_err(expected);
        assert!(errors.len() == 1 && errors[0].starts_with(expected), "{expected}: {errors:#?}");
    }
}

#[test]
fn values_of_any_type_in_any_place_are_answered() {
    fn pointers(value: &Value, pointer: &str, found: &mut Vec<String>) {
        found.push(pointer.to_owned());
        for (key, child) in value.as_object().into_iter().flatten() {
            pointers(child, &format!("{pointer}/{}", key.replace('/', "~1")), found);
        }
        for (index, child) in crate::parse::cursor::items(value).iter().enumerate() {
            pointers(child, &format!("{pointer}/{index}"), found);
        }
    }
    for example in examples().into_iter().chain([full_runtime(), full_graph()]) {
        let mut places = Vec::new();
        pointers(&example["spec"], "/spec", &mut places);
        for (index, place) in places.iter().enumerate() {
            let mut manifest = example.clone();
            let odd = [json!(null), json!(-1), json!("é"), json!([[]]), json!({})];
            *manifest.pointer_mut(place).unwrap() = odd[index % odd.len()].clone();
            if let Err(errors) = admit(&manifest, &[]) {
                assert!(!errors.is_empty(), "{place}");
            }
            // A runtime in the same request has not been checked yet.
            let _ = admit(&predictor(""), &[manifest]);
        }
    }
}

#[test]
fn an_older_form_is_stored_as_a_model_and_can_be_applied_again() {
    let manifest = service("predictor: {onnx: {storageUri: 's3://m/a'}}");
    let (stored, warnings) = admit(&manifest, &[]).unwrap();
    let model =
        json!({"modelFormat": {"name": "onnx"}, "protocolVersion": "v2", "storageUri": "s3://m/a"});
    assert_eq!((&stored["spec"]["predictor"], warnings), (&json!({"model": model}), Vec::new()));
    let patched =
        with(stored.clone(), &[("spec.predictor.onnx", json!({"storageUri": "s3://m/a"}))]);
    let resource = Resource::of_manifest(&stored).unwrap();
    assert_eq!(resource.admit_change(&stored, &Value::Null, &patched, &context()), Ok(None));

    let custom = json!({"containers": [{"name": "own", "image": "i"}]});
    let mut patched =
        with(stored.clone(), &[("spec.predictor.containers", custom["containers"].clone())]);
    let applied = json!({"spec": {"predictor": custom}}).to_string();
    patched["metadata"]["annotations"][annotations::LAST_APPLIED] = applied.into();
    let changed = resource.admit_change(&stored, &Value::Null, &patched, &context());
    assert_eq!(changed.unwrap().unwrap().manifest()["spec"]["predictor"], custom);
}

#[test]
fn runtimes_are_chosen_by_name_then_by_scope_then_by_priority() {
    let offer = |priority: u32| {
        format!(
            "supportedModelFormats: [{{name: sklearn, autoSelect: true, priority: {priority}}}]"
        )
    };

    let near = runtime("ServingRuntime", "near", &offer(1));
    let far = runtime("ClusterServingRuntime", "far", &offer(9));
    let off = runtime("ClusterServingRuntime", "kserve-sklearnserver", "disabled: true");
    let chosen = |model: &str, runtimes: &[Value]| {
        let manifest = service(&format!("predictor: {{model: {{storageUri: a, {model}}}}}"));
        match templates(&manifest, runtimes).remove(0) {
            Ok(template) => format!("{:?}", template.replica.runtime.unwrap()),
            Err(error) => format!("{}: {error}", error.reason),
        }
    };

    let sklearn = "modelFormat: {name: sklearn}";
    for (model, runtimes, expected) in [
        (sklearn, vec![], "Cluster(\"kserve-sklearnserver\")"),
        (sklearn, vec![far.clone()], "Cluster(\"far\")"),
        (sklearn, vec![far, near.clone()], "Namespaced(\"near\")"),
        (sklearn, vec![off.clone()], "Cluster(\"kserve-mlserver\")"),
        (
            "modelFormat: {name: sklearn}, runtime: kserve-mlserver",
            vec![near],
            "Cluster(\"kserve-mlserver\")",
        ),
        (
            "modelFormat: {name: sklearn}, runtime: kserve-sklearnserver",
            vec![off],
            "RuntimeDisabled",
        ),
        ("modelFormat: {name: sklearn}, runtime: kserve-xgbserver", vec![], "NoSupportingRuntime"),
        ("modelFormat: {name: sklearn}, runtime: other", vec![], "RuntimeNotRecognized"),
        ("modelFormat: {name: mlflow}", vec![], "Cluster(\"kserve-mlserver\")"),
        (
            "modelFormat: {name: sklarn}",
            vec![],
            "NoSupportingRuntime: no runtime serves the format sklarn; did you mean sklearn?",
        ),
    ] {
        let found = chosen(model, &runtimes);
        assert!(found.starts_with(expected), "{model}: {found}");
    }
}

#[test]
fn a_model_is_merged_over_the_container_of_its_runtime() {
    let manifest = service(
        "predictor: {model: {modelFormat: {name: sklearn}, storageUri: a, runtimeVersion: '2', args: [--fast], protocolVersion: v2,
           env: [{name: A, value: own}], resources: {limits: {cpu: 0.5}}}}",
    );
    let template = templates(&manifest, &[full_runtime()]).remove(0).unwrap();
    let server = server(&template);
    assert_eq!(
        (&server["image"], &server["args"]),
        (&json!("server:2"), &json!(["--name=iris", "--fast"]))
    );
    assert_eq!(server["env"][0], json!({"name": "A", "value": "own"}));
    let resources = json!({"requests": {"memory": "2Gi"}, "limits": {"cpu": 0.5, "memory": "2Gi"}});
    assert_eq!(server["resources"], resources);
    assert_eq!(template.replica.predict_path, "/v2/models/iris/infer");
}

#[test]
fn ports_and_arguments_follow_kserve() {
    let ports = |spec: &str| {
        let Template { replica, backend } = template(&service(spec));
        (replica.ports.http, replica.ports.grpc, replica.ports.is_socket, backend.is_http2)
    };
    assert_eq!(ports("predictor: {sklearn: {storageUri: a}}"), (8080, None, true, false));
    assert_eq!(ports("predictor: {containers: [{image: i}]}"), (8080, Some(8081), false, false));
    assert_eq!(
        ports("predictor: {containers: [{image: i, ports: [{containerPort: 5000}]}]}"),
        (5000, None, false, false)
    );
    assert_eq!(
        ports("predictor: {containers: [{image: i, ports: [{name: h2c, containerPort: 9}]}]}"),
        (9, None, false, true)
    );
    let collocated = "predictor: {sklearn: {storageUri: a, args: [--http_port=8085]},
        containers: [{name: transformer-container, image: i, ports: [{containerPort: 8080}]}]}";
    assert_eq!(ports(collocated), (8080, None, false, false));

    let arguments = |transformer: &str| {
        server(&template(&with(predictor(""), &[("spec.transformer", yaml(transformer))])))["args"]
            .clone()
    };
    assert_eq!(
        arguments("{containerConcurrency: 2, containers: [{image: i}]}"),
        json!([
            "--model_name",
            "iris",
            "--predictor_host",
            "127.0.0.1:8090",
            "--http_port",
            "8080",
            "--workers",
            "2"
        ])
    );
    assert_eq!(
        arguments(
            "containers: [{image: i, args: [--model_name=m, --predictor_host, iris-predictor.team-a]}]"
        ),
        json!(["--model_name=m", "--predictor_host", "127.0.0.1:8090", "--http_port", "8080"])
    );
}

#[test]
fn fields_take_precedence_over_annotations_and_the_mode_sets_the_defaults() {
    let scaling = |annotations: &str, fields: &str| {
        let scaling = template(&annotated(predictor(fields), annotations)).backend.scaling;
        (scaling.metric, scaling.target_millis, scaling.min, scaling.max)
    };
    let knative = "{autoscaling.knative.dev/target: '5', autoscaling.knative.dev/metric: rps}";
    assert_eq!(scaling(knative, "maxReplicas: 0"), (ScaleMetric::Rps, Some(5_000), 1, None));
    let fields = "scaleMetric: concurrency, scaleTarget: 80, minReplicas: 2, maxReplicas: 10";
    assert_eq!(scaling(knative, fields), (ScaleMetric::Concurrency, Some(80_000), 2, Some(10)));
    let standard = "serving.kserve.io/deploymentMode: RawDeployment";
    assert_eq!(scaling(standard, "minReplicas: 0"), (ScaleMetric::Cpu, None, 1, Some(1)));
    assert_eq!(scaling("serving.kserve.io/autoscalerClass: none", "minReplicas: 3").3, Some(3));
}

#[test]
fn a_canary_has_one_server_whatever_the_forms() {
    let own = "containers: [{image: new}]";
    for (stable, canary, image) in [
        ("containers: [{name: own, image: old}]", own, "new"),
        (
            "containers: [{image: old}]",
            "sklearn: {storageUri: a}",
            muster_model::MODEL_SERVER_IMAGE,
        ),
        ("sklearn: {storageUri: a}", "containers: [{name: kserve-container, image: new}]", "new"),
    ] {
        let spec =
            format!("{{predictor: {{{stable}}}, canary: [{{predictor: {{name: b, {canary}}}}}]}}");
        let (stored, _) = admit(&service(&spec), &[]).unwrap();
        let service = Service::new(&stored);
        let canaries = service.canaries();
        let template =
            canaries[0].component(&service).template(&ServingRuntimes::default()).unwrap();
        assert_eq!(server(&template)["image"], image);
        assert!(template.replica.pod["spec"]["containers"][1].is_null(), "{spec}");
    }
}

#[test]
fn a_probe_without_a_port_checks_the_server() {
    let probes = "readinessProbe: {httpGet: {path: /a}}, livenessProbe: {tcpSocket: {}}, \
                  startupProbe: {httpGet: {path: /b, port: 7}}";
    for (form, port) in [
        (format!("sklearn: {{storageUri: 's3://m/a', {probes}}}"), 8080),
        (format!("containers: [{{image: a, ports: [{{containerPort: 90}}], {probes}}}]"), 90),
    ] {
        let template = template(&service(&format!("predictor: {{{form}}}")));
        assert_eq!(server(&template)["readinessProbe"]["httpGet"]["port"], port);
        assert_eq!(server(&template)["livenessProbe"]["tcpSocket"]["port"], port);
        assert_eq!(server(&template)["startupProbe"]["httpGet"]["port"], 7);
    }
}

#[test]
fn a_model_in_a_volume_gets_an_address_or_is_refused() {
    let with_volume = |source: &str| {
        service(&format!(
            "predictor: {{volumes: [{{name: v, {source}}}], sklearn: {{args: \
             ['--model_dir=/data/iris'], volumeMounts: [{{name: v, mountPath: /data, subPath: \
             all}}]}}}}"
        ))
    };
    for (source, uri) in [
        ("persistentVolumeClaim: {claimName: models}", "pvc://models/all/iris"),
        ("hostPath: {path: /srv}", "file:///srv/all/iris"),
    ] {
        let template = template(&with_volume(source));
        let [model] = &template.replica.models[..] else { panic!("{template:?}") };
        assert_eq!(model.location, Location::Uri(uri.into()));
        assert_eq!(container::option(server(&template), "--model_dir"), Some(&*model.mount_path));
    }

    let errors = admit(&with_volume("emptyDir: {}"), &[]).unwrap_err();
    assert!(errors[0].contains("persistentVolumeClaim or hostPath"), "{errors:?}");
}

#[test]
fn only_the_universal_runtime_and_mlserver_give_the_results_of_the_library() {
    for (runtime, count) in
        [("muster-model-server", 1), ("kserve-mlserver", 1), ("kserve-xgbserver", 0)]
    {
        let spec = format!(
            "predictor: {{model: {{modelFormat: {{name: xgboost}}, runtime: {runtime}, storageUri: \
             a}}}}"
        );
        assert_eq!(template(&service(&spec)).replica.server_variables().len(), count, "{runtime}");
    }
}

/// What every component has.
const EXTENSIONS: &str = "
minReplicas: 2
maxReplicas: 3
scaleMetric: rps
scaleTarget: 7
containerConcurrency: 4
timeout: 9
canaryTrafficPercent: 10
deploymentStrategy: {type: Recreate}
batcher: {maxBatchSize: 2, maxLatency: 3}
logger: {url: 'http://a/', mode: request, metadataHeaders: [a], metadataAnnotations: [b]}
labels: {a: b}
annotations: {b: c}
serviceAccount: a
serviceAccountName: a
";

fn examples() -> Vec<Value> {
    let container = json!([{"name": "kserve-container", "image": "i"}]);
    let extended = with(yaml(EXTENSIONS), &[("containers", container.clone())]);
    let mut by_cpu = yaml(
        "{scaleMetricType: Utilization, deploymentStrategy: {rollingUpdate: {maxUnavailable: 1}},
          storageUris: [{uri: 's3://m/a', mountPath: /m}],
          autoScaling: {metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 5}}}]}}",
    );
    by_cpu["containers"] = container;
    let all = |component: Value| {
        let spec =
            json!({"predictor": component, "transformer": component, "explainer": component});
        with(service("{}"), &[("spec", spec)])
    };
    let source = "runtimeVersion: '1', storageUri: 's3://m/a', storage: {key: k, path: p, parameters: {a: b}}";
    vec![
        all(extended),
        all(by_cpu),
        service(&format!(
            "predictor: {{name: a, model: {{modelFormat: {{name: sklearn, version: '1'}}, runtime: kserve-mlserver,
               protocolVersion: v2, {source}}}}}
explainer: {{alibi: {{type: AnchorTabular, config: {{a: b}}, {source}}}}}
canary: [{{predictor: {{name: b}}, trafficPercent: 5}}]"
        )),
        service(&format!("predictor: {{sklearn: {{protocolVersion: v2, {source}}}}}")),
        service("predictor: {sklearn: {storage: {path: p}}}"),
    ]
}

fn full_runtime() -> Value {
    let spec = "
supportedModelFormats: [{name: sklearn, version: '1', autoSelect: true, priority: 3}]
protocolVersions: [v2, v1]
containers:
- {name: kserve-container, image: 'server:1', args: ['--name={{.Name}}'], resources: {requests: {cpu: 1}},
   env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}, {name: PROTOCOL, value: v2}]}
";
    with(runtime("ServingRuntime", "r", spec), &[("spec.protocolVersions", json!(["v2"]))])
}

fn full_graph() -> Value {
    let nodes = "
root:
  routerType: Sequence
  steps:
  - {name: a, nodeName: split, dependency: Hard}
  - {serviceUrl: 'http://a/', data: $response, condition: a, mapPredictionsToInstances: true}
split: {routerType: Splitter, steps: [{serviceName: a, weight: 100}]}
";
    with(
        graph(nodes),
        &[("spec.timeout", json!(5)), ("spec.routerTimeouts.serviceClient", json!(2))],
    )
}

#[test]
fn every_field_of_a_service_or_a_graph_has_an_effect() {
    let mut coverage = Coverage::default();
    let frameworks =
        spec::FRAMEWORKS.map(|form| service(&format!("predictor: {{{form}: {{storageUri: a}}}}")));
    for example in examples().iter().chain(&frameworks) {
        coverage.examine(&schema::SERVICE, example, |manifest| {
            let (stored, warnings) = admit(manifest, &[]).ok()?;
            let service = Service::new(&stored);
            let rollouts: Vec<_> =
                service.components().iter().map(|it| (it.percent(), it.unavailable())).collect();
            Some((templates(manifest, &[]), rollouts, service.canaries(), warnings))
        });
    }
    coverage.examine(&schema::GRAPH, &full_graph(), |manifest| {
        admit(manifest, &[]).ok().map(|(stored, warnings)| (graph_of(&stored), warnings))
    });
    // The fields of pods and containers are passed on as they are, and the tests of pods cover
    // them.
    let is_own = |name: &&str| {
        let (owner, field) = name.split_once('.').unwrap();
        match owner {
            "PredictorSpec" | "TransformerSpec" | "ExplainerSpec" => !schema::is_pod_field(field),
            "ModelSpec" | "PredictorExtensionSpec" | "AlibiExplainerSpec" => !CONTAINER.has(field),
            _ => include_str!("schema.rs").contains(&format!("name: \"{owner}\"")),
        }
    };
    assert_eq!(coverage.missing().into_iter().filter(is_own).collect::<Vec<_>>(), [""; 0]);
}
