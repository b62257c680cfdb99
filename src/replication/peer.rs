//! Requests to another node (`http::peer::log`).

use std::{fmt, task::Poll, time::Duration};

use emberkeep_client::internal::{Address, Client, PeerKey, peer::SCHEME};
use emberkeep_storage::{Lsn, internal::Position};
use http_body_util::{BodyExt, Limited};
use hyper::{Request, Response, StatusCode, body::Incoming, header};
use hyper_util::rt::TokioIo;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::timeout;

use super::{follower::Refusal, record::PROTOCOL, status::Status};
use crate::{
    error::Code,
    node::{
        authority::{Answer, News},
        replication::Names,
        upgrade::{FORMAT_FIELD, FORMAT_HEADER, FORMAT_MAX},
    },
};

/// Timeout for the head of a reply, and again for its body.
const REPLY_DEADLINE: Duration = Duration::from_secs(10);
/// How long a node waits for the status of one that may be gone.
const ANSWERS_WITHIN: Duration = Duration::from_secs(5);
/// How long it waits for its news. A lost first packet is repeated after one second.
const NEWS_WITHIN: Duration = Duration::from_secs(2);
/// The longest reply, except for files.
const REPLY_LEN_MAX: usize = 1 << 20;
const STATUS: &str = "/v1/log/status";

/// The head of a reply with any status, or the error of the connection.
type Outcome = Result<Response<Incoming>, emberkeep_client::Error>;

/// A connection that carries records.
pub(crate) type Records = TokioIo<hyper::upgrade::Upgraded>;

/// Why a request has no usable reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NoReply {
    /// The node cannot be reached, or cannot answer now.
    Lost(String),
    /// The node runs, and cannot answer yet.
    NotReady(String),
    /// The node refuses the request.
    Refused(Refusal),
}
use NoReply::{Lost, NotReady, Refused};

impl fmt::Display for NoReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Lost(why)
            | NotReady(why)
            | Refused(Refusal::Fork(why) | Refusal::OtherData(why) | Refusal::Other(why)) => why,
            Refused(Refusal::TooOld) => "it was deleted there",
        })
    }
}

/// A node that is asked for its log.
#[derive(Debug)]
pub struct Peer(Client);

impl Peer {
    /// `key` is proven if the node asks for it.
    pub fn new(address: Address, key: Option<PeerKey>) -> Peer {
        Peer(Client::new(address, key))
    }

    /// Also sends an API key, for a node that has no peer key.
    #[must_use]
    pub fn with_api_key(self, key: Option<String>) -> Peer {
        Peer(self.0.with_api_key(key))
    }

    /// As [`Client::with_connect_deadline`].
    #[must_use]
    pub fn with_connect_deadline(self, deadline: Duration) -> Peer {
        Peer(self.0.with_connect_deadline(deadline))
    }

    /// The address of the node.
    pub fn address(&self) -> &Address {
        self.0.address()
    }

    /// The [`Status`] of the node.
    ///
    /// # Errors
    /// [`NoReply`].
    pub async fn status(&self) -> Result<Status, NoReply> {
        self.read_status(self.ask(STATUS, &[]).await?).await
    }

    /// Why a node that runs does not talk to this one: their peer keys, certificates or schemes do not fit.
    pub(crate) async fn refusal(&self) -> Option<String> {
        self.refusal_in(&self.exchange(Request::get(STATUS)).await.ok()?)
    }

    /// The status of a node that may be gone. `Refused` means that it runs and does not talk to this one, as in
    /// [`refusal`](Self::refusal). The answer of any other service at its address is `Lost`.
    async fn probe(&self) -> Result<Status, NoReply> {
        let outcome = self.exchange(Request::get(STATUS)).await?;
        if let Some(why) = self.refusal_in(&outcome) {
            return Err(Refused(Refusal::Other(why)));
        }
        let status = async { self.read_status(self.accept(outcome).await?).await };
        status.await.map_err(|error| if let Refused(_) = error { Lost(error.to_string()) } else { error })
    }

    /// Tells the node the news of this one, whose address is `from`, and returns its own. Release 0.3.0 answers with its status,
    /// which reads as no news.
    pub(crate) async fn exchange_news(&self, from: &str, news: &News) -> Option<Answer> {
        let news = serde_json::to_string(news).expect("names and numbers are valid JSON");
        let target = format!("{STATUS}?news={}&from={from}", utf8_percent_encode(&news, NON_ALPHANUMERIC));
        let answer = async { self.whole(self.ask(&target, &[]).await?).await };
        serde_json::from_slice(&timeout(NEWS_WITHIN, answer).await.ok()?.ok()?).ok()
    }

