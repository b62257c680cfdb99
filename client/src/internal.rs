//! The server and its tools use these items besides the documented API. Any release may change them.

#![allow(missing_docs, reason = "the items have theirs")]

pub use crate::transport::{
    Client, Connection, PeerKey, Shards, close_when_unacknowledged, empty, full, info, present_certificate,
    probe_when_silent,
};
pub use crate::{address::Address, slot::SLOTS, slot::slot_of};

pub mod events {
    pub use crate::transport::events::{Decoder, Event};
}

pub mod http1 {
    pub use crate::transport::http1::{Reply, decode_status, write_request};
}

pub mod peer {
    pub use crate::transport::peer::{Claim, PROOF_HEADER, SCHEME, Side, nonce};
}

pub mod pem {
    pub use crate::transport::pem::{certificates, expiry, private_key};
}

pub mod resp {
    pub use crate::transport::resp::{Decoder, Item, Value, write_command};
}

pub mod input {
    pub use crate::input::{FILE_LEN_MAX, kind_of, read_bytes, read_text, variable, without_bom};
}
