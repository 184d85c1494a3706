//! What a stream remembers for `XADD IDMP`. No command lists it, so it is read from the end of the
//! stream's `DUMP` payload.

use bytes::Bytes;
use resp::rdb::Input;

use super::Id;

/// The RDB types of a stream in Redis 8.6 and 8.8.
const WITH_ADDITIONS: u8 = 26;
const WITH_UNOWNED_ENTRIES: u8 = 27;
const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

/// An entry that was added with an idempotency ID. The entry itself may have been deleted.
#[derive(Debug, Hash)]
pub(crate) struct Addition {
    pub(crate) producer: Bytes,
    pub(crate) idempotency_id: Bytes,
    pub(super) id: Id,
}

/// Returns `None` if the payload has an unknown format.
pub(super) fn from_payload(payload: &[u8]) -> Option<Vec<Addition>> {
    let input = &mut Input(payload);
    let [kind @ (WITH_ADDITIONS | WITH_UNOWNED_ENTRIES)] = input.bytes()? else { return None };
    for _ in 0..input.number()? {
        let (_base_id, _entries) = (input.string()?, input.string()?);
    }
    // The length, three IDs, and the number of entries ever added.
    skip_numbers(input, 8)?;
    for _ in 0..input.number()? {
        skip_group(input)?;
        if kind == WITH_UNOWNED_ENTRIES {
            skip_ids(input)?;
        }
    }
    // The two settings.
    skip_numbers(input, 2)?;
    let mut additions = Vec::new();
    for _ in 0..input.number()? {
        let producer = read_string(input)?;
        for _ in 0..input.number()? {
            let idempotency_id = read_string(input)?;
            let id = Id::new(input.number()?, input.number()?);
            additions.push(Addition { producer: producer.clone(), idempotency_id, id });
        }
    }
    Some(additions)
}

fn read_string(input: &mut Input<'_>) -> Option<Bytes> {
    Some(input.string()?.decode()?.into_owned().into())
}

fn skip_numbers(input: &mut Input<'_>, count: usize) -> Option<()> {
    (0..count).try_for_each(|_| input.number().map(drop))
}

fn skip_ids(input: &mut Input<'_>) -> Option<()> {
    let count = input.number()?;
    input.take(count.checked_mul(ID_BYTES)?).map(drop)
}

fn skip_group(input: &mut Input<'_>) -> Option<()> {
    let _name = input.string()?;
    // The last delivered ID, and the number of entries read.
    skip_numbers(input, 3)?;
    for _ in 0..input.number()? {
        let (_id_and_time, _delivery_count) = (input.take(ID_BYTES + TIME_BYTES)?, input.number()?);
    }
    for _ in 0..input.number()? {
        let (_name, _times) = (input.string()?, input.take(2 * TIME_BYTES)?);
        skip_ids(input)?;
    }
    Some(())
}
