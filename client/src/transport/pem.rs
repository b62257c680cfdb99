//! Certificates and private keys in PEM files, for both sides of a connection. Errors are messages for people.

use std::{path::Path, time::Duration};

use tokio_rustls::rustls::{
    CertificateError, Error, RootCertStore,
    client::verify_server_cert_signed_by_trust_anchor,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject},
    server::ParsedCertificate,
};

use crate::input::read_bytes;

/// The certificates in a file, in its order.
///
/// # Errors
/// If there is none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let failed = |why: String| format!("no certificate in PEM in {}: {why}", path.display());
    let bytes = read_bytes(path).map_err(failed)?;
    let found = CertificateDer::pem_slice_iter(&bytes).collect::<Result<Vec<_>, _>>();
    let found = found.map_err(|e| failed(e.to_string()))?;
    if found.is_empty() { Err(failed(instead(&bytes, "the file has none"))) } else { Ok(found) }
}

/// The private key in a file.
///
/// # Errors
/// If there is none, or it has a passphrase.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let failed = |why: String| format!("no private key in PEM in {}: {why}", path.display());
    let bytes = read_bytes(path).map_err(failed)?;
    let text = String::from_utf8_lossy(&bytes);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(failed(
            "it is encrypted; remove its passphrase with `openssl pkey -in FILE -out NEW`".to_owned(),
        ));
    }
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|e| failed(instead(&bytes, &e.to_string())))
}

/// Describes a file that lacks the wanted PEM item, for an error message.
fn instead(bytes: &[u8], otherwise: &str) -> String {
    let text = String::from_utf8_lossy(bytes);
    let label = text.split_once("-----BEGIN ").and_then(|(_, rest)| rest.split_once("-----"));
    match (bytes, label) {
        ([0x30, 0x81..=0x83, ..], None) => {
            "it is binary (DER or PKCS #12); convert it with openssl".to_owned()
        }
        (_, Some((label, _))) if label.len() < 40 => format!("{otherwise}, and it begins with {label:?}"),
        _ => otherwise.to_owned(),
    }
}

/// When a certificate expires, in seconds since 1970.
pub fn expiry(certificate: &CertificateDer<'_>) -> Option<u64> {
    // rustls has no accessor, but names the date when it refuses a certificate as expired.
    let end_of_time = UnixTime::since_unix_epoch(Duration::from_secs(u64::MAX));
    let parsed = ParsedCertificate::try_from(certificate).ok()?;
    match verify_server_cert_signed_by_trust_anchor(&parsed, &RootCertStore::empty(), &[], end_of_time, &[]) {
        Err(Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. })) => {
            Some(not_after.as_secs())
        }
        _ => None,
    }
}
