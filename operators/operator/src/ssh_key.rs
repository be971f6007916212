//! The key pair with which the launcher of an MPI job logs in to its workers.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::error::Unspecified;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

const KEY_TYPE: &str = "ecdsa-sha2-nistp256";
const PEM_LINE_BYTES: usize = 48;

/// Returns the `stringData` of a Secret with a new key pair: PKCS #8, and the format of RFC 5656,
/// section 3.1.
pub(crate) fn generate() -> Result<Value, Unspecified> {
    let algorithm = &ECDSA_P256_SHA256_ASN1_SIGNING;
    let random = SystemRandom::new();
    let private = EcdsaKeyPair::generate_pkcs8(algorithm, &random)?;
    let pair = EcdsaKeyPair::from_pkcs8(algorithm, private.as_ref(), &random)?;
    let mut public = Vec::new();
    for field in [KEY_TYPE.as_bytes(), b"nistp256", pair.public_key().as_ref()] {
        public.extend((field.len() as u32).to_be_bytes());
        public.extend(field);
    }
    let lines: Vec<String> =
        private.as_ref().chunks(PEM_LINE_BYTES).map(|line| STANDARD.encode(line)).collect();
    let label = "PRIVATE KEY";
    Ok(json!({
        "ssh-privatekey": format!(
            "-----BEGIN {label}-----\n{}\n-----END {label}-----\n",
            lines.join("\n"),
        ),
        "ssh-publickey": format!("{KEY_TYPE} {}\n", STANDARD.encode(public)),
    }))
}
