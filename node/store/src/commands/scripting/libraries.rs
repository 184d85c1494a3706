//! Storage for function libraries. They live in two hidden databases, so they are on every node and
//! in every snapshot. Each value is a list of strings, encoded like a command.
//!
//! | database | key | value |
//! |---|---|---|
//! | `LIBRARIES` | library name | SHA-1 of the source, source, space-separated function keys |
//! | `FUNCTIONS` | lowercase function name | library name, function name, flags, optional description |

use super::sources::Sha;
use crate::commands::prelude::*;
use crate::keyspace::{FUNCTIONS, Form, LIBRARIES};
use crate::resp::{Command, CommandBuf};
use crate::state::Store;

/// The fixed number of budget steps for writing or removing one record, excluding its bytes.
const RECORD_STEPS: usize = 64;
const BYTES_PER_STEP: usize = 2;

/// A library whose body has run but that has not been stored yet.
pub(super) struct NewLibrary<'a> {
    pub(super) name: Vec<u8>,
    pub(super) sha: Sha,
    pub(super) text: &'a [u8],
    pub(super) functions: Vec<lua::Function>,
}

pub(super) struct Library<'a> {
    pub(super) name: &'a [u8],
    pub(super) sha: Sha,
    pub(super) text: &'a [u8],
    function_keys: &'a [u8],
}

impl Counted for Library<'_> {
    const BYTES: usize = 88;
}

pub(super) struct Function<'a> {
    pub(super) library: &'a [u8],
    pub(super) name: &'a [u8],
    pub(super) flags: lua::Flags,
    pub(super) description: Option<&'a [u8]>,
}

impl Counted for Function<'_> {
    const BYTES: usize = 56;
}

impl<'a> Library<'a> {
    fn of(record: &'a Record) -> Option<Library<'a>> {
        let [sha, text, function_keys] = words(record)?.words().ok()?;
        Some(Library { name: record.key(), sha: sha.try_into().ok()?, text, function_keys })
    }

    /// Returns the functions, sorted by name.
    pub(super) fn functions(&self, view: View<'a>) -> Outcome<Vec<Function<'a>>> {
        let mut functions = Vec::new();
        for key in self.function_keys.split(|&byte| byte == b' ') {
            view.spend(8 + key.len() / BYTES_PER_STEP)?;
            if let Some(function) = function(view.store, key) {
                view.budget().push(&mut functions, function)?;
            }
        }
        Ok(functions)
    }
}

fn words(record: &Record) -> Option<Args<'_>> {
    Some(Command::decode(record.string().ok()?.value).words())
}

/// Returns the source code in a record of the `LIBRARIES` database.
pub(crate) fn source(record: &Record) -> Option<&[u8]> {
    Some(Library::of(record)?.text)
}

pub(super) fn library<'a>(store: &'a Store, name: &[u8]) -> Option<Library<'a>> {
    Library::of(store.keyspace.find(LIBRARIES, name)?)
}

/// Looks up a library function by name, case-insensitively.
pub(super) fn function<'a>(store: &'a Store, name: &[u8]) -> Option<Function<'a>> {
    let mut words = words(store.keyspace.find(FUNCTIONS, &name.to_ascii_lowercase())?)?;
    let [library, name, flags] = words.words().ok()?;
    Some(Function { library, name, flags: lua::Flags(*flags.first()?), description: words.next() })
}

/// Returns all libraries, sorted by name.
pub(super) fn all(view: View<'_>) -> Outcome<Vec<Library<'_>>> {
    let mut libraries = Vec::new();
    for (_, record) in view.store.keyspace.database(LIBRARIES).table.iter_from(0) {
        view.spend(16 + record.key().len() / BYTES_PER_STEP)?;
        if let Some(library) = Library::of(record) {
            view.budget().push(&mut libraries, library)?;
        }
    }
    libraries.sort_unstable_by_key(|library| library.name);
    Ok(libraries)
}

/// Stores a library and its functions. The caller must ensure that no library with this name
/// exists.
pub(super) fn insert(db: &mut Db<'_>, library: &NewLibrary<'_>) -> Outcome {
    let mut keys = Vec::new();
    for lua::Function { name, description, flags } in &library.functions {
        if function(db.store, name).is_some() {
            return Err(error(format!("ERR Function {} already exists", for_display(name))));
        }
        let mut words = CommandBuf::of([&library.name[..], name, &[flags.0]]);
        if let Some(description) = description {
            words.push(description);
        }
        let key = name.to_ascii_lowercase();
        put(db, FUNCTIONS, &key, &words)?;
        keys.push(key);
    }
    keys.sort_unstable();
    let words = CommandBuf::of([&library.sha[..], library.text, &keys.join(&b' ')]);
    put(db, LIBRARIES, &library.name, &words)
}

fn put(db: &mut Db<'_>, database: u8, key: &[u8], words: &CommandBuf) -> Outcome {
    let value = words.as_command().encoded();
    // Limit the length of function and library names, because cheap commands read them at a fixed
    // cost.
    const NAME_BYTES_MAX: usize = 64 << 10;
    if key.len() > NAME_BYTES_MAX {
        return Err(Limit::Script.into());
    }
    db.execution.budget().change(key.len() + value.len())?;
    db.execution.spend(RECORD_STEPS + (key.len() + value.len()) / BYTES_PER_STEP)?;
    let parts = Parts { key, value, form: Form::Raw, expires: ExpiresAt::NEVER };
    db.store.keyspace.put(database, key, Record::new(parts));
    Ok(())
}

/// Removes a library and its functions. Returns false if it did not exist.
pub(super) fn remove(db: &mut Db<'_>, name: &[u8]) -> Outcome<bool> {
    let Some(keys) = library(db.store, name).map(|it| it.function_keys.to_vec()) else {
        return Ok(false);
    };
    for key in keys.split(|&byte| byte == b' ') {
        db.execution.spend(RECORD_STEPS + key.len() / BYTES_PER_STEP)?;
        db.store.keyspace.remove(FUNCTIONS, key);
    }
    Ok(db.store.keyspace.remove(LIBRARIES, name))
}

pub(super) fn clear(db: &mut Db<'_>) {
    db.clear(LIBRARIES);
    db.clear(FUNCTIONS);
}
