//! The keys and the certificate of nodes, tools and clients in tests.

use std::{env, fs, path::PathBuf, sync::LazyLock};

use emberkeep_client::internal::present_certificate;

use super::lan;

/// The same key as in `releases/record_data.py`.
pub const ADMIN_KEY: &str = "admin-key-of-the-release-tests";
pub const PEER_KEY: &str = "peer-key-of-the-release-tests";
/// The value of `SSL_CERT_FILE` in the namespaces of `.ci/steps.sh`. The client takes its trust only from the environment.
const TRUSTED_ON_LAN: &str = "/run/emberkeep-tests.pem";

/// Each level includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Security {
    Plain,
    /// An admin key and a peer key.
    Keys,
    TlsAndKeys,
    /// Nodes also require a client certificate.
    MutualTls,
}

/// The files of a certificate and its key. All nodes and clients share them, because a process can present only one.
pub static PEM: LazyLock<[PathBuf; 2]> = LazyLock::new(|| {
    let is_on_lan = env::var_os("SSL_CERT_FILE").is_some_and(|path| path == TRUSTED_ON_LAN);
    let mut names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    names.extend(lan::first_addresses().filter(|_| is_on_lan));
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap().keep();
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| dir.join(name));
    fs::write(&certificate, made.cert.pem()).unwrap();
    fs::write(&key, made.signing_key.serialize_pem()).unwrap();
    if is_on_lan {
        fs::copy(&certificate, TRUSTED_ON_LAN).unwrap();
    }
    present_certificate(certificate.clone(), key.clone());
    [certificate, key]
});

type Variable = (&'static str, &'static str);

impl Security {
    pub fn has_tls(self) -> bool {
        self >= Security::TlsAndKeys
    }

    pub fn admin_key(self) -> Option<&'static str> {
        (self >= Security::Keys).then_some(ADMIN_KEY)
    }

    pub fn node_variables(self) -> Vec<Variable> {
        let [certificate, key] = pem_paths();
        self.select([
            &[("EMBERKEEP_ADMIN_KEY", ADMIN_KEY), ("EMBERKEEP_PEER_KEY", PEER_KEY)],
            &[
                ("SSL_CERT_FILE", certificate),
                ("EMBERKEEP_TLS_CERT", certificate),
                ("EMBERKEEP_TLS_KEY", key),
            ],
            &[("EMBERKEEP_TLS_CLIENT_CA", certificate)],
        ])
    }

    /// A tool has the admin key, but not the peer key.
    pub fn tool_variables(self) -> Vec<Variable> {
        let [certificate, key] = pem_paths();
        self.select([
            &[("EMBERKEEP_KEY", ADMIN_KEY), ("REDISCLI_AUTH", ADMIN_KEY)],
            &[("SSL_CERT_FILE", certificate)],
            &[("EMBERKEEP_CLIENT_CERT", certificate), ("EMBERKEEP_CLIENT_KEY", key)],
        ])
    }

    /// `added` has what each level above `Plain` adds.
    fn select(self, added: [&[Variable]; 3]) -> Vec<Variable> {
        added[..self as usize].concat()
    }
}

fn pem_paths() -> [&'static str; 2] {
    PEM.each_ref().map(|path| path.to_str().unwrap())
}
