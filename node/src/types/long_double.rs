//! The 80-bit floating-point numbers of x86 (`long double` in C), computed with integers. Redis
//! uses them for `INCRBYFLOAT`, and our nodes must compute the same digits on any machine. Results
//! are rounded to the nearest number, or to the one with an even mantissa if two are equally near.

/// Maximum length of a number's text. Redis rejects longer texts.
const TEXT_BYTES_MAX: usize = 5 * 1024 - 1;
/// The lowest exponent of a number, because the smallest positive number is 2^-16445.
const EXPONENT_MIN: i32 = -16445;
/// Results of 2^16384 or more are infinite.
const EXPONENT_TOP: i32 = 16384;
/// The exponent of an infinite number.
const INFINITE: i32 = i32::MAX;

/// A finite number has the value `mantissa` × 2^`exponent`. The top bit of the mantissa is set,
/// except for zero and for very small numbers. The exponent of these is `EXPONENT_MIN`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LongDouble {
    negative: bool,
    mantissa: u64,
    exponent: i32,
}

impl LongDouble {
    /// Maximum length of a formatted number: 2^16384 has 4 933 digits, and there may be a sign.
    pub(super) const LENGTH_MAX: usize = 4934;

    const ZERO: LongDouble = LongDouble { negative: false, mantissa: 0, exponent: EXPONENT_MIN };

    /// Returns `None` for an invalid text, and for numbers that are too large or too close to zero.
    pub(super) fn parse(text: &[u8]) -> Option<LongDouble> {
        if text.len() > TEXT_BYTES_MAX {
            return None;
        }
        let (negative, digits) = split_sign(text);
        if digits.eq_ignore_ascii_case(b"inf") || digits.eq_ignore_ascii_case(b"infinity") {
            return Some(LongDouble { negative, exponent: INFINITE, ..LongDouble::ZERO });
        }
        match digits {
            [b'0', b'x' | b'X', digits @ ..] => LongDouble::finite(digits, 16, b'p', negative),
            digits => LongDouble::finite(digits, 10, b'e', negative),
        }
    }

    /// Parses a finite number. `marker` is the letter before the exponent, which is always decimal.
    fn finite(text: &[u8], radix: u32, marker: u8, negative: bool) -> Option<LongDouble> {
        let is_marker = |byte: &u8| byte.eq_ignore_ascii_case(&marker);
        let (number, power) = match text.iter().position(is_marker) {
            Some(end) => (&text[..end], exponent(&text[end + 1..])?),
            None => (text, 0),
        };
        let point = number.iter().position(|byte| *byte == b'.').unwrap_or(number.len());
        let fraction = number.get(point + 1..).unwrap_or_default();
        let digits = [&number[..point], fraction].concat();
        if digits.is_empty() || !digits.iter().all(|digit| char::from(*digit).is_digit(radix)) {
            return None;
        }
        let Some(first) = digits.iter().position(|digit| *digit != b'0') else {
            return Some(LongDouble::ZERO);
        };
        let mut value = Big(Vec::new());
        for group in digits[first..].chunks(DIGITS_AT_ONCE) {
            let add = |sum: u64, digit: &u8| {
                Some(sum * u64::from(radix) + u64::from(char::from(*digit).to_digit(radix)?))
            };
            let factor = u64::from(radix).pow(group.len() as u32);
            value.multiply_add(factor, group.iter().try_fold(0, add)?);
        }
        // The number is `top` × 2^`exponent`, or a little larger if `lost` is true.
        let (top, exponent, lost) = if radix == 16 {
            let (top, shift, lost) = value.top_bits();
            (top, power - 4 * fraction.len() as i32 + shift, lost)
        } else {
            let power = power - fraction.len() as i32;
            // The value is about 10^(`power` + number of digits). Reject it here if it is far too
            // large or far too small.
            if (power + (digits.len() - first) as i32).abs() > 5000 {
                return None;
            }
            // Multiply or divide only by 5^`power`. For the factor 2^`power`, add `power` to the
            // exponent.
            let (top, shift, lost) = if power >= 0 {
                value.multiply_power_of_five(power.unsigned_abs());
                value.top_bits()
            } else {
                let mut divisor = Big(vec![1]);
                divisor.multiply_power_of_five(power.unsigned_abs());
                value.divide(divisor)
            };
            (top, power + shift, lost)
        };
        let result = LongDouble::round(negative, top, exponent, lost)?;
        (result.mantissa != 0).then_some(result)
    }

