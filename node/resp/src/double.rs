//! Formats floats as Redis does.

/// Returns a float as C's `%.17g` does.
pub fn format_double(value: f64) -> String {
    const DIGITS: i32 = 17;
    if !value.is_finite() {
        return value.to_string().to_ascii_lowercase();
    }
    // Most scores are integers, which have a faster way.
    if value != 0.0 && value.abs() < 1e15 && value.fract() == 0.0 {
        return (value as i64).to_string();
    }
    let scientific = format!("{value:.*e}", DIGITS as usize - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("this format has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    if (-4..DIGITS).contains(&exponent) {
        return without_last_zeros(&format!("{value:.*}", (DIGITS - 1 - exponent) as usize));
    }
    format!("{}e{exponent:+03}", without_last_zeros(mantissa))
}

fn without_last_zeros(number: &str) -> String {
    match number.contains('.') {
        true => number.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => number.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_have_17_digits() {
        let values = [3.0, -0.0, 0.1, 1e16, 1e17, 1.5e-5, f64::NEG_INFINITY];
        let texts = "3 -0 0.10000000000000001 10000000000000000 1e+17 1.5e-05 -inf";
        assert_eq!(values.map(format_double).join(" "), texts);
    }
}
