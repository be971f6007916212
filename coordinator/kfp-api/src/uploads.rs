//! Uploaded pipelines and their versions.

use std::convert::Infallible;

use bytes::Bytes;
use futures_util::stream;
use http::header;
use multer::Multipart;
use muster_apimachinery::{ApiStatus, StatusReason};
use muster_controllers::{PipelineVersion, pipeline_version};
use muster_kinds::pipeline::{Package, VersionReference};
use muster_model::Namespace;
use muster_pipelines::Pipeline;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::experiments::put;
use super::listing::{Listed, page};
use super::package::{self, packed};
use super::request::{Request, Result, field, text};
use super::stored::{Found, Nothing, PIPELINE, VERSION, object_name};

const PIPELINES: Listed = Listed {
    key: "pipelines",
    id: "pipeline_id",
    fields: &["name", "display_name", "description", "created_at", "namespace"],
};

const VERSIONS: Listed = Listed {
    key: "pipeline_versions",
    id: "pipeline_version_id",
    fields: &["name", "display_name", "description", "created_at"],
};

/// What pipelines and versions say of themselves.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Described {
    display_name: String,
    description: String,
    tags: Map<String, Value>,
    /// Only versions have one.
    pipeline_name: String,
    #[serde(rename = "codeSourceURL")]
    code_source_url: String,
}

/// What somebody wants to call something.
struct Wanted {
    name: String,
    display_name: String,
    description: String,
    tags: Value,
}

impl Wanted {
    /// What the query of an upload says. Without a name it is called as the pipeline itself.
    fn uploaded(request: &Request<'_>, package: &Package) -> Result<Self> {
        let given = |name: &str| request.query.get(name).unwrap_or_default().to_owned();
        let tags = match &*given("tags") {
            "" => Value::Null,
            tags => serde_json::from_str(tags)
                .map_err(|error| ApiStatus::bad_request(format!("tags are no JSON: {error}")))?,
        };
        let info = field(&package.pipeline, "pipeline_info");
        let name = Some(given("name")).filter(|name| !name.is_empty());
        Self {
            name: name.unwrap_or_else(|| text(info, "name")),
            display_name: given("display_name"),
            description: given("description"),
            tags,
        }
        .checked()
    }

    /// What the body of a request says.
    fn described(body: &Value) -> Result<Self> {
        let (name, display_name) = (text(body, "name"), text(body, "display_name"));
        Self {
            name: if name.is_empty() { display_name.clone() } else { name },
            display_name,
            description: text(body, "description"),
            tags: body["tags"].clone(),
        }
        .checked()
    }

    fn checked(self) -> Result<Self> {
        for (field, text) in [("name", &self.name), ("display_name", &self.display_name)] {
            if text.chars().count() > 128 || (field == "name" && text.is_empty()) {
                return Err(ApiStatus::bad_request(format!(
                    "{field} has to have 1 to 128 characters"
                )));
            }
        }
        let tags = self.tags.as_object();
        let are_tags =
            tags.is_none_or(|tags| tags.len() <= 20 && tags.values().all(Value::is_string));
        if !are_tags || !(self.tags.is_null() || self.tags.is_object()) {
            return Err(ApiStatus::bad_request(
                "tags have to be at most 20 names with a text for each",
            ));
        }
        Ok(self)
    }

    fn spec(&self) -> Value {
        let called = if self.display_name.is_empty() { &self.name } else { &self.display_name };
        let mut spec = json!({"displayName": called});
        put(&mut spec, "description", &self.description);
        if self.tags.is_object() {
            spec["tags"] = self.tags.clone();
        }
        spec
    }
}

fn shown(found: &Found<Described>) -> Value {
    let called = &found.spec.display_name;
    // Kubernetes' names have fewer letters than those here.
    let is_name = called.is_empty() || object_name(called) != found.key.name;
    let mut shown = json!({
        "pipeline_id": found.uid,
        "name": if is_name { &found.key.name } else { called },
        "display_name": if called.is_empty() { &found.key.name } else { called },
        "created_at": found.created,
        "namespace": found.key.namespace,
    });
    put(&mut shown, "description", &found.spec.description);
    if !found.spec.tags.is_empty() {
        shown["tags"] = found.spec.tags.clone().into();
    }
    shown
}