    /// Adds two numbers and rounds the result. Returns `None` if it is infinite or not a number.
    pub(super) fn plus(self, other: LongDouble) -> Option<LongDouble> {
        let magnitude = |number: &LongDouble| (number.exponent, number.mantissa);
        let (small, large) =
            if magnitude(&self) < magnitude(&other) { (self, other) } else { (other, self) };
        if large.exponent == INFINITE {
            return None;
        }
        // Add the mantissas with 63 more bits than the result needs. The smaller number is shifted
        // to the exponent of the larger one. `lost` is true if the shift has removed a bit that was
        // set.
        let distance = (large.exponent - small.exponent) as u32;
        let (shifted, lost) = shift_right(u128::from(small.mantissa) << 63, distance);
        let high = u128::from(large.mantissa) << 63;
        let sum = match large.negative == small.negative {
            true => high + shifted,
            // If the shift has removed a bit, the exact difference lies between two integers. Pass
            // the lower one to `round`.
            false => high - shifted - u128::from(lost),
        };
        LongDouble::round(large.negative, sum, large.exponent - 63, lost)
    }

    /// Rounds `bits` × 2^`exponent` to the nearest number. If `lost` is true, the exact value is a
    /// little larger than `bits`, by less than 1. Returns `None` if the result is infinite.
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

    /// Formats a finite number as Redis does: `%.17Lf` without trailing zeros.
    pub(super) fn to_text(self) -> String {
        const DECIMALS: u128 = 100_000_000_000_000_000;
        let (whole, fraction) = if self.exponent >= 0 {
            (decimal(self.mantissa, self.exponent as u32), 0)
        } else {
            let scaled = u128::from(self.mantissa) * DECIMALS;
            let rounded = shift_and_round(scaled, self.exponent.unsigned_abs(), false);
            ((rounded / DECIMALS).to_string(), rounded % DECIMALS)
        };
        let mut text = if self.negative { format!("-{whole}") } else { whole };
        if fraction != 0 {
            text.push_str(format!(".{fraction:017}").trim_end_matches('0'));
        }
        if text == "-0" { "0".to_owned() } else { text }
    }
}

pub(super) fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    }
}

