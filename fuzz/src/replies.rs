//! Reads replies of the Redis protocol and checks each to its last byte.

use std::io::{self, ErrorKind};

use emberkeep_client::internal::{Connection, resp::Item};

/// The part of a reply that matters here.
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// A string of bytes.
    Bulk(Vec<u8>),
    /// Anything else.
    Other,
}

/// Reads one reply. `is_new` also allows the types of the third protocol version. Stricter than the decoder of a client: it
/// also checks the protocol version, and the format of numbers and errors.
///
/// # Errors
/// `InvalidData` if the reply is malformed, otherwise the error of the connection.
pub fn read(client: &mut Connection, is_new: bool) -> io::Result<Found> {
    let (mut found, mut missing) = (None, 1);
    while missing > 0 {
        let Some((item, len)) = Item::decode(client.received())? else {
            client.receive()?;
            continue;
        };
        let bytes = &client.received()[..len];
        let is_right = match item {
            // An error begins with its kind in capitals.
            Item::Error(text) => text.first().is_some_and(u8::is_ascii_uppercase),
            Item::Int(number) => bytes == format!(":{number}\r\n").as_bytes(),
            _ => true,
        };
        if !is_right || !is_new && b"_,#=%~>(!".contains(&bytes[0]) {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                format!("not a reply: {}", bytes.escape_ascii()),
            ));
        }
        missing -= 1;
        if let Item::Start(_, elements) = item {
            missing += elements;
        }
        found.get_or_insert(match item {
            Item::Bulk(bytes) => Found::Bulk(bytes.to_vec()),
            _ => Found::Other,
        });
        client.take(len);
    }
    Ok(found.expect("a reply has an item"))
}
