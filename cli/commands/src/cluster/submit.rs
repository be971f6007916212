//! Submits manifests.

use muster_client::api::applied::Outcome;
use muster_client::{Client, Error as ClientError, api};
use muster_kinds::{Runtimes, parse_documents};
use muster_launch::environment::virtual_environment;
use muster_model::ErrorCode;

use crate::exit::Failure;
use crate::files::Manifest;
use crate::output::print_message;

/// Options for applying a manifest.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ApplyOptions {
    pub(crate) create_only: bool,
    pub(crate) update_only: bool,
    pub(crate) replace: bool,
    pub(crate) dry_run: bool,
}

/// Submits a manifest.
pub(crate) async fn submit(
    client: &Client,
    manifest: &Manifest,
    namespace: &str,
    options: ApplyOptions,
) -> Result<api::ApplyReply, Failure> {
    submit_replacing(client, manifest, namespace, options, "").await
}

/// Like [`submit`], but a refusal is an error.
pub(crate) async fn submit_accepted(
    client: &Client,
    manifest: &Manifest,
    namespace: &str,
    options: ApplyOptions,
) -> Result<api::ApplyReply, Failure> {
    let reply = submit(client, manifest, namespace, options).await?;
    if reply.refused.is_empty() { Ok(reply) } else { Err(refused(manifest, &reply.refused)) }
}

/// Like [`submit`]. A new job takes the name of the one with the uid `replaced`, if the coordinator
/// can keep that as an earlier run.
pub(crate) async fn submit_replacing(
    client: &Client,
    manifest: &Manifest,
    namespace: &str,
    options: ApplyOptions,
    replaced: &str,
) -> Result<api::ApplyReply, Failure> {
    let request = api::ApplyRequest {
        replaces_run: replaced.to_owned(),
        manifest: manifest.bytes.clone(),
        namespace: namespace.to_owned(),
        create_only: options.create_only,
        update_only: options.update_only,
        replace: options.replace,
        dry_run: options.dry_run,
        submit_dir: manifest.directory.to_string_lossy().into_owned(),
        virtual_environment: virtual_environment(),
        folder: manifest.folder.clone().unwrap_or_default(),
        ..api::ApplyRequest::default()
    };

    match client.apply(request).await {
        // Turn the error into a refusal, so that the caller adds the file's name, which the
        // coordinator does not know.
        Err(ClientError::Refused {
            code: Some(code @ ErrorCode::UNREADABLE_MANIFEST),
            message,
            ..
        }) => {
            let refused =
                api::Refused { code: code.to_string(), message, ..api::Refused::default() };
            Ok(api::ApplyReply { refused: vec![refused], ..api::ApplyReply::default() })
        }
        reply => Ok(reply?),
    }
}

/// The error code of a refusal.
pub(crate) fn code_of(refusal: &api::Refused) -> ErrorCode {
    ErrorCode::parse(&refusal.code).unwrap_or(ErrorCode::INVALID_MANIFEST)
}

/// Whether the manifest itself is at fault, independent of the cluster's state.
pub(crate) fn is_bad_manifest(refusal: &api::Refused) -> bool {
    matches!(
        code_of(refusal),
        ErrorCode::INVALID_MANIFEST | ErrorCode::UNKNOWN_KIND | ErrorCode::UNREADABLE_MANIFEST
    )
}

/// Checks several manifests before the first one is applied, so that nothing is applied if one is
/// invalid.
pub(crate) async fn check_all(
    client: &Client,
    namespace: &str,
    manifests: &[Manifest],
) -> Result<(), Failure> {
    if manifests.len() < 2 {
        return Ok(());
    }

    let mut invalid = Vec::new();
    let check = async |manifest: &Manifest| {
        let options = ApplyOptions { dry_run: true, ..ApplyOptions::default() };
        let mut refused = submit(client, manifest, namespace, options).await?.refused;
        refused.retain(is_bad_manifest);
        Ok::<_, Failure>(refused)
    };

    for (index, manifest) in manifests.iter().enumerate() {
        let refused = check(manifest).await?;
        if refused.is_empty() {
            continue;
        }
        match with_runtimes(manifest, &manifests[..index]) {
            Some(combined) if check(&combined).await?.is_empty() => {}
            _ => invalid.push((manifest, refused)),
        }
    }

    let Some((_, first)) = invalid.first() else { return Ok(()) };
    let code = first.first().map_or(ErrorCode::INVALID_MANIFEST, code_of);
    let texts: Vec<String> =
        invalid.iter().map(|(manifest, refusals)| describe_refusals(manifest, refusals)).collect();
    Err(Failure::refused(code, format!("{}\nnothing was applied", texts.join("\n"))))
}

/// Returns a manifest with the runtimes of earlier files prepended, because those exist by the time
/// it is applied.
fn with_runtimes(manifest: &Manifest, earlier: &[Manifest]) -> Option<Manifest> {
    let read = |file: &Manifest| parse_documents(&file.bytes).ok();
    // The limit on aliases applies to each file, so their other documents are dropped at once.
    let earlier = earlier.iter().filter_map(read).flatten();
    let mut documents: Vec<_> =
        earlier.filter(|document| Runtimes::is_runtime(&document.value)).collect();
    if documents.is_empty() {
        return None;
    }
    documents.extend(read(manifest)?);
    Some(Manifest {
        name: manifest.name.clone(),
        bytes: documents
            .iter()
            .flat_map(|document| format!("{}\n", document.value).into_bytes())
            .collect(),
        directory: manifest.directory.clone(),
        folder: manifest.folder.clone(),
    })
}

/// Returns what happened to an applied object, in the words of `kubectl apply`.
pub(crate) fn outcome_word(applied: &api::Applied) -> &'static str {
    match applied.outcome() {
        Outcome::Created => "created",
        Outcome::Configured => "configured",
        Outcome::Unchanged | Outcome::Unspecified => "unchanged",
    }
}

/// Prints the warnings for an applied object.
pub(crate) fn show_warnings(applied: &api::Applied) {
    let name = applied.r#ref.as_ref().map_or("", |r| &*r.name);
    for warning in &applied.warnings {
        print_message(format!("warning: {name}: {warning}"));
    }
}

/// Builds a failure that lists all refusals.
pub(crate) fn refused(manifest: &Manifest, refused: &[api::Refused]) -> Failure {
    let code = refused.first().map_or(ErrorCode::INVALID_MANIFEST, code_of);
    Failure::refused(code, format!("{}\nnothing was applied", describe_refusals(manifest, refused)))
}

fn describe_refusals(manifest: &Manifest, refused: &[api::Refused]) -> String {
    let has_single_code = refused.windows(2).all(|pair| pair[0].code == pair[1].code);
    let mut text = String::new();
    for refusal in refused {
        if !text.is_empty() {
            text.push('\n');
        }
        let code = if has_single_code { String::new() } else { format!("[{}] ", refusal.code) };
        let document = match &*refusal.document {
            "" => String::new(),
            document => format!(", {document}"),
        };
        text.push_str(&format!("{code}{}{document}: {}", manifest.name, refusal.message));
    }
    text
}
