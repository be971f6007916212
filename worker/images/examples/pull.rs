//! Pulls an image into a folder: `cargo run -p muster-images --example pull -- FOLDER IMAGE`.

use std::path::Path;
use std::process::ExitCode;

use muster_images::{Progress, Registries, Source, Store};
use tokio::sync::watch;

#[tokio::main]
async fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [folder, image] = &*arguments else {
        eprintln!("usage: pull FOLDER IMAGE");
        return ExitCode::from(2);
    };
    let (progress, _) = watch::channel(Progress::default());
    let pull = async {
        let image: Source = image.parse()?;
        let store = Store::open(Path::new(folder))?;
        store.pull(&image, &Registries::default(), None, &progress).await
    };
    match pull.await {
        Ok(image) => {
            println!("{}", image.digest);
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
