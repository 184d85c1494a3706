//! Parses floats with the syntax of C's `strtod`. We cannot call `strtod` itself, because some
//! glibc versions round very small numbers incorrectly. This parser always returns the nearest
//! float.

/// Parses a float at the start of `text`. Returns the value and the number of bytes consumed, or
/// `None` if there is no number. Out-of-range values become infinity or zero.
pub fn parse_start(text: &[u8]) -> Option<(f64, usize)> {
    let ([b'+' | b'-', unsigned @ ..] | unsigned) = text;
    let (number, rest) = parse_hexadecimal(unsigned)
        .or_else(|| parse_decimal(unsigned))
        .or_else(|| parse_inf_or_nan(unsigned))?;
    Some((if text[0] == b'-' { -number } else { number }, text.len() - rest.len()))
}

/// The parts of a number such as `12.5e-3`.
struct Pieces<'a> {
    integer: &'a [u8],
    fraction: &'a [u8],
    exponent: i64,
    /// The input that follows the number.
    rest: &'a [u8],
}

fn split_digits(text: &[u8], radix: u32) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| char::from(**byte).is_digit(radix)).count())
}

fn strip_prefix_ignore_case<'a>(text: &'a [u8], word: &str) -> Option<&'a [u8]> {
    let (start, rest) = text.split_at_checked(word.len())?;
    start.eq_ignore_ascii_case(word.as_bytes()).then_some(rest)
}

fn split_number<'a>(text: &'a [u8], radix: u32, marker: &str) -> Option<Pieces<'a>> {
    let (integer, rest) = split_digits(text, radix);
    let (fraction, rest) =
        strip_prefix_ignore_case(rest, ".").map_or((&[][..], rest), |it| split_digits(it, radix));
    let (exponent, rest) =
        strip_prefix_ignore_case(rest, marker).and_then(exponent).unwrap_or((0, rest));
    (integer.len() + fraction.len() > 0).then_some(Pieces { integer, fraction, exponent, rest })
}

fn exponent(text: &[u8]) -> Option<(i64, &[u8])> {
    /// Larger exponents are clamped to this value. That cannot change the result, because no input
    /// has enough digits to offset an exponent this large.
    const EXPONENT_MAX: i64 = 1 << 40;
    let ([b'+' | b'-', unsigned @ ..] | unsigned) = text;
    let (digits, rest) = split_digits(unsigned, 10);
    let mut value = 0;
    for digit in digits {
        value = EXPONENT_MAX.min(10 * value + i64::from(digit - b'0'));
    }
    (!digits.is_empty()).then(|| (if text[0] == b'-' { -value } else { value }, rest))
}

fn parse_decimal(text: &[u8]) -> Option<(f64, &[u8])> {
    let Pieces { rest, .. } = split_number(text, 10, "e")?;
    Some((str::from_utf8(&text[..text.len() - rest.len()]).ok()?.parse().ok()?, rest))
}

fn parse_hexadecimal(text: &[u8]) -> Option<(f64, &[u8])> {
    let Pieces { integer, fraction, exponent, rest } =
        split_number(strip_prefix_ignore_case(text, "0x")?, 16, "p")?;
    let mut mantissa = 0_u64;
    let mut power = exponent - 4 * fraction.len() as i64;
    for &digit in integer.iter().chain(fraction) {
        let value = u64::from(char::from(digit).to_digit(16)?);
        if mantissa >> 60 == 0 {
            mantissa = mantissa << 4 | value;
        } else {
            // The mantissa is full. Record only whether a further digit is nonzero, because that
            // can break a tie when rounding.
            mantissa |= u64::from(value != 0);
            power += 4;
        }
    }
    Some((round_to_nearest(mantissa, power), rest))
}

/// Rounds `mantissa * 2^power` to the nearest float, with ties to even.
fn round_to_nearest(mantissa: u64, power: i64) -> f64 {
    const FRACTION_BITS: i64 = 52;
    /// The smallest positive float is 2 to this power.
    const POWER_MIN: i64 = -1074;
    let Some(highest_bit) = mantissa.checked_ilog2() else { return 0.0 };
    let last_bit_power = POWER_MIN.max(power + i64::from(highest_bit) - FRACTION_BITS);
    let dropped_bits = (last_bit_power - power).min(65);
    let mantissa = u128::from(mantissa);
    let rounded = if dropped_bits <= 0 {
        mantissa << -dropped_bits
    } else {
        let below_half = (1 << (dropped_bits - 1)) - 1;
        (mantissa + below_half + (mantissa >> dropped_bits & 1)) >> dropped_bits
    };
    // For a normal number, `rounded` includes the implicit leading bit. Adding it carries into the
    // exponent field, which supplies the missing 1.
    let bits = (((last_bit_power - POWER_MIN) as u128) << FRACTION_BITS) + rounded;
    f64::from_bits(bits.min(f64::INFINITY.to_bits().into()) as u64)
}

/// Parses `inf`, `infinity`, `nan` and `nan(name)`.
fn parse_inf_or_nan(text: &[u8]) -> Option<(f64, &[u8])> {
    if let Some(rest) =
        strip_prefix_ignore_case(text, "infinity").or(strip_prefix_ignore_case(text, "inf"))
    {
        return Some((f64::INFINITY, rest));
    }
    let rest = strip_prefix_ignore_case(text, "nan")?;
    let after_name = strip_prefix_ignore_case(rest, "(").and_then(|name| {
        let end = name.iter().position(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_')?;
        strip_prefix_ignore_case(&name[end..], ")")
    });
    Some((f64::NAN, after_name.unwrap_or(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_number_is_parsed_and_rounded_once() {
        for (text, rest, expected) in [
            ("-1.5e+2", "x", -150.0),
            ("+.5", "e-", 0.5),
            ("5.", ".", 5.0),
            ("-0", "x.p1", -0.0),
            ("-INF", "init", f64::NEG_INFINITY),
            ("nan(a_1)", "", f64::NAN),
            ("NaN", "(a b)", f64::NAN),
            ("0X1.8P1", "f", 3.0),
            ("0x1e", "p+", 30.0),
            ("0x1.00000000000008", "", 1.0),
            ("0x1.000000000000080000000001", "", 1.0 + f64::EPSILON),
            ("0x1.00000000000018", "", 1.0 + 2.0 * f64::EPSILON),
            ("0x1.fffffffffffff7p1023", "", f64::MAX),
            ("0x1.fffffffffffff8p1023", "", f64::INFINITY),
            ("0x1p99999999999999999999", "", f64::INFINITY),
            ("0x0.fffffffffffff8p-1022", "", f64::MIN_POSITIVE),
            ("0x1p-1075", "", 0.0),
            ("0x1.00000000000008p-1075", "", f64::from_bits(1)),
            ("0xffffffffffffffffp-9999", "", 0.0),
        ] {
            let (number, length) = parse_start([text, rest].concat().as_bytes()).unwrap();
            assert_eq!((number.to_bits(), length), (expected.to_bits(), text.len()), "{text}");
        }
        for text in ["", "-", ".", "e1", " 1", "--1", "in"] {
            assert_eq!(parse_start(text.as_bytes()), None, "{text}");
        }
    }
}
