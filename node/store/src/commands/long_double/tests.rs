//! Compares results against Redis and against a slower reference implementation.

use proptest::prelude::*;

use super::*;

fn sum(one: &str, other: &str) -> Option<String> {
    let parse = |text: &str| LongDouble::parse(text.as_bytes());
    parse(one)?.plus(parse(other)?).map(|sum| sum.to_text())
}

/// The expected sums come from Redis 7.0.15 on x86-64.
#[test]
fn sums_match_redis() {
    let check = |one: &str, other: &str, expect: &str| {
        assert_eq!(sum(one, other).as_deref(), Some(expect), "{one} + {other}");
    };
    check("10.50", "0.1", "10.6");
    check("5.0e3", "2.0e2", "5200");
    check("0.1", "0.2", "0.3");
    check("-0", "0", "0");
    check("1", "-1", "0");
}

#[test]
fn only_valid_floats_parse() {
    for text in [
        "", " 1", "1 ", "abc", "1e", "1e+", ".", "-", "nan", "0x", "1e5000", "1e-5000", "--1",
        "1..2", "1e1.5",
    ] {
        assert_eq!(LongDouble::parse(text.as_bytes()), None, "{text:?}");
    }
    for text in ["1", "-1", "+1", "1.", ".5", "1e3", "0x10", "0x.8p1", "inf", "-Infinity"] {
        assert!(LongDouble::parse(text.as_bytes()).is_some(), "{text:?}");
    }
}

/// The previous implementation, kept as a reference. It processes one digit at a time, so it is
/// easier to verify. The current implementation must match it exactly, because the results are part
/// of the replicated state.
mod digit_by_digit {
    use super::super::{EXPONENT_MIN, EXPONENT_TOP, exponent, split_sign};

    /// The number `mantissa` × 2^`exponent`, with its sign.
    pub(super) struct LongDouble {
        pub(super) negative: bool,
        pub(super) mantissa: u64,
        pub(super) exponent: i32,
    }

    impl LongDouble {
        const ZERO: LongDouble = LongDouble { negative: false, mantissa: 0, exponent: 0 };

        /// Rounds `bits` × 2^`exponent` to the nearest representable number. If `lost` is true, the
        /// exact value exceeds `bits` by less than 1. Returns `None` if the result is infinite.
        fn round(negative: bool, bits: u128, exponent: i32, lost: bool) -> Option<LongDouble> {
            if bits == 0 {
                return Some(LongDouble::ZERO);
            }
            let length = 128 - bits.leading_zeros() as i32;
            // Number of low bits to remove, so that the mantissa has at most 64 bits and the exponent
            // is at least `EXPONENT_MIN`.
            let drop = (length - 64).max(EXPONENT_MIN - exponent);
            let rounded = match drop {
                ..=0 => bits << -drop,
                _ => shift_and_round(bits, drop as u32, lost),
            };
            // Rounding up can give 2^64, which has one bit too many.
            let carry = i32::from(rounded >> 64 != 0);
            let (mantissa, exponent) = ((rounded >> carry) as u64, exponent + drop + carry);
            (exponent + 64 <= EXPONENT_TOP).then_some(LongDouble { negative, mantissa, exponent })
        }
    }

    /// Shifts `bits` right. Also returns whether any of the discarded bits were set.
    fn shift_right(bits: u128, by: u32) -> (u128, bool) {
        match by {
            0 => (bits, false),
            1..=127 => (bits >> by, bits << (128 - by) != 0),
            _ => (0, bits != 0),
        }
    }

    /// Divides `bits` by 2^`by` and rounds to the nearest integer, ties to even. `by` is at least 1.
    /// If `lost` is true, the exact value is slightly larger than `bits`.
    fn shift_and_round(bits: u128, by: u32, lost: bool) -> u128 {
        let (doubled, rest) = shift_right(bits, by - 1);
        let rounds_up = doubled & 1 == 1 && (rest || lost || doubled & 2 == 2);
        (doubled >> 1) + u128::from(rounds_up)
    }

    /// 32-bit limbs, least significant first, without leading zeros.
    pub(super) struct Big(pub(super) Vec<u32>);

    impl Big {
        pub(super) fn multiply_add(&mut self, factor: u32, addend: u32) {
            let mut carry = u64::from(addend);
            for limb in &mut self.0 {
                carry += u64::from(*limb) * u64::from(factor);
                *limb = carry as u32;
                carry >>= 32;
            }
            if carry != 0 {
                self.0.push(carry as u32);
            }
        }

