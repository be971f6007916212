//! The little that the gateway knows of gRPC's framing and of the Open Inference Protocol's
//! messages.

use std::convert::Infallible;

use bytes::{BufMut as _, Bytes};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::StreamBody;
use hyper::body::Frame;
use tonic::{Code, Status};

use crate::body::Body;

/// The start of the paths of the Open Inference Protocol's methods.
pub(crate) const INFERENCE_SERVICE: &str = "/inference.GRPCInferenceService/";
/// A message whose first field is true, which is the good answer to every health check.
pub(crate) const HEALTHY_MESSAGE: &[u8] = &[0x08, 0x01];

const CONTENT_TYPE: &str = "application/grpc";
/// A flag for compression, and the length of the message.
const FRAME_HEADER_BYTES: usize = 5;
/// The tag of a string with the field number 1.
const FIRST_STRING_TAG: u8 = 0x0a;
/// Longer strings have a length of several bytes. No service has such a name.
const MAX_NAME_BYTES: usize = 127;

pub(crate) fn is_grpc(headers: &HeaderMap) -> bool {
    let content_type = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let suffix = content_type.and_then(|value| value.strip_prefix(CONTENT_TYPE.as_bytes()));
    matches!(suffix, Some([] | [b'+' | b';', ..]))
}

/// Whether enough of a request has arrived for [`model_name`].
pub(crate) fn has_model_name(body: &[u8]) -> bool {
    let Some((&[_, a, b, c, d], message)) = body.split_first_chunk::<FRAME_HEADER_BYTES>() else {
        return false;
    };
    message.len() >= (u32::from_be_bytes([a, b, c, d]) as usize).min(MAX_NAME_BYTES + 2)
}

/// Returns the first field of the first message, where every call about a model has its name.
pub(crate) fn model_name(body: &[u8]) -> Option<&str> {
    let [0, _, _, _, _, FIRST_STRING_TAG, length, rest @ ..] = body else { return None };
    let length = Some(usize::from(*length)).filter(|length| *length <= MAX_NAME_BYTES)?;
    std::str::from_utf8(rest.get(..length)?).ok()
}

/// Returns a message whose first field is a short string.
pub(crate) fn named_message(name: &str) -> Vec<u8> {
    [&[FIRST_STRING_TAG, name.len() as u8], name.as_bytes()].concat()
}

fn framed(message: &[u8]) -> Vec<u8> {
    let mut frame = vec![0];
    frame.put_u32(message.len() as u32);
    frame.put_slice(message);
    frame
}

/// Returns a successful response with one message.
pub(crate) fn reply(message: &[u8]) -> Response<Body> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = [Frame::data(Bytes::from(framed(message))), Frame::trailers(trailers)];
    let frames = futures_util::stream::iter(frames.map(Ok::<_, Infallible>));
    let mut response = Response::new(Body::streaming(StreamBody::new(frames)));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    response
}

/// Returns the gRPC error that corresponds to an HTTP status.
pub(crate) fn error(status: StatusCode, message: &str) -> Response<Body> {
    let code = match status {
        StatusCode::BAD_REQUEST => Code::InvalidArgument,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::NotFound,
        StatusCode::PAYLOAD_TOO_LARGE => Code::ResourceExhausted,
        StatusCode::REQUEST_TIMEOUT | StatusCode::GATEWAY_TIMEOUT => Code::DeadlineExceeded,
        _ => Code::Unavailable,
    };
    Status::new(code, message).into_http()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_name_is_found_in_every_prefix_that_is_long_enough(
            name in "[a-z-]{1,127}",
            rest in prop::collection::vec(any::<u8>(), 0..200),
        ) {
            let body = framed(&[named_message(&name), rest.clone()].concat());
            prop_assert!(has_model_name(&body));
            for length in 0..=body.len() {
                let found = model_name(&body[..length]);
                prop_assert!(found == Some(&*name) || !has_model_name(&body[..length]));
            }
            prop_assert!(model_name(&rest).is_none_or(|found| found.len() < rest.len()));
        }
    }
}
