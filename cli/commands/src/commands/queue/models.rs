//! Finds or makes the flavors for the GPU models in `--gpus`.

use std::collections::BTreeMap;

use muster_client::Client;
use muster_kinds::queues::{FLAVORS, ModelQuota, Team};
use muster_model::queues::FlavorName;
use muster_model::{GpuVendor, MetaField, ObjectMeta, names_gpu_model};
use serde_json::Value;

use super::options::NamedModel;
use super::resources::{flavor_names, objects};
use crate::cluster::nodes;
use crate::exit::Failure;

/// The GPU models and flavors of a cluster.
pub(super) struct Catalog {
    /// The models of the nodes.
    models: BTreeMap<String, GpuVendor>,
    flavors: Vec<Value>,
    /// The flavors that do not exist yet.
    pub(super) new_flavors: Vec<Value>,
}

impl Catalog {
    pub(super) async fn of(client: &Client) -> Result<Self, Failure> {
        let models = nodes::gpu_models(client).await?;
        Ok(Self { models, flavors: objects(client, FLAVORS, "").await?, new_flavors: Vec::new() })
    }

    /// Returns the quota of each model for a queue, or all problems at once.
    pub(super) fn resolve(
        &mut self,
        named: &[NamedModel],
        queue: &Value,
    ) -> Result<Vec<ModelQuota>, Failure> {
        let mut quotas: Vec<ModelQuota> = Vec::new();
        let mut problems = Vec::new();
        for model in named {
            match self.quota(model, queue) {
                Ok(quota) if quotas.iter().any(|other| other.flavor == quota.flavor) => {
                    problems.push(format!("--gpus {}: this model is named twice", model.name));
                }
                Ok(quota) => quotas.push(quota),
                Err(problem) => problems.push(format!("--gpus {}: {problem}", model.name)),
            }
        }
        if problems.is_empty() { Ok(quotas) } else { Err(Failure::usage(problems.join("\n"))) }
    }

    fn quota(&mut self, named: &NamedModel, queue: &Value) -> Result<ModelQuota, String> {
        let NamedModel { name, count } = named;
        let quota = |flavor: &str, vendor| ModelQuota {
            flavor: FlavorName(flavor.to_owned()),
            vendor,
            count: *count,
        };

        // The queue's own models can be changed even when their last node is gone.
        let mut known = self.models.clone();
        let mut own_flavors = BTreeMap::new();
        for flavor_name in flavor_names(queue) {
            let Some((model, vendor)) = self.flavor(flavor_name).and_then(model_of) else {
                continue;
            };
            if flavor_name == name {
                return Ok(quota(flavor_name, vendor));
            }
            known.insert(model.to_owned(), vendor);
            own_flavors.insert(model.to_owned(), flavor_name);
        }

        let (model, vendor) = find_model(&known, name)?;
        match own_flavors.get(model) {
            Some(flavor) => Ok(quota(flavor, vendor)),
            None if count.is_none() => Err(format!("the queue has no quota of {model}")),
            None => Ok(quota(&self.flavor_for(model, vendor)?, vendor)),
        }
    }

    fn flavor(&self, name: &str) -> Option<&Value> {
        self.flavors.iter().find(|flavor| flavor.name() == name)
    }

    /// Returns the name of the flavor that all queues use for a model, so that they can lend it.
    fn flavor_for(&mut self, model: &str, vendor: GpuVendor) -> Result<String, String> {
        let name = model.to_ascii_lowercase().replace(['_', '.'], "-");
        if let Some(flavor) = self.flavor(&name) {
            if model_of(flavor) != Some((model, vendor)) {
                return Err(format!(
                    "the flavor {name} exists and is not for this model; add {}: {model} to its \
                     nodeLabels, or delete it",
                    vendor.model_label()
                ));
            }
            return Ok(name);
        }

        let selects_only_model = |flavor: &&Value| {
            model_of(flavor) == Some((model, vendor))
                && flavor["spec"]["nodeLabels"].as_object().is_some_and(|labels| labels.len() == 1)
        };
        if let Some(flavor) = self.flavors.iter().find(selects_only_model) {
            return Ok(flavor.name().to_owned());
        }

        // The topology and the tolerations that the admin has given all teams still apply.
        let mut flavor = Team::flavor();
        flavor.set_meta(MetaField::Name, name.as_str());
        flavor["spec"] = self.flavor(Team::FLAVOR).map_or(Value::Null, |all| all["spec"].clone());
        flavor["spec"]["nodeLabels"][vendor.model_label()] = model.into();
        self.new_flavors.push(flavor);
        Ok(name)
    }
}

fn model_of(flavor: &Value) -> Option<(&str, GpuVendor)> {
    let labels = &flavor["spec"]["nodeLabels"];
    let model = |vendor: GpuVendor| Some((labels[vendor.model_label()].as_str()?, vendor));
    GpuVendor::ALL.into_iter().find_map(model)
}

/// Returns the one model that a name stands for.
fn find_model<'m>(
    models: &'m BTreeMap<String, GpuVendor>,
    name: &str,
) -> Result<(&'m str, GpuVendor), String> {
    let all = || models.keys().map(String::as_str);
    // A full name wins, even if it is also a part of another.
    let mut matching: Vec<&str> = all()
        .filter(|model| names_gpu_model(name, model) && names_gpu_model(model, name))
        .collect();
    if matching.is_empty() {
        matching = all().filter(|model| names_gpu_model(name, model)).collect();
    }

    match matching[..] {
        [model] => Ok((model, models[model])),
        [] if models.is_empty() => {
            Err("no node reports the model of its GPUs; give a number alone".to_owned())
        }
        [] => Err(format!(
            "no node has such a GPU; the models are {}",
            all().collect::<Vec<_>>().join(", ")
        )),
        _ => Err(format!("this could be {}; name one of them", matching.join(" or "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_stand_for_exactly_one_model() {
        let names = ["NVIDIA-A100-40GB", "NVIDIA-A100-80GB", "NVIDIA-H200", "NVIDIA-H200-MIG-1g"];
        let models = names.map(|name| (name.to_owned(), GpuVendor::Nvidia)).into();
        let find = |name| find_model(&models, name).map(|(model, _)| model);

        assert_eq!(find("a100-80gb"), Ok("NVIDIA-A100-80GB"));
        assert_eq!(find("nvidia-h200"), Ok("NVIDIA-H200"));
        assert!(find("A100").unwrap_err().contains("NVIDIA-A100-40GB or NVIDIA-A100-80GB"));
        assert!(find("A10").unwrap_err().starts_with("no node has such a GPU"));
    }
}