        fn divide(&mut self, divisor: u32) -> u32 {
            let mut rest = 0u64;
            for limb in self.0.iter_mut().rev() {
                rest = (rest << 32) | u64::from(*limb);
                *limb = (rest / u64::from(divisor)) as u32;
                rest %= u64::from(divisor);
            }
            while self.0.last() == Some(&0) {
                self.0.pop();
            }
            rest as u32
        }

        fn multiply_power_of_ten(&mut self, power: i32) -> (i32, bool) {
            let count = power.unsigned_abs();
            let factors = std::iter::repeat_n(5u32.pow(13), count as usize / 13);
            let factors = factors.chain([5u32.pow(count % 13)]);
            if power >= 0 {
                factors.for_each(|factor| self.multiply_add(factor, 0));
                return (power, false);
            }
            let shift = (count * 7 / 3 + 160).saturating_sub(32 * self.0.len() as u32);
            self.shift_left(shift);
            let inexact =
                factors.fold(false, |inexact, factor| (self.divide(factor) != 0) | inexact);
            (power - shift as i32, inexact)
        }

        pub(super) fn shift_left(&mut self, by: u32) {
            self.multiply_add(1 << (by % 32), 0);
            self.0.splice(0..0, std::iter::repeat_n(0, by as usize / 32));
        }

        fn top_bits(&self) -> (u128, i32, bool) {
            let (low, top) = self.0.split_at(self.0.len().saturating_sub(4));
            let bits = top.iter().rev().fold(0, |bits, limb| (bits << 32) | u128::from(*limb));
            (bits, 32 * low.len() as i32, low.iter().any(|limb| *limb != 0))
        }

        pub(super) fn into_decimal(mut self) -> String {
            let mut groups = Vec::new();
            while !self.0.is_empty() {
                groups.push(self.divide(1_000_000_000));
            }
            let mut text = groups.pop().unwrap_or(0).to_string();
            for group in groups.iter().rev() {
                text.push_str(&format!("{group:09}"));
            }
            text
        }
    }

    /// Parses a finite number. The input must be valid.
    pub(super) fn parse(text: &str) -> Option<LongDouble> {
        let (negative, text) = split_sign(text.as_bytes());
        let (text, radix, marker) = match text {
            [b'0', b'x', digits @ ..] => (digits, 16, b'p'),
            digits => (digits, 10, b'e'),
        };
        let (number, power) = match text.iter().position(|byte| *byte == marker) {
            Some(end) => (&text[..end], exponent(&text[end + 1..])?),
            None => (text, 0),
        };
        let point = number.iter().position(|byte| *byte == b'.').unwrap_or(number.len());
        let fraction = number.get(point + 1..).unwrap_or_default();
        let digits = [&number[..point], fraction].concat();
        let Some(first) = digits.iter().position(|digit| *digit != b'0') else {
            return Some(LongDouble::ZERO);
        };
        let mut value = Big(Vec::new());
        for digit in &digits[first..] {
            value.multiply_add(radix, char::from(*digit).to_digit(radix)?);
        }
        let (exponent, inexact) = if radix == 16 {
            (power - 4 * fraction.len() as i32, false)
        } else {
            let power = power - fraction.len() as i32;
            if (power + (digits.len() - first) as i32).abs() > 5000 {
                return None;
            }
            value.multiply_power_of_ten(power)
        };
        let (top, shift, lost) = value.top_bits();
        let result = LongDouble::round(negative, top, exponent + shift, lost || inexact)?;
        (result.mantissa != 0).then_some(result)
    }

    pub(super) fn to_text(number: &LongDouble) -> String {
        const DECIMALS: u128 = 100_000_000_000_000_000;
        let (whole, fraction) = if number.exponent >= 0 {
            let mut whole = Big(vec![number.mantissa as u32, (number.mantissa >> 32) as u32]);
            whole.shift_left(number.exponent as u32);
            (whole.into_decimal(), 0)
        } else {
            let scaled = u128::from(number.mantissa) * DECIMALS;
            let rounded = shift_and_round(scaled, number.exponent.unsigned_abs(), false);
            ((rounded / DECIMALS).to_string(), rounded % DECIMALS)
        };
        let mut text = if number.negative { format!("-{whole}") } else { whole };
        if fraction != 0 {
            text.push_str(format!(".{fraction:017}").trim_end_matches('0'));
        }
        if text == "-0" { "0".to_owned() } else { text }
    }
}

