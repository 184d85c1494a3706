//! `XADD IDMP`, with which a producer can retry without adding an entry twice.
//!
//! The stream remembers each *addition*: the producer, the idempotency ID that the producer chose,
//! and the ID of the entry. An addition outlives its entry. It expires when the time in the entry's
//! ID is older than the stream's duration, or when its producer has too many newer ones.
//!
//! An expired addition is invisible at once, and a later addition to the stream removes it.

use std::ops::Range;

use borsh::{BorshDeserialize, BorshSerialize};
use xxhash_rust::xxh3::Xxh3;

use super::editor::{StreamEditor, edit_silently};
use super::id::Id;
use super::layout::{Clock, Name, Section, Stream, corruption_error};
use crate::commands::prelude::*;

const DURATION_S_MAX: i64 = 86_400;
const ADDITIONS_MAX: i64 = 10_000;
/// Each new addition removes up to this many expired ones.
const REMOVALS_PER_ADDITION: usize = 4;
const ID_BYTES: usize = size_of::<u128>();

/// A stream's settings and counters. They are stored only once the stream has used the feature.
#[derive(Clone, Copy, PartialEq, BorshSerialize, BorshDeserialize)]
pub(super) struct Idempotency {
    pub(super) duration_s: u64,
    /// The number of additions that are remembered per producer.
    pub(super) additions_max: u64,
    pub(super) added_count: u64,
    pub(super) duplicate_count: u64,
}

impl Default for Idempotency {
    fn default() -> Idempotency {
        Idempotency { duration_s: 100, additions_max: 100, added_count: 0, duplicate_count: 0 }
    }
}

/// What identifies an addition.
#[derive(Clone, Copy)]
pub(super) struct Token<'a> {
    pub(super) producer: &'a [u8],
    pub(super) idempotency_id: &'a [u8],
}

/// The option `IDMP producer id`, or `IDMPAUTO producer`.
#[derive(Clone, Copy)]
pub(super) struct Requested<'a> {
    pub(super) producer: &'a [u8],
    /// `None` if it is derived from the entry's fields.
    pub(super) idempotency_id: Option<&'a [u8]>,
}

impl<'a> Requested<'a> {
    /// Consumes the option into `found`, and returns false if `args` does not start with it.
    pub(super) fn read_option(found: &mut Option<Self>, args: &mut Args<'a>) -> Outcome<bool> {
        let syntax = |what: &str| Err(error(format!("ERR syntax error, {what}")));
        let (name, idempotency_id, producer);
        if args.len() > 2 && args.flag("idmp") {
            (name, producer, idempotency_id) = ("IDMP", args.word()?, Some(args.word()?));
        } else if args.len() > 1 && args.flag("idmpauto") {
            (name, producer, idempotency_id) = ("IDMPAUTO", args.word()?, None);
        } else {
            return Ok(false);
        }
        match (found.replace(Requested { producer, idempotency_id }), producer, idempotency_id) {
            (Some(_), ..) => syntax("IDMP/IDMPAUTO specified multiple times"),
            (_, b"", _) => syntax(&format!("{name} requires a non-empty producer ID")),
            (_, _, Some(b"")) => syntax("IDMP requires a non-empty idempotent ID"),
            _ => Ok(true),
        }
    }
}

/// Returns the idempotency ID for `IDMPAUTO`, which does not depend on the order of the fields. It
/// equals the one in Redis, so that a retry is still recognized after a migration.
pub(super) fn content_id<'a>(fields: impl Iterator<Item = Element<'a>>) -> [u8; 16] {
    let (mut sums, mut parities) = ([0_u64; 2], [0_u64; 2]);
    for [name, value] in fields {
        let mut hasher = Xxh3::new();
        for part in [name, &(name.len() as u64).to_le_bytes(), value] {
            hasher.update(part);
        }
        let hash = hasher.digest128();
        for (half, bits) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[half] = sums[half].wrapping_add(bits);
            parities[half] ^= bits;
        }
    }
    let [low, high] = [0, 1].map(|half| sums[half] ^ parities[1 - half].rotate_left(1));
    (u128::from(high) << 64 | u128::from(low)).to_le_bytes()
}

/// Appends a producer's name with its length, so that no producer's prefix starts with another's.
fn and_producer(prefix: Name, producer: &[u8]) -> Name {
    prefix.and(&(producer.len() as u32).to_be_bytes()).and(producer)
}

/// Splits off what [`and_producer`] has appended.
fn split_producer(bytes: &[u8]) -> Outcome<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk().ok_or_else(corruption_error)?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(corruption_error)
}

fn split_id(bytes: &[u8]) -> Outcome<(Id, &[u8])> {
    let (id, rest) = bytes.split_first_chunk::<ID_BYTES>().ok_or_else(corruption_error)?;
    Ok((Id::at_end_of(id), rest))
}

