//! Reads many keys concurrently. Each pipeline requests the next page of every unfinished key.
//!
//! A key can change between pages. The source reports that change, and the key is read again.

use bytes::Bytes;
use redis_client::resp::Reply;

use crate::error::Result;
use crate::pipeline::{Pipeline, arg};
use crate::replies::{self, Parsed, UNEXPECTED_FORMAT};
use crate::server::Server;
use crate::value::{Content, Element, Scanned, Value};

/// The desired size of a page, the part of a value that one command reads. A larger page would
/// delay the server's other clients.
const PAGE_BYTES: usize = 512 << 10;
const PAGE_ELEMENTS_MAX: usize = 2_000;
/// The assumed memory usage of a key if the server does not report it.
const UNKNOWN_BYTES: usize = 16 << 10;

pub(crate) struct Reader<'a> {
    pub(crate) key: &'a [u8],
    /// The value read so far. It starts with just the type and the expiry time, and each page adds
    /// elements.
    value: Parsed<Value>,
    /// The key's memory usage, as estimated by `MEMORY USAGE`.
    pub(crate) memory_bytes: usize,
    page_elements: usize,
    next: Next,
}

enum Next {
    /// Read the next page. Only `HSCAN`, `SSCAN` and `ZSCAN` use the cursor.
    Page {
        cursor: Bytes,
    },
    /// Read the expiry times of the fields on the page just read. `from` is the index of the first
    /// such field, and `then` is the cursor for the next page.
    Deadlines {
        from: usize,
        then: Option<Bytes>,
    },
    Done,
}

impl Next {
    fn of(cursor: Option<Bytes>) -> Next {
        cursor.map_or(Next::Done, |cursor| Next::Page { cursor })
    }
}

/// Reads the type, expiry time and size of each key.
pub(crate) async fn begin<'a>(
    server: &mut Server<'_>,
    keys: &[&'a [u8]],
) -> Result<Vec<Reader<'a>>> {
    let facts = server.facts.clone();
    let (deadline_command, deadline_base_ms) =
        if facts.has_expire_time { ("PEXPIRETIME", 0) } else { ("PTTL", facts.now_ms()) };
    let mut pipeline = Pipeline::default();
    for key in keys {
        pipeline.route_by_key(key).push(&[b"TYPE", key]);
        pipeline.push(&[deadline_command.as_bytes(), key]);
        if facts.has_memory_usage {
            pipeline.push(&[b"MEMORY", b"USAGE", key]);
        }
    }
    let mut replies = server.call(&pipeline).await?.into_iter();
    let mut next_reply = || replies.next().expect("each command has a reply");
    let mut readers = Vec::with_capacity(keys.len());
    for key in keys {
        let value = empty_value(next_reply(), next_reply(), deadline_base_ms);
        let memory_bytes = match facts.has_memory_usage.then(&mut next_reply) {
            Some(Reply::Integer(bytes)) => bytes.clamp(0, u32::MAX.into()) as usize,
            Some(_) => 0,
            None => UNKNOWN_BYTES,
        };
        let next = match value.as_ref().map(|value| &value.content) {
            Err(_) | Ok(Content::Absent | Content::Foreign(_)) => Next::Done,
            Ok(_) => Next::Page { cursor: "0".into() },
        };
        let is_small = facts.has_memory_usage && memory_bytes <= PAGE_BYTES;
        let page_elements = if is_small { PAGE_ELEMENTS_MAX } else { 1 };
        readers.push(Reader { key, value, memory_bytes, page_elements, next });
    }
    Ok(readers)
}

fn empty_value(kind: Reply, deadline: Reply, deadline_base_ms: i64) -> Parsed<Value> {
    let deadline = match replies::integer(deadline)? {
        -2 => return Ok(Value::ABSENT),
        -1 => None,
        ms => Some(ms.saturating_add(deadline_base_ms)),
    };
    let content = match &replies::string(kind)?[..] {
        b"none" => return Ok(Value::ABSENT),
        b"string" => Content::String(Bytes::new()),
        b"list" => Content::List(Vec::new()),
        b"hash" => Content::Scanned(Scanned::Hash, Vec::new()),
        b"set" => Content::Scanned(Scanned::Set, Vec::new()),
        b"zset" => Content::Scanned(Scanned::SortedSet, Vec::new()),
        b"stream" => Content::Stream(Box::default()),
        other => Content::Foreign(other.escape_ascii().to_string()),
    };
    Ok(Value { content, deadline })
}

/// Reads the remaining pages of each reader's key, and returns the values in the same order as
/// `readers`.
pub(crate) async fn finish(
    server: &mut Server<'_>,
    mut readers: Vec<Reader<'_>>,
) -> Result<Vec<Parsed<Value>>> {
    loop {
        let mut pipeline = Pipeline::default();
        let mut pending_readers = Vec::new();
        for reader in readers.iter_mut().filter(|reader| !matches!(reader.next, Next::Done)) {
            let before = pipeline.len();
            reader.request_next(&mut pipeline);
            pending_readers.push((reader, pipeline.len() - before));
        }
        if pending_readers.is_empty() {
            return Ok(readers.into_iter().map(|reader| reader.value).collect());
        }
        let mut replies = server.call(&pipeline).await?.into_iter();
        for (reader, count) in pending_readers {
            let reader_replies: Vec<Reply> = replies.by_ref().take(count).collect();
            if let Err(reason) = reader.add(reader_replies, server) {
                reader.value = Err(reason);
                reader.next = Next::Done;
            }
        }
    }
}

