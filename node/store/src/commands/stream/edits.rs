//! Finds and applies the changes that turn one stream into another, for an undo. Each concerns one
//! entry, group, consumer or pending entry, so that producers and consumers can keep working.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};

use super::block::Entry;
use super::editor::{StreamEditor, edit};
use super::groups::require_group;
use super::id::Id;
use super::idempotency::Requested;
use super::layout::{Consumer, Group, Header, Pending, Section, Stream};
use super::trim::Trim;
use crate::commands::prelude::*;
use crate::resp::{Command, CommandBuf};
use crate::state::Execution;

#[derive(BorshSerialize, BorshDeserialize)]
pub(crate) struct StreamEdit(Change);

/// `None` removes the part. The numbers in groups, consumers and pending entries are ignored.
#[derive(BorshSerialize, BorshDeserialize)]
enum Change {
    /// The fields are encoded like a command.
    Entry(Id, Option<Vec<u8>>),
    Group(Vec<u8>, Option<Group>),
    Consumer {
        group: Vec<u8>,
        name: Vec<u8>,
        new: Option<Consumer>,
    },
    /// An entry without an owner has been released with `XNACK`.
    Pending {
        group: Vec<u8>,
        id: Id,
        new: Option<(Option<Vec<u8>>, Pending)>,
    },
    /// Changes the counters by as much as they differ.
    Counters {
        actual: Header,
        wanted: Header,
    },
}

/// Calls `differ` for each name whose two values are not the same, with the wanted one.
fn compare<K: Ord, V>(
    mut actual: BTreeMap<K, V>,
    wanted: BTreeMap<K, V>,
    is_same: impl Fn(&V, &V) -> bool,
    mut differ: impl FnMut(K, Option<V>),
) {
    for (name, want) in wanted {
        if actual.remove(&name).is_none_or(|have| !is_same(&have, &want)) {
            differ(name, Some(want));
        }
    }
    for name in actual.into_keys() {
        differ(name, None);
    }
}

impl<'a> Stream<'a> {
    fn entries_from(self, first: Id) -> BTreeMap<Id, Entry<'a>> {
        let entries = self.blocks().flat_map(|block| block.entries());
        entries.filter(|it| it.id >= first).map(|it| (it.id, it)).collect()
    }

    fn groups(self) -> Outcome<BTreeMap<&'a [u8], Group>> {
        Ok(self.list_by_name(&Section::Groups.name())?.into_iter().collect())
    }

    fn consumers(self, group: Option<Group>) -> Outcome<BTreeMap<&'a [u8], Consumer>> {
        let Some(group) = group else { return Ok(BTreeMap::new()) };
        Ok(self.list_by_name(&group.consumers())?.into_iter().collect())
    }

    fn all_pending(self, group: Option<Group>) -> Outcome<BTreeMap<Id, Owned>> {
        let mut all = BTreeMap::new();
        let Some(group) = group else { return Ok(all) };
        for id in self.ids(self.ranks(&group.pending())) {
            let Some(pending) = self.pending(group, id)? else { continue };
            let owner = self.owner_name(group, pending)?.to_vec();
            all.insert(id, ((!pending.is_unowned(group)).then_some(owner), pending));
        }
        Ok(all)
    }
}

type Owned = (Option<Vec<u8>>, Pending);

fn is_same_delivery((owner, have): &Owned, (other, want): &Owned) -> bool {
    owner == other
        && have.delivery_count == want.delivery_count
        && (owner.is_none() || have.delivered_ms == want.delivered_ms)
}

impl StreamEdit {
    /// Returns the number of entries.
    pub(crate) fn count(stream: Collection<'_>) -> usize {
        let header = stream.get(Section::Header.name().bytes()).map(borsh::from_slice::<Header>);
        header.and_then(Result::ok).map_or(0, |header| header.len)
    }

