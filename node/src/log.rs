//! The contents of log slots, and the rules that decide which of them are executed. No I/O.

pub mod batch;
pub mod entry;
pub mod order;
pub mod skip;
pub mod time;