/// Reads the complete value of each key.
pub(crate) async fn read(server: &mut Server<'_>, keys: &[&[u8]]) -> Result<Vec<Parsed<Value>>> {
    let readers = begin(server, keys).await?;
    finish(server, readers).await
}

impl Reader<'_> {
    fn request_next(&self, out: &mut Pipeline) {
        let Reader { key, page_elements: count, .. } = *self;
        out.route_by_key(key);
        match (self.value.as_ref().map(|value| &value.content), &self.next) {
            (Ok(Content::String(_)), _) => out.push(&[b"GET", key]),
            (Ok(Content::List(items)), _) => {
                out.push(&[b"LRANGE", key, &arg(items.len()), &arg(items.len() + count - 1)]);
            }
            (Ok(Content::Scanned(kind, _)), Next::Page { cursor }) => {
                let scan = match kind {
                    Scanned::Hash => b"HSCAN",
                    Scanned::Set => b"SSCAN",
                    Scanned::SortedSet => b"ZSCAN",
                };
                out.push(&[scan, key, cursor, b"COUNT", &arg(count)]);
            }
            (Ok(Content::Scanned(kind, fields)), Next::Deadlines { from, .. }) => {
                let field_count = arg(fields.len() - from);
                let mut words: Vec<&[u8]> = match kind {
                    Scanned::Set => vec![b"SPEXPIRETIME", key, b"MEMBERS", &field_count],
                    _ => vec![b"HPEXPIRETIME", key, b"FIELDS", &field_count],
                };
                words.extend(fields[*from..].iter().map(|field| &field.name[..]));
                out.push(&words);
            }
            (Ok(Content::Stream(stream)), _) => stream.request_next(key, count, out),
            _ => unreachable!("a finished reader sends no commands"),
        }
    }

    /// Parses the replies to the commands that [`Reader::request_next`] sent, adds their contents
    /// to the value, and chooses the next step.
    fn add(&mut self, mut replies: Vec<Reply>, server: &Server<'_>) -> Parsed<()> {
        let facts = &server.facts;
        let count = self.page_elements;
        if let Next::Page { .. } = self.next {
            // The page size for a large key grows gradually, because its elements may be large too.
            let elements_per_page = count * PAGE_BYTES / replies[0].memory_bytes();
            self.page_elements = elements_per_page.clamp(1, PAGE_ELEMENTS_MAX).min(8 * count);
        }
        let content = &mut self.value.as_mut().expect("a failed reader is done").content;
        let current_step = std::mem::replace(&mut self.next, Next::Done);
        match (&mut *content, current_step) {
            (Content::String(bytes), _) => match replies.remove(0) {
                Reply::Nil => *content = Content::Absent,
                reply => *bytes = replies::string(reply)?,
            },
            (Content::List(items), page) => {
                let new = replies::strings(replies.remove(0))?;
                if new.len() == count {
                    self.next = page;
                }
                items.extend(new);
            }
            (Content::Scanned(_, fields), Next::Deadlines { from, then }) => {
                add_deadlines(fields, from, replies.remove(0))?;
                self.next = Next::of(then);
            }
            (Content::Scanned(kind, elements), _) => {
                let from = elements.len();
                let then = add_page(*kind, elements, replies.remove(0))?;
                let has_expiry = match kind {
                    Scanned::Hash => facts.has_field_expiry,
                    Scanned::Set => facts.has_member_expiry,
                    Scanned::SortedSet => false,
                };
                let may_expire = has_expiry && elements.len() > from;
                self.next =
                    if may_expire { Next::Deadlines { from, then } } else { Next::of(then) };
            }
            (Content::Stream(stream), page) => {
                if !stream.add(replies, count, server.copies_idempotency)? {
                    self.next = page;
                }
            }
            (Content::Absent | Content::Foreign(_), _) => unreachable!("such a key has no pages"),
        }
        Ok(())
    }
}

/// Adds one page of scan results to `elements`. Returns the cursor for the next page, or `None`
/// after the last one.
fn add_page(kind: Scanned, elements: &mut Vec<Element>, reply: Reply) -> Parsed<Option<Bytes>> {
    let (cursor, words) = replies::page(reply)?;
    let mut words = words.into_iter();
    while let Some(name) = words.next() {
        let value = match kind {
            Scanned::Set => Bytes::new(),
            Scanned::Hash | Scanned::SortedSet => words.next().ok_or(UNEXPECTED_FORMAT)?,
        };
        elements.push(Element { name, value, deadline: None });
    }
    Ok(cursor)
}

/// Sets the expiry times of `fields[from..]` from the reply to `HPEXPIRETIME` or `SPEXPIRETIME`.
fn add_deadlines(fields: &mut Vec<Element>, from: usize, reply: Reply) -> Parsed<()> {
    let mut deadlines = replies::array(reply)?.into_iter();
    for field in fields.split_off(from) {
        match replies::integer(deadlines.next().ok_or(UNEXPECTED_FORMAT)?)? {
            // The field was removed after its page was read.
            -2 => {}
            -1 => fields.push(field),
            ms => fields.push(Element { deadline: Some(ms), ..field }),
        }
    }
    Ok(())
}