    fn refusal_in(&self, outcome: &Outcome) -> Option<String> {
        match outcome {
            Ok(reply) => {
                // Another service may have the address of a lost node. A port with TLS answers plain HTTP in text.
                let (status, kind) = (reply.status(), reply.headers().get(header::CONTENT_TYPE));
                let challenge = reply.headers().get(header::WWW_AUTHENTICATE);
                let is_node = kind.is_some_and(|kind| kind == "application/problem+json")
                    || challenge.is_some_and(|challenge| challenge.as_bytes().starts_with(SCHEME.as_bytes()))
                    || status == StatusCode::BAD_REQUEST && !self.address().is_encrypted();
                (is_node && status.is_client_error() && status != StatusCode::NOT_FOUND)
                    .then(|| format!("{} answers with status {status}", self.address()))
            }
            // TLS 1.3 refuses a client certificate after the handshake, and a reset may overtake that alert.
            Err(error) if error.may_have_arrived() && self.address().is_encrypted() => {
                Some(error.to_string())
            }
            Err(error) => error.is_rejection().then(|| error.to_string()),
        }
    }

    /// The [`Status`] of the node, and the further fields that a backup needs.
    pub(crate) async fn status_for_backup<T: serde::de::DeserializeOwned>(
        &self,
    ) -> Result<(Status, T), NoReply> {
        let body = self.whole(self.ask(&format!("{STATUS}?backup=true"), &[]).await?).await?;
        let parse = || Ok((serde_json::from_slice(&body)?, serde_json::from_slice(&body)?));
        parse().map_err(|e: serde_json::Error| self.unexpected(&e.to_string()))
    }

    async fn read_status(&self, response: Response<Incoming>) -> Result<Status, NoReply> {
        serde_json::from_slice(&self.whole(response).await?).map_err(|e| self.unexpected(&e.to_string()))
    }

    /// Informs it that a backup holds every write up to this long ago.
    pub(crate) async fn note_backup(&self, age: Duration) -> Result<(), NoReply> {
        self.send(Request::post(format!("/v1/log/backup?age_ms={}", age.as_millis()))).await.map(drop)
    }

    /// What it reports to nodes that form a replica set with it. `own` is the address of the caller, as in
    /// [`Names::http`].
    ///
    /// # Errors
    /// [`NoReply`].
    pub async fn hello<T: serde::de::DeserializeOwned>(&self, own: &str) -> Result<T, NoReply> {
        self.greet(own, false).await
    }

    /// Asks the node to describe itself. `is_member`: the caller looks for the other members of its set, and must
    /// not be taken for a spare.
    pub(crate) async fn greet<T: serde::de::DeserializeOwned>(
        &self,
        own: &str,
        is_member: bool,
    ) -> Result<T, NoReply> {
        let member = if is_member { "&member=true" } else { "" };
        let body = self.whole(self.ask(&format!("/v1/set/hello?from={own}{member}"), &[]).await?).await?;
        serde_json::from_slice(&body).map_err(|e| self.unexpected(&e.to_string()))
    }

    /// The newest format that it reads, by its greeting.
    pub(crate) async fn format_max(&self, own: &str) -> Result<u16, NoReply> {
        let hello: serde_json::Value = self.hello(own).await?;
        Ok(hello[FORMAT_FIELD].as_u64().map_or(1, |max| max.try_into().unwrap_or(u16::MAX)))
    }

    /// The description of a snapshot that is newer than `after`, if there is one.
    ///
    /// # Errors
    /// [`NoReply`].
    pub async fn snapshot(&self, after: Lsn) -> Result<Option<Vec<u8>>, NoReply> {
        match self.ask(&format!("/v1/log/snapshot?after={after}"), &[]).await? {
            response if response.status() == StatusCode::NO_CONTENT => Ok(None),
            response => self.whole(response).await.map(Some),
        }
    }

    /// The description of a verified snapshot that is newer than `after`, if there is one. `Pending` while the node verifies it.
    pub(crate) async fn verified_snapshot(&self, after: Lsn) -> Result<Poll<Option<Vec<u8>>>, NoReply> {
        let prefer = (header::HeaderName::from_static("prefer"), "respond-async");
        let response = self.ask(&format!("/v1/log/snapshot?after={after}"), &[prefer]).await?;
        match response.status() {
            StatusCode::ACCEPTED => Ok(Poll::Pending),
            StatusCode::NO_CONTENT => Ok(Poll::Ready(None)),
            _ => self.whole(response).await.map(|description| Poll::Ready(Some(description))),
        }
    }

    /// A file of that snapshot, beginning with byte `from`.
    ///
    /// # Errors
    /// [`NoReply`]; `TooOld` if the snapshot is not kept any more.
    pub async fn file(&self, snapshot: Lsn, file: usize, from: u64) -> Result<Incoming, NoReply> {
        let (target, range) = (format!("/v1/log/snapshot/{snapshot}/{file}"), format!("bytes={from}-"));
        match self.ask(&target, &[(header::RANGE, &range)]).await? {
            response if response.status() == StatusCode::PARTIAL_CONTENT => Ok(response.into_body()),
            response => Err(self.unexpected(response.status().as_str())),
        }
    }

