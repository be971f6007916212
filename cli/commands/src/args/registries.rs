//! The flags that choose registries and their mirrors.

use clap::Args;
use muster_images::Mirror;

/// Where images come from.
#[derive(Debug, Clone, Args)]
pub struct Registries {
    /// Try a mirror first for the images of a registry: docker.io=mirror.example.org/hub.
    #[arg(
        long = "registry-mirror",
        value_name = "REGISTRY=PLACE",
        env = "MUSTER_REGISTRY_MIRRORS",
        value_delimiter = ',',
        value_parser = mirror
    )]
    pub mirrors: Vec<Mirror>,
    /// A registry or mirror, as HOST:PORT, that does not use TLS.
    #[arg(
        long = "insecure-registry",
        value_name = "HOST",
        env = "MUSTER_INSECURE_REGISTRIES",
        value_delimiter = ','
    )]
    pub insecure: Vec<String>,
}

fn mirror(text: &str) -> Result<Mirror, String> {
    match text.split_once('=') {
        Some((registry, place)) if !registry.is_empty() && !place.is_empty() => {
            Ok(Mirror { registry: registry.to_owned(), location: place.to_owned(), login: None })
        }
        _ => Err("write it as REGISTRY=PLACE, such as docker.io=mirror.example.org/hub".into()),
    }
}
