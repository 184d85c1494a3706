//! The commands that read and write data. Each file has the table entries of its commands, and the
//! functions that check and execute them ([`crate::spec::Access`]).

mod counter;
mod expiry;
mod hash;
mod keys;
mod lcs;
pub(crate) mod listing;
mod long_double;
#[cfg(any(test, feature = "mutants"))]
mod next_release;
mod string;

use crate::spec::Spec;

pub(crate) const COMMANDS: &[&[Spec]] = &[
    keys::COMMANDS,
    expiry::COMMANDS,
    string::COMMANDS,
    counter::COMMANDS,
    lcs::COMMANDS,
    hash::COMMANDS,
    #[cfg(any(test, feature = "mutants"))]
    next_release::COMMANDS,
];
