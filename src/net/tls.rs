//! Encryption of connections (TLS 1.2 and 1.3), by rustls.
//!
//! The operator provides certificate and key as files. When a client connects, the server checks whether they have changed, at
//! most every 5 seconds, so a renewed certificate needs no restart. If the new files are invalid, the old certificate stays in
//! use, and the log has the reason.

use std::{
    io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use emberkeep_client::internal::pem::{self, certificates};
use tokio::{
    io::AsyncWriteExt,
    net::TcpStream,
    time::{Instant, timeout},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        RootCertStore, ServerConfig,
        crypto::aws_lc_rs,
        server::{NoClientAuth, WebPkiClientVerifier, danger::ClientCertVerifier},
    },
};

use super::stream::Stream;
use crate::sync::Mutex;

/// From the first byte until the connection is encrypted.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// The shortest interval between two checks of the files.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// The first byte of every TLS connection.
const HANDSHAKE: u8 = 0x16;

/// The files with the certificates and the key of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate and its intermediate certificates, in PEM.
    pub cert: PathBuf,
    /// Its private key, in PEM.
    pub key: PathBuf,
    /// The authorities that sign the certificates of clients. `None`: clients need no certificate.
    pub client_ca: Option<PathBuf>,
}

/// Encrypts connections with the current certificate in the files.
pub struct Tls {
    files: Files,
    current: Mutex<Current>,
}

struct Current {
    config: Arc<ServerConfig>,
    expiry: Option<u64>,
    /// The modification times of the files.
    changed: Vec<Option<SystemTime>>,
    looked_at: Instant,
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tls").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Tls {
    /// Reads the files.
    ///
    /// # Errors
    /// The file and what is wrong with it.
    pub fn load(files: Files) -> Result<Arc<Tls>, String> {
        let (changed, (config, expiry)) = (files.changed(), files.read()?);
        let current = Mutex::new(Current { config, expiry, changed, looked_at: Instant::now() });
        Ok(Arc::new(Tls { files, current }))
    }

    /// Encrypts a connection. A client that does not use TLS receives `hint`, and is disconnected.
    ///
    /// # Errors
    /// The client does not use TLS, has no valid certificate, or takes too long.
    pub async fn accept(&self, mut socket: TcpStream, hint: &[u8]) -> io::Result<Stream> {
        let accept = async {
            let mut first = [0];
            if socket.peek(&mut first).await? == 1 && first[0] != HANDSHAKE {
                socket.write_all(hint).await?;
                return Err(io::Error::other("the client does not use TLS"));
            }
            let tls = TlsAcceptor::from(self.config()).accept(socket).await?;
            Ok(Stream::Tls(Box::new(tls)))
        };
        timeout(HANDSHAKE_DEADLINE, accept).await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    /// When the certificate in use expires, in seconds since 1970.
    pub(crate) fn expiry(&self) -> Option<u64> {
        self.config();
        self.current.lock().expiry
    }

    fn config(&self) -> Arc<ServerConfig> {
        let mut current = self.current.lock();
        if current.looked_at.elapsed() >= LOOK_EVERY {
            current.looked_at = Instant::now();
            let changed = self.files.changed();
            if changed != current.changed {
                current.changed = changed;
                match self.files.read() {
                    Ok(read) => {
                        tracing::info!(
                            "the new TLS certificate is in use file={}",
                            self.files.cert.display()
                        );
                        (current.config, current.expiry) = read;
                    }
                    Err(error) => tracing::error!("the old TLS certificate stays in use: {error}"),
                }
            }
        }
        current.config.clone()
    }
}

impl Files {
    fn changed(&self) -> Vec<Option<SystemTime>> {
        let files = [Some(&self.cert), Some(&self.key), self.client_ca.as_ref()];
        let changed = |path: &PathBuf| std::fs::metadata(path).and_then(|meta| meta.modified()).ok();
        files.into_iter().flatten().map(changed).collect()
    }

    /// Also returns the expiry of the certificate.
    fn read(&self) -> Result<(Arc<ServerConfig>, Option<u64>), String> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let clients: Arc<dyn ClientCertVerifier> = match &self.client_ca {
            None => Arc::new(NoClientAuth),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                for cert in certificates(path)? {
                    roots.add(cert).map_err(|e| format!("{}: {e}", path.display()))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
                verifier.build().map_err(|e| format!("{}: {e}", path.display()))?
            }
        };
        let key = pem::private_key(&self.key)?;
        let chain = certificates(&self.cert)?;
        let expiry = pem::expiry(&chain[0]);
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider has the usual versions")
            .with_client_cert_verifier(clients)
            .with_single_cert(chain, key);
        let mut config = config.map_err(|e| {
            format!("cannot use certificate {} with key {}: {e}", self.cert.display(), self.key.display())
        })?;
        // For HTTP. Clients of Redis name no protocol.
        config.alpn_protocols = [&b"h2"[..], b"http/1.1"].map(<[u8]>::to_vec).into();
        Ok((Arc::new(config), expiry))
    }
}
