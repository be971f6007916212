//! Writes a list as JSON. A long list is streamed, so that it is never in memory as a whole.

use std::convert::Infallible;
use std::sync::Arc;

use axum::body::Body;
use muster_apimachinery::{render_row, render_table};
use muster_kinds::Resource;
use serde_json::{Value, json};

use super::cached::CachedObject;
use super::compression::Compressible;
use super::read::{OutputFormat, metadata, now_secs};
use super::response::{self, HttpResponse};

/// The approximate size of a chunk. A list that fits in one is sent with its length.
const CHUNK_BYTES: usize = 1 << 20;

/// Yields the chunks of a list.
pub(super) struct ListBody {
    format: OutputFormat,
    resource: Resource,
    objects: std::iter::Enumerate<std::vec::IntoIter<CachedObject>>,
    /// The text that precedes the first object. It is empty after the first chunk.
    head: String,
    is_complete: bool,
}

impl ListBody {
    pub(super) fn new(
        format: OutputFormat,
        resource: Resource,
        objects: Vec<CachedObject>,
        list_metadata: Value,
    ) -> Self {
        let info = resource.info();
        let mut empty_list = match format {
            OutputFormat::Full => {
                json!({"kind": info.list_kind(), "apiVersion": info.api_version()})
            }
            OutputFormat::Metadata => {
                json!({"kind": "PartialObjectMetadataList", "apiVersion": "meta.k8s.io/v1"})
            }
            OutputFormat::Table(include) => render_table(resource.columns(), &[], 0, include),
        };
        empty_list["metadata"] = list_metadata;
        if let Some(fields) = empty_list.as_object_mut() {
            fields.shift_remove("rows");
        }

        let mut head = empty_list.to_string();
        head.pop();
        let is_table = matches!(format, OutputFormat::Table(_));
        head.push_str(if is_table { r#","rows":["# } else { r#","items":["# });
        let objects = objects.into_iter().enumerate();
        Self { format, resource, objects, head, is_complete: false }
    }

    pub(super) fn into_response(mut self) -> HttpResponse {
        let first = self.next_chunk();
        if self.is_complete {
            return response::bytes(200, "application/json", first);
        }

        let rest = std::iter::from_fn(move || {
            (!self.is_complete).then(|| tokio::task::block_in_place(|| self.next_chunk()))
        });
        let chunks = std::iter::once(first).chain(rest).map(Ok::<_, Infallible>);
        let mut response = response::bytes(200, "application/json", Vec::new());
        *response.body_mut() = Body::from_stream(tokio_stream::iter(chunks));
        response.extensions_mut().insert(Compressible);
        response
    }

    fn next_chunk(&mut self) -> Vec<u8> {
        let mut chunk = std::mem::take(&mut self.head).into_bytes();
        let now = now_secs();
        while chunk.len() < CHUNK_BYTES {
            let Some((index, object)) = self.objects.next() else {
                chunk.extend_from_slice(b"]}");
                self.is_complete = true;
                break;
            };
            if index > 0 {
                chunk.push(b',');
            }

            let object = object.value();
            let item = match self.format {
                OutputFormat::Full => object,
                OutputFormat::Metadata => Arc::new(metadata(&object)),
                OutputFormat::Table(include) => {
                    Arc::new(render_row(self.resource.columns(), &object, now, include))
                }
            };
            serde_json::to_writer(&mut chunk, &*item)
                .expect("writing JSON with string keys to memory cannot fail");
        }
        chunk
    }
}