fn shown_version(found: &Found<Described>, pipeline: &str) -> Value {
    let mut shown = shown(found);
    shown["pipeline_id"] = pipeline.into();
    shown["pipeline_version_id"] = found.uid.clone().into();
    shown["name"] = shown["display_name"].clone();
    put(&mut shown, "code_source_url", &found.spec.code_source_url);
    if let Some(shown) = shown.as_object_mut() {
        shown.remove("namespace");
    }
    shown
}

/// The file that was sent.
async fn uploaded(request: &Request<'_>) -> Result<Package> {
    let bad = |error: multer::Error| {
        ApiStatus::bad_request(format!("the upload cannot be read: {error}"))
    };
    let content = request.headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let boundary = multer::parse_boundary(content.unwrap_or_default()).map_err(bad)?;
    let body = Bytes::copy_from_slice(&request.bytes);
    let mut parts = Multipart::new(stream::once(async { Ok::<_, Infallible>(body) }), boundary);
    while let Some(part) = parts.next_field().await.map_err(bad)? {
        if part.name() == Some("uploadfile") {
            let bytes = part.bytes().await.map_err(bad)?;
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
    let package = uploaded(request).await?;
    let wanted = Wanted::uploaded(request, &package)?;
    let id = make(request, &request.namespace()?, &wanted).await?;
    let pipeline = request.find::<Described>(PIPELINE, "get", &id).await?;
    add(request, &pipeline, &wanted, package).await?;
    Ok(shown(&pipeline))
}

pub(super) async fn upload_version(request: &Request<'_>) -> Result {
    let package = uploaded(request).await?;
    let wanted = Wanted::uploaded(request, &package)?;
    let id = request.query.get("pipelineid").unwrap_or_default();
    let pipeline = request.find::<Described>(PIPELINE, "get", id).await?;
    let id = add(request, &pipeline, &wanted, package).await?;
    version(request, &pipeline.uid, &id).await
}

async fn make(request: &Request<'_>, namespace: &Namespace, wanted: &Wanted) -> Result<String> {
    request.make(PIPELINE, namespace, &object_name(&wanted.name), &wanted.spec()).await
}

/// Adds a version to a pipeline.
async fn add(
    request: &Request<'_>,
    pipeline: &Found<Described>,
    wanted: &Wanted,
    package: Package,
) -> Result<String> {
    let mut spec = wanted.spec();
    spec["pipelineName"] = pipeline.key.name.clone().into();
    spec["pipelineSpec"] = package.pipeline;
    if package.platform.is_object() {
        spec["platformSpec"] = package.platform;
    }
    // No other pipeline has a version of this name: none has a space in its own.
    let name = object_name(&format!("{} {}", pipeline.key.name, wanted.name));
    request.make_owned(VERSION, &name, &spec, PIPELINE, pipeline).await
}

pub(super) async fn create(request: &Request<'_>) -> Result {
    let body = request.body()?;
    let wanted = Wanted::described(&body)?;
    let namespace = match &*text(&body, "namespace") {
        "" => request.namespace()?,
        name => super::request::namespace(name)?,
    };
    let id = make(request, &namespace, &wanted).await?;
    get(request, &id).await
}

pub(super) async fn list(request: &Request<'_>) -> Result {
    let all = request.all::<Described>(PIPELINE, &request.namespace()?).await?;
    page(&PIPELINES, all.iter().map(shown).collect(), &request.query, |row| row)
}

pub(super) async fn get(request: &Request<'_>, id: &str) -> Result {
    Ok(shown(&request.find(PIPELINE, "get", id).await?))
}

pub(super) async fn named(request: &Request<'_>, name: &str) -> Result {
    let all = request.all::<Described>(PIPELINE, &request.namespace()?).await?;
    let found = all.iter().find(|one| one.key.name == object_name(name));
    found.map(shown).ok_or_else(|| {
        ApiStatus::new(StatusReason::NotFound, format!("there is no pipeline with the name {name}"))
    })
}

pub(super) async fn delete(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<Nothing>(PIPELINE, "delete", id).await?;
    let versions = its_versions(request, &found).await?;
    let cascades = request.query.get("cascade").is_some_and(|value| value == "true");
    if !versions.is_empty() && !cascades {
        let message = format!(
            "the pipeline has {} versions; delete them first, or ask for cascade=true",
            versions.len()
        );
        return Err(ApiStatus::bad_request(message));
    }
    request.delete(PIPELINE, &found.key).await
}

async fn its_versions<S>(
    request: &Request<'_>,
    pipeline: &Found<S>,
) -> Result<Vec<Found<Described>>> {
    let namespace = super::request::namespace(&pipeline.key.namespace)?;
    let mut all = request.all::<Described>(VERSION, &namespace).await?;
    all.retain(|version| version.spec.pipeline_name == pipeline.key.name);
    Ok(all)
}

pub(super) async fn versions(request: &Request<'_>, id: &str) -> Result {
    let pipeline = request.find::<Nothing>(PIPELINE, "get", id).await?;
    let all = its_versions(request, &pipeline).await?;
    let rows = all.iter().map(|version| shown_version(version, id)).collect();
    let state = request.state().await?;
    page(&VERSIONS, rows, &request.query, |mut row| {
        let reference = VersionReference {
            pipeline_id: id.into(),
            pipeline_version_id: text(&row, "pipeline_version_id"),
        };
        if let Some(version) = pipeline_version(&state, &reference) {
            row["pipeline_spec"] = packed(version.spec.pipeline_spec, version.spec.platform_spec);
        }
        row
    })
}

pub(super) async fn version(request: &Request<'_>, pipeline: &str, id: &str) -> Result {
    let found = request.find::<Described>(VERSION, "get", id).await?;
    let mut shown = shown_version(&found, pipeline);
    let version = referred(request, pipeline, id).await?;
    shown["pipeline_spec"] = packed(version.spec.pipeline_spec, version.spec.platform_spec);
    Ok(shown)
}

/// Adds a version that is sent as JSON.
pub(super) async fn create_version(request: &Request<'_>, id: &str) -> Result {
    let pipeline = request.find::<Described>(PIPELINE, "get", id).await?;
    let body = request.body()?;
    let given = field(&body, "pipeline_spec");
    if !given.is_object() {
        let message =
            "pipeline_spec is missing; nothing is fetched from a package_url: upload the file";
        return Err(ApiStatus::bad_request(message));
    }
    let whole = field(given, "pipeline_spec");
    let package = match whole.is_object() {
        true => {
            Package { pipeline: whole.clone(), platform: field(given, "platform_spec").clone() }
        }
        false => Package { pipeline: given.clone(), platform: Value::Null },
    };
    let id = add(request, &pipeline, &Wanted::described(&body)?, package).await?;
    version(request, &pipeline.uid, &id).await
}

pub(super) async fn delete_version(request: &Request<'_>, id: &str) -> Result {
    let found = request.find::<Nothing>(VERSION, "delete", id).await?;
    request.delete(VERSION, &found.key).await
}

/// The version that a run is to be of; the newest one if it names none.
pub(super) async fn referred(
    request: &Request<'_>,
    pipeline: &str,
    version: &str,
) -> Result<PipelineVersion> {
    let reference =
        VersionReference { pipeline_id: pipeline.into(), pipeline_version_id: version.into() };
    let found = pipeline_version(&*request.state().await?, &reference).ok_or_else(|| {
        let message = match version {
            "" => format!("there is no pipeline with the id {pipeline} that has a version"),
            id => format!("there is no pipeline version with the id {id}"),
        };
        ApiStatus::new(StatusReason::NotFound, message)
    })?;
    request.find::<Nothing>(VERSION, "get", &found.id.0).await?;
    Ok(found)
}
