//! The commands that read and write data. Each file has the table entries of its commands, and the
//! functions that check and execute them ([`crate::spec::Access`]).

pub(crate) mod listing;
mod long_double;

#[cfg(test)]
pub(crate) use long_double::PARSED;

use crate::spec::Spec;

/// Declares the modules, and lists their table entries in `COMMANDS`.
macro_rules! with_commands {
    ($($(#[$condition:meta])* mod $name:ident;)*) => {
        $($(#[$condition])* mod $name;)*
        pub(crate) const COMMANDS: &[&[Spec]] = &[$($(#[$condition])* $name::COMMANDS),*];
    };
}

with_commands! {
    mod counter;
    mod expiry;
    mod keys;
    mod lcs;
    #[cfg(any(test, feature = "mutants"))]
    mod next_release;
    mod string;
}
