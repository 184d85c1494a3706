//! A software implementation of x86 80-bit floating point (`long double` in C). Redis uses this
//! type for `INCRBYFLOAT`, and nodes must compute the same digits on every machine, so it is
//! emulated with integers. Results are rounded to nearest, ties to even.

use num_bigint::{BigInt, Sign};

/// Maximum length of a number in string form. Redis rejects longer strings.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The minimum exponent: the smallest positive number is 2^-16445.
const EXPONENT_MIN: i32 = -16445;
/// Results of 2^16384 or more are infinite.
const EXPONENT_TOP: i32 = 16384;
const MANTISSA_BITS: i32 = 64;
/// The exponent that marks an infinity.
const INFINITE: i32 = i32::MAX;

/// A finite number has the value `mantissa` × 2^`exponent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LongDouble {
    mantissa: i128,
    exponent: i32,
}

impl LongDouble {
    /// The largest finite number.
    pub(super) const MAX: LongDouble =
        LongDouble { mantissa: u64::MAX as i128, exponent: EXPONENT_TOP - MANTISSA_BITS };

    /// Returns `None` for invalid input and for numbers that overflow or underflow.
    pub(super) fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (negative, text) = split_sign(text);
        let sign = if negative { Sign::Minus } else { Sign::Plus };
        match &text.to_ascii_lowercase()[..] {
            b"inf" | b"infinity" => {
                Some(LongDouble { mantissa: if negative { -1 } else { 1 }, exponent: INFINITE })
            }
            [b'0', b'x', digits @ ..] => LongDouble::parse_finite(sign, digits, 16, b'p'),
            digits => LongDouble::parse_finite(sign, digits, 10, b'e'),
        }
    }

    /// Parses a finite number. `marker` is the letter before the exponent, which is always decimal.
    fn parse_finite(sign: Sign, text: &[u8], radix: u32, marker: u8) -> Option<LongDouble> {
        let (number, power) = match text.iter().position(|byte| *byte == marker) {
            Some(end) => (&text[..end], exponent(&text[end + 1..])?),
            None => (text, 0),
        };
        let point = number.iter().position(|byte| *byte == b'.').unwrap_or(number.len());
        let fraction = number.get(point + 1..).unwrap_or_default();
        let digits = number[..point].iter().chain(fraction);
        let digits = digits.map(|digit| Some(char::from(*digit).to_digit(radix)? as u8));
        let digits = digits.collect::<Option<Vec<u8>>>().filter(|digits| !digits.is_empty())?;
        let value = BigInt::from_radix_be(sign, &digits, radix)?;
        if value == BigInt::ZERO {
            return Some(LongDouble { mantissa: 0, exponent: 0 });
        }
        let rounded = match radix {
            16 => round(value, power - 4 * fraction.len() as i32),
            _ => round_decimal(value, power - fraction.len() as i32),
        };
        rounded.filter(|number| number.mantissa != 0)
    }

    pub(super) fn is_finite(self) -> bool {
        self.exponent != INFINITE
    }

    pub(super) fn negated(self) -> LongDouble {
        LongDouble { mantissa: -self.mantissa, ..self }
    }

    pub(super) fn is_below(self, other: LongDouble) -> bool {
        // An infinity counts as the first power of two that is not finite.
        let [exponent, other_exponent] = [self, other].map(|it| it.exponent.min(EXPONENT_TOP));
        let lower = exponent.min(other_exponent);
        (BigInt::from(self.mantissa) << (exponent - lower))
            < (BigInt::from(other.mantissa) << (other_exponent - lower))
    }

    /// Adds two numbers and rounds the result. Returns `None` if it is infinite or NaN.
    pub(super) fn plus(self, other: LongDouble) -> Option<LongDouble> {
        if self.exponent == INFINITE || other.exponent == INFINITE {
            return None;
        }
        let lower = self.exponent.min(other.exponent);
        let exact = |number: Self| BigInt::from(number.mantissa) << (number.exponent - lower);
        round(exact(self) + exact(other), lower)
    }

    /// Formats a finite number as Redis does: `%.17Lf` without trailing zeros.
    pub(super) fn to_text(self) -> String {
        let scaled = shift_and_round(BigInt::from(self.mantissa) * 10_u64.pow(17), -self.exponent);
        let sign = if scaled.sign() == Sign::Minus { "-" } else { "" };
        let mut text = format!("{sign}{:018}", scaled.magnitude());
        text.insert(text.len() - 17, '.');
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}

fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    }
}

/// Parses an exponent and clamps it to ±1,000,000, which is already far out of range.
fn exponent(text: &[u8]) -> Option<i32> {
    let (negative, digits) = split_sign(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let bounded = |value: i32, digit: &u8| (value * 10 + i32::from(digit - b'0')).min(1_000_000);
    let value = digits.iter().fold(0, bounded);
    Some(if negative { -value } else { value })
}

/// Rounds `value` × 10^`power` to the nearest representable number. Returns `None` if it is far out
/// of range.
fn round_decimal(value: BigInt, power: i32) -> Option<LongDouble> {
    // Such a power of ten overflows or underflows even if `value` has the maximum number of digits.
    if power.unsigned_abs() as usize > 2 * TEXT_BYTES_MAX {
        return None;
    }
    // 10^`power` is 5^`power` × 2^`power`.
    let fives = BigInt::from(5).pow(power.unsigned_abs());
    if power >= 0 {
        return round(value * fives, power);
    }
    // Shift the dividend so that the quotient has more bits than a mantissa. An extra sticky bit
    // represents the remainder, so that an inexact quotient is never mistaken for a tie.
    let shift = (bit_count(&fives) - bit_count(&value) + MANTISSA_BITS + 2).max(0);
    let dividend = value << shift;
    let quotient = &dividend / &fives;
    let remainder = BigInt::from_biguint((dividend - &quotient * fives).sign(), 1_u8.into());
    round(quotient * 2 + remainder, power - shift - 1)
}

/// Rounds `value` × 2^`exponent` to the nearest representable number. Returns `None` if the result
/// is infinite.
fn round(value: BigInt, exponent: i32) -> Option<LongDouble> {
    let dropped_bits = (bit_count(&value) - MANTISSA_BITS).max(EXPONENT_MIN - exponent);
    let (mantissa, exponent) = (shift_and_round(value, dropped_bits), exponent + dropped_bits);
    let is_finite = bit_count(&mantissa) + exponent <= EXPONENT_TOP;
    let mantissa = mantissa.try_into().expect("a mantissa is at most 2^64");
    is_finite.then_some(LongDouble { mantissa, exponent })
}

/// Divides `value` by 2^`by` and rounds to the nearest integer, ties to even. `by` may be negative.
fn shift_and_round(value: BigInt, by: i32) -> BigInt {
    let Ok(half) = u64::try_from(by - 1) else { return value << -by };
    let is_tie = value.trailing_zeros() == Some(half);
    let rounds_up = value.bit(half) && (!is_tie || value.bit(half + 1));
    (value >> by) + u8::from(rounds_up)
}

fn bit_count(value: &BigInt) -> i32 {
    value.bits() as i32
}

#[cfg(test)]
mod tests;