/// Parses an exponent. Limits it to ±1 000 000, which is already far too large for a number.
fn exponent(text: &[u8]) -> Option<i32> {
    let (negative, digits) = split_sign(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let bounded = |value: i32, digit: &u8| (value * 10 + i32::from(digit - b'0')).min(1_000_000);
    let value = digits.iter().fold(0, bounded);
    Some(if negative { -value } else { value })
}

/// Shifts `bits` to the right. Returns also whether any of the removed bits was set.
fn shift_right(bits: u128, by: u32) -> (u128, bool) {
    match by {
        0 => (bits, false),
        1..=127 => (bits >> by, bits << (128 - by) != 0),
        _ => (0, bits != 0),
    }
}

/// Divides `bits` by 2^`by` and rounds to the nearest integer, or to the even one if two are
/// equally near. `by` is at least 1. If `lost` is true, the exact value is a little larger than
/// `bits`.
fn shift_and_round(bits: u128, by: u32, lost: bool) -> u128 {
    let (doubled, rest) = shift_right(bits, by - 1);
    let rounds_up = doubled & 1 == 1 && (rest || lost || doubled & 2 == 2);
    (doubled >> 1) + u128::from(rounds_up)
}

/// Returns the decimal digits of `mantissa` × 2^`exponent`. `mantissa` is not 0.
fn decimal(mantissa: u64, exponent: u32) -> String {
    // Compute 2^`exponent` by squaring, because this needs far fewer steps than dividing a binary
    // number by 10 again and again.
    let mut number = vec![1];
    for bit in (0..u32::BITS - exponent.leading_zeros()).rev() {
        number = multiply_decimal(&number, &number);
        if exponent >> bit & 1 == 1 {
            number = multiply_decimal(&number, &[2]);
        }
    }
    let number = multiply_decimal(&number, &[mantissa % DECIMAL_BASE, mantissa / DECIMAL_BASE]);
    let mut groups = number.iter().rev();
    let mut text = groups.next().map(u64::to_string).unwrap_or_default();
    groups.for_each(|group| text.push_str(&format!("{group:018}")));
    text
}

/// The base of the digits in [`multiply_decimal`].
const DECIMAL_BASE: u64 = 1_000_000_000_000_000_000;

/// Multiplies two numbers of up to 5 000 decimal digits. Their digits have the base 10^18, the
/// lowest first. The product has no leading zeros.
fn multiply_decimal(one: &[u64], other: &[u64]) -> Vec<u64> {
    let mut carry = 0;
    let column = |index: usize| {
        let range = (index + 1).saturating_sub(other.len())..one.len().min(index + 1);
        let products = range.map(|place| u128::from(one[place]) * u128::from(other[index - place]));
        // 128 bits are enough for the sum of 340 products.
        let sum = carry + products.sum::<u128>();
        carry = sum / u128::from(DECIMAL_BASE);
        (sum - carry * u128::from(DECIMAL_BASE)) as u64
    };
    let mut product: Vec<u64> = (0..one.len() + other.len()).map(column).collect();
    product.truncate(product.iter().rposition(|digit| *digit != 0).map_or(0, |last| last + 1));
    product
}

/// Number of digits that are added to a [`Big`] in one step. 16^15 fits into 64 bits.
const DIGITS_AT_ONCE: usize = 15;

/// A positive integer of any size: 64-bit digits, the lowest first, without leading zeros.
struct Big(Vec<u64>);

impl Big {
    fn multiply_add(&mut self, factor: u64, addend: u64) {
        let mut carry = u128::from(addend);
        for limb in &mut self.0 {
            carry += u128::from(*limb) * u128::from(factor);
            *limb = carry as u64;
            carry >>= 64;
        }
        if carry != 0 {
            self.0.push(carry as u64);
        }
    }

    fn multiply_power_of_five(&mut self, power: u32) {
        // 5^27 is the largest power of five that fits into 64 bits.
        for _ in 0..power / 27 {
            self.multiply_add(5u64.pow(27), 0);
        }
        self.multiply_add(5u64.pow(power % 27), 0);
    }

    /// Divides by `divisor`, and returns the quotient in the form of [`Big::top_bits`].
    fn divide(mut self, mut divisor: Big) -> (u128, i32, bool) {
        // `round` needs at least 65 bits. Compute 66, because the first bit may be 0.
        const BITS: i32 = 66;
        let shift = self.bit_count() - divisor.bit_count();
        let shifted = if shift < 0 { &mut self } else { &mut divisor };
        shifted.shift_left(shift.unsigned_abs());
        let mut quotient = 0;
        for _ in 0..BITS {
            quotient <<= 1;
            if self.is_at_least(&divisor) {
                self.subtract(&divisor);
                quotient |= 1;
            }
            self.multiply_add(2, 0);
        }
        (quotient, shift + 1 - BITS, !self.0.is_empty())
    }

    fn bit_count(&self) -> i32 {
        64 * self.0.len() as i32 - self.0.last().map_or(0, |limb| limb.leading_zeros() as i32)
    }

    fn is_at_least(&self, other: &Big) -> bool {
        let lengths = self.0.len().cmp(&other.0.len());
        lengths.then_with(|| self.0.iter().rev().cmp(other.0.iter().rev())).is_ge()
    }

    /// Subtracts a number that is not larger.
    fn subtract(&mut self, other: &Big) {
        let mut borrow = false;
        for (index, limb) in self.0.iter_mut().enumerate() {
            let less = other.0.get(index).copied().unwrap_or(0);
            let (difference, is_below) = limb.overflowing_sub(less);
            let (difference, is_still_below) = difference.overflowing_sub(borrow.into());
            *limb = difference;
            borrow = is_below || is_still_below;
        }
        while self.0.last() == Some(&0) {
            self.0.pop();
        }
    }

    fn shift_left(&mut self, by: u32) {
        self.multiply_add(1 << (by % 64), 0);
        self.0.splice(0..0, std::iter::repeat_n(0, by as usize / 64));
    }

    /// Returns the highest bits: all of a short number, and at least 65 of a long one. Also returns
    /// the number of lower bits, and whether one of them is set.
    fn top_bits(&self) -> (u128, i32, bool) {
        let (low, top) = self.0.split_at(self.0.len().saturating_sub(2));
        let bits = top.iter().rev().fold(0, |bits, limb| (bits << 64) | u128::from(*limb));
        (bits, 64 * low.len() as i32, low.iter().any(|limb| *limb != 0))
    }
}

#[cfg(test)]
mod tests;
