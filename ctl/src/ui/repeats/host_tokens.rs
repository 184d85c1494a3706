//! Replaces a known host's name, addresses and HTTP port in free-form text. Such text is quoted
//! from ssh, the operating system and the nodes, which do not provide these values in structured
//! form.

use hosts::Host;

/// Two placeholders for each of a host's [`host_tokens`]: a control character that is used when
/// comparing messages, and a word that is shown in merged messages.
const PLACEHOLDERS: [(&str, &str); 4] =
    [("\u{1}", "NODE"), ("\u{2}", "HOST"), ("\u{3}", "HOST"), ("\u{4}", "PORT")];

fn host_tokens(host: &Host) -> [String; 4] {
    [host.name.clone(), host.address.clone(), host.advertise.clone(), host.http_port.to_string()]
}

/// Replaces the name, addresses and port of `host` with placeholders, so that text about different
/// hosts can be compared.
pub(super) fn pattern(text: &str, host: &Host) -> String {
    let mut text = text.to_owned();
    for (word, (placeholder, _)) in host_tokens(host).iter().zip(PLACEHOLDERS) {
        text = replace_word(&text, word, placeholder);
    }
    text
}

/// Rewrites a `text` about the first of `hosts` so that it applies to all of them. A name, address
/// or port that differs between the hosts becomes `NODE`, `HOST` or `PORT`.
pub(super) fn generalize(text: &str, hosts: &[&Host]) -> String {
    let mut text = text.to_owned();
    let Some(first) = hosts.first() else { return text };
    for (index, word) in host_tokens(first).iter().enumerate() {
        if hosts.iter().any(|host| host_tokens(host)[index] != *word) {
            text = replace_word(&text, word, PLACEHOLDERS[index].1);
        }
    }
    text
}

pub(super) fn has_name(text: &str, name: &str) -> bool {
    word_positions(text, name).next().is_some()
}

/// Returns the positions of whole-word matches of `word`: `n1` does not match in `n10`.
fn word_positions(text: &str, word: &str) -> impl Iterator<Item = usize> {
    let is_word_char = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    text.match_indices(word).map(|(at, _)| at).filter(move |at| {
        !text[..*at].ends_with(is_word_char) && !text[at + word.len()..].starts_with(is_word_char)
    })
}

fn replace_word(text: &str, word: &str, replacement: &str) -> String {
    let mut replaced = String::new();
    let mut copied_until = 0;
    for at in word_positions(text, word) {
        replaced += &text[copied_until..at];
        replaced += replacement;
        copied_until = at + word.len();
    }
    replaced + &text[copied_until..]
}
