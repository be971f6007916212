//! Builds the program of a step from its container spec.

use std::collections::BTreeMap;

use crate::contract::Contract;
use crate::placeholders::{PlaceholderError, Placeholders};
use crate::run::Program;
use crate::spec::Container;

/// Resolves the placeholders and resources of a container.
pub(crate) fn resolve(
    container: &Container,
    contract: &Contract<'_>,
) -> Result<Program, PlaceholderError> {
    let placeholders = Placeholders { contract };
    let resolve_all = |texts: &[String]| -> Result<Vec<String>, PlaceholderError> {
        let resolved: Result<Vec<_>, _> =
            texts.iter().map(|text| placeholders.arguments(text)).collect();
        Ok(resolved?.into_iter().flatten().collect())
    };

    let env = container.env.iter();
    let env = env.map(|var| Ok((var.name.clone(), placeholders.expandable_text(&var.value)?)));
    let mut program = Program {
        image: placeholders.text(&container.image)?,
        command: resolve_all(&container.command)?,
        args: resolve_all(&container.args)?,
        env: env.collect::<Result<_, PlaceholderError>>()?,
        ..Program::default()
    };

    let resources = &container.resources;
    let requests = &mut program.requests;
    let limits = &mut program.limits;
    set_quantity(
        requests,
        "cpu",
        &placeholders.text(&resources.resource_cpu_request)?,
        resources.cpu_request,
        "",
    );

    set_quantity(
        limits,
        "cpu",
        &placeholders.text(&resources.resource_cpu_limit)?,
        resources.cpu_limit,
        "",
    );

    set_quantity(
        requests,
        "memory",
        &placeholders.text(&resources.resource_memory_request)?,
        resources.memory_request,
        "G",
    );

    set_quantity(
        limits,
        "memory",
        &placeholders.text(&resources.resource_memory_limit)?,
        resources.memory_limit,
        "G",
    );

    if let Some(accelerator) = &resources.accelerator {
        let name = [&accelerator.resource_type, &accelerator.r#type];
        let name = name.into_iter().find(|name| !name.is_empty());
        let count = match &*accelerator.resource_count {
            "" => accelerator.count.to_string(),
            count => placeholders.text(count)?,
        };
        if let Some(name) = name
            && count != "0"
        {
            let name = placeholders.text(name)?;
            // Any other name is one of Google Cloud's, such as NVIDIA_TESLA_K80.
            let name = if name.contains('/') { name } else { "nvidia.com/gpu".to_owned() };
            program.limits.insert(name, count);
        }
    }

    Ok(program)
}

/// Sets a resource to the quantity `text` or, if that is empty, to the number that older compilers
/// write.
fn set_quantity(
    to: &mut BTreeMap<String, String>,
    name: &str,
    text: &str,
    number: f64,
    unit: &str,
) {
    if !text.is_empty() {
        to.insert(name.to_owned(), text.to_owned());
    } else if number > 0.0 {
        to.insert(name.to_owned(), format!("{number}{unit}"));
    }
}
