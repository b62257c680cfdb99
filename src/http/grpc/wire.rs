//! The frames of gRPC. A frame is five bytes and a message: whether the message is compressed, its length, its bytes.

use std::future::ready;

use axum::{body::Body, response::Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{Stream, StreamExt, stream::once};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;

use super::{deadline::Deadline, status};
use crate::error::{Code, Error, Result};

/// Length of a frame without its message.
pub(super) const HEAD_LEN: usize = 5;
/// Maximum length of a message without a value.
pub(super) const SHORT_MAX: u64 = 64 << 10;
/// The key of field 1, if that is bytes or text.
const FIRST_FIELD: u8 = 1 << 3 | 2;

/// The length of the frame that begins here; `None` while its head is incomplete.
///
/// # Errors
/// `UnsupportedEncoding` if it is compressed.
pub(super) fn frame_len(bytes: &[u8]) -> Result<Option<u64>> {
    match bytes.first_chunk::<HEAD_LEN>() {
        None => Ok(None),
        Some([0, len @ ..]) => Ok(Some(HEAD_LEN as u64 + u64::from(u32::from_be_bytes(*len)))),
        Some(_) => {
            let what = "messages must not be compressed: values are compressed where they are stored";
            Err(Error::new(Code::UnsupportedEncoding, what))
        }
    }
}

/// The message in the body of a call that takes one.
pub(super) fn only_message(body: Bytes) -> Result<Bytes> {
    match frame_len(&body)? {
        None => Err(Error::invalid("the call has no message")),
        Some(len) if len == body.len() as u64 => Ok(body.slice(HEAD_LEN..)),
        Some(_) => Err(Error::invalid("the call must have one message, and all of it")),
    }
}

pub(super) fn decode<M: Message + Default>(message: Bytes) -> Result<M> {
    M::decode(message).map_err(|e| Error::invalid(format!("the message is not what this call takes: {e}")))
}

/// Splits a stream of short messages.
#[derive(Default)]
pub(super) struct Frames(BytesMut);

impl Frames {
    pub(super) fn push(&mut self, piece: &[u8]) {
        self.0.extend_from_slice(piece);
    }

    /// `None`: more bytes are needed.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>> {
        match frame_len(&self.0)? {
            Some(len) if len > SHORT_MAX => {
                Err(Error::new(Code::ValueTooLarge, format!("the message is too long, max={SHORT_MAX}")))
            }
            Some(len) if len <= self.0.len() as u64 => {
                only_message(self.0.split_to(len as usize).freeze()).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// Encodes a message with its frame.
pub(super) fn framed(message: &impl Message) -> Bytes {
    framed_before(message, 0)
}

/// Encodes a message with its frame, except for the `first_len` bytes of field 1. The caller sends them next, without a copy.
pub(super) fn framed_before(message: &impl Message, first_len: usize) -> Bytes {
    let field_len = if first_len > 0 { 1 + prost::length_delimiter_len(first_len) } else { 0 };
    let len = message.encoded_len() + field_len;
    let mut frame = BytesMut::with_capacity(HEAD_LEN + len);
    frame.put_u8(0);
    frame.put_u32((len + first_len) as u32);
    message.encode(&mut frame).expect("the buffer grows");
    if first_len > 0 {
        frame.put_u8(FIRST_FIELD);
        prost::encode_length_delimiter(first_len, &mut frame).expect("the buffer grows");
    }
    frame.freeze()
}

/// A successful reply of one frame.
pub(super) fn reply(frame: Bytes) -> Response {
    stream(once(ready(Ok(frame))), Deadline::default())
}

/// A reply that ends with the first error of the stream, at the deadline, or else with success.
pub(super) fn stream(
    pieces: impl Stream<Item = Result<Bytes>> + Send + 'static,
    deadline: Deadline,
) -> Response {
    let frames =
        pieces.map(|piece| piece.map_or_else(|error| Frame::trailers(status::failed(&error)), Frame::data));
    // hyper reads nothing after the first trailers.
    let end =
        async move { Frame::trailers(if deadline.has_passed() { status::expired() } else { status::ok() }) };
    let frames = frames.take_until(deadline.passed()).chain(once(end));
    Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, !>))))
}

#[cfg(test)]
mod tests {
    use super::{super::messages::GetRequest, *};

    fn read(body: Bytes) -> Result<GetRequest> {
        decode(only_message(body)?)
    }

    #[test]
    fn a_call_has_one_whole_message() {
        let key = Bytes::from_static(b"a");
        let request = GetRequest { key, ..GetRequest::default() };
        let frame = framed(&request);
        assert_eq!(read(frame.clone()).unwrap(), request);
        assert_eq!(read(Bytes::from_static(&[0; 5])).unwrap(), GetRequest::default());
        let twice = [&frame[..], &frame].concat();
        for wrong in
            [&frame[..0], &frame[..4], &frame[..6], &twice, b"\0\0\0\0\x02\x0a\x05", b"\0\0\0\0\x01\xff"]
        {
            let error = read(wrong.to_vec().into()).unwrap_err();
            assert_eq!(error.code(), Code::InvalidArgument, "{wrong:?}");
        }
        let compressed = read(Bytes::from_static(b"\x01\0\0\0\0")).unwrap_err();
        assert_eq!(compressed.code(), Code::UnsupportedEncoding);
    }

    #[test]
    fn a_stream_is_split_however_it_arrives() {
        let bytes = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c\0\xff\0\0\0d";
        for len in 1..bytes.len() {
            assert_eq!(crate::http::read_calls(&Vec::from_iter(bytes.chunks(len))), [&b"ab"[..], b"", b"c"]);
        }
    }
}
