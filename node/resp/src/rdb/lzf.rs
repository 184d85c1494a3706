//! LZF decompression. The input is a sequence of literal runs and back-references to earlier
//! output.

use bytes::Buf;

/// Returns `None` unless the result is exactly `length` bytes. Memory is allocated only as output
/// is produced.
pub(super) fn decompress(mut input: &[u8], length: usize) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    while let Ok(control) = input.try_get_u8() {
        let (high, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        if high == 0 {
            output.extend_from_slice(input.split_off(..=low)?);
        } else {
            let more = if high == 7 { input.try_get_u8().ok()? } else { 0 };
            let distance = (low << 8) + usize::from(input.try_get_u8().ok()?) + 1;
            let start = output.len().checked_sub(distance)?;
            // A back-reference may overlap the bytes that it produces.
            for index in start..start + high + usize::from(more) + 2 {
                output.push(output[index]);
            }
        }
        if output.len() > length {
            return None;
        }
    }
    (output.len() == length).then_some(output)
}
