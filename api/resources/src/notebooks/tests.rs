use serde_json::{Value, json};

use super::*;
use crate::Resource;
use crate::testing::context;

fn notebook(container: Value) -> Value {
    json!({
        "apiVersion": "kubeflow.org/v1", "kind": "Notebook", "metadata": {"name": "lab", "namespace": "team"},
        "spec": {"template": {"spec": {"containers": [container]}}},
    })
}

fn with_image(image: &str) -> Value {
    notebook(json!({"name": "lab", "image": image}))
}

fn admit(manifest: &Value) -> Result<Vec<String>, String> {
    let admission = Resource::of_manifest(manifest).unwrap().admit(manifest, &context());
    let admission = admission.map_err(|rejection| rejection.to_string())?;
    Ok(admission.warnings().iter().map(ToString::to_string).collect())
}

#[test]
fn known_images_need_no_command_and_others_keep_their_own() {
    for (image, packages) in [
        ("ghcr.io/kubeflow/kubeflow/notebook-servers/jupyter:latest", Some("jupyterlab>=4.2")),
        (
            "kubeflownotebookswg/jupyter-pytorch-cuda-full:v1.9.0",
            Some("jupyterlab>=4.2, kfp, kubeflow"),
        ),
        ("quay.io/jupyter/tensorflow-notebook", Some("jupyterlab>=4.2")),
        (
            "gcr.io/kubeflow-images-public/tensorflow-1.14.0-notebook-cpu:v1.0.0",
            Some("jupyterlab>=4.2"),
        ),
        ("ghcr.io/kubeflow/kubeflow/notebook-servers/rstudio", None),
        ("example.org:5000/jupyter", None),
    ] {
        let mut pod = NotebookPod::of(&with_image(image));
        assert_eq!(
            pod.template["metadata"]["annotations"]["muster.dev/packages"].as_str(),
            packages,
            "{image}"
        );
        assert_eq!(pod.endpoint.is_socket, packages.is_some(), "{image}");
        assert_eq!(pod.implicit_claim.as_deref(), Some("lab-workspace"));
        pod.template["metadata"]["name"] = "lab-0".into();
        pod.template["apiVersion"] = "v1".into();
        pod.template["kind"] = "Pod".into();
        assert_eq!(admit(&pod.template), Ok(Vec::new()), "{image}");
    }
}

#[test]
fn the_settings_of_a_manifest_take_precedence() {
    let mut manifest = notebook(json!({
        "name": "lab", "image": DEFAULT_IMAGE, "ports": [{"containerPort": 9000}],
        "env": [{"name": "NB_PREFIX", "value": "/mine"}], "volumeMounts": [{"name": "home", "mountPath": "/home/jovyan/"}],
    }));
    manifest["metadata"]["annotations"] =
        json!({"muster.dev/packages": "kfp==2.7.0", STOPPED_ANNOTATION: "now"});
    manifest["spec"]["template"]["spec"]["automountServiceAccountToken"] = false.into();
    let pod = NotebookPod::of(&manifest);
    assert_eq!((pod.endpoint.port, pod.implicit_claim, pod.upstreams), (9000, None, Vec::new()));
    let annotations = json!({"muster.dev/packages": "jupyterlab>=4.2, kubeflow, kfp==2.7.0", "muster.dev/runtime": "process"});
    assert_eq!(pod.template["metadata"]["annotations"], annotations);
    let variables =
        json!([{"name": "NB_PREFIX", "value": "/mine"}, {"name": "HOME", "value": HOME_DIR}]);
    assert_eq!(pod.template["spec"]["containers"][0]["env"], variables);
}

#[test]
fn a_new_replica_gets_extensions_mlflow_and_the_link_to_the_page() {
    let mut manifest = with_image(DEFAULT_IMAGE);
    manifest["metadata"]["annotations"] = json!({"muster.dev/packages": "jupyterlab_git==0.50"});
    manifest["spec"]["template"]["spec"]["containers"][0]["envFrom"] =
        json!([{"secretRef": {"name": "own"}}]);

    let template = NotebookPod::of(&manifest).template_for_new_replica(Some("https://page"));

    let packages = "ipywidgets, pyarrow, tqdm, jupyter-server-proxy, jupyterlab>=4.2, kfp, \
        kubeflow, jupyterlab_git==0.50";
    assert_eq!(template["metadata"]["annotations"]["muster.dev/packages"], packages);
    let container = &template["spec"]["containers"][0];
    assert_eq!(container["envFrom"][0]["configMapRef"]["name"], "mlflow");
    assert_eq!(container["envFrom"][2]["secretRef"]["name"], "own");
    for (name, value) in
        [("KF_PIPELINES_UI_ENDPOINT", "https://page"), (PACKAGES_VARIABLE, packages)]
    {
        let variable = json!({"name": name, "value": value});
        assert!(container["env"].as_array().unwrap().contains(&variable), "{container:#}");
    }
}

#[test]
fn an_extension_of_jupyterlab_does_not_take_its_place() {
    let mut manifest = with_image(DEFAULT_IMAGE);
    manifest["metadata"]["annotations"] = json!({"muster.dev/packages": "jupyterlab_vim"});

    let annotations = &NotebookPod::of(&manifest).template["metadata"]["annotations"];

    assert_eq!(
        annotations["muster.dev/packages"],
        "jupyterlab>=4.2, kfp, kubeflow, jupyterlab_vim"
    );
}

#[test]
fn mistakes_are_reported_together() {
    let mut manifest = with_image(DEFAULT_IMAGE);
    manifest["metadata"]["annotations"] = json!({REQUEST_HEADERS: "{", REWRITE_URI: "lab"});
    manifest["spec"]["template"]["spec"] = json!({"containers": [], "restartPolicy": "Never"});
    let error = admit(&manifest).unwrap_err();
    for advice in ["add a container", "set it to Always", "write a JSON object", "starts with /"] {
        assert!(error.contains(advice), "{error}");
    }
}
