//! TLS for connections to a server.
//!
//! Trusts the certificates of the system, or those in the file `SSL_CERT_FILE` if that variable is set. A change of that file
//! applies to the next connection. If a server asks for a certificate, see [`present_certificate`].

use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::SystemTime,
};

use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore,
    SignatureScheme,
    client::{
        ResolvesClientCert,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{CryptoProvider, aws_lc_rs, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
    sign::CertifiedKey,
};

use super::pem;
use crate::input;

/// The files of [`present_certificate`].
static PRESENTED: OnceLock<(PathBuf, PathBuf)> = OnceLock::new();

/// Names the certificate and the private key that this process presents to servers that ask for one. Only the first call counts.
///
/// The variables `EMBERKEEP_CLIENT_CERT` and `EMBERKEEP_CLIENT_KEY` override it. Without either, `EMBERKEEP_TLS_CERT` and
/// `EMBERKEEP_TLS_KEY` are used, so that tools work in the environment of a server. The files are read at each handshake.
pub fn present_certificate(certificate: PathBuf, key: PathBuf) {
    PRESENTED.get_or_init(|| (certificate, key));
}

fn own_certificate() -> Option<Result<CertifiedKey, String>> {
    let path = |name: String| input::variable(&name).map(PathBuf::from);
    let named =
        |prefix: &str| path(format!("EMBERKEEP_{prefix}_CERT")).zip(path(format!("EMBERKEEP_{prefix}_KEY")));
    let (certificate, key) = named("CLIENT").or_else(|| PRESENTED.get().cloned()).or_else(|| named("TLS"))?;
    let read = || {
        CertifiedKey::from_der(
            pem::certificates(&certificate)?,
            pem::private_key(&key)?,
            &aws_lc_rs::default_provider(),
        )
        .map_err(|e| {
            format!("cannot use certificate {} with key {}: {e}", certificate.display(), key.display())
        })
    };
    Some(read())
}

#[derive(Debug)]
struct OwnCertificate;

impl ResolvesClientCert for OwnCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        static LAST_GOOD: Mutex<Option<Arc<CertifiedKey>>> = Mutex::new(None);
        let read = own_certificate()?.ok().map(Arc::new);
        // During a renewal the two files may not match. Without any certificate the server refuses, and `explain` names the error.
        let mut last_good = LAST_GOOD.lock().unwrap_or_else(PoisonError::into_inner);
        *last_good = read.or(last_good.take());
        last_good.clone()
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// The cause of an error in words, with the remedy, if TLS has caused it.
pub(crate) fn explain(error: &(dyn std::error::Error + 'static)) -> Option<String> {
    let inner = error.downcast_ref::<io::Error>().and_then(|error| error.get_ref()?.downcast_ref::<Error>());
    let Some(error) = inner else { return explain(error.source()?) };
    Some(match error {
        Error::InvalidCertificate(
            CertificateError::NotValidForNameContext { .. }
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYetContext { .. },
        ) => error.to_string(),
        Error::InvalidCertificate(_) => {
            "its certificate is not trusted: set SSL_CERT_FILE to a file with that certificate, or with that of its CA".to_owned()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::CertificateRequired
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::CertificateExpired
            | AlertDescription::UnknownCA),
        ) => match own_certificate() {
            None => "it requires a client certificate: set EMBERKEEP_CLIENT_CERT and EMBERKEEP_CLIENT_KEY".to_owned(),
            Some(Err(why)) => format!("it requires a client certificate: {why}"),
            Some(Ok(_)) => format!("it refuses the client certificate ({alert:?}), which its --tls-client-ca must have signed for clients"),
        },
        Error::InvalidMessage(_) => "it does not use TLS: write http:// or redis://".to_owned(),
        _ => return None,
    })
}

/// Replaces the message of a TLS error with its [explanation](explain). Other errors are unchanged.
pub(crate) fn explained(error: io::Error) -> io::Error {
    match explain(&error) {
        Some(why) => io::Error::new(error.kind(), why),
        None => error,
    }
}

/// The TLS settings of [`Client`](super::Client) and [`Connection`](super::Connection).
///
/// # Errors
/// A message for people if there are no trusted certificates.
pub(crate) fn config() -> Result<Arc<ClientConfig>, String> {
    /// The modification time and the length of `SSL_CERT_FILE`.
    type Version = Option<(SystemTime, u64)>;
    static CURRENT: Mutex<Option<(Version, Arc<ClientConfig>)>> = Mutex::new(None);
    let file = input::variable("SSL_CERT_FILE").and_then(|path| PathBuf::from(path).metadata().ok());
    let version =
        file.filter(|file| file.is_file()).and_then(|file| Some((file.modified().ok()?, file.len())));
    let mut current = CURRENT.lock().unwrap_or_else(PoisonError::into_inner);
    let read = || Trusted::read().map(|trusted| config_with(Some(trusted)));
    let config = match current.take() {
        Some((known, config)) if known == version => config,
        // During a renewal the file may be missing or empty.
        Some((_, last_good)) => read().unwrap_or(last_good),
        None => read()?,
    };
    *current = Some((version, config.clone()));
    Ok(config)
}

/// The certificates against which this client verifies servers.
#[derive(Debug)]
struct Trusted {
    roots: RootCertStore,
    /// The certificates in `SSL_CERT_FILE`.
    named: Vec<CertificateDer<'static>>,
}

impl Trusted {
    fn read() -> Result<Trusted, String> {
        let path = input::variable("SSL_CERT_FILE").map(PathBuf::from);
        // The library below reads the same file, without a limit.
        if let Some(Err(why)) = path.as_ref().filter(|path| path.exists()).map(|path| input::read_bytes(path))
        {
            return Err(format!("cannot read SSL_CERT_FILE: {why}"));
        }
        let named = path.map(|path| pem::certificates(&path)).transpose();
        let (mut roots, found) = (RootCertStore::empty(), rustls_native_certs::load_native_certs());
        // Malformed certificates are skipped.
        roots.add_parsable_certificates(
            found.certs.into_iter().chain(named.iter().flatten().flatten().cloned()),
        );
        if roots.is_empty() {
            let why = named.err().or(found.errors.first().map(ToString::to_string));
            let why = why.map_or_else(String::new, |why| format!(": {why}"));
            return Err(format!(
                "no certificate is trusted here, name a file with them in SSL_CERT_FILE{why}"
            ));
        }
        Ok(Trusted { roots, named: named.ok().flatten().unwrap_or_default() })
    }
}

/// The name that the certificate of a server must contain.
///
/// # Errors
/// A message for people if no certificate can contain it.
pub(crate) fn name_of(host: &str) -> Result<ServerName<'static>, String> {
    ServerName::try_from(host.to_owned()).map_err(|e| format!("{host} is no name of a certificate: {e}"))
}

/// Accepts any certificate. For a program that checks the health of a server on its own machine.
pub(crate) fn config_for_own_machine() -> Arc<ClientConfig> {
    config_with(None)
}

fn config_with(trusted: Option<Trusted>) -> Arc<ClientConfig> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .expect("the provider has the usual versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier(provider, trusted)))
        .with_client_cert_resolver(Arc::new(OwnCertificate));
    Arc::new(config)
}

/// With `None` it accepts any certificate.
#[derive(Debug)]
struct Verifier(Arc<CryptoProvider>, Option<Trusted>);

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(Trusted { roots, named }) = &self.1 else { return Ok(ServerCertVerified::assertion()) };
        let (parsed, algorithms) =
            (ParsedCertificate::try_from(certificate)?, self.0.signature_verification_algorithms.all);
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, algorithms) {
            // `openssl req -x509` marks a certificate as that of a CA. That is refused after the dates were checked.
            Err(Error::InvalidCertificate(CertificateError::Other(_))) if named.contains(certificate) => {}
            verified => verified?,
        }
        verify_server_name(&parsed, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, signed, &self.0.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, signed, &self.0.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