    /// Its log after a position, until the connection ends. `names` are the addresses of this node; `None` for a tool, which
    /// is no replica.
    ///
    /// # Errors
    /// [`NoReply`]; `Fork` or `TooOld` if the log cannot continue there.
    pub async fn log(&self, after: Position, replica: Option<(&Names, u64)>) -> Result<Records, NoReply> {
        let mut request = Request::builder();
        let mut target = format!("/v1/log?after={after}");
        if let Some((Names { http, resp }, max_memory)) = replica {
            target += &format!("&http={http}");
            target.extend(resp.iter().map(|resp| format!("&resp={resp}")));
            request = request.header(super::limits::MAX_MEMORY_HEADER, max_memory);
        }
        self.switch(request.uri(target), PROTOCOL).await
    }

    /// Opens a connection, and upgrades it to `protocol`.
    ///
    /// # Errors
    /// [`NoReply`].
    pub async fn upgrade(
        &self,
        target: &str,
        protocol: &str,
    ) -> Result<TokioIo<hyper::upgrade::Upgraded>, NoReply> {
        self.switch(Request::get(target), protocol).await
    }

    async fn switch(
        &self,
        request: hyper::http::request::Builder,
        protocol: &str,
    ) -> Result<TokioIo<hyper::upgrade::Upgraded>, NoReply> {
        let response = self
            .send(request.header(header::UPGRADE, protocol).header(header::CONNECTION, "upgrade"))
            .await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            return Err(self.unexpected(response.status().as_str()));
        }
        let io = timeout(REPLY_DEADLINE, hyper::upgrade::on(response)).await;
        let io = io.map_err(|_| Lost("no answer".to_owned()))?;
        io.map(TokioIo::new).map_err(|e| Lost(e.to_string()))
    }

    async fn ask(
        &self,
        target: &str,
        headers: &[(header::HeaderName, &str)],
    ) -> Result<Response<Incoming>, NoReply> {
        let mut request = Request::get(target);
        for (name, value) in headers {
            request = request.header(name, *value);
        }
        self.send(request).await
    }

    /// Sends a request. An error status becomes a [`NoReply`].
    pub(super) async fn send(
        &self,
        request: hyper::http::request::Builder,
    ) -> Result<Response<Incoming>, NoReply> {
        self.accept(self.exchange(request).await?).await
    }

    async fn exchange(&self, request: hyper::http::request::Builder) -> Result<Outcome, NoReply> {
        let request = request.header(FORMAT_HEADER, FORMAT_MAX).body(()).map_err(|e| Lost(e.to_string()))?;
        let outcome = timeout(REPLY_DEADLINE, self.0.send_as_peer(request)).await;
        outcome.map_err(|_| Lost(format!("{} does not answer", self.0.address())))
    }

    async fn accept(&self, outcome: Outcome) -> Result<Response<Incoming>, NoReply> {
        let response = outcome.map_err(|e| Lost(e.to_string()))?;
        let status = response.status();
        if status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS {
            return Ok(response);
        }
        let body = self.whole(response).await?;
        let problem: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
        // A port with TLS says so in a line of text.
        let hint = std::str::from_utf8(&body)
            .ok()
            .filter(|text| text.len() < 200 && text.contains("https://"))
            .map(str::trim);
        let detail = problem["detail"]
            .as_str()
            .or(hint)
            .or((status == StatusCode::UNAUTHORIZED)
                .then_some("it has another peer key: check --peer-key-file"))
            .map_or_else(|| format!("it answers with status {status}"), str::to_owned);
        let detail = format!("{}: {detail}", self.0.address());
        Err(match status {
            StatusCode::CONFLICT => Refused(Refusal::Fork(detail)),
            StatusCode::GONE => Refused(Refusal::TooOld),
            // Not the 503 of a proxy without a backend, nor that of a detached copy or a removed member: these may last.
            StatusCode::SERVICE_UNAVAILABLE
                if problem["code"].as_str().is_some_and(|code| code != Code::Behind.as_str()) =>
            {
                NotReady(detail)
            }
            status if status.is_server_error() => Lost(detail),
            _ => Refused(Refusal::Other(detail)),
        })
    }

    pub(super) async fn whole(&self, response: Response<Incoming>) -> Result<Vec<u8>, NoReply> {
        let body = timeout(REPLY_DEADLINE, Limited::new(response.into_body(), REPLY_LEN_MAX).collect()).await;
        let body = body.map_err(|_| Lost("the reply does not end".to_owned()))?;
        body.map(|body| body.to_bytes().to_vec()).map_err(|e| Lost(format!("the reply is not whole: {e}")))
    }

    fn unexpected(&self, what: &str) -> NoReply {
        Refused(Refusal::Other(format!("{} is not a node of this kind: {what}", self.0.address())))
    }
}

/// As [`Peer::probe`], with the timeout for a node that may be gone.
pub(crate) async fn status_of(at: &Address, key: Option<&PeerKey>) -> Result<Status, NoReply> {
    let peer = Peer::new(at.clone(), key.cloned());
    timeout(ANSWERS_WITHIN, peer.probe()).await.map_err(|elapsed| Lost(elapsed.to_string()))?
}
