//! The `LCS` command, which finds the longest common subsequence of two strings. If there are
//! several, it returns the same one as Redis, because it backtracks through the length table in the
//! same order.

use super::prelude::*;

pub(super) const COMMANDS: &[Spec] =
    &[read("lcs", -3, "readonly @string", lcs).keys_at(&[keys(1, 1, 1, "RO access")])];

const CELLS_PER_STEP: usize = 8;
/// Maximum number of cells in the length table, as in Redis.
const CELLS_MAX: usize = 128 << 20;
const _: () = assert!(CELLS_MAX.isqrt() <= u16::MAX as usize, "every length must fit in 16 bits");

/// The `LCS` options. If neither `with_length` nor `with_ranges` is set, the reply is the
/// subsequence itself.
#[derive(Default)]
struct Query {
    with_length: bool,
    with_ranges: bool,
    length_min: i64,
    with_match_length: bool,
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
fn lcs(mut args: Args<'_>, view: Access<View<'_>>, reply: &mut ReplyWriter) -> Outcome {
    // Redis checks the types of both keys before it parses the options.
    let view = view.open()?;
    let mut value = || -> Outcome<&[u8]> {
        let string = view.find(args.word()?)?.map(Record::string).transpose();
        let string = string.map_err(|_| error("ERR The specified keys must contain string values"));
        Ok(string?.map_or(b"", |parts| parts.value))
    };
    let (one, other) = (value()?, value()?);
    let mut query = Query::default();
    while let Some(option) = args.keyword() {
        match &option[..] {
            b"idx" => query.with_ranges = true,
            b"len" => query.with_length = true,
            b"withmatchlen" => query.with_match_length = true,
            b"minmatchlen" => query.length_min = args.integer()?,
            _ => return Err(syntax_error()),
        }
    }
    if query.with_ranges && query.with_length {
        return Err(error("ERR If you want both the length and indexes, please just use IDX."));
    }
    let cells = (one.len() + 1).saturating_mul(other.len() + 1);
    if cells > CELLS_MAX {
        return Err(error(
            "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
        ));
    }
    view.spend(cells / CELLS_PER_STEP)?;
    view.budget().hold(cells / 8 + other.len() * size_of::<u16>())?;
    build_reply(one, other, &query).write(reply);
    Ok(())
}

/// Builds the reply. It is always small, because `CELLS_MAX` limits the shorter string to under
/// 12,000 bytes.
fn build_reply(one: &[u8], other: &[u8], query: &Query) -> Reply {
    let subsequence = positions(one, other);
    let integer = |value: usize| Reply::Integer(value as i64);
    if query.with_length {
        return integer(subsequence.len());
    }
    if !query.with_ranges {
        return Reply::bulk(subsequence.iter().rev().map(|[i, _]| one[*i]).collect::<Vec<u8>>());
    }
    // Split the subsequence into parts that are contiguous in both strings. Positions are in
    // reverse order, so a part's last element is its start.
    let parts = subsequence.chunk_by(|later, earlier| *later == earlier.map(|place| place + 1));
    let matches = parts.filter(|part| part.len() as i64 >= query.length_min).map(|part| {
        let (starts, length) = (part[part.len() - 1], part.len());
        let range = |start| Reply::Array([start, start + length - 1].map(integer).into());
        let mut reply = starts.map(range).to_vec();
        if query.with_match_length {
            reply.push(integer(length));
        }
        Reply::Array(reply)
    });
    let matches = Reply::Array(matches.collect());
    Reply::map([("matches", matches), ("len", integer(subsequence.len()))])
}

/// Returns, for each byte of the subsequence from last to first, its positions in `one` and
/// `other`.
fn positions(one: &[u8], other: &[u8]) -> Vec<[usize; 2]> {
    // Cell (i, j) of the table holds the length of the longest common subsequence of `one[..=i]`
    // and `other[..=j]`, which is at most the square root of `CELLS_MAX`. To save memory, keep only
    // the last row, plus one bit per cell that records whether the cell above it is larger than the
    // cell to its left.
    let mut row = vec![0u16; other.len()];
    let mut goes_up = vec![0u8; (one.len() * other.len()).div_ceil(8)];
    for (i, byte) in one.iter().enumerate() {
        let (mut diagonal, mut left) = (0, 0);
        for (j, (other_byte, cell)) in other.iter().zip(&mut row).enumerate() {
            let (above, at) = (*cell, i * other.len() + j);
            goes_up[at / 8] |= u8::from(above > left) << (at % 8);
            *cell = if byte == other_byte { diagonal + 1 } else { above.max(left) };
            (diagonal, left) = (above, *cell);
        }
    }
    let mut positions = Vec::new();
    let (mut i, mut j) = (one.len(), other.len());
    while i > 0 && j > 0 {
        let at = (i - 1) * other.len() + (j - 1);
        if one[i - 1] == other[j - 1] {
            (i, j) = (i - 1, j - 1);
            positions.push([i, j]);
        } else if goes_up[at / 8] & (1 << (at % 8)) != 0 {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    positions
}
