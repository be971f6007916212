//! Uploaded pipelines and their versions.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::stream;
use http::header;
use multer::Multipart;
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_controllers::{PipelineVersion, pipeline_version};
use muster_kinds::UnreadableStatus;
use muster_kinds::pipelines::{Package, VersionReference};
use muster_model::Namespace;
use muster_pipelines::Pipeline;
use muster_uploads::{
    MAX_NAME_CHARS, object_name, set_if_not_empty, set_version_contents, version_object_name,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::listing::{ListSchema, page};
use super::package::{self, combine_specs};
use super::request::{Request, Result, field, text};
use super::stored::{IgnoredSpec, PIPELINE, StoredObject, VERSION};

const PIPELINES: ListSchema = ListSchema {
    key: "pipelines",
    id: "pipeline_id",
    fields: &["name", "display_name", "description", "created_at", "namespace"],
};

const VERSIONS: ListSchema = ListSchema {
    key: "pipeline_versions",
    id: "pipeline_version_id",
    fields: &["name", "display_name", "description", "created_at"],
};

/// The descriptive fields in the spec of a pipeline or a version.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PipelineInfo {
    display_name: String,
    description: String,
    tags: Map<String, Value>,
    /// Set only for versions.
    pipeline_name: String,
    #[serde(rename = "codeSourceURL")]
    code_source_url: String,
}

/// The names, description and tags requested for a new pipeline or version.
struct RequestedInfo {
    name: String,
    display_name: String,
    description: String,
    tags: Value,
}

impl RequestedInfo {
    /// Reads the query of an upload. The name defaults to that of the compiled pipeline.
    fn from_upload(request: &Request<'_>, package: &Package) -> Result<Self> {
        let given = |name: &str| request.query.get(name).unwrap_or_default().to_owned();
        let tags = match &*given("tags") {
            "" => Value::Null,
            tags => serde_json::from_str(tags).map_err(|error| {
                ApiStatus::bad_request(format!("tags are not valid JSON: {error}"))
            })?,
        };
        let info = field(&package.pipeline, "pipeline_info");
        let name = Some(given("name")).filter(|name| !name.is_empty());
        Self {
            name: name.unwrap_or_else(|| text(info, "name")),
            display_name: given("display_name"),
            description: given("description"),
            tags,
        }
        .validate()
    }

    /// Reads the JSON body of a request.
    fn from_body(body: &Value) -> Result<Self> {
        let name = text(body, "name");
        let display_name = text(body, "display_name");
        Self {
            name: if name.is_empty() { display_name.clone() } else { name },
            display_name,
            description: text(body, "description"),
            tags: body["tags"].clone(),
        }
        .validate()
    }

    fn validate(self) -> Result<Self> {
        if self.name.is_empty() {
            return Err(length_error("name"));
        }
        check_length("name", &self.name)?;
        check_length("display_name", &self.display_name)?;
        check_tags(&self.tags)?;
        Ok(self)
    }

    fn spec(&self) -> Value {
        let display_name =
            if self.display_name.is_empty() { &self.name } else { &self.display_name };
        let mut spec = json!({"displayName": display_name});
        set_if_not_empty(&mut spec, "description", &self.description);
        if self.tags.is_object() {
            spec["tags"] = self.tags.clone();
        }
        spec
    }
}

fn check_length(field: &str, text: &str) -> Result<()> {
    if text.chars().count() > MAX_NAME_CHARS { Err(length_error(field)) } else { Ok(()) }
}

fn length_error(field: &str) -> ApiStatus {
    ApiStatus::bad_request(format!("{field} must have 1 to {MAX_NAME_CHARS} characters"))
}

fn check_tags(tags: &Value) -> Result<()> {
    match tags {
        Value::Null => Ok(()),
        Value::Object(tags) if tags.len() <= 20 && tags.values().all(Value::is_string) => Ok(()),
        _ => Err(ApiStatus::bad_request("tags must be an object with at most 20 string values")),
    }
}

fn render(found: &StoredObject<PipelineInfo>) -> Value {
    let display_name = &found.spec.display_name;
    // Object names allow fewer characters, so report the display name if the object name was
    // derived from it.
    let use_object_name = display_name.is_empty() || object_name(display_name) != found.key.name;
    let mut row = json!({
        "pipeline_id": found.uid,
        "name": if use_object_name { &found.key.name } else { display_name },
        "display_name": if display_name.is_empty() { &found.key.name } else { display_name },
        "created_at": found.created,
        "namespace": found.key.namespace,
    });
    set_if_not_empty(&mut row, "description", &found.spec.description);
    if !found.spec.tags.is_empty() {
        row["tags"] = found.spec.tags.clone().into();
    }
    row
}

fn render_version(found: &StoredObject<PipelineInfo>, pipeline: &str) -> Value {
    let mut row = render(found);
    row["pipeline_id"] = pipeline.into();
    row["pipeline_version_id"] = found.uid.clone().into();
    row["name"] = row["display_name"].clone();
    set_if_not_empty(&mut row, "code_source_url", &found.spec.code_source_url);
    if let Some(row) = row.as_object_mut() {
        row.remove("namespace");
    }
    row
}

