//! Commands with their arguments: a [`Call`] refers to them, and an [`OwnedCommand`] keeps them.

use super::request_bytes;
use crate::command::{self, Spec};
use crate::engine::apply::LONG_STEPS;
use crate::engine::arguments::{Arguments, payload_bytes};
use crate::resp::{Argv, Reply};

/// A known command with its arguments.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub spec: &'static Spec,
    /// The arguments. If this is a call of an [`OwnedCommand`], only the first
    /// `FIRST_ARGUMENTS` of them.
    pub argv: &'a [&'a [u8]],
    owned: Option<&'a OwnedCommand>,
}

impl<'a> Call<'a> {
    pub fn new(spec: &'static Spec, argv: &'a [&'a [u8]]) -> Call<'a> {
        Call { spec, argv, owned: None }
    }

    /// Finds the command that `argv` calls, or returns an error for the client.
    pub fn of(argv: &'a [&'a [u8]]) -> Result<Call<'a>, Reply> {
        command::check(argv).map(|spec| Call::new(spec, argv))
    }

    /// Returns the command inside a `ONCE`, or this command itself. Use the result only for checks.
    pub fn carried(self) -> Call<'a> {
        let (spec, argv) = command::carried(self.spec, self.argv);
        Call { spec, argv, ..self }
    }

    /// Whether the command could add data, even if its arguments are invalid.
    pub fn may_grow(self) -> bool {
        self.carried().spec.may_grow
    }

    /// Returns the keys among `argv`.
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        self.spec.keys(self.argv)
    }

    /// Hash slot of the first key; 0 if there is none.
    pub fn hash_slot(self) -> u16 {
        self.carried().keys().next().map_or(0, command::hash_slot)
    }

    /// Returns the whole command. `received` is the buffer in which it was received.
    pub fn into_owned(self, received: &Arguments) -> OwnedCommand {
        self.owned.cloned().unwrap_or_else(|| OwnedCommand::new(self.argv, received))
    }

    /// Returns the command that this is a call of, if there is one.
    pub fn owned(self) -> Option<&'a OwnedCommand> {
        self.owned
    }

    fn totals(self) -> Option<&'a Totals> {
        self.owned?.totals.as_deref()
    }

    pub fn argument_count(self) -> usize {
        self.totals().map_or(self.argv.len(), |totals| totals.argument_count)
    }

    /// Memory that the command takes until it is answered.
    pub fn request_bytes(self) -> usize {
        self.totals().map_or_else(|| request_bytes(self.argv), |totals| totals.request_bytes)
    }
}

/// A call of an [`OwnedCommand`] contains only this many of its arguments. A command with more
/// arguments is a list of keys, and only the first keys are checked before it joins a batch.
const FIRST_ARGUMENTS: usize = LONG_STEPS;

/// A valid command that reads or writes keys, and that has to wait.
#[derive(Clone, Debug)]
pub struct OwnedCommand {
    pub arguments: Arguments,
    /// Set if there are more arguments than `FIRST_ARGUMENTS`.
    totals: Option<Box<Totals>>,
}

/// Values that depend on all arguments. A command can have a million of them, so the event loop
/// must not visit them again whenever it tries to accept the command.
#[derive(Clone, Debug)]
struct Totals {
    argument_count: usize,
    /// Size of the arguments in the payload of a slot.
    payload_bytes: usize,
    request_bytes: usize,
}

impl OwnedCommand {
    /// Does not copy long arguments that lie in `received`.
    pub fn new(argv: &[&[u8]], received: &Arguments) -> OwnedCommand {
        let totals = (argv.len() > FIRST_ARGUMENTS).then(|| {
            Box::new(Totals {
                argument_count: argv.len(),
                payload_bytes: payload_bytes(argv),
                request_bytes: request_bytes(argv),
            })
        });
        OwnedCommand { arguments: Arguments::new(argv, received), totals }
    }

    pub fn spec(&self) -> &'static Spec {
        // The name of a command has at most two words.
        let name: Argv<'_> = self.arguments.iter().take(2).collect();
        command::find(&name).expect("the command was validated before")
    }

    pub fn first_arguments(&self) -> Argv<'_> {
        self.arguments.iter().take(FIRST_ARGUMENTS).collect()
    }

    /// Returns a call of this command. `first` is the result of [`OwnedCommand::first_arguments`].
    pub fn call<'a>(&'a self, first: &'a [&'a [u8]]) -> Call<'a> {
        let call = Call::of(first).expect("the command was validated before");
        Call { owned: Some(self), ..call }
    }

    /// Size of the arguments in the payload of a slot.
    pub fn payload_bytes(&self) -> usize {
        let of_arguments = || self.arguments.payload_bytes();
        self.totals.as_ref().map_or_else(of_arguments, |totals| totals.payload_bytes)
    }

    pub fn argument_count(&self) -> usize {
        let of_arguments = || self.arguments.iter().count();
        self.totals.as_ref().map_or_else(of_arguments, |totals| totals.argument_count)
    }
}
