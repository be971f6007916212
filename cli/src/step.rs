//! `muster step FOLDER [INPUT...] -- COMMAND...`: runs the command of a pipeline's step, with its input artifacts fetched from
//! their buckets before, and what it has made brought to its place afterwards. The coordinator puts it before the command.

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use muster_buckets::{Error, Location};
use muster_pipelines::{ExecutorOutput, OUTPUT_FILE, in_bucket, local_path};

use crate::output::say;

pub(crate) fn run(words: &[String]) -> ExitCode {
    let result = muster_service::block_on(step(words)).map_err(|error| error.to_string());
    result.flatten().unwrap_or_else(|why| {
        say(why);
        ExitCode::FAILURE
    })
}

async fn step(words: &[String]) -> Result<ExitCode, String> {
    let mut parts = words.splitn(2, |word| word == "--");
    let (Some([folder, inputs @ ..]), Some([program, arguments @ ..])) =
        (parts.next(), parts.next())
    else {
        return Err("usage: muster step FOLDER [INPUT...] -- COMMAND...".into());
    };
    let here = PathBuf::from(local_path(folder));
    fs::create_dir_all(&here).map_err(|error| failed("make", here.display(), error))?;
    if in_bucket(folder) {
        // Wrong keys are to show before hours of work, not after.
        let reached = async { location(folder)?.exists().await };
        reached.await.map_err(|error| failed("reach", folder, error))?;
    }
    for uri in inputs {
        say(format!("fetching {uri}"));
        let fetched = async { location(uri)?.download(local_path(uri).as_ref()).await };
        fetched.await.map_err(|error| failed("fetch the input artifact", uri, error))?;
    }
    let status = Command::new(program).args(arguments).status();
    let status = status.map_err(|error| failed("run", program, error))?;
    if !status.success() {
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        return Ok(code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1).into());
    }
    // What is wrong with this file is said by whoever reads the values in it.
    let output = fs::read_to_string(here.join(OUTPUT_FILE)).unwrap_or_default();
    let output = ExecutorOutput::read(&output).unwrap_or_default();
    let mut made = vec![folder.clone()];
    for (uri, path) in output.paths().into_iter().filter(|(_, path)| Path::new(path).exists()) {
        let place = local_path(&uri);
        if path != place {
            copy(path.as_ref(), place.as_ref()).map_err(|error| failed("copy", &path, error))?;
        }
        if !Path::new(&place).starts_with(&here) && !inputs.contains(&uri) {
            made.push(uri);
        }
    }
    for uri in made.iter().filter(|uri| in_bucket(uri)) {
        say(format!("storing {uri}"));
        let stored = async { location(uri)?.upload(local_path(uri).as_ref()).await };
        stored.await.map_err(|error| failed("store", uri, error))?;
    }
    if in_bucket(folder) {
        // A bucket has no empty folders, so later steps must not look for them.
        for path in fs::read_dir(&here).into_iter().flatten().flatten().map(|one| one.path()) {
            if muster_buckets::files(&path).is_ok_and(|files| files.is_empty()) {
                let _ = fs::remove_dir_all(path);
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn location(uri: &str) -> Result<Location, Error> {
    Location::new(uri, |name| std::env::var(name).ok())
}

fn failed(verb: &str, what: impl Display, error: impl Into<Error>) -> String {
    let error = error.into();
    let advice = match error {
        Error::Storage(_) | Error::NoEndpoint => {
            "\ncheck AWS_ENDPOINT_URL, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the Secret pipeline-storage"
        }
        _ => "",
    };
    format!("cannot {verb} {what}: {error}{advice}")
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    for file in muster_buckets::files(from)? {
        let below = file.iter().skip(from.iter().count());
        let target: PathBuf = to.iter().chain(below).collect();
        fs::create_dir_all(target.parent().unwrap_or(to))?;
        fs::copy(file, target)?;
    }
    Ok(())
}