/// Reads and validates the package in a multipart upload.
async fn read_upload(request: &Request<'_>) -> Result<Package> {
    let invalid_upload = |error: multer::Error| {
        ApiStatus::bad_request(format!("the upload cannot be read: {error}"))
    };
    let content = request.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let boundary = multer::parse_boundary(content.unwrap_or_default()).map_err(invalid_upload)?;
    let body = Bytes::copy_from_slice(&request.bytes);
    let mut parts = Multipart::new(stream::once(async { Ok::<_, Infallible>(body) }), boundary);
    while let Some(part) = parts.next_field().await.map_err(invalid_upload)? {
        if part.name() == Some("uploadfile") {
            let bytes = part.bytes().await.map_err(invalid_upload)?;
            let package =
                tokio::task::spawn_blocking(move || package::read(&bytes)).await.map_err(
                    |error| ApiStatus::new(StatusReason::InternalError, error.to_string()),
                )??;
            Pipeline::read(&package.pipeline)
                .map_err(|problems| ApiStatus::bad_request(problems.to_string()))?;
            return Ok(package);
        }
    }
    Err(ApiStatus::bad_request("the upload has no part with the name uploadfile"))
}

pub(super) async fn upload(request: &Request<'_>) -> Result {
    let package = read_upload(request).await?;
    let info = RequestedInfo::from_upload(request, &package)?;
    let id = create_pipeline(request, &request.namespace()?, &info).await?;
    let pipeline = request.find::<PipelineInfo>(PIPELINE, "get", &id).await?;
    add_version(request, &pipeline, &info, package).await?;
    Ok(render(&pipeline))
}

pub(super) async fn upload_version(request: &Request<'_>) -> Result {
    let package = read_upload(request).await?;
    let info = RequestedInfo::from_upload(request, &package)?;
    let id = request.query.get("pipelineid").unwrap_or_default();
    let pipeline = request.find::<PipelineInfo>(PIPELINE, "get", id).await?;
    let id = add_version(request, &pipeline, &info, package).await?;
    version(request, &pipeline.uid, &id).await
}

async fn create_pipeline(
    request: &Request<'_>,
    namespace: &Namespace,
    info: &RequestedInfo,
) -> Result<String> {
    request.create_named(PIPELINE, namespace, &object_name(&info.name), &info.spec()).await
}

/// Adds a version to a pipeline.
async fn add_version(
    request: &Request<'_>,
    pipeline: &StoredObject<PipelineInfo>,
    info: &RequestedInfo,
    package: Package,
) -> Result<String> {
    // A renamed version keeps the name of its object, so that name does not reveal a duplicate.
    if info.display_name.is_empty() {
        check_version_name(request, pipeline, &info.name).await?;
    }
    let mut spec = info.spec();
    set_version_contents(&mut spec, &pipeline.key.name, package);
    let name = version_object_name(&pipeline.key.name, &info.name);
    request.create_owned(VERSION, &name, &spec, PIPELINE, pipeline).await
}

/// Refuses a name that a version of the pipeline already shows.
async fn check_version_name(
    request: &Request<'_>,
    pipeline: &StoredObject<PipelineInfo>,
    name: &str,
) -> Result<()> {
    if versions_of(request, pipeline).await?.iter().all(|it| it.spec.display_name != name) {
        return Ok(());
    }
    let message = format!("a version with the name {name:?} already exists; choose another name");
    Err(ApiStatus::new(StatusReason::AlreadyExists, message))
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let info = RequestedInfo::from_body(&body)?;
    let namespace = match &*text(&body, "namespace") {
        "" => request.namespace()?,
        name => super::request::namespace(name)?,
    };
    let id = create_pipeline(request, &namespace, &info).await?;
    get(request, &id).await
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let objects = request.list::<PipelineInfo>(PIPELINE, &request.namespace()?).await?;
    page(&PIPELINES, objects.iter().map(render).collect(), &request.query, |row| row)
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    Ok(render(&request.find(PIPELINE, "get", id).await?))
}

pub(super) async fn get_by_name(request: &Request<'_>, name: &str) -> Result {
    let objects = request.list::<PipelineInfo>(PIPELINE, &request.namespace()?).await?;
    let found = objects.iter().find(|pipeline| pipeline.key.name == object_name(name));
    found.map(render).ok_or_else(|| {
        ApiStatus::new(StatusReason::NotFound, format!("there is no pipeline with the name {name}"))
    })
}

pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<IgnoredSpec>(PIPELINE, "delete", id).await?;
    let versions = versions_of(request, &found).await?;
    let cascades = request.flag("cascade")?;
    if !versions.is_empty() && !cascades {
        let message = format!(
            "the pipeline has {} versions; delete them first, or ask for cascade=true",
            versions.len()
        );
        return Err(ApiStatus::bad_request(message));
    }
    request.delete(PIPELINE, &found.key).await
}

