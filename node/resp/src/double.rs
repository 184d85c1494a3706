//! Formats floats as Redis does.

mod digits;

use std::fmt;

use self::digits::Decimal;

/// Formats a float compactly, such as `0.1`. The output parses back to the same float.
#[derive(Clone, Copy)]
pub struct DoubleText(pub f64);

impl fmt::Display for DoubleText {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// Integers up to this magnitude are printed with all their digits.
        const INTEGER_MAX: f64 = (1u64 << 62) as f64;
        if self.0.is_nan() {
            return out.write_str("nan");
        }
        if self.0.is_sign_negative() {
            out.write_str("-")?;
        }
        let size = self.0.abs();
        if size.is_infinite() {
            out.write_str("inf")
        } else if size <= INTEGER_MAX && size.fract() == 0.0 {
            out.write_str(itoa::Buffer::new().format(size as u64))
        } else {
            write_decimal(Decimal::of(size), out)
        }
    }
}

fn write_decimal(decimal: Decimal, out: &mut fmt::Formatter<'_>) -> fmt::Result {
    let mut buffer = itoa::Buffer::new();
    let digits = buffer.format(decimal.digits);
    // The decimal exponents of the last and the first digit.
    let last_power = decimal.exponent;
    let first_power = last_power + digits.len() as i32 - 1;
    let is_plain = (-6..=7).contains(&last_power) || (-3..=3).contains(&first_power);
    if !is_plain {
        let (first, rest) = digits.split_at(1);
        let point = if rest.is_empty() { "" } else { "." };
        write!(out, "{first}{point}{rest}e{first_power:+}")
    } else if last_power >= 0 {
        write!(out, "{digits:0<width$}", width = first_power as usize + 1)
    } else if first_power >= 0 {
        let (integer, fraction) = digits.split_at(first_power as usize + 1);
        write!(out, "{integer}.{fraction}")
    } else {
        write!(out, "0.{digits:0>width$}", width = -last_power as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_are_formatted_like_redis() {
        let texts = "3 -0 0.1 -2.5 0.000001 1e-7 0.001234567 1.234567e-4 1234.1234567 \
                     1.23451234567e+4 12345.123456 4611686018427387904 4611686018427389000 5e+18 \
                     12345678901230000000 1.234567890123e+20 500.93942500000003 5e-324 -inf nan";
        for text in texts.split(' ') {
            assert_eq!(DoubleText(text.parse().unwrap()).to_string(), text);
        }
    }

    #[test]
    fn floats_of_each_exponent_survive_a_round_trip() {
        for exponent in 0..2047 {
            for fraction in [0, 1, 0x9_e377_9b97_f4a7, (1 << 52) - 1] {
                let value = f64::from_bits(exponent << 52 | fraction);
                assert_eq!(DoubleText(value).to_string().parse(), Ok(value));
            }
        }
    }
}
