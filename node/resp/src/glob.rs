//! Glob matching for `KEYS`, `SCAN MATCH` and `CONFIG GET`, with the same results as Redis. The
//! worst-case time is proportional to the pattern length times the string length.

use crate::reply::Reply;

/// Whether `pattern` matches `text`. `steps` is a work budget that each byte comparison decrements.
/// Returns an error reply if it runs out.
pub fn matches(pattern: &[u8], text: &[u8], steps: &mut usize) -> Result<bool, Reply> {
    const TOO_LONG: &str = "ERR the pattern takes too long: use fewer `*`, or a longer prefix";
    // As in Redis, a pattern such as `**` does not match the empty string.
    if text.is_empty() {
        return Ok(matches!(pattern, b"" | b"*"));
    }
    let (mut pattern_rest, mut text_rest) = (pattern, text);
    // The backtracking point: the pattern after the last star, and the text after the bytes that
    // this star has matched so far. After each mismatch, the star matches one more byte. Earlier
    // stars never need to be retried, because the last star can match the same bytes.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        *steps = steps.checked_sub(1).ok_or_else(|| Reply::error(TOO_LONG))?;
        let step = match (pattern_rest, text_rest) {
            ([b'*'], _) => return Ok(true),
            ([b'*', tail @ ..], _) => {
                retry = Some((tail, text_rest));
                retry
            }
            (_, []) => return Ok(pattern_rest.is_empty()),
            (_, [byte, tail @ ..]) => {
                let (is_match, pattern) = match_element(pattern_rest, *byte);
                *steps = steps.saturating_sub(pattern_rest.len() - pattern.len());
                is_match.then_some((pattern, tail))
            }
        };
        match (step, retry) {
            (Some((pattern, text)), _) => (pattern_rest, text_rest) = (pattern, text),
            (None, Some((pattern, [_, text @ ..]))) => {
                (pattern_rest, text_rest) = (pattern, text);
                retry = Some((pattern, text));
            }
            (None, _) => return Ok(false),
        }
    }
}

/// Compares `byte` with the pattern's first element. Returns whether it matches, and the rest of
/// the pattern.
fn match_element(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    match pattern {
        [] => (false, pattern),
        [b'?', tail @ ..] => (true, tail),
        [b'[', tail @ ..] => match_class(tail, byte),
        [b'\\', escaped, tail @ ..] => (*escaped == byte, tail),
        [first, tail @ ..] => (*first == byte, tail),
    }
}

/// Compares `byte` with a character class such as `[a-z]`. `pattern` starts after the `[`. If the
/// `]` is missing, the class extends to the end of the pattern.
fn match_class(pattern: &[u8], byte: u8) -> (bool, &[u8]) {
    let (negated, mut rest) = match pattern {
        [b'^', tail @ ..] => (true, tail),
        tail => (false, tail),
    };
    let mut found = false;
    loop {
        let (is_listed, tail) = match rest {
            [b'\\', escaped, tail @ ..] => (*escaped == byte, tail),
            [b']', tail @ ..] | tail @ [] => return (found != negated, tail),
            [from, b'-', to, tail @ ..] => ((*from.min(to)..=*from.max(to)).contains(&byte), tail),
            [first, tail @ ..] => (*first == byte, tail),
        };
        (found, rest) = (found || is_listed, tail);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns() {
        let check = |pattern: &str, text: &str, expect: bool| {
            let found = matches(pattern.as_bytes(), text.as_bytes(), &mut 100);
            assert_eq!(found, Ok(expect), "{pattern} {text}");
        };
        check("", "", true);
        check("*", "", true);
        check("**", "", false);
        check("*", "a", true);
        check("a*", "a", true);
        check("a**", "a", true);
        check("*a", "aaa", true);
        check("*a?", "aab", true);
        check("h?llo", "hllo", false);
        check("h[ae]llo", "hallo", true);
        check("h[^e]llo", "hello", false);
        check("h[a-b]llo", "hbllo", true);
        check("h[b-a]llo", "hallo", true);
        check("[a", "a", true);
        check("[^", "a", true);
        check("[]", "]", false);
        check("\\*", "*", true);
        check("\\*", "a", false);
        check("a\\", "a\\", true);
        check("*ab*cd*", "xabxabcxcdx", true);
        check("*ab*cd", "xabxabcxcdx", false);
        check("a*b", "a", false);
    }

    /// PITFALLS 42: a non-matching pattern with many stars fails quickly, because the running time
    /// is not exponential in the number of stars.
    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = b"a*".repeat(50);
        assert_eq!(matches(&[&pattern[..], b"b"].concat(), &[b'a'; 500], &mut 10_000), Ok(false));
    }

    /// Processing one `*` must not scan all the `*`s that follow it. If it did, this test would run
    /// for hours.
    #[test]
    fn long_run_of_stars_is_fast() {
        let pattern = [&b"*".repeat(10_000_000)[..], b"b"].concat();
        assert_eq!(matches(&pattern, b"a", &mut 20_000_000), Ok(false));
    }

    /// The number of comparisons is at most the product of the two lengths. If the caller's budget
    /// is too small, the result is an error.
    #[test]
    fn comparisons_are_counted_and_limited() {
        let text = [b'a'; 1_000];
        let cost = |pattern: &[u8]| {
            let mut steps = 1 << 40;
            matches(pattern, &text, &mut steps).expect("enough steps");
            (1 << 40) - steps
        };
        assert!(cost(b"a*") < 10);
        let late = [&b"*"[..], &[b'a'; 500], b"b"].concat();
        assert!((250_000..2_000_000).contains(&cost(&late)), "{}", cost(&late));
        let class = [&b"*["[..], &[b'x'; 500], b"]b"].concat();
        assert!((500_000..2_000_000).contains(&cost(&class)), "{}", cost(&class));
        assert!(matches(&late, &text, &mut 100_000).is_err());
        assert_eq!(matches(b"a*a", &text, &mut 100_000), Ok(true));
    }
}
