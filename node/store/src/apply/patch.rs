//! A *patch* is the log command with which `paxosctl undo` changes the data. `revert.rs` plans them.
//!
//! Applications keep writing between the plan and the patch. Each [`Edit`] therefore either has a
//! condition, or still gives the right result after pushes, pops and increments. An edit whose
//! condition fails is skipped, and the planner sees that in the log.
//!
//! Patches form a chain: each names the digest of the one before it, and is rejected unless that
//! was the last one applied. No patch is therefore applied twice, or after one that its planner has
//! not seen.

use borsh::{BorshDeserialize, BorshSerialize};
use rules::{required, rule};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::activity::CallLog;
use crate::budget::{Budget, Limit};
use crate::commands::{self, ListEdit, StreamEdit};
use crate::keyspace::{
    DATABASES, ExpiresAt, Field, Form, Kind, Parts, Record, SUBSCRIBERS, with_default_encoding,
};
use crate::resp::{Command, CommandBuf, ReplyWriter};
use crate::state::{Applying, Class, Db, Execution, Outcome, Request, Stop, Store, UserId};

/// The first store version that applies patches.
pub const PATCH_SINCE: u32 = 5;

// Keys in a hidden database.
const LAST_DIGEST: &[u8] = b"patch-digest";
const LAST_TIME: &[u8] = b"patch-time";
/// The start of an edit that is longer than a patch.
const INCOMPLETE: &[u8] = b"patch-incomplete";
/// A large collection that is built over several patches.
const STAGED: &[u8] = b"patch-staged";

/// The parts of an unfinished value are dropped once no patch has come for this long.
const ABANDONED_MS: u64 = 5 * 60 * 1_000;

/// The planner limits the size of a patch, so this only ends a library's body that never does.
const STEPS_MAX: usize = 1 << 28;

#[derive(Clone, Debug, Default, BorshSerialize, BorshDeserialize)]
pub struct Patch {
    /// Identifies the writes that are undone.
    pub undo: u64,
    pub operator: String,
    /// The [`Patch::digest`] of the last patch in the log, or 0.
    pub(crate) previous: u64,
    /// Whether it only adds old values under other names.
    pub(crate) is_copy: bool,
    /// Encoded [`KeyEdit`]s. They may start in earlier patches, which then had `offset` bytes.
    pub(crate) body: Vec<u8>,
    pub(crate) offset: usize,
    /// Whether the next patch has the rest of `body`.
    pub(crate) is_continued: bool,
}

/// Why a patch has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchError {
    /// Another patch has been applied since this one was planned.
    Outdated,
    Invalid,
    Limit(Limit),
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct KeyEdit {
    pub(crate) db: u8,
    pub(crate) key: Vec<u8>,
    pub(crate) edit: Edit,
}

/// Deadlines are the numbers in [`ExpiresAt`], and kinds those in [`Form::Packed`].
#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum Edit {
    /// Replaces the key if its record still has the state hash `expected`, or is still missing.
    Replace {
        expected: Option<u128>,
        value: NewValue,
        expires: u64,
    },
    /// Adds elements to the collection for [`NewValue::Staged`].
    Stage {
        kind: u8,
        is_first: bool,
        elements: Vec<(Vec<u8>, NewField)>,
    },
    /// Sets the key's deadline if it is still `expected`.
    Expire {
        expected: u64,
        expires: u64,
    },
    /// Sets or removes an element of a hash, set or sorted set, if it still has the digest `expected`.
    Element {
        kind: u8,
        name: Vec<u8>,
        expected: Option<u64>,
        new: Option<NewField>,
    },
    List(ListEdit),
    Stream(StreamEdit),
    /// An encoded command.
    Command(Vec<u8>),
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) enum NewValue {
    Missing,
    Bytes { form: u8, bytes: Vec<u8> },
    Staged,
}

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct NewField {
    pub(crate) value: Vec<u8>,
    expires: u64,
}

impl NewField {
    pub(crate) fn of(field: Field<'_>) -> NewField {
        NewField { value: field.value.to_vec(), expires: field.expires.0 }
    }

    fn as_field(&self) -> Field<'_> {
        Field { value: &self.value, expires: ExpiresAt(self.expires) }
    }
}

pub(crate) fn field_digest(field: Field<'_>) -> u64 {
    xxh3_64_with_seed(field.value, field.expires.0)
}

impl Patch {
    pub const NAME: &'static [u8] = b"UNDO";

    /// Returns the log command for a patch that the planner has encoded.
    pub fn command(encoded: &[u8]) -> CommandBuf {
        CommandBuf::of([Patch::NAME, encoded])
    }

