//! RESP2 and RESP3, the protocols between Redis clients and servers.

mod command;
mod double;
pub mod float;
pub mod gateway;
pub mod glob;
pub mod inline;
mod key_hash_slot;
pub mod number;
pub mod rdb;
mod reply;
mod request;
mod writer;

pub use command::{Args, Command, CommandBuf, put_word};
pub use double::DoubleText;
pub use key_hash_slot::{HASH_SLOTS, hash_slot};
pub use reply::Reply;
pub use request::{
    ParsedRequest, ProtocolError, RequestLimits, RequestParser, longer_than, total_bytes_max,
};
pub use writer::{Protocol, ReplyWriter};
