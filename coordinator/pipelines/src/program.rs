//! The program of a step.

use std::collections::BTreeMap;

use crate::contract::Contract;
use crate::placeholders::{PlaceholderError, Placeholders};
use crate::run::Program;
use crate::spec::{Container, Resources};

/// Puts everything in.
pub(crate) fn resolve(
    container: &Container,
    contract: &Contract<'_>,
) -> Result<Program, PlaceholderError> {
    let placeholders = Placeholders { contract };
    let all = |texts: &[String]| -> Result<Vec<String>, PlaceholderError> {
        let all: Result<Vec<_>, _> =
            texts.iter().map(|text| placeholders.arguments(text)).collect();
        Ok(all?.into_iter().flatten().collect())
    };
    let env = container.env.iter();
    let env = env.map(|one| Ok((one.name.clone(), placeholders.word(&one.value)?)));
    let mut program = Program {
        image: placeholders.text(&container.image)?,
        command: all(&container.command)?,
        args: all(&container.args)?,
        env: env.collect::<Result<_, PlaceholderError>>()?,
        ..Program::default()
    };
    let Resources { accelerator, .. } = &container.resources;
    for (name, text, number, of) in [
        ("cpu", &container.resources.resource_cpu_request, container.resources.cpu_request, 0),
        ("cpu", &container.resources.resource_cpu_limit, container.resources.cpu_limit, 1),
        (
            "memory",
            &container.resources.resource_memory_request,
            container.resources.memory_request,
            0,
        ),
        ("memory", &container.resources.resource_memory_limit, container.resources.memory_limit, 1),
    ] {
        let to = if of == 0 { &mut program.requests } else { &mut program.limits };
        let unit = if name == "memory" { "G" } else { "" };
        put(to, name, &placeholders.text(text)?, number, unit);
    }
    if let Some(accelerator) = accelerator {
        let name = [&accelerator.resource_type, &accelerator.r#type];
        let name = name.into_iter().find(|name| !name.is_empty());
        let count = match &*accelerator.resource_count {
            "" => accelerator.count.to_string(),
            count => placeholders.text(count)?,
        };
        if let Some(name) = name.filter(|_| count != "0") {
            let name = placeholders.text(name)?;
            // Google Cloud's names, such as NVIDIA_TESLA_K80.
            let name = if name.contains('/') { name } else { "nvidia.com/gpu".to_owned() };
            program.limits.insert(name, count);
        }
    }
    Ok(program)
}

fn put(to: &mut BTreeMap<String, String>, name: &str, text: &str, number: f64, unit: &str) {
    if !text.is_empty() {
        to.insert(name.to_owned(), text.to_owned());
    } else if number > 0.0 {
        to.insert(name.to_owned(), format!("{number}{unit}"));
    }
}
