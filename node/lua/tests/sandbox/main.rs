//! Tests of the sandbox. The tests of `store` compare the results of scripts with those of Redis.

mod hostile;
mod images;
mod memory;
mod random;
#[path = "../../../tests/repeat.rs"]
mod repeat;
mod support;