fn of_producer(producer: &[u8]) -> Name {
    and_producer(Section::AdditionsOfProducer.name(), producer)
}

impl<'a> Token<'a> {
    fn name(self) -> Name {
        and_producer(Section::Additions.name(), self.producer).and(self.idempotency_id)
    }

    fn index_names(self, id: Id) -> [Name; 2] {
        let by_time = and_producer(Section::AdditionsByTime.name().and_id(id), self.producer);
        [of_producer(self.producer).and_id(id), by_time].map(|it| it.and(self.idempotency_id))
    }

    /// Parses either of the [`Token::index_names`].
    fn from_index_name(name: &'a [u8]) -> Outcome<(Token<'a>, Id)> {
        let (producer, id, idempotency_id, rest);
        if name[0] == Section::AdditionsByTime as u8 {
            (id, rest) = split_id(&name[1..])?;
            (producer, idempotency_id) = split_producer(rest)?;
        } else {
            (producer, rest) = split_producer(&name[1..])?;
            (id, idempotency_id) = split_id(rest)?;
        }
        Ok((Token { producer, idempotency_id }, id))
    }
}

/// A producer, and the ranks of its unexpired additions.
pub(super) struct Producer<'a> {
    pub(super) name: &'a [u8],
    ranks: Range<usize>,
}

impl Counted for Producer<'_> {
    const BYTES: usize = 32;
}

impl Producer<'_> {
    pub(super) fn additions<'a>(
        &self,
        stream: Stream<'a>,
    ) -> impl ExactSizeIterator<Item = Outcome<(Token<'a>, Id)>> + use<'a> {
        stream.elements.range(self.ranks.clone()).map(|[name, _]| Token::from_index_name(name))
    }
}

impl Idempotency {
    /// Returns `None` if the stream has never used the feature. That case costs no steps, as in the
    /// store versions before it.
    pub(super) fn find(stream: Stream<'_>) -> Outcome<Option<Idempotency>> {
        let name = Section::Idempotency.name();
        match stream.elements.get(name.bytes()) {
            Some(_) => stream.get_decoded(&name),
            None => Ok(None),
        }
    }

    pub(super) fn of(stream: Stream<'_>) -> Outcome<Idempotency> {
        Ok(Idempotency::find(stream)?.unwrap_or_default())
    }

    pub(super) fn has_valid_settings(self) -> bool {
        (1..=DURATION_S_MAX as u64).contains(&self.duration_s)
            && (1..=ADDITIONS_MAX as u64).contains(&self.additions_max)
    }

    pub(super) fn store(self, editor: &mut StreamEditor<'_, '_>) -> Outcome {
        editor.encode(&Section::Idempotency.name(), self)
    }

    /// Returns the lowest entry ID whose addition has not expired.
    fn first_live_id(self, clock: Clock) -> Id {
        Id::new((clock.wall_now_ms().unsigned_abs() + 1).saturating_sub(self.duration_s * 1_000), 0)
    }

    /// Returns the entry ID of this addition, unless it is unknown or has expired.
    pub(super) fn entry_id(
        self,
        editor: &StreamEditor<'_, '_>,
        token: Token<'_>,
    ) -> Outcome<Option<Id>> {
        let id = editor.view().get(&token.name())?.map(Id::at_end_of);
        Ok(id.filter(|id| *id >= self.first_live_id(editor.clock)))
    }

    /// Remembers an addition, replacing one with the same token.
    pub(super) fn add(
        mut self,
        editor: &mut StreamEditor<'_, '_>,
        token: Token<'_>,
        id: Id,
    ) -> Outcome {
        if let Some(old_id) = editor.view().get(&token.name())?.map(Id::at_end_of) {
            forget(editor, token, old_id)?;
        }
        let by_time = Section::AdditionsByTime.name();
        let (stream, first_live_id) = (editor.view(), self.first_live_id(editor.clock));
        let expired =
            first_live_id.previous().map_or(0..0, |id| stream.ranks_of(&by_time, Id::ZERO..=id));
        forget_first(editor, &by_time, expired.len().min(REMOVALS_PER_ADDITION))?;
        let prefix = of_producer(token.producer);
        let count = editor.view().ranks(&prefix).len();
        forget_first(editor, &prefix, (count + 1).saturating_sub(self.additions_max as usize))?;

        editor.set(&token.name(), &id.to_bytes())?;
        for name in token.index_names(id) {
            editor.set(&name, &[])?;
        }
        self.added_count = self.added_count.wrapping_add(1);
        self.store(editor)
    }

