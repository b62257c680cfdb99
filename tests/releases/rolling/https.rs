//! An HTTPS client that trusts only the certificate of its test. `emberkeep_client` takes its trust from the environment, which
//! all tests share.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    path::Path,
    sync::Arc,
    time::Duration,
};

use emberkeep_client::{
    http1::{Reply, write_request},
    resp::{Decoder, Value},
};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto::aws_lc_rs};

use crate::{
    releases::node::{ADMIN_KEY, CERTIFICATE, successful},
    support::wait::wait_for,
};

/// The file with the key of [`CERTIFICATE`].
pub const PRIVATE_KEY: &str = "key.pem";
const TIMEOUT: Duration = Duration::from_secs(60);

type Stream = StreamOwned<ClientConnection, TcpStream>;

pub struct Https {
    config: Arc<ClientConfig>,
    key: String,
    connections: BTreeMap<SocketAddr, Stream>,
}

impl Https {
    /// Writes a certificate and its key into `dir`, and returns an admin's client.
    pub fn with_new_certificate(dir: &Path, hosts: Vec<String>) -> Https {
        let made = rcgen::generate_simple_self_signed(hosts).unwrap();
        fs::write(dir.join(CERTIFICATE), made.cert.pem()).unwrap();
        fs::write(dir.join(PRIVATE_KEY), made.signing_key.serialize_pem()).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(made.cert.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        Https { config: config.into(), key: ADMIN_KEY.into(), connections: BTreeMap::new() }
    }

    /// Another client, with this API key.
    pub fn with_key(&self, key: &str) -> Https {
        Https { config: self.config.clone(), key: key.into(), connections: BTreeMap::new() }
    }

    /// Sends a request once, at this consistency level. Any status but 2xx is an error.
    pub fn request(
        &mut self,
        to: SocketAddr,
        method: &str,
        target: &str,
        level: &str,
        body: &[u8],
    ) -> Result<Reply, String> {
        let headers = [("host", "127.0.0.1"), ("x-api-key", &self.key), ("x-consistency-level", level)];
        let mut request = Vec::new();
        write_request(&mut request, method, target, &headers, body);
        let decode = |received: &[u8]| Ok(Reply::decode(received, false)?.map(|(reply, _)| reply));
        successful(self.exchange(to, &request, decode).map_err(|e| e.to_string())?)
    }

    /// The version of each key, as the primaries list them.
    pub fn versions(&mut self, to: SocketAddr) -> BTreeMap<String, u64> {
        let (mut found, mut cursor) = (BTreeMap::new(), Some(String::new()));
        while let Some(from) = cursor {
            let page = wait_for("a page", || {
                self.request(to, "GET", &format!("/v1/keys?limit=1000{from}"), "QUORUM", b"")
            });
            let page: serde_json::Value = serde_json::from_slice(&page.body).unwrap();
            for key in page["keys"].as_array().unwrap() {
                found.insert(
                    key["key"].as_str().unwrap().to_owned(),
                    key["version"].as_str().unwrap().parse().unwrap(),
                );
            }
            cursor = page["cursor"].as_str().map(|cursor| format!("&cursor={cursor}"));
        }
        found
    }

    /// Sends a command to a Redis port once.
    pub fn redis(&mut self, to: SocketAddr, line: &str) -> io::Result<Value> {
        let decode = |received: &[u8]| Ok(Decoder::default().decode(received)?.1);
        if !self.connections.contains_key(&to) {
            let reply = self.exchange(to, format!("AUTH {}\r\n", self.key).as_bytes(), decode)?;
            // A node that still loads its data knows no API key.
            if reply.is_error() {
                self.disconnect(to);
                return Ok(reply);
            }
        }
        self.exchange(to, format!("{line}\r\n").as_bytes(), decode)
    }

    pub fn disconnect(&mut self, from: SocketAddr) {
        self.connections.remove(&from);
    }

    fn exchange<T>(
        &mut self,
        to: SocketAddr,
        request: &[u8],
        decode: impl Fn(&[u8]) -> io::Result<Option<T>>,
    ) -> io::Result<T> {
        let mut stream = self.connections.remove(&to).map_or_else(|| self.connect(to), Ok)?;
        stream.write_all(request)?;
        stream.flush()?;
        let (mut received, mut buffer) = (Vec::new(), [0; 16 << 10]);
        while let len @ 1.. = stream.read(&mut buffer)? {
            received.extend_from_slice(&buffer[..len]);
            if let Some(reply) = decode(&received)? {
                self.connections.insert(to, stream);
                return Ok(reply);
            }
        }
        Err(io::ErrorKind::UnexpectedEof.into())
    }

    fn connect(&self, to: SocketAddr) -> io::Result<Stream> {
        let socket = TcpStream::connect(to)?;
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(StreamOwned::new(ClientConnection::new(self.config.clone(), to.ip().into()).unwrap(), socket))
    }
}