/// Returns the exact decimal representation of (`mantissa` + 1/2) × 2^`exponent`. This is exactly
/// halfway between two adjacent representable numbers, so the smallest change flips the rounding
/// direction.
fn halfway_decimal(mantissa: u64, exponent: i32) -> String {
    let doubled = u128::from(mantissa) * 2 + 1;
    let limbs = (0..3).map(|place| (doubled >> (32 * place)) as u32).collect();
    let mut digits = digit_by_digit::Big(limbs);
    let power = exponent - 1;
    if power >= 0 {
        digits.shift_left(power.unsigned_abs());
        return digits.into_decimal();
    }
    // 2^-n is 5^n × 10^-n.
    (0..-power).for_each(|_| digits.multiply_add(5, 0));
    format!("{}e{power}", digits.into_decimal())
}

fn check_against_reference(text: &str) -> Result<(), TestCaseError> {
    let parsed = LongDouble::parse(text.as_bytes());
    let expected = digit_by_digit::parse(text);
    prop_assert_eq!(parsed.is_some(), expected.is_some(), "{}", text);
    if let (Some(number), Some(expected)) = (parsed, expected) {
        prop_assert_eq!(number.to_text(), digit_by_digit::to_text(&expected), "{}", text);
        let mantissa = i128::from(expected.mantissa) * if expected.negative { -1 } else { 1 };
        let exact = |mantissa, exponent| BigInt::from(mantissa) << (exponent - EXPONENT_MIN);
        let is_same = exact(number.mantissa, number.exponent) == exact(mantissa, expected.exponent);
        prop_assert!(is_same, "{}", text);
    }
    Ok(())
}

fn mantissa() -> impl Strategy<Value = u64> {
    let any_normal = any::<u64>().prop_map(|bits| bits | 1 << 63);
    prop_oneof![4 => any_normal, 1 => Just(u64::MAX), 1 => Just(1 << 63), 1 => 1..1_000u64]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn decimal_numbers_match_reference_implementation(
        sign in "-?",
        whole in prop_oneof!["[0-9]{1,40}", "[0-9]{1,2000}", "0{0,9}9{1,4932}", "10{4900,4935}"],
        fraction in prop_oneof!["", "\\.[0-9]{0,40}", "\\.0{0,2500}[0-9]{0,100}", "\\.9{2000}"],
        power in prop_oneof![
            3 => Just(None),
            3 => (-40..40).prop_map(Some),
            3 => (-10_100..5_000).prop_map(Some),
            1 => (-4_970..-4_930).prop_map(Some),
            1 => (4_925..4_940).prop_map(Some),
        ],
    ) {
        let power = power.map(|power| format!("e{power}")).unwrap_or_default();
        let text = format!("{sign}{whole}{fraction}{power}");
        if text.len() <= TEXT_BYTES_MAX {
            check_against_reference(&text)?;
        }
    }

    #[test]
    fn hexadecimal_numbers_match_reference_implementation(
        text in "-?0x[0-9a-f]{1,40}(\\.[0-9a-f]{0,40})?(p-?(1[56])?[0-9]{3})?",
    ) {
        check_against_reference(&text)?;
    }

    /// The generated exponents include that of the largest finite numbers, where rounding up
    /// overflows.
    #[test]
    fn halfway_cases_round_like_reference_implementation(
        mantissa in mantissa(),
        exponent in prop_oneof![-200..200, -7_000..EXPONENT_TOP - 64, Just(EXPONENT_TOP - 64)],
    ) {
        let text = halfway_decimal(mantissa, exponent);
        let (digits, power) = text.split_once('e').unwrap_or((&text, "0"));
        let power: i32 = power.parse().expect("an exponent");
        // Build a number just below the halfway point: append 30 zeros to its digits, then subtract 1.
        let (kept, zeros) = digits.split_at(digits.trim_end_matches('0').len());
        let (kept, last) = kept.split_at(kept.len() - 1);
        let last = last.parse::<u8>().expect("a digit") - 1;
        let below = format!("{kept}{last}{}e{}", "9".repeat(zeros.len() + 30), power - 30);
        let above = format!("{digits}{}1e{}", "0".repeat(29), power - 30);
        for text in [text.clone(), below, above] {
            if text.len() <= TEXT_BYTES_MAX {
                check_against_reference(&text)?;
            }
            if text.len() < TEXT_BYTES_MAX {
                check_against_reference(&format!("-{text}"))?;
            }
        }
    }
}