    /// Returns the producers that have unexpired additions.
    pub(super) fn producers<'a>(
        self,
        stream: Stream<'a>,
        clock: Clock,
    ) -> Outcome<Vec<Producer<'a>>> {
        let (mut rest, mut producers) =
            (stream.ranks(&Section::AdditionsOfProducer.name()), Vec::new());
        while let Some([first, _]) = stream.elements.range(rest.clone()).next() {
            stream.execution.spend(2 * TREE_STEPS + first.len() / STEP_BYTES)?;
            let name = Token::from_index_name(first)?.0.producer;
            let ranks = stream.ranks_of(&of_producer(name), self.first_live_id(clock)..=Id::MAX);
            rest.start = ranks.end;
            if !ranks.is_empty() {
                stream.execution.budget().push(&mut producers, Producer { name, ranks })?;
            }
        }
        Ok(producers)
    }

    /// Returns the fields for `XINFO STREAM`.
    pub(super) fn fields(
        self,
        stream: Stream<'_>,
        clock: Clock,
    ) -> Outcome<[(&'static str, u64); 6]> {
        let producers = self.producers(stream, clock)?;
        Ok([
            ("idmp-duration", self.duration_s),
            ("idmp-maxsize", self.additions_max),
            ("pids-tracked", producers.len() as u64),
            ("iids-tracked", producers.iter().map(|it| it.ranks.len() as u64).sum()),
            ("iids-added", self.added_count),
            ("iids-duplicates", self.duplicate_count),
        ])
    }
}

fn forget(editor: &mut StreamEditor<'_, '_>, token: Token<'_>, id: Id) -> Outcome {
    for name in token.index_names(id).iter().chain([&token.name()]) {
        editor.remove(name)?;
    }
    Ok(())
}

/// Removes the first `count` additions in the index whose names start with `prefix`.
fn forget_first(editor: &mut StreamEditor<'_, '_>, prefix: &Name, count: usize) -> Outcome {
    for _ in 0..count {
        let stream = editor.view();
        stream.execution.spend(TREE_STEPS)?;
        let first = stream.elements.range(stream.ranks(prefix)).next();
        let name = first.ok_or_else(corruption_error)?[0].to_vec();
        let (token, id) = Token::from_index_name(&name)?;
        forget(editor, token, id)?;
    }
    Ok(())
}

fn require_stream(editor: &StreamEditor<'_, '_>) -> Outcome {
    if editor.view().exists() { Ok(()) } else { Err(error("ERR no such key")) }
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`. As in Redis, a changed setting makes
/// the stream forget all additions.
pub(super) fn xcfgset(mut args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    let key = args.word()?;
    edit_silently(&mut db.open()?, key, |editor| {
        require_stream(editor)?;
        let (mut duration_s, mut additions_max) = (None, None);
        while let Some(option) = args.keyword() {
            let (setting, name, most, unit) = match &option[..] {
                _ if args.is_empty() => return Err(syntax_error()),
                b"idmp-duration" => (&mut duration_s, "IDMP-DURATION", DURATION_S_MAX, "seconds"),
                b"idmp-maxsize" => (&mut additions_max, "IDMP-MAXSIZE", ADDITIONS_MAX, "entries"),
                _ => return Err(syntax_error()),
            };
            if setting.is_some() {
                return Err(error(format!("ERR {name} specified multiple times")));
            }
            match args.integer()? {
                value if (1..=most).contains(&value) => *setting = Some(value as u64),
                _ => return Err(error(format!("ERR {name} must be between 1 and {most} {unit}"))),
            }
        }
        if duration_s.or(additions_max).is_none() {
            return Err(error("ERR At least one parameter must be specified"));
        }
        let old = Idempotency::of(editor.view())?;
        let new = Idempotency {
            duration_s: duration_s.unwrap_or(old.duration_s),
            additions_max: additions_max.unwrap_or(old.additions_max),
            ..old
        };
        if new != old {
            let by_time = Section::AdditionsByTime.name();
            forget_first(editor, &by_time, editor.view().ranks(&by_time).len())?;
            new.store(editor)?;
        }
        reply.ok();
        Ok(())
    })
}

/// `XIDMPRECORD key producer idempotency-id id`, which remembers an existing entry as an addition.
pub(super) fn xidmprecord(
    mut args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let [key, producer, idempotency_id, id] = args.words()?;
    let (token, id) = (Token { producer, idempotency_id }, Id::parse(id)?);
    for (name, what) in [(producer, "producer"), (idempotency_id, "idempotent")] {
        if name.is_empty() {
            return Err(error(format!("ERR {what} ID must be non-empty")));
        }
    }
    edit_silently(&mut db.open()?, key, |editor| {
        require_stream(editor)?;
        if !editor.view().has_entry(id)? {
            return Err(error("ERR No such message in stream"));
        }
        reply.ok();
        let idempotency = Idempotency::of(editor.view())?;
        match idempotency.entry_id(editor, token)? {
            None => idempotency.add(editor, token, id),
            Some(known_id) if known_id == id => Ok(()),
            Some(_) => {
                Err(error("ERR IID already exists for this producer with a different stream ID"))
            }
        }
    })
}
