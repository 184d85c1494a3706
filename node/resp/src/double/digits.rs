//! Generates the decimal digits of a float with the Grisu2 algorithm, from Florian Loitsch,
//! "Printing floating-point numbers quickly and accurately with integers".
//!
//! We cannot use the standard library, which always finds the shortest digit string. Redis uses
//! Grisu2, which produces different digits for about one float in a thousand.

/// The number `digits` × 10^`exponent`.
pub(super) struct Decimal {
    pub(super) digits: u64,
    pub(super) exponent: i32,
}

/// 10^`decimal` is about `mantissa` × 2^`binary`. The highest bit of `mantissa` is set.
#[derive(Clone, Copy)]
struct PowerOfTen {
    decimal: i32,
    mantissa: u64,
    binary: i32,
}

/// Every eighth power of ten, covering the whole `f64` range.
static POWERS: [PowerOfTen; 80] = {
    let mut powers = [PowerOfTen::new(0); 80];
    let mut index = 0;
    while index < powers.len() {
        powers[index] = PowerOfTen::new(8 * index as i32 - 308);
        index += 1;
    }
    powers
};

impl PowerOfTen {
    /// Computes 10^`decimal` with 128-bit precision, and rounds the mantissa to 64 bits.
    const fn new(decimal: i32) -> PowerOfTen {
        let mut wide: u128 = 1 << 127;
        let mut binary = -63;
        let mut count = 0;
        while count < decimal.abs() {
            if decimal > 0 {
                wide = (wide >> 4) * 10;
                binary += 4;
            } else {
                wide /= 10;
            }
            binary -= wide.leading_zeros() as i32;
            wide <<= wide.leading_zeros();
            count += 1;
        }
        PowerOfTen { decimal, mantissa: rounded_high_half(wide), binary }
    }
}

const fn rounded_high_half(wide: u128) -> u64 {
    ((wide + (1 << 63)) >> 64) as u64
}

/// The range of real numbers that round to one float, in fixed point and in units of 10^`exponent`.
struct Interval {
    low: u64,
    /// The float itself.
    middle: u64,
    high: u64,
    /// Number of fractional bits. It is at most 60, so ten times a fraction fits in a u64.
    fraction_bits: i32,
    exponent: i32,
}

impl Interval {
    fn around(value: f64) -> Interval {
        let fraction = value.to_bits() & ((1 << 52) - 1);
        let (mantissa, binary) = match (value.to_bits() >> 52) as i32 {
            0 => (fraction, -1074),
            biased => (fraction | 1 << 52, biased - 1075),
        };
        let shift = mantissa.leading_zeros() as i32;
        let middle = mantissa << shift;
        let above = 1 << (shift - 1);
        // If the value is a power of two, the next lower float is only half as far away as the next
        // higher one.
        let below = if fraction == 0 { above / 2 } else { above };

        let fraction_bits = |power: &PowerOfTen| shift - binary - power.binary - 64;
        let power = &POWERS[POWERS.partition_point(|power| fraction_bits(power) > 60)];
        let scaled = |number| rounded_high_half(u128::from(number) * u128::from(power.mantissa));
        // Narrow the interval at both ends, because each product can be off by 1.
        Interval {
            low: scaled(middle - below) + 1,
            middle: scaled(middle),
            high: scaled(middle + above) - 1,
            fraction_bits: fraction_bits(power),
            exponent: -power.decimal,
        }
    }
}

impl Decimal {
    /// Converts a float to decimal digits. `value` must be finite and greater than zero.
    pub(super) fn of(value: f64) -> Decimal {
        let Interval { low, middle, high, fraction_bits, exponent } = Interval::around(value);
        let first_power = (high >> fraction_bits).ilog10();
        let mut result = Decimal { digits: 0, exponent: exponent + first_power as i32 };
        // The place value of the result's last digit.
        let mut unit = 10u64.pow(first_power) << fraction_bits;
        // The distance from `high` down to the result so far, to the float itself, and to `low`.
        let mut to_result = high;
        let mut to_middle = high - middle;
        let mut to_low = high - low;

        // Take digits of `high` until the result is in the interval.
        loop {
            result.digits = 10 * result.digits + to_result / unit;
            to_result %= unit;
            // Stop once the result is inside the interval. As in Redis, a result equal to `low`
            // counts only if no fractional digits have been generated yet.
            if to_result < to_low || (to_result == to_low && result.exponent >= exponent) {
                break;
            }
            result.exponent -= 1;
            if unit > 1 << fraction_bits {
                unit /= 10;
            } else {
                to_result *= 10;
                to_middle *= 10;
                to_low *= 10;
            }
        }
        // Lower the last digit while the result stays in the interval and gets closer to the float.
        while to_low - to_result >= unit
            && to_middle.abs_diff(to_result + unit) < to_middle.abs_diff(to_result)
        {
            result.digits -= 1;
            to_result += unit;
        }
        result
    }
}