    /// Whether both streams remember the same IDs of `XADD IDMP`, which no edit changes.
    pub(crate) fn have_same_idempotency(stream: Collection<'_>, other: Collection<'_>) -> bool {
        fn rest(stream: Collection<'_>) -> impl Iterator<Item = Element<'_>> {
            let start = stream.partition_point(|[it, _]| it < Section::Idempotency.name().bytes());
            stream.range(start..stream.len())
        }
        rest(stream).eq(rest(other))
    }

    /// With `is_capped`, ignores the oldest entries if only one of the streams has trimmed them.
    pub(crate) fn between(
        [actual, wanted]: [Collection<'_>; 2],
        is_capped: bool,
        execution: &Execution<'_>,
    ) -> Outcome<Vec<StreamEdit>> {
        let [actual, wanted] = [actual, wanted].map(|elements| Stream { elements, execution });
        let (have, want) = (actual.counters()?, wanted.counters()?);
        let first = if is_capped { have.first_id.max(want.first_id) } else { Id::ZERO };
        let mut changes = Vec::new();
        let is_same = |it: &Entry<'_>, other: &Entry<'_>| it.fields().eq(other.fields());
        compare(actual.entries_from(first), wanted.entries_from(first), is_same, |id, entry| {
            let fields = entry.map(|it| CommandBuf::of(it.fields().flatten()));
            changes.push(Change::Entry(id, fields.map(|it| it.as_command().encoded().to_vec())));
        });
        let counters = |it: Header| (it.last_id, it.max_deleted_id, it.entries_added);
        if !actual.exists() || counters(have.header) != counters(want.header) {
            changes.push(Change::Counters { actual: have.header, wanted: want.header });
        }
        let (groups, wanted_groups) = (actual.groups()?, wanted.groups()?);
        let is_same = |it: &Group, other: &Group| it.last_id == other.last_id;
        compare(groups.clone(), wanted_groups.clone(), is_same, |name, group| {
            changes.push(Change::Group(name.to_vec(), group));
        });
        for (group, want) in wanted_groups {
            let (have, want) = (groups.get(group).copied(), Some(want));
            compare(
                actual.consumers(have)?,
                wanted.consumers(want)?,
                |_, _| true,
                |name, new| {
                    changes.push(Change::Consumer {
                        group: group.to_vec(),
                        name: name.to_vec(),
                        new,
                    });
                },
            );
            let (have, want) = (actual.all_pending(have)?, wanted.all_pending(want)?);
            compare(have, want, is_same_delivery, |id, new| {
                changes.push(Change::Pending { group: group.to_vec(), id, new });
            });
        }
        Ok(changes.into_iter().map(StreamEdit).collect())
    }

    pub(crate) fn apply(self, db: &mut Db<'_>, key: &[u8]) -> Outcome {
        edit(db, key, "restore", |editor| {
            if !editor.view().exists() {
                editor.set_header(Header::default())?;
            }
            self.0.apply(editor, key)
        })
    }
}

impl Change {
    fn apply(self, editor: &mut StreamEditor<'_, '_>, key: &[u8]) -> Outcome {
        match self {
            Change::Entry(id, fields) => set_entry(editor, id, fields.as_deref())?,
            Change::Counters { actual, wanted } => {
                let mut header = editor.view().header()?;
                let newest = editor.view().last_entry()?.map_or(Id::ZERO, |entry| entry.id);
                let is_unchanged = header.last_id == actual.last_id;
                header.last_id =
                    wanted.last_id.max(if is_unchanged { newest } else { header.last_id });
                header.max_deleted_id = wanted.max_deleted_id;
                let missing = wanted.entries_added.wrapping_sub(actual.entries_added);
                header.entries_added = header.entries_added.wrapping_add(missing);
                editor.set_header(header)?;
            }
            Change::Group(name, new) => match (editor.view().group(&name)?, new) {
                (Some(old), None) => editor.remove_group(&name, old)?,
                (None, None) => {}
                (old, Some(new)) => {
                    let number = old.map_or_else(|| editor.allocate_id(), |it| Ok(it.number))?;
                    editor.set_group(&name, Group { number, ..new })?;
                }
            },
            Change::Consumer { group, name, new } => {
                let group = require_group(editor.view(), key, &group)?;
                let Some(new) = new else { return editor.remove_consumer(group, &name).map(drop) };
                let number = editor.touch_consumer(group, &name)?.number;
                editor.set_consumer(group, &name, Consumer { number, ..new })?;
            }
            Change::Pending { group, id, new } => {
                let group = require_group(editor.view(), key, &group)?;
                match new {
                    None => _ = editor.remove_pending(group, id)?,
                    Some((None, new)) => editor.set_unowned(group, id, new.delivery_count)?,
                    Some((Some(name), new)) => {
                        let owner = match editor.view().consumer(group, &name)? {
                            Some(consumer) => consumer.number,
                            None => editor.touch_consumer(group, &name)?.number,
                        };
                        editor.set_pending(group, id, Pending { owner, ..new })?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Removes, replaces or inserts an entry, anywhere in the stream.
fn set_entry(editor: &mut StreamEditor<'_, '_>, id: Id, fields: Option<&[u8]>) -> Outcome {
    let mut header = editor.view().header()?;
    header.len -= editor.remove_entries(&[id])?.len();
    if let Some(fields) = fields {
        // An entry can only be appended to a block, so split the one around it.
        let halves = editor.view().block_of(id)?.and_then(|block| {
            let next = block.entries().find(|entry| entry.id > id)?.id;
            Some([block.filtered(|it| it < id), block.filtered_with_base(next, |it| it > id)])
        });
        for half in halves.iter().flatten() {
            editor.set_block(half)?;
        }
        editor.add_entry(id, Command::decode(fields))?;
        if id <= header.checked_id {
            editor.set(&Section::Released.name().and_id(id), &[])?;
        }
        header.len += 1;
        header.last_id = header.last_id.max(id);
    }
    editor.set_header(header)
}

/// Returns an `XADD` that adds the same entry under the given ID.
pub(crate) fn xadd_with_id(xadd: Command<'_>, id: &[u8]) -> Outcome<CommandBuf> {
    let (mut command, mut args) = (CommandBuf::of(xadd.words().take(2)), xadd.words_after(2));
    let mut trim = Trim::default();
    loop {
        let option = args.clone();
        if trim.read_option(&mut args)? {
            for word in option.clone().take(option.len() - args.len()) {
                command.push(word);
            }
        } else if !(args.flag("nomkstream") || Requested::read_option(&mut None, &mut args)?) {
            break;
        }
    }
    for word in std::iter::once(id).chain(args.skip(1)) {
        command.push(word);
    }
    Ok(command)
}
