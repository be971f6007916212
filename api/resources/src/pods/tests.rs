use muster_model::{
    EnvSource, HostPathKind, Millis, PodSpec, ResourceName, Resources, SecurityContext,
    VolumeSource,
};
use serde_json::json;

use crate::testing::{admitted, errors, job, warnings, with};

fn worker(changes: &[(&str, serde_json::Value)]) -> PodSpec {
    admitted(&with(job(), changes)).gang.roles[1].pod.clone()
}

#[test]
fn defaults_are_those_of_kubernetes() {
    let pod = worker(&[]);
    assert_eq!(pod.termination_grace.to_string(), "30s");
    assert_eq!(pod.main_container().working_dir, None);
    assert!(pod.main_container().requests.is_empty());
    let pod = worker(&[("W.terminationGracePeriodSeconds", json!(0)), ("C.workingDir", json!(""))]);
    assert_eq!(pod.termination_grace.to_string(), "0ms");
    assert_eq!(pod.main_container().working_dir, None);
}

#[test]
fn a_limit_without_a_request_is_requested() {
    let pod = worker(&[(
        "C.resources",
        json!({"limits": {"cpu": 2, "memory": "1Gi", "nvidia.com/gpu": "1"}, "requests": {"cpu": "500m"}}),
    )]);
    let main = pod.main_container();
    let limits =
        Resources::new().with("cpu", 2000).with("memory", 1 << 30).with("nvidia.com/gpu", 1);
    assert_eq!(main.limits, limits);
    assert_eq!(main.requests, limits.with("cpu", 500));
}

#[test]
fn containers_keep_their_order_and_the_main_one_is_found_by_name() {
    let pod = worker(&[
        (
            "W.containers",
            json!([
                {"name": "side", "image": "s", "command": ["a"]},
                {"name": "pytorch", "image": "p", "command": ["sh"], "args": ["-c", "true"], "workingDir": "src"},
            ]),
        ),
        (
            "W.initContainers",
            json!([{"name": "first", "image": "f", "command": ["a"]}, {"name": "second", "image": "f", "command": ["a"]}]),
        ),
        ("W.nodeSelector", json!({"zone": "a"})),
        (
            "spec.pytorchReplicaSpecs.Worker.template.metadata",
            json!({"labels": {"l": "1"}, "annotations": {"a": "2"}}),
        ),
    ]);
    assert_eq!((pod.main, pod.main_container().name.as_str()), (1, "pytorch"));
    assert_eq!(pod.main_container().args, ["-c", "true"]);
    assert_eq!(pod.main_container().working_dir.as_deref(), Some("src"));
    // Only the main container gets the kind's port.
    assert_eq!(pod.containers.iter().map(|c| c.ports.len()).collect::<Vec<_>>(), [0, 1]);
    let inits: Vec<&str> = pod.init_containers.iter().map(|c| c.name.as_str()).collect();
    assert_eq!(inits, ["first", "second"]);
    assert_eq!((pod.labels["l"].as_str(), pod.annotations["a"].as_str()), ("1", "2"));
    assert_eq!(pod.node_selector["zone"], "a");
}

