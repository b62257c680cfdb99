//! A client of gRPC that others have written.

#[path = "../../src/http/grpc/messages.rs"]
#[rustfmt::skip]
#[expect(clippy::enum_variant_names, reason = "generated, with the names of the fields")]
pub mod messages;

use std::net::SocketAddr;

use axum::body::Bytes;
use tonic::transport::Channel;

use self::messages::{GetRequest, PutRequest, cache_client::CacheClient};

pub type Cache = CacheClient<Channel>;

pub async fn channel(address: SocketAddr) -> Channel {
    Channel::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

pub async fn client(address: SocketAddr) -> Cache {
    CacheClient::new(channel(address).await)
}

pub fn get(key: &'static str) -> GetRequest {
    GetRequest { key: Bytes::from_static(key.as_bytes()), ..GetRequest::default() }
}

pub fn put(key: &'static str, value: &'static str) -> PutRequest {
    let [key, value] = [key, value].map(|text| Bytes::from_static(text.as_bytes()));
    PutRequest { key, value, ..PutRequest::default() }
}
