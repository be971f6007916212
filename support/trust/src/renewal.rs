//! The proof that a request for a new certificate comes from the owner of an expired one.
//!
//! TLS refuses expired certificates, so the owner signs the request with the old key instead. A
//! copy of a proof is useless: it yields a certificate for a key that only the owner has.

use std::sync::Arc;
use std::time::Duration;

use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::SignatureScheme;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::{CertificateDer, UnixTime};
use thiserror::Error;
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::authority::Authority;
use crate::identity::{Identity, IdentityError};
use crate::subject::{Error as SubjectError, Issuance, Subject};
use crate::tls;

/// Precedes the request in the signed message, so that no other signature of the key, such as that
/// of a TLS handshake, is a valid proof.
const CONTEXT: &[u8] = b"Muster: renewal of an expired certificate\0";

/// A certificate, and its key's signature of a certificate request.
#[derive(Debug, Clone)]
pub struct RenewalProof {
    /// The certificate in DER. It may have expired.
    pub certificate: Vec<u8>,
    /// The signature: ECDSA with P-256 and SHA-256, in DER.
    pub signature: Vec<u8>,
}

/// A certificate of the cluster whose key has signed a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProvenCertificate {
    /// The certificate's subject.
    pub subject: Subject,
    /// When it was issued.
    pub issued: Issuance,
    /// When it expires or has expired, in seconds of Unix time.
    pub expires: i64,
}

/// Why a proof is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum Error {
    /// The certificate cannot be parsed, or has no subject in this cluster.
    #[error(transparent)]
    Subject(#[from] SubjectError),
    /// The cluster's authority has not signed the certificate.
    #[error("the certificate is not from this cluster's authority")]
    Issuer,
    /// The certificate's key has not signed the request.
    #[error("the request is not signed with the key of the certificate")]
    Signature,
}

impl RenewalProof {
    /// Signs a certificate request (DER) with the key of `identity`.
    ///
    /// # Errors
    /// If the key is not of the kind that Muster creates.
    pub fn new(identity: &Identity, request: &[u8]) -> Result<Self, IdentityError> {
        let unusable = || IdentityError::Part("key");
        let certified = identity.key();
        let certificate = certified.end_entity_cert().map_err(|_| unusable())?.to_vec();

        let signer = certified.key.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
        let signature = signer.ok_or_else(unusable)?.sign(&signed_message(request));
        Ok(Self { certificate, signature: signature.map_err(|_| unusable())? })
    }

    /// Checks that `authority` has issued the certificate, and that its key has signed `request`.
    /// The caller must check that the subject is still a part of the cluster.
    pub fn verify(
        &self,
        authority: &Authority,
        request: &[u8],
    ) -> Result<ProvenCertificate, Error> {
        let (subject, issued) = Subject::with_issuance(&self.certificate, authority.cluster())?;
        let (_, parsed) =
            X509Certificate::from_der(&self.certificate).map_err(|_| SubjectError::Unreadable)?;

        // These are the checks of a TLS handshake, at the time when the certificate was issued.
        let roots = authority.certificate().roots().map_err(|_| Error::Issuer)?;
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls::crypto_provider());
        let verifier = verifier.build().map_err(|_| Error::Issuer)?;
        let seconds = u64::try_from(issued.time).map_err(|_| Error::Issuer)?;
        let since_epoch = Duration::from_secs(seconds);
        let certificate = CertificateDer::from(self.certificate.as_slice());
        verifier
            .verify_client_cert(&certificate, &[], UnixTime::since_unix_epoch(since_epoch))
            .map_err(|_| Error::Issuer)?;

        let key = &parsed.public_key().subject_public_key.data;
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key)
            .verify(&signed_message(request), &self.signature)
            .map_err(|_| Error::Signature)?;

        Ok(ProvenCertificate { subject, issued, expires: parsed.validity().not_after.timestamp() })
    }
}

fn signed_message(request: &[u8]) -> Vec<u8> {
    [CONTEXT, request].concat()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;
    use crate::KeyAndRequest;

    const DAY: Duration = Duration::from_secs(86_400);

    fn authority(cluster: &str) -> Authority {
        Authority::create(cluster, SystemTime::now() - 100 * DAY).unwrap()
    }

    fn agent() -> Subject {
        Subject::Agent { node: "n1".into(), agent: "a1".into() }
    }

    fn expired_identity(authority: &Authority) -> Identity {
        let key = KeyAndRequest::new().unwrap();
        let issued = SystemTime::now() - 30 * DAY;
        let signed =
            authority.issue_at_index(key.request(), &agent(), issued, DAY, Some(7)).unwrap();
        key.to_identity(&signed, authority.certificate(), authority.cluster()).unwrap()
    }

    #[test]
    fn the_key_of_an_expired_certificate_proves_its_subject() {
        let authority = authority("c");
        let proof = RenewalProof::new(&expired_identity(&authority), b"request").unwrap();

        let proven = proof.verify(&authority, b"request").unwrap();
        assert_eq!(proven.subject, agent());
        assert_eq!(proven.expires - proven.issued.time, 86_400);
        assert_eq!(proven.issued.log_index, Some(7));
    }

    #[test]
    fn a_proof_is_refused_for_another_request_or_with_another_key() {
        let authority = authority("c");
        let proof = RenewalProof::new(&expired_identity(&authority), b"request").unwrap();
        assert_eq!(proof.verify(&authority, b"another request"), Err(Error::Signature));

        let other = RenewalProof::new(&expired_identity(&authority), b"request").unwrap();
        for signature in [other.signature, Vec::new()] {
            let mixed = RenewalProof { signature, ..proof.clone() };
            assert_eq!(mixed.verify(&authority, b"request"), Err(Error::Signature));
        }
    }

    #[test]
    fn a_certificate_of_another_authority_is_refused() {
        let own = authority("c");
        let verify = |issuer: &Authority| {
            let proof = RenewalProof::new(&expired_identity(issuer), b"request").unwrap();
            proof.verify(&own, b"request")
        };
        assert_eq!(verify(&authority("c")), Err(Error::Issuer));

        let cluster = SubjectError::Cluster { theirs: "d".into(), ours: "c".into() };
        assert_eq!(verify(&authority("d")), Err(Error::Subject(cluster)));

        let noise = RenewalProof { certificate: b"noise".to_vec(), signature: Vec::new() };
        assert_eq!(noise.verify(&own, b"request"), Err(Error::Subject(SubjectError::Unreadable)));
    }
}
