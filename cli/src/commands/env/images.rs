//! `muster env images` and `muster env pull`: the images that containers run from.

use std::path::Path;
use std::time::Duration;

use muster_agent::agent::{ImagePuller, NodeCaches, images_folder};
use muster_commands::args::Format;
use muster_commands::exit::Failure;
use muster_commands::output::{
    Spinner, TextTable, elapsed, line, print_message, print_rows, print_value,
};
use muster_disk::human_size;
use muster_images::{Registries, Store, StoredImage};
use muster_model::ErrorCode;
use serde_json::{Value, json};

fn image_failure(error: impl std::fmt::Display) -> Failure {
    Failure::refused(ErrorCode::ENVIRONMENT_FAILED, error.to_string())
}

pub(super) fn list(root: &Path, format: Format) -> Result<(), Failure> {
    let images = Store::open(root).and_then(|store| store.list()).map_err(image_failure)?;
    match format {
        Format::Json | Format::Yaml => {
            let values = images.iter().map(to_json).collect();
            print_value(&Value::Array(values), format)?;
        }
        Format::Name => images.iter().for_each(|image| line(image.digest.to_string())),
        Format::Table | Format::Wide if images.is_empty() => {
            print_message(format!("no images in {}", root.display()));
        }
        Format::Table | Format::Wide => {
            let rows = images.iter().map(|image| {
                vec![
                    image.names.join(" "),
                    image.digest.to_string().chars().take(19).collect(),
                    human_size(image.size),
                    image.last_used.elapsed().map_or_else(|_| "now".into(), elapsed),
                    if image.in_use { "yes" } else { "no" }.to_owned(),
                ]
            });
            let header = vec!["IMAGE", "DIGEST", "SIZE", "LAST USED", "IN USE"];
            print_rows(&TextTable { header, rows: rows.collect() });
        }
    }
    Ok(())
}

fn to_json(image: &StoredImage) -> Value {
    json!({
        "names": image.names,
        "digest": image.digest.to_string(),
        "size": image.size,
        "inUse": image.in_use,
    })
}

pub(super) fn pull(
    caches: &NodeCaches,
    image: &str,
    registries: Registries,
) -> Result<(), Failure> {
    let spinner = Spinner::start(&format!("image {image}"));
    let variables: Vec<_> = std::env::vars().collect();
    let images = ImagePuller::new(images_folder(&caches.environments), registries);
    let _held = images
        .pull(image, &variables, &mut |text| spinner.set_message(&text))
        .map_err(image_failure)?;
    caches.enforce_budget();
    spinner.finish(&format!("image {image} is ready"));
    Ok(())
}

/// Removes images that are not in use.
pub(super) fn prune(root: &Path, unused_for: Duration, dry_run: bool) -> Result<(), Failure> {
    let store = Store::open(root).map_err(image_failure)?;
    if dry_run {
        let is_old = |image: &&StoredImage| {
            !image.in_use && image.last_used.elapsed().is_ok_and(|since| since >= unused_for)
        };
        for image in store.list().map_err(image_failure)?.iter().filter(is_old) {
            let size = human_size(image.size);
            line(format!("{} would be removed ({size})", image.names.join(" ")));
        }
        return Ok(());
    }
    let pruned = store.prune(unused_for).map_err(image_failure)?;
    pruned.images.iter().for_each(|digest| line(format!("image {digest} removed")));
    if pruned.bytes > 0 {
        print_message(format!("images: {} removed", human_size(pruned.bytes)));
    }
    Ok(())
}
