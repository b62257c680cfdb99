//! `grpc.reflection.v1.ServerReflection`, and `v1alpha` with the same messages: tools such as grpcurl need no .proto file.

use std::sync::{Arc, LazyLock};

use axum::{extract::Request, response::Response};
use bytes::Bytes;
use futures_util::{StreamExt, stream::try_unfold};
use prost::{Message, Oneof};
use tokio::time::timeout;

use super::{
    deadline::Deadline,
    request::open_stream,
    status,
    wire::{Frames, decode, framed, stream},
};
use crate::{
    error::{Code, Error, Result},
    http::App,
};

/// The descriptor of each file, and its bytes. No file imports another.
static FILES: LazyLock<Vec<(File, Bytes)>> = LazyLock::new(|| {
    let Files { files } = Files::decode(&include_bytes!("descriptors.bin")[..]).expect("protoc wrote it");
    files.into_iter().map(|bytes| (File::decode(bytes.clone()).expect("protoc wrote it"), bytes)).collect()
});

/// `FileDescriptorSet`, and also `FileDescriptorResponse`.
#[derive(Clone, PartialEq, Message)]
struct Files {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    files: Vec<Bytes>,
}

/// The names in a `FileDescriptorProto`. A `String` decodes a message whose field 1 is its name.
#[derive(Message)]
struct File {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "4")]
    messages: Vec<String>,
    #[prost(message, repeated, tag = "5")]
    enums: Vec<String>,
    #[prost(message, repeated, tag = "6")]
    services: Vec<String>,
}

/// `ServerReflectionRequest`.
#[derive(Message)]
struct Asked {
    #[prost(oneof = "Question", tags = "3, 4, 7")]
    question: Option<Question>,
}

#[derive(Clone, PartialEq, Oneof)]
enum Question {
    #[prost(string, tag = "3")]
    FileByName(String),
    #[prost(string, tag = "4")]
    FileWithSymbol(String),
    #[prost(string, tag = "7")]
    Services(String),
}

/// `ServerReflectionResponse`. One of the last three is set.
#[derive(Message)]
struct Answer {
    #[prost(bytes = "bytes", tag = "2")]
    request: Bytes,
    #[prost(message, optional, tag = "4")]
    files: Option<Files>,
    #[prost(message, optional, tag = "6")]
    services: Option<Services>,
    #[prost(message, optional, tag = "7")]
    error: Option<Refusal>,
}

#[derive(Message)]
struct Services {
    #[prost(message, repeated, tag = "1")]
    names: Vec<String>,
}

#[derive(Message)]
struct Refusal {
    #[prost(int32, tag = "1")]
    status: i32,
    #[prost(string, tag = "2")]
    message: String,
}

/// Answers each message of the client, until it has no more or is silent for too long.
pub(super) async fn info(app: Arc<App>, request: Request) -> Result<Response> {
    let (deadline, patience) = (Deadline::of(request.headers())?, app.settings.body_deadline);
    let state = (request.into_body().into_data_stream(), Frames::default(), open_stream(&app)?);
    let answers = try_unfold(state, move |(mut pieces, mut frames, permit)| async move {
        loop {
            if let Some(message) = frames.next()? {
                return Ok(Some((answer(message)?, (pieces, frames, permit))));
            }
            let late = |_| Error::new(Code::RequestTimeout, "the next message did not arrive in time");
            let Some(Ok(piece)) = timeout(patience, pieces.next()).await.map_err(late)? else {
                return Ok(None);
            };
            frames.push(&piece);
        }
    });
    Ok(stream(answers, deadline))
}

/// The framed answer to a message.
pub(super) fn answer(request: Bytes) -> Result<Bytes> {
    let Asked { question } = decode(request.clone())?;
    let mut answer = Answer { request, ..Answer::default() };
    let found = match &question {
        Some(Question::Services(_)) => {
            let of_file = |(file, _): &'static (File, _)| {
                file.services.iter().map(|name| format!("{}.{name}", file.package))
            };
            answer.services = Some(Services { names: FILES.iter().flat_map(of_file).collect() });
            return Ok(framed(&answer));
        }
        Some(Question::FileByName(name)) => FILES.iter().find(|(file, _)| file.name == *name),
        Some(Question::FileWithSymbol(symbol)) => FILES.iter().find(|(file, _)| file.has(symbol)),
        // The other requests ask for extensions, and there are none.
        None => None,
    };
    answer.files = found.map(|(_, bytes)| Files { files: vec![bytes.clone()] });
    let missing = || Refusal {
        status: status::number(Code::KeyNotFound),
        message: "there is no such file or symbol".to_owned(),
    };
    answer.error = found.is_none().then(missing);
    Ok(framed(&answer))
}

impl File {
    /// Whether the file declares this symbol, or the symbol that contains it.
    fn has(&self, symbol: &str) -> bool {
        let name =
            symbol.strip_prefix(&self.package).and_then(|rest| rest.strip_prefix('.')?.split('.').next());
        self.messages.iter().chain(&self.enums).chain(&self.services).any(|known| Some(&**known) == name)
    }
}
