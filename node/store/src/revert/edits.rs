//! Compares a key's actual value with the one in the twin, and finds the edits between them.

use rules::rule;

use super::twin::Twin;
use crate::apply::patch::{Edit, NewField, NewValue, field_digest};
use crate::commands::{self, End, ListEdit, StreamEdit};
use crate::keyspace::{Collection, ExpiresAt, Field, Form, Kind, LIBRARIES, Record, Value};
use crate::resp::CommandBuf;
use crate::resp::number::parse_i64;

/// An [`Edit::Stage`] ends with this many elements or bytes.
const STAGED_COUNT_MAX: usize = 500;
const STAGED_BYTES_MAX: usize = 64 << 10;

fn command(words: &[&[u8]]) -> Edit {
    Edit::Command(CommandBuf::of(words).as_command().encoded().to_vec())
}

fn kind_number(kind: Kind) -> u8 {
    Form::Packed(kind).number()
}

/// Returns how much must be added to a counter, which may be missing.
fn shortfall(have: Option<&[u8]>, want: &[u8]) -> Option<Vec<u8>> {
    let delta = parse_i64(want)?.checked_sub(have.map_or(Some(0), parse_i64)?)?;
    Some(delta.to_string().into_bytes())
}

/// Returns the number of items, entries or elements. A string has none.
pub(super) fn element_count(record: Option<&Record>) -> usize {
    match record.map(Record::value) {
        Some(Value::Collection(it)) if it.kind() == Kind::List => it.weight(),
        Some(Value::Collection(it)) if it.kind() == Kind::Stream => StreamEdit::count(it),
        Some(Value::Collection(it)) => it.len(),
        Some(Value::String(_)) | None => 0,
    }
}

/// Emits the edits that replace the record `have`, in one step.
pub(super) fn replace(have: Option<&Record>, want: Option<&Record>, emit: &mut dyn FnMut(Edit)) {
    let value = match want.map(Record::content) {
        None => NewValue::Missing,
        Some(Ok(parts)) => {
            NewValue::Bytes { form: parts.form.number(), bytes: parts.value.to_vec() }
        }
        Some(Err(trees)) => {
            stage(Collection::Trees(trees), emit);
            NewValue::Staged
        }
    };
    let expires = want.map_or(0, |record| record.expires().0);
    emit(Edit::Replace { expected: have.map(Record::state_hash), value, expires });
}

fn stage(collection: Collection<'_>, emit: &mut dyn FnMut(Edit)) {
    let (kind, mut is_first) = (kind_number(collection.kind()), true);
    let mut rest = fields(collection).peekable();
    while rest.peek().is_some() {
        let (mut elements, mut bytes) = (Vec::new(), 0);
        while elements.len() < STAGED_COUNT_MAX
            && bytes < STAGED_BYTES_MAX
            && let Some((name, field)) = rest.next()
        {
            bytes += name.len() + field.value.len();
            elements.push((name.to_vec(), NewField::of(field)));
        }
        emit(Edit::Stage { kind, is_first: std::mem::take(&mut is_first), elements });
    }
}

fn fields(collection: Collection<'_>) -> impl Iterator<Item = (&[u8], Field<'_>)> {
    let deadlines = collection.deadlines_from(0).chain(std::iter::repeat(ExpiresAt::NEVER));
    collection
        .iter()
        .zip(deadlines)
        .map(|([name, value], expires)| (name, Field { value, expires }))
}

impl Twin {
    /// Whether a tracked key needs no edit. Equal values can have different records.
    pub(super) fn is_right(&mut self, have: Option<&Record>, db: u8, key: &[u8]) -> bool {
        let want = self.wanted(db, key).cloned();
        let (Some(have), Some(want)) = (have, &want) else {
            return have.is_none() && want.is_none();
        };
        if have.state_hash() == want.state_hash() {
            return true;
        }
        if have.expires() != want.expires() {
            return false;
        }
        let (usage, is_busy) = self.usage(db, key);
        let has_same_count = element_count(Some(have)) == element_count(Some(want));
        match (have.value(), want.value()) {
            (Value::String(have), Value::String(want)) => have.value == want.value,
            (Value::Collection(have), Value::Collection(want)) if have.kind() == want.kind() => {
                match have.kind() {
                    // The order of a busy list is left as the patch made it.
                    Kind::List if is_busy && usage.is_patched => {
                        has_same_count && ListEdit::have_same_items(have, want)
                    }
                    Kind::List => has_same_count && ListEdit::have_same_order(have, want),
                    Kind::Stream => {
                        (has_same_count || usage.is_capped)
                            && self
                                .stream_edits(db, key, [have, want])
                                .is_some_and(|it| it.is_empty())
                    }
                    // Equal trees have equal hashes, unless only one has removed expired fields.
                    _ if ![have, want].iter().any(|it| it.is_packed() || it.has_deadlines()) => {
                        false
                    }
                    _ => self.different_fields(have, want).next().is_none(),
                }
            }
            _ => false,
        }
    }

