//! RESP, the protocol between Redis clients and servers, in its versions 2 and 3.

mod inline;
pub mod number;
mod reply;
mod request;

pub use reply::{Protocol, Reply, write_bulk};
pub use request::{Argv, ParsedRequest, ProtocolError, RequestLimits, RequestParser, longer_than};
