//! What a notebook gets when it starts, but is not restarted for. An upgrade of Muster or a new
//! leader must not end running kernels.

use muster_model::annotations::{ENVIRONMENT, NO_DEPS, PACKAGES};
use muster_model::{MetaField, ObjectMeta};
use serde_json::{Value, json};

use super::NotebookPod;
use super::pod::{add_packages, is_full_image, set_default_variable, text};
use crate::parse::cursor::items;

/// The variable with the image whose environment a notebook runs in. It is missing if the image and
/// [`PACKAGES_VARIABLE`] do not determine that environment.
pub const IMAGE_VARIABLE: &str = "MUSTER_NOTEBOOK_IMAGE";
/// The variable with the packages that were added to that environment.
pub const PACKAGES_VARIABLE: &str = "MUSTER_NOTEBOOK_PACKAGES";

/// Packages that Muster's own server always gets.
const SERVER_EXTRAS: [&str; 1] = ["jupyter-server-proxy"];
/// Packages that it gets with the default images.
const FULL_IMAGE_EXTRAS: [&str; 4] = ["ipywidgets", "jupyterlab-git", "pyarrow", "tqdm"];
/// The ConfigMap and the Secret that configure MLflow, as for the steps of pipelines.
const MLFLOW: &str = "mlflow";
/// Linux refuses to start a program with a variable of more than 128 KiB.
const MAX_PACKAGES_BYTES: usize = 64 << 10;

impl NotebookPod {
    /// Returns the template of a replica that is created now. `page_url` is that of the web page.
    pub fn template_for_new_replica(&self, page_url: Option<&str>) -> Value {
        let mut template = self.template.clone();
        if self.endpoint.is_socket {
            extend_environment(&mut template);
        }

        let container = &mut template["spec"]["containers"][0];
        if let Some(url) = page_url {
            set_default_variable(container, "KF_PIPELINES_UI_ENDPOINT", url);
        }

        // Later sources take precedence.
        let mut sources = vec![
            json!({"configMapRef": {"name": MLFLOW, "optional": true}}),
            json!({"secretRef": {"name": MLFLOW, "optional": true}}),
        ];
        sources.extend(items(&container["envFrom"]).iter().cloned());
        container["envFrom"] = sources.into();
        template
    }
}

/// Adds the packages around Muster's own server, and describes the environment to `muster run`.
fn extend_environment(template: &mut Value) {
    let image = text(&template["spec"]["containers"][0]["image"]).to_owned();
    let annotations = template.meta_mut(MetaField::Annotations);
    add_packages(annotations, &SERVER_EXTRAS);
    if is_full_image(&image) {
        add_packages(annotations, &FULL_IMAGE_EXTRAS);
    }

    let packages = text(&annotations[PACKAGES]).replace('$', "$$");
    let is_described = annotations[ENVIRONMENT].is_null() && annotations[NO_DEPS].is_null();
    if is_described && packages.len() <= MAX_PACKAGES_BYTES {
        let container = &mut template["spec"]["containers"][0];
        set_default_variable(container, IMAGE_VARIABLE, &image);
        set_default_variable(container, PACKAGES_VARIABLE, &packages);
    }
}
