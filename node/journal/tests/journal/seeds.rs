//! Selects the seeds for the randomized tests, and prints the command that reproduces a failure.

use std::ops::Range;

/// The environment variable `FROM` sets the first seed, and `SEEDS` the number of seeds.
pub(crate) fn selected(count_default: u64) -> Range<u64> {
    let from = number_from("FROM").unwrap_or(0);
    from..from + number_from("SEEDS").unwrap_or(count_default)
}

/// Runs one seed of the test named `test`.
pub(crate) fn run<T>(test: &str, seed: u64, body: fn(u64) -> T) -> T {
    std::panic::catch_unwind(move || body(seed)).unwrap_or_else(|_| {
        panic!("seed {seed} failed:\n  FROM={seed} SEEDS=1 cargo test -p journal {test}")
    })
}

fn number_from(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")))
}
