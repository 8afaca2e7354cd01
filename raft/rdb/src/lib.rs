//! Redis's RDB format, for `DUMP` and `RESTORE`, and for moving to and from Redis.
//!
//! ```text
//!   file, payload        what surrounds values: an RDB file, the result of DUMP
//!   functions            the result of FUNCTION DUMP
//!   collection, stream   a value -> its items
//!   decoder, compact     lengths, strings and LZF; listpack, ziplist and intset
//!   encode, writer       the few encodings that are written; what surrounds them in a file
//! ```
//!
//! Collections are handed over item by item, and strings are cut at [`RdbStringLimits`], so reading takes bounded memory
//! whatever the input claims. What the items mean, such as that a set has no duplicates, is for the caller to check.
//!
//! `RESTORE` runs on every replica, also beside older releases. So what is accepted for a type that it takes must not
//! change, not even to refuse input that Redis would never write.

mod collection;
mod compact;
mod decoder;
pub mod encode;
mod file;
pub mod functions;
mod item;
mod payload;
mod stream;
pub mod types;
mod writer;

pub use collection::{CollectionKind, RdbCollectionEncoding};
pub use decoder::{RdbDecoder, RdbStringLimits, StringHead, malformed_collection_error};
pub use file::{RdbFileReader, RdbKeyValueEntry, RdbRecord, RdbValueStart, SIGNATURE_BYTES, is_rdb};
pub use item::{RdbCollectionItem, RdbPendingEntry, RdbScore, RdbStreamId, RdbStreamMetadata};
pub use payload::DumpPayload;
pub use writer::RdbFileWriter;