async fn versions_of<S>(
    request: &Request<'_>,
    pipeline: &StoredObject<S>,
) -> Result<Vec<StoredObject<PipelineInfo>>> {
    let namespace = super::request::namespace(&pipeline.key.namespace)?;
    let mut objects = request.list::<PipelineInfo>(VERSION, &namespace).await?;
    objects.retain(|version| version.spec.pipeline_name == pipeline.key.name);
    Ok(objects)
}

pub(super) async fn versions(request: &Request<'_>, id: &str) -> Result {
    let pipeline = request.find::<IgnoredSpec>(PIPELINE, "get", id).await?;
    let objects = versions_of(request, &pipeline).await?;
    let rows = objects.iter().map(|version| render_version(version, id)).collect();
    let state = request.state().await?;
    page(&VERSIONS, rows, &request.query, |mut row| {
        let reference = VersionReference {
            pipeline_id: id.into(),
            pipeline_version_id: text(&row, "pipeline_version_id"),
        };
        let version = match pipeline_version(&state, &reference) {
            Ok(version) => version,
            Err(error) => return super::runs::with_error(row, &error.into()),
        };
        if let Some(version) = version {
            row["pipeline_spec"] =
                combine_specs(version.spec.pipeline_spec, version.spec.platform_spec);
        }
        row
    })
}

pub(super) async fn version(request: &Request<'_>, pipeline: &str, id: &str) -> Result {
    let found = request.find::<PipelineInfo>(VERSION, "get", id).await?;
    let mut row = render_version(&found, pipeline);
    let version = resolve_version(request, pipeline, id).await?;
    row["pipeline_spec"] = combine_specs(version.spec.pipeline_spec, version.spec.platform_spec);
    Ok(row)
}

/// Adds a version that is sent as JSON.
pub(super) async fn create_version(request: &Request<'_>, id: &str) -> Result {
    let pipeline = request.find::<PipelineInfo>(PIPELINE, "get", id).await?;
    let body = request.body()?;
    let given = field(&body, "pipeline_spec");
    if !given.is_object() {
        let message =
            "pipeline_spec is missing; package_url is not supported, so upload the file instead";
        return Err(ApiStatus::bad_request(message));
    }
    let nested = field(given, "pipeline_spec");
    let package = if nested.is_object() {
        Package { pipeline: nested.clone(), platform: field(given, "platform_spec").clone() }
    } else {
        Package { pipeline: given.clone(), platform: Value::Null }
    };
    let id = add_version(request, &pipeline, &RequestedInfo::from_body(&body)?, package).await?;
    version(request, &pipeline.uid, &id).await
}

/// Changes the display name or the tags of a version. A field that is missing keeps its value.
pub(super) async fn update_version(request: &Request<'_>, pipeline: &str, id: &str) -> Result {
    let found = request.find::<PipelineInfo>(VERSION, "patch", id).await?;
    let pipeline = request.find::<PipelineInfo>(PIPELINE, "get", pipeline).await?;
    if found.key.namespace != pipeline.key.namespace
        || found.spec.pipeline_name != pipeline.key.name
    {
        let message = format!("the pipeline {} has no version with the id {id}", pipeline.uid);
        return Err(ApiStatus::new(StatusReason::NotFound, message));
    }

    let body = request.body()?;
    let display_name = text(&body, "display_name");
    check_length("display_name", &display_name)?;
    check_tags(&body["tags"])?;

    let mut spec = json!({});
    if !display_name.is_empty() && display_name != found.spec.display_name {
        check_version_name(request, &pipeline, &display_name).await?;
        spec["displayName"] = display_name.into();
    }
    if let Some(tags) = body["tags"].as_object() {
        // A merge patch removes only the keys that it sets to null.
        let removed = found.spec.tags.keys().map(|key| (key.clone(), Value::Null));
        spec["tags"] = Value::Object(removed.chain(tags.clone()).collect());
    }
    request.patch(VERSION, &found.key, spec).await?;
    version(request, &pipeline.uid, id).await
}

pub(super) async fn delete_version(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<IgnoredSpec>(VERSION, "delete", id).await?;
    request.delete(VERSION, &found.key).await
}

/// Returns the version that a run refers to, or the pipeline's latest version if `version`
/// is empty.
pub(super) async fn resolve_version(
    request: &Request<'_>,
    pipeline: &str,
    version: &str,
) -> Result<PipelineVersion> {
    let reference =
        VersionReference { pipeline_id: pipeline.into(), pipeline_version_id: version.into() };
    let found = pipeline_version(&*request.state().await?, &reference);
    let found = found.map_err(UnreadableStatus::from)?.ok_or_else(|| {
        let message = match version {
            "" => format!("there is no pipeline with the id {pipeline} that has a version"),
            id => format!("there is no pipeline version with the id {id}"),
        };
        ApiStatus::new(StatusReason::NotFound, message)
    })?;
    request.find::<IgnoredSpec>(VERSION, "get", &found.id.0).await?;
    Ok(found)
}