    pub fn read(command: Command<'_>) -> Option<Patch> {
        let [name, encoded] = command.words().words().ok()?;
        (name == Patch::NAME).then(|| borsh::from_slice(encoded).ok())?
    }

    pub(crate) fn digest(encoded: &[u8]) -> u64 {
        xxh3_64(encoded)
    }
}

impl Store {
    pub(crate) fn last_patch_digest(&self) -> u64 {
        self.patch_state(LAST_DIGEST).try_into().map_or(0, u64::from_le_bytes)
    }

    /// The memory of the value that patches are building. A new plan starts it again.
    pub fn unfinished_patch_bytes(&self) -> usize {
        let parts = [INCOMPLETE, STAGED].map(|key| self.keyspace.find(SUBSCRIBERS, key));
        parts.into_iter().flatten().map(Record::stored_bytes).sum()
    }

    /// Frees the value that an interrupted undo was building. Its remaining patches are rejected.
    pub(super) fn drop_abandoned_patches(&mut self) {
        if self.unfinished_patch_bytes() == 0 {
            return;
        }
        let last_ms = self.patch_state(LAST_TIME).try_into().map_or(0, u64::from_le_bytes);
        if self.time_ms() >= last_ms + ABANDONED_MS {
            self.keyspace.remove(SUBSCRIBERS, INCOMPLETE);
            self.keyspace.remove(SUBSCRIBERS, STAGED);
            self.set_patch_state(LAST_DIGEST, &(!self.last_patch_digest()).to_le_bytes());
        }
    }

    fn patch_state(&self, key: &[u8]) -> &[u8] {
        let string = self.keyspace.find(SUBSCRIBERS, key).and_then(|record| record.string().ok());
        string.map_or(b"", |parts| parts.value)
    }

    fn set_patch_state(&mut self, key: &[u8], value: &[u8]) {
        let record = Record::new(with_default_encoding(key, value, ExpiresAt::NEVER));
        self.keyspace.put(SUBSCRIBERS, key, record);
    }

    pub(super) fn apply_patch(
        &mut self,
        applying: Applying,
        command: Command<'_>,
    ) -> Result<(), PatchError> {
        let patch = Patch::read(command).filter(|_| self.version() >= PATCH_SINCE);
        let patch = patch.ok_or(PatchError::Invalid)?;
        if !required!(PatchFollowsItsPredecessor, patch.previous == self.last_patch_digest()) {
            return Err(PatchError::Outdated);
        }
        let digest = Patch::digest(command.words().nth(1).unwrap_or_default());
        let (seed, log) = (self.begin_command(applying), CallLog::default());
        let request = Request::new(Budget::new(STEPS_MAX, isize::MAX as usize), UserId::OPEN, &log);
        let execution = &Execution::new(0, self.time_ms(), seed, &request);
        let (stats, bytes_before) = (self.stats_if_expired(), self.bytes_without_scripts());
        let outcome = self.atomically(|store| {
            store.set_patch_state(LAST_DIGEST, &digest.to_le_bytes());
            store.set_patch_state(LAST_TIME, &store.time_ms().to_le_bytes());
            let body = store.assemble(patch)?;
            apply_edits(&mut Db { store, execution }, &body)?;
            request.has_added.set(true);
            store.check_growth(&request, bytes_before)
        });
        self.remove_expired_after_write(stats);
        outcome.map_err(|stop| match stop {
            Stop::Limit(limit) => PatchError::Limit(limit),
            _ => PatchError::Invalid,
        })
    }

    /// Returns the edits that this patch completes.
    fn assemble(&mut self, Patch { body, offset, is_continued, .. }: Patch) -> Outcome<Vec<u8>> {
        if offset == 0 {
            self.keyspace.remove(SUBSCRIBERS, INCOMPLETE);
        }
        if offset != self.patch_state(INCOMPLETE).len() {
            return Err(invalid());
        }
        match (offset, is_continued) {
            (0, false) => return Ok(body),
            (0, true) => self.set_patch_state(INCOMPLETE, &body),
            (_, true) => self.keyspace.write_at(SUBSCRIBERS, INCOMPLETE, offset, &body),
            (_, false) => {
                let whole = [self.patch_state(INCOMPLETE), &body].concat();
                self.keyspace.remove(SUBSCRIBERS, INCOMPLETE);
                return Ok(whole);
            }
        }
        Ok(Vec::new())
    }
}

fn invalid() -> Stop {
    crate::state::error("ERR invalid patch")
}

