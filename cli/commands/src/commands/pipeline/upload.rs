//! `muster pipeline upload`

use std::process::ExitCode;

use muster_client::{Client, api};
use muster_kinds::pipelines::{Package, VERSIONS};
use muster_model::{ErrorCode, ObjectMeta};
use muster_pipelines::Pipeline;
use muster_uploads::{
    MAX_NAME_CHARS, NewVersion, next_version_name, object_name, pipeline_manifest,
};
use serde_json::{Value, json};

use super::args::{PipelineFile, UploadPipeline};
use super::{code, start};
use crate::args::{Format, Global};
use crate::cluster::objects;
use crate::cluster::submit::ApplyOptions;
use crate::exit::Failure;
use crate::output::{line, print_value};
use crate::target::list_of;

const PIPELINES: &str = "pipelines.pipelines.kubeflow.org";

pub(super) async fn run(global: &Global, args: &UploadPipeline) -> Result<ExitCode, Failure> {
    let source = PipelineFile {
        file: args.file.clone(),
        function: args.function.clone(),
        ..PipelineFile::default()
    };
    let file = start::read(global, &source).await?;
    let package = Package::read(&file.bytes).map_err(|error| start::unreadable(&file, &error))?;
    let compiled = Pipeline::read(&package.pipeline)
        .map_err(|problems| start::unreadable(&file, &problems))?;

    let display_name = args.name.as_ref().unwrap_or(&compiled.spec().pipeline_info.name);
    check_name("--name", display_name)?;
    if let Some(version) = &args.version_name {
        check_name("--version-name", version)?;
    }

    if args.file.is_file() {
        code::warn_of_missing_project(&args.file, &json!({"pipelineSpec": package.pipeline}))?;
    }

    let client = start::connect(global).await?;
    let existing = find_pipeline(&client, global, display_name).await?;
    let name = existing.as_ref().map_or_else(|| object_name(display_name), |it| it.name.clone());
    let existing_versions = versions(&client, global, &name).await?;
    let names: Vec<String> = existing_versions.iter().map(|it| version_name(it).into()).collect();

    let version = args.version_name.clone().unwrap_or_else(|| next_version_name(&names));
    if names.contains(&version) {
        let message = format!("{name} already has a version {version}; choose another name");
        return Err(Failure::refused(ErrorCode::ALREADY_EXISTS, message));
    }
    let new_version = NewVersion {
        pipeline: &name,
        display_name: &version,
        description: args.description.as_deref().unwrap_or_default(),
        package: &package,
    };

    let create = ApplyOptions { create_only: true, ..ApplyOptions::default() };
    let uid = match existing {
        Some(pipeline) => pipeline.uid,
        None => {
            // A version that is refused must not leave an empty pipeline behind.
            let dry_run = ApplyOptions { dry_run: true, ..create };
            start::apply(&client, global, &file, &new_version.manifest(None), dry_run).await?;

            let manifest = pipeline_manifest(display_name);
            let created = start::apply(&client, global, &file, &manifest, create).await?;
            uid_of(created)?
        }
    };
    let manifest = new_version.manifest(Some(&uid));
    let added = start::apply(&client, global, &file, &manifest, create).await?;
    let version_uid = uid_of(added)?;

    match args.output.output {
        format @ (Format::Json | Format::Yaml) => {
            let uploaded = json!({
                "pipeline": name,
                "pipelineId": uid,
                "version": version,
                "versionId": version_uid,
            });
            print_value(&uploaded, format)?;
        }
        _ => line(format!("pipeline/{name} version {version} uploaded")),
    }
    Ok(ExitCode::SUCCESS)
}

fn uid_of(applied: api::Applied) -> Result<String, Failure> {
    let uid = applied.r#ref.map(|reference| reference.uid).filter(|uid| !uid.is_empty());
    uid.ok_or_else(|| {
        let message = "the coordinator did not identify the object that it created; check with \
            `muster get pipelineversions` whether the version exists";
        Failure::refused(ErrorCode::UNEXPECTED_MESSAGE, message)
    })
}

fn check_name(flag: &str, name: &str) -> Result<(), Failure> {
    if name.trim().is_empty() || name.chars().count() > MAX_NAME_CHARS {
        return Err(Failure::usage(format!("{flag} must have 1 to {MAX_NAME_CHARS} characters")));
    }
    Ok(())
}

/// Returns the pipeline that has this object name, or the one that is derived from it.
async fn find_pipeline(
    client: &Client,
    global: &Global,
    display_name: &str,
) -> Result<Option<api::Ref>, Failure> {
    let request = list_of(PIPELINES, &global.namespace);
    let listed = client.list(request).await?.items;
    let references: Vec<api::Ref> = listed.into_iter().filter_map(|item| item.r#ref).collect();
    let named = |name: &str| references.iter().find(|reference| reference.name == name).cloned();
    Ok(named(display_name).or_else(|| named(&object_name(display_name))))
}

/// Returns the package of `NAME@VERSION`, or of the newest version of `NAME`.
pub(super) async fn download(global: &Global, reference: &str) -> Result<Vec<u8>, Failure> {
    let (name, wanted) = reference.split_once('@').unwrap_or((reference, ""));
    let client = start::connect(global).await?;
    let Some(pipeline) = find_pipeline(&client, global, name).await? else {
        let message = format!("pipeline {name:?} not found; `muster get pipeline` lists them");
        return Err(Failure::not_found(message));
    };

    let versions = versions(&client, global, &pipeline.name).await?;
    let matching = versions.iter().filter(|it| wanted.is_empty() || version_name(it) == wanted);
    let newest = matching.max_by_key(|&version| {
        // Creation times are in whole seconds.
        (version.creation_timestamp(), version.resource_version().parse::<u64>().ok())
    });
    let Some(version) = newest else {
        let names: Vec<&str> = versions.iter().map(version_name).collect();
        let message = format!("pipeline {name:?} has no such version; its versions are {names:?}");
        return Err(Failure::not_found(message));
    };

    let spec = &version["spec"];
    let mut package = spec["pipelineSpec"].to_string();
    if spec["platformSpec"]["platforms"].is_object() {
        package += &format!("\n{}", spec["platformSpec"]);
    }
    Ok(package.into_bytes())
}

/// Returns the name that users see of a version.
fn version_name(version: &Value) -> &str {
    version["spec"]["displayName"].as_str().unwrap_or_default()
}

async fn versions(client: &Client, global: &Global, pipeline: &str) -> Result<Vec<Value>, Failure> {
    let listed = objects::list(client, VERSIONS, &global.namespace).await?;
    let mut versions = objects::parse_all(&listed)?;
    versions.retain(|version| version["spec"]["pipelineName"] == pipeline);
    Ok(versions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_without_a_uid_is_an_error() {
        for reference in [None, Some(api::Ref::default())] {
            let applied = api::Applied { r#ref: reference, ..api::Applied::default() };
            assert_eq!(uid_of(applied).unwrap_err().code(), Some(ErrorCode::UNEXPECTED_MESSAGE));
        }
    }
}
