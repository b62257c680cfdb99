//! The dump files of Redis (RDB), and the values in them.
//!
//! ```text
//! "REDIS" and four digits, or "VALKEY" and three: the version
//! then any number of
//!   fe length                    the database of all that follows
//!   fb length length             the number of its keys, and of those that expire
//!   fd i32 | fc i64              the expiry time of the next key: seconds or milliseconds since 1970
//!   f9 u8 | f8 length            the access count or the idle time of the next key
//!   fa string string             a property of the file; ours also give the content type of the next key
//!   f1, f2                       Redis: the next key is never evicted; a template of hashes
//!   f7, f5, f4                   data of modules, functions, slots
//!   f3                           Redis: data of modules about the next key. Valkey: an unfinished slot migration
//!   u8 string value              a type, a key, and its value; type 0 is a string
//! ff
//! u64                            CRC-64 of all bytes before it, or 0 for no checksum; from version 5 on
//! 40 hexadecimal digits          only from `redis-cli --rdb -`: the end mark of the transfer
//! ```
//!
//! From type 22 on, Redis and Valkey number their types differently.
//!
//! Integers are little-endian; [`string`] has the layout of lengths and strings.
//!
//! [`Reader`] trusts no input: it checks every length against a limit, allocates as bytes arrive, and verifies the checksum
//! at the end. It returns strings, and on request the elements of collections. It skips other values and reports their
//! type. An unknown type is an error, because the end of its value is unknown.
//!
//! Every Redis since 5.0 and every Valkey loads the files of [`Writer`], unless a field of a hash has a deadline: each product
//! has its own encoding for that. A stream needs Redis 7.2.
//!
//! Format: <https://rdb.fnordig.de/file_format.html>.

pub(crate) mod checksum;
pub(crate) mod collection;
mod packed;
pub(crate) mod payload;
mod reader;
mod skip;
mod stream;
pub(crate) mod string;
mod template;
mod writer;

pub(crate) use self::{reader::APPEND_ONLY, skip::TIMED_SET};
pub use self::{
    reader::{Entry, Reader, Value},
    writer::Writer,
};

/// The type of a string.
pub(crate) const STRING: u8 = 0;

/// The property that holds the content type of the next key. Redis and Valkey ignore it.
const CONTENT_TYPE: &str = "emberkeep-content-type";

// Opcodes, in the place of a type.
const NO_EVICT: u8 = 0xf1;
const HASH_TEMPLATE: u8 = 0xf2;
const KEY_META: u8 = 0xf3;
const SLOT_INFO: u8 = 0xf4;
const FUNCTION: u8 = 0xf5;
const MODULE_AUX: u8 = 0xf7;
const IDLE: u8 = 0xf8;
const FREQUENCY: u8 = 0xf9;
const AUX: u8 = 0xfa;
const RESIZE_DB: u8 = 0xfb;
const EXPIRES_MS: u8 = 0xfc;
const EXPIRES_SECONDS: u8 = 0xfd;
const SELECT_DB: u8 = 0xfe;
const END: u8 = 0xff;