fn apply_edits(db: &mut Db<'_>, mut body: &[u8]) -> Outcome {
    while !body.is_empty() {
        let KeyEdit { db: number, key, edit } =
            KeyEdit::deserialize(&mut body).ok().filter(|it| it.db < DATABASES).ok_or(invalid())?;
        db.select(number);
        let execution = db.execution;
        match db.store.atomically(|store| edit.apply(&mut Db { store, execution }, &key)) {
            // The key has another type by now, for example.
            Err(Stop::Error(_)) => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

fn kind_of(number: u8) -> Outcome<Kind> {
    match Form::with_number(number) {
        Some(Form::Packed(kind)) => Ok(kind),
        _ => Err(invalid()),
    }
}

impl Edit {
    fn apply(self, db: &mut Db<'_>, key: &[u8]) -> Outcome {
        match self {
            Edit::Replace { expected, value, expires } => {
                let record = value.into_record(db, key, ExpiresAt(expires))?;
                let is_unchanged = db.find(key).map(Record::state_hash) == expected;
                if required!(PatchReplacesOnlyUnchangedKey, is_unchanged) {
                    replace(db, key, record)?;
                }
            }
            Edit::Stage { kind, is_first, elements } => {
                let (keyspace, budget) = (&mut db.store.keyspace, db.execution.budget());
                if is_first {
                    keyspace.remove(SUBSCRIBERS, STAGED);
                }
                keyspace.edit((SUBSCRIBERS, STAGED), kind_of(kind)?, budget, |staged| {
                    for (name, field) in &elements {
                        staged.set_field(name, field.as_field())?;
                    }
                    Ok::<(), Limit>(())
                })??;
            }
            Edit::Expire { expected, expires } => {
                if db.find(key).is_some_and(|record| record.expires().0 == expected) {
                    db.set_expires(key, ExpiresAt(expires))?;
                }
            }
            Edit::Element { kind, name, expected, new } => {
                edit_element(db, (key, kind_of(kind)?), &name, expected, new)?;
            }
            Edit::List(edit) => edit.apply(db, key)?,
            Edit::Stream(edit) => edit.apply(db, key)?,
            Edit::Command(encoded) => {
                let (command, reply) = (Command::decode(&encoded), &mut ReplyWriter::default());
                commands::run(db.store, db.execution, command, reply)?;
            }
        }
        Ok(())
    }
}

impl NewValue {
    fn into_record(
        self,
        db: &mut Db<'_>,
        key: &[u8],
        expires: ExpiresAt,
    ) -> Outcome<Option<Record>> {
        Ok(match self {
            NewValue::Missing => None,
            NewValue::Bytes { form, bytes } => {
                let form = Form::with_number(form).ok_or_else(invalid)?;
                Some(Record::new(Parts { key, value: &bytes, form, expires }))
            }
            NewValue::Staged => {
                let staged = db.store.keyspace.find(SUBSCRIBERS, STAGED).ok_or_else(invalid)?;
                let record = staged.with(key, expires);
                db.store.keyspace.remove(SUBSCRIBERS, STAGED);
                Some(record)
            }
        })
    }
}

fn replace(db: &mut Db<'_>, key: &[u8], record: Option<Record>) -> Outcome {
    let (number, store) = (db.number(), &mut *db.store);
    match record.filter(|it| !it.has_expired(store.time_ms(), store.wall_offset_ms())) {
        Some(record) => {
            store.keyspace.put(number, key, record);
            db.notify(Class::Generic, "restore", key);
        }
        None => _ = db.delete(key)?,
    }
    Ok(())
}

fn edit_element(
    db: &mut Db<'_>,
    (key, kind): (&[u8], Kind),
    name: &[u8],
    expected: Option<u64>,
    new: Option<NewField>,
) -> Outcome {
    let view = db.view();
    let current = view.field(view.collection(key, kind)?, name)?.map(field_digest);
    if rule!(PatchSetsOnlyUnchangedElement, current != expected) {
        return Ok(());
    }
    let event = match (kind, new.is_some()) {
        (Kind::Hash, true) => "hset",
        (Kind::Hash, false) => "hdel",
        (Kind::Set, true) => "sadd",
        (Kind::Set, false) => "srem",
        (Kind::SortedSet, true) => "zadd",
        (Kind::SortedSet, false) => "zrem",
        (Kind::List | Kind::Stream, _) => return Err(invalid()),
    };
    db.edit(key, kind, event, |elements| {
        match &new {
            Some(new) => elements.set_field(name, new.as_field())?,
            None => elements.remove(name)?,
        };
        Ok(())
    })
}
