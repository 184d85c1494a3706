//! Tests of the journal's public API, on a real directory and on a simulated disk with fault
//! injection.

mod corruption;
mod crashes;
mod full;
mod kept;
mod model;
#[cfg(debug_assertions)]
mod mutants;
mod reading;
mod real_disk;
mod seeds;
mod skipping;
mod support;
mod unsynced;
