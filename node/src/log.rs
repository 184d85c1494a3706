//! What the slots of the log contain, and which of it is executed. There is no I/O here.

pub mod batch;
pub mod entry;
pub mod order;
pub mod skip;
pub mod time;
