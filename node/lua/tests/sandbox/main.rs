//! Sandbox tests. Script results are compared with those of Redis in the `store` tests.

mod hostile;
mod images;
mod memory;
mod random;
#[path = "../../../tests/repeat.rs"]
mod repeat;
mod support;