#[test]
fn tolerations_and_required_node_affinity_are_read() {
    let pod = worker(&[
        (
            "W.tolerations",
            json!([
                {"key": "gpu", "value": "a100", "effect": "NoSchedule"},
                {"key": "gpu", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60},
                {"operator": "Exists"},
                {"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": -5},
            ]),
        ),
        (
            "W.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms",
            json!([
                {
                    "matchExpressions": [
                        {"key": "zone", "operator": "In", "values": ["a", "b"]},
                        {"key": "zone", "operator": "NotIn", "values": ["c"]},
                        {"key": "disk", "operator": "Exists"},
                        {"key": "slow", "operator": "DoesNotExist"},
                        {"key": "cores", "operator": "Gt", "values": ["8"]},
                        {"key": "cores", "operator": "Lt", "values": ["64"]},
                    ],
                    "matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n1"]}],
                },
                {"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n2"]}]},
            ]),
        ),
    ]);
    insta::assert_compact_debug_snapshot!(pod.tolerations, @r#"[Toleration { key: Some("gpu"), value: Value("a100"), effect: Some(NoSchedule), duration: None }, Toleration { key: Some("gpu"), value: Any, effect: Some(NoExecute), duration: Some(Millis(60000)) }, Toleration { key: None, value: Any, effect: None, duration: None }, Toleration { key: None, value: Any, effect: Some(NoExecute), duration: Some(Millis(0)) }]"#);
    insta::assert_compact_debug_snapshot!(pod.node_affinity, @r#"Some([NodeTerm { labels: [LabelRule { key: "zone", rule: In(["a", "b"]) }, LabelRule { key: "zone", rule: NotIn(["c"]) }, LabelRule { key: "disk", rule: Exists }, LabelRule { key: "slow", rule: DoesNotExist }, LabelRule { key: "cores", rule: Gt(8) }, LabelRule { key: "cores", rule: Lt(64) }], names: [IsNot("n1")] }, NodeTerm { labels: [], names: [Is("n2")] }])"#);
}

#[test]
fn what_is_wrong_with_tolerations_and_affinity_is_told_all_at_once() {
    let terms =
        "W.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let wrong = with(
        job(),
        &[
            (
                "W.tolerations",
                json!([
                    {"key": "a b", "value": "-", "effect": "NoSchedul"},
                    {"value": "x"},
                    {"key": "a", "operator": "Exists", "value": "x"},
                    {"key": "a", "operator": "Is"},
                    {"key": "a", "effect": "NoSchedule", "tolerationSeconds": 1},
                ]),
            ),
            (
                terms,
                json!([{
                    "matchExpressions": [
                        {"key": "a b", "operator": "In", "values": []},
                        {"key": "a", "operator": "Exists", "values": ["x"]},
                        {"key": "a", "operator": "Gt", "values": ["x"]},
                        {"key": "a", "operator": "Like", "values": ["x"]},
                        {"key": "a", "operator": "NotIn", "values": ["ok", "not ok"]},
                    ],
                    "matchFields": [
                        {"key": "metadata.uid", "operator": "In", "values": ["x"]},
                        {"key": "metadata.name", "operator": "Exists"},
                        {"key": "metadata.name", "operator": "In", "values": ["x", "y"]},
                    ],
                }]),
            ),
        ],
    );

    let shown = errors(&wrong).join("\n");
    let worker = "spec.pytorchReplicaSpecs.Worker.template.spec.";
    let shown = shown.replace(worker, "W.").replace(&format!("{terms}[0]"), "TERM");
    insta::assert_snapshot!(shown, @r#"
    TERM.matchExpressions[0].values: required: operator In needs values
    TERM.matchExpressions[0].key: invalid value "a b": a key has up to 63 letters, digits, '-', '_' or '.', starts and ends with a letter or digit, and may follow a DNS name and '/'
    TERM.matchExpressions[1].values: forbidden: operator Exists takes no values
    TERM.matchExpressions[2].values: invalid value ["x"]: operator Gt needs one value, an integer
    TERM.matchExpressions[3].operator: unsupported value "Like"; use one of: In, NotIn, Exists, DoesNotExist, Gt, Lt
    TERM.matchExpressions[4].values[1]: invalid value "not ok": a label has up to 63 letters, digits, '-', '_' or '.', and starts and ends with a letter or digit
    TERM.matchFields[0].key: unsupported value "metadata.uid"; use one of: metadata.name
    TERM.matchFields[1].operator: unsupported value "Exists"; use one of: In, NotIn
    TERM.matchFields[2].values: required: name one node; further ones go into further terms
    W.tolerations[0].key: invalid value "a b": a key has up to 63 letters, digits, '-', '_' or '.', starts and ends with a letter or digit, and may follow a DNS name and '/'
    W.tolerations[0].value: invalid value "-": a label has up to 63 letters, digits, '-', '_' or '.', and starts and ends with a letter or digit
    W.tolerations[0].effect: unsupported value "NoSchedul"; use one of: NoSchedule, PreferNoSchedule, NoExecute: did you mean NoSchedule?
    W.tolerations[1].operator: invalid value "": without a key it must be Exists, which means any taint
    W.tolerations[2].value: invalid value "x": operator Exists takes no value
    W.tolerations[3].operator: unsupported value "Is"; use one of: Equal, Exists
    W.tolerations[4].effect: invalid value "NoSchedule": only the effect NoExecute is tolerated for a time
    "#);
    let empty = with(job(), &[(terms, json!([]))]);
    assert_eq!(errors(&empty).len(), 1, "{:?}", errors(&empty));
}

#[test]
fn variables_come_from_values_fields_and_resources() {
    let resource = |resource: &str, divisor: serde_json::Value| json!({"resourceFieldRef": {"resource": resource, "divisor": divisor}});
    let pod = worker(&[
        ("C.resources", json!({"limits": {"cpu": "2500m", "memory": "3Gi"}})),
        (
            "C.env",
            json!([
                {"name": "A", "value": "x$(B)"},
                {"name": "EMPTY"},
                {"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}},
                {"name": "GONE", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k", "optional": true}}},
                {"name": "CORES", "valueFrom": resource("limits.cpu", json!(null))},
                {"name": "ZERO", "valueFrom": resource("requests.cpu", json!("0"))},
                {"name": "MILLIS", "valueFrom": resource("limits.cpu", json!("1m"))},
                {"name": "MEBI", "valueFrom": resource("requests.memory", json!("1Mi"))},
            ]),
        ),
    ]);

    let shown: Vec<String> = pod
        .main_container()
        .env
        .iter()
        .map(|variable| match &variable.source {
            EnvSource::Value(text) => format!("{}={text}", variable.name),
            EnvSource::Field(path) => format!("{}<-{path}", variable.name),
            EnvSource::Capacity { resource, per } => {
                format!("{}<-{resource} of the node by {per}", variable.name)
            }
            EnvSource::Key { source, key, optional } => {
                format!("{}<-{source}.{key} {optional}", variable.name)
            }
        })
        .collect();
    assert_eq!(
        shown,
        [
            "A=x$(B)",
            "EMPTY=",
            "IP<-status.podIP",
            "GONE<-Secret s.k true",
            "CORES=3",
            "ZERO=3",
            "MILLIS=2500",
            "MEBI=3072"
        ]
    );
}

#[test]
fn a_limit_that_is_not_set_is_the_size_of_the_node() {
    let of = |resource: &str| json!({"resourceFieldRef": {"resource": resource, "divisor": "1Mi"}});
    let pod = worker(&[(
        "C.env",
        json!([
            {"name": "LIMIT", "valueFrom": of("limits.memory")},
            {"name": "REQUEST", "valueFrom": of("requests.memory")},
        ]),
    )]);
    let sources: Vec<_> =
        pod.main_container().env.iter().map(|variable| variable.source.clone()).collect();
    let capacity = EnvSource::Capacity { resource: ResourceName::memory(), per: 1 << 20 };
    assert_eq!(sources, [capacity, EnvSource::Value("0".into())]);
}

#[test]
fn an_init_container_that_keeps_running_is_one_of_the_containers() {
    let probe = json!({"tcpSocket": {"port": 1}});
    let changes = [(
        "W.initContainers",
        json!([
            {"name": "proxy", "image": "i", "command": ["p"], "restartPolicy": "Always", "startupProbe": probe},
            {"name": "fetch", "image": "i", "command": ["f"]},
        ]),
    )];
    let pod = worker(&changes);
    let names = |containers: &[muster_model::ContainerSpec]| {
        containers.iter().map(|container| container.name.clone()).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(
        (names(&pod.init_containers), names(&pod.containers)),
        ("fetch".into(), "pytorch proxy".into())
    );
    assert_eq!(pod.main, 0);
    assert!(pod.containers[1].probes.startup.is_some());
    let messages = warnings(&with(job(), &changes));
    assert!(
        messages[0].contains("initContainers[0].restartPolicy: it starts together"),
        "{messages:?}"
    );
}

#[test]
fn a_container_says_who_runs_it_or_else_its_pod_does() {
    let pod = json!({"runAsUser": 1, "runAsGroup": 2, "fsGroup": 3, "supplementalGroups": [4]});
    let own = json!({"runAsUser": 5, "runAsNonRoot": true, "readOnlyRootFilesystem": true});
    let pod = worker(&[("W.securityContext", pod), ("C.securityContext", own)]);
    let expected = SecurityContext {
        user: Some(5),
        group: Some(2),
        groups: vec![4, 3],
        non_root: true,
        read_only_root: true,
    };
    assert_eq!(pod.main_container().security, expected);
    let wrong = with(job(), &[("W.securityContext", json!({"runAsUser": -1}))]);
    assert!(errors(&wrong)[0].contains("between 0 and"), "{:?}", errors(&wrong));
}

#[test]
fn logins_for_images_are_no_reason_to_wait() {
    let pod = worker(&[("W.imagePullSecrets", json!([{"name": "registry"}]))]);
    assert_eq!(pod.pull_secrets, ["registry"]);
    let references = pod.references();
    assert!(
        references.iter().any(|reference| reference.key.as_deref() == Some(".dockerconfigjson"))
    );
    assert!(
        references
            .iter()
            .all(|reference| reference.optional && reference.source.name == "registry")
    );
}

#[test]
fn volumes_become_directories() {
    let pod = worker(&[
        (
            "W.volumes",
            json!([
                {"name": "plain"},
                {"name": "shm", "emptyDir": {"medium": "Memory", "sizeLimit": "2Gi"}},
                {"name": "data", "hostPath": {"path": "/data", "type": "DirectoryOrCreate"}},
                {"name": "any", "hostPath": {"path": "/any", "type": ""}},
                {"name": "socket", "hostPath": {"path": "/s", "type": "Socket"}},
                {"name": "claim", "persistentVolumeClaim": {"claimName": "c", "readOnly": true}},
            ]),
        ),
        (
            "C.volumeMounts",
            json!([{"name": "data", "mountPath": "/d", "subPath": "a/b", "readOnly": true}]),
        ),
    ]);

    let sources: Vec<VolumeSource> =
        pod.volumes.iter().map(|volume| volume.source.clone()).collect();
    let empty = |memory, size_limit| VolumeSource::EmptyDir { memory, size_limit };
    let host = |path: &str, kind| VolumeSource::HostPath { path: path.into(), kind };
    assert_eq!(
        sources,
        [
            empty(false, None),
            empty(true, Some(2 << 30)),
            host("/data", HostPathKind::DirectoryOrCreate),
            host("/any", HostPathKind::Any),
            host("/s", HostPathKind::Socket),
            VolumeSource::Claim { name: "c".into(), read_only: true, of_job: false },
        ]
    );

    let mount = &pod.main_container().mounts[0];
    assert_eq!(
        (mount.volume.as_str(), mount.path.as_str(), mount.sub_path.as_str(), mount.read_only),
        ("data", "/d", "a/b", true)
    );
}

#[test]
fn volumes_of_files_say_what_each_file_is_made_of() {
    let items = json!([{"key": "k", "path": "a/b", "mode": 0o400}]);
    let pod = worker(&[
        ("C.resources.limits", json!({"cpu": 2})),
        (
            "W.volumes",
            json!([
                {"name": "map", "configMap": {"name": "m", "defaultMode": 0o440}},
                {"name": "secret", "secret": {"secretName": "s", "items": items, "optional": true}},
                {"name": "facts", "downwardAPI": {"items": [
                    {"path": "l", "fieldRef": {"fieldPath": "metadata.labels"}},
                    {"path": "c", "resourceFieldRef": {"containerName": "pytorch", "resource": "limits.cpu"}},
                ]}},
                {"name": "all", "projected": {"sources": [
                    {"secret": {"name": "s"}},
                    {"downwardAPI": {"items": [{"path": "n", "fieldRef": {"fieldPath": "metadata.name"}}]}},
                ]}},
            ]),
        ),
        (
            "C.envFrom",
            json!([{"prefix": "P_", "configMapRef": {"name": "m"}}, {"secretRef": {"name": "s"}}]),
        ),
    ]);

    let sources: Vec<_> = pod.volumes.iter().map(|volume| format!("{:?}", volume.source)).collect();
    insta::assert_snapshot!(sources.join("\n"), @r#"
    Projected { sources: [Object { source: SourceRef { kind: ConfigMap, name: "m" }, items: [], optional: false }], mode: 288 }
    Projected { sources: [Object { source: SourceRef { kind: Secret, name: "s" }, items: [KeyPath { key: "k", path: "a/b", mode: Some(256) }], optional: true }], mode: 420 }
    Projected { sources: [Fields([FieldFile { path: "l", mode: None, source: Field("metadata.labels") }, FieldFile { path: "c", mode: None, source: Value("2") }])], mode: 420 }
    Projected { sources: [Object { source: SourceRef { kind: Secret, name: "s" }, items: [], optional: false }, Fields([FieldFile { path: "n", mode: None, source: Field("metadata.name") }])], mode: 420 }
    "#);
    insta::assert_compact_debug_snapshot!(pod.main_container().env_from, @r#"[EnvFrom { source: SourceRef { kind: ConfigMap, name: "m" }, prefix: "P_", optional: false }, EnvFrom { source: SourceRef { kind: Secret, name: "s" }, prefix: "", optional: false }]"#);

    let names: Vec<String> = pod
        .references()
        .iter()
        .map(|reference| format!("{} {:?}", reference.source, reference.key))
        .collect();

    let expected =
        "ConfigMap m None, Secret s Some(\"k\"), Secret s None, ConfigMap m None, Secret s None";
    assert_eq!(names.join(", "), expected);
}

#[test]
fn what_is_wrong_with_references_is_told_all_at_once() {
    let wrong = with(
        job(),
        &[
            (
                "W.volumes",
                json!([
                    {"name": "a", "configMap": {}},
                    {"name": "b", "secret": {"secretName": "S", "defaultMode": 600}},
                    {"name": "c", "configMap": {"name": "c", "items": [{"key": "", "path": "../x"}]}},
                    {"name": "d", "persistentVolumeClaim": {}},
                    {"name": "e", "projected": {"sources": [
                        {"serviceAccountToken": {"path": "token"}}, {}, {"secret": {"name": "s"}, "configMap": {"name": "s"}},
                    ]}},
                    {"name": "f", "downwardAPI": {"items": [
                        {"path": "a", "resourceFieldRef": {"resource": "limits.cpu"}}, {"path": "b"},
                    ]}},
                ]),
            ),
            ("C.envFrom", json!([{}, {"prefix": "=", "secretRef": {}}])),
            ("C.env", json!([{"name": "X", "valueFrom": {"secretKeyRef": {"name": "s"}}}])),
        ],
    );

    let worker = "spec.pytorchReplicaSpecs.Worker.template.spec.";
    insta::assert_snapshot!(errors(&wrong).join("\n").replace(worker, "W."), @r#"
    W.volumes[4].projected.sources[0].serviceAccountToken: forbidden: not supported yet; replicas get no credentials for the API; keep a user token in a Secret
    W.volumes[0].configMap.name: required: name the ConfigMap
    W.volumes[1].secret.secretName: invalid value "S": use lower-case letters, digits, '-' or '.', with a letter or digit at both ends
    W.volumes[1].secret.defaultMode: invalid value 600: must be between 0 and 0777 (511 in JSON)
    W.volumes[2].configMap.items[0].key: required: name the key
    W.volumes[2].configMap.items[0].path: invalid value "../x": must be a relative path without '..'
    W.volumes[3].persistentVolumeClaim.claimName: required: name the PersistentVolumeClaim
    W.volumes[4].projected.sources[1]: required: name a source
    W.volumes[4].projected.sources[2].configMap: forbidden: an item has one source, and this one has secret
    W.volumes[5].downwardAPI.items[0].resourceFieldRef.containerName: required: a volume belongs to no container; name one
    W.volumes[5].downwardAPI.items[1]: required: name one source: fieldRef or resourceFieldRef
    W.containers[0].envFrom[0]: required: name a source: configMapRef or secretRef
    W.containers[0].envFrom[1].prefix: invalid value "=": use printable ASCII characters without '='
    W.containers[0].envFrom[1].secretRef.name: required: name the Secret
    W.containers[0].env[0].valueFrom.secretKeyRef.key: required: name the key
    "#);
}

#[test]
fn what_a_kubelet_makes_sense_of_is_accepted() {
    let of_account =
        json!([{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "spec.serviceAccountName"}}}]);
    let pod = worker(&[
        ("W.terminationGracePeriodSeconds", json!(-1)),
        ("W.serviceAccountName", json!("robot")),
        ("W.volumes", json!([{"name": "v", "emptyDir": {"medium": "HugePages-2Mi"}}])),
        ("W.initContainers", json!([{"name": "i", "image": "i", "restartPolicy": "OnFailure"}])),
        ("C.volumeMounts", json!([{"name": "v", "mountPath": "cache/"}])),
        ("C.env", of_account),
    ]);
    assert_eq!(pod.termination_grace, Millis(1000));
    assert_eq!(pod.volumes[0].source, VolumeSource::EmptyDir { memory: true, size_limit: None });
    assert_eq!(pod.init_containers.len(), 1);
    let main = pod.main_container();
    assert_eq!(main.mounts[0].path, "/cache/");
    assert_eq!(main.env[0].source, EnvSource::Value("robot".into()));
}

#[test]
fn a_fraction_of_a_gpu_takes_effect_or_gets_a_warning() {
    const ANNOTATIONS: &str = "spec.pytorchReplicaSpecs.Worker.template.metadata.annotations";
    for (annotations, whole_gpus, share, warning) in [
        (json!({"gpu-fraction": "0.25"}), 0, Some(250), None),
        (json!({"gpu-fraction": "half"}), 0, None, Some("between 0 and 1")),
        (json!({"gpu-fraction": "0.5"}), 1, None, Some("requests whole GPUs")),
        (json!({"gpu-memory": "2000"}), 0, None, Some("with gpu-fraction")),
        (
            json!({"gpu-fraction": "0.5", "gpu-fraction-num-devices": "2"}),
            0,
            Some(500),
            Some("a share of one GPU"),
        ),
        (
            json!({"gpu-fraction": "0.5", "gpu-fraction-container-name": "other"}),
            0,
            Some(500),
            Some("the main container, pytorch,"),
        ),
    ] {
        let limits = json!({"nvidia.com/gpu": whole_gpus});
        let changes = [(ANNOTATIONS, annotations), ("C.resources.limits", limits)];
        assert_eq!(worker(&changes).gpu_share, share, "{changes:?}");
        let mut found = warnings(&with(job(), &changes));
        found.retain(|text| text.contains("annotations"));
        assert_eq!(found.len(), usize::from(warning.is_some()), "{found:?}");
        assert!(warning.is_none_or(|text| found[0].contains(text)), "{found:?}");
    }
}