    /// Emits the edits for a tracked key that is not right.
    pub(super) fn edits(
        &mut self,
        have: Option<&Record>,
        (db, key): (u8, &[u8]),
        emit: &mut dyn FnMut(Edit),
    ) {
        let want = self.wanted(db, key).cloned();
        if db == LIBRARIES {
            return emit(match want.as_ref().and_then(commands::library_source) {
                Some(source) => command(&[b"FUNCTION", b"LOAD", b"REPLACE", source]),
                None => command(&[b"FUNCTION", b"DELETE", key]),
            });
        }
        if self.edit_in_place(have, want.as_ref(), (db, key), emit).is_none() {
            return replace(have, want.as_ref(), emit);
        }
        let [expected, expires] = [have, want.as_ref()].map(|it| it.map_or(0, |it| it.expires().0));
        if want.is_some() && expected != expires {
            emit(Edit::Expire { expected, expires });
        }
    }

    /// Emits edits that work while applications use the key. Returns `None`, without emitting any,
    /// if it must be replaced instead.
    fn edit_in_place(
        &mut self,
        have: Option<&Record>,
        want: Option<&Record>,
        (db, key): (u8, &[u8]),
        emit: &mut dyn FnMut(Edit),
    ) -> Option<()> {
        let (usage, is_busy) = self.usage(db, key);
        let is_busy = rule!(BusyKeyIsEditedInPlace, is_busy);
        if !is_busy && (have.is_none() || want.is_none()) {
            return None;
        }
        let kind = match want.or(have)?.value() {
            Value::Collection(collection) => collection.kind(),
            Value::String(_) => {
                let have = have.map(Record::string).transpose().ok()?.map(|it| it.value);
                let want = want?.string().ok()?.value;
                if have != Some(want) {
                    let delta = shortfall(have, want).filter(|_| is_busy && usage.counts)?;
                    emit(command(&[b"INCRBY", key, &delta]));
                }
                return Some(());
            }
        };
        let [have, want] = [have, want]
            .map(|it| it.map_or(Some(Collection::empty(kind)), |it| it.collection(kind).ok()));
        let (have, want) = (have?, want?);
        match kind {
            Kind::List => {
                let end = usage.workers_end.unwrap_or(End::Right);
                let (edits, is_exact) = ListEdit::between(have, want, end);
                if !is_exact && (!is_busy || edits.is_empty()) {
                    return None;
                }
                edits.into_iter().map(Edit::List).for_each(emit);
            }
            Kind::Stream if want.is_empty() => return None,
            Kind::Stream => {
                self.stream_edits(db, key, [have, want])?
                    .into_iter()
                    .map(Edit::Stream)
                    .for_each(emit);
            }
            Kind::Hash | Kind::Set | Kind::SortedSet => {
                for (name, have, want) in self.different_fields(have, want) {
                    let have_expires = have.map_or(ExpiresAt::NEVER, |it| it.expires);
                    let counted =
                        want.filter(|it| is_busy && usage.counts && it.expires == have_expires);
                    emit(
                        match counted.and_then(|it| shortfall(have.map(|it| it.value), it.value)) {
                            Some(delta) if kind == Kind::Hash => {
                                command(&[b"HINCRBY", key, name, &delta])
                            }
                            _ => Edit::Element {
                                kind: kind_number(kind),
                                name: name.to_vec(),
                                expected: have.map(field_digest),
                                new: want.map(NewField::of),
                            },
                        },
                    );
                }
            }
        }
        Some(())
    }

    fn stream_edits(
        &mut self,
        db: u8,
        key: &[u8],
        [have, want]: [Collection<'_>; 2],
    ) -> Option<Vec<StreamEdit>> {
        let (usage, is_busy) = self.usage(db, key);
        // The twin does not record the idempotency IDs of later entries.
        let is_unused = usage.written_ms == 0;
        if is_unused && !StreamEdit::have_same_idempotency(have, want) {
            return None;
        }
        let is_capped = is_busy && usage.is_capped && usage.is_patched;
        self.with_db(db, |db| StreamEdit::between([have, want], is_capped, db.execution).ok())
    }

    /// Returns each name whose two fields differ. New elements come first, so that the key does not
    /// become empty on the way and lose its deadline.
    fn different_fields<'a>(
        &self,
        have: Collection<'a>,
        want: Collection<'a>,
    ) -> impl Iterator<Item = (&'a [u8], Option<Field<'a>>, Option<Field<'a>>)> {
        let live = |it: Collection<'a>, name: &[u8]| {
            it.field(name).filter(|field| !self.store.has_expired(field.expires))
        };
        let surplus = have.iter().filter(move |[name, _]| want.field(name).is_none());
        want.iter().chain(surplus).filter_map(move |[name, _]| {
            let [old, new] = [live(have, name), live(want, name)];
            let parts = |it: Option<Field<'a>>| it.map(|it| (it.value, it.expires));
            (parts(old) != parts(new)).then_some((name, old, new))
        })
    }
}
