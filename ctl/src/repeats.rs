//! Merges messages that say the same about several hosts. Two messages are the same if they differ only
//! in the names, addresses and HTTP ports of their hosts. So no host can hide a message about another.

use hosts::Host;

/// Stand for the [`words_of`] a host: the character in a pattern, and the word in a merged message.
const PLACEHOLDERS: [(&str, &str); 4] =
    [("\u{1}", "NODE"), ("\u{2}", "HOST"), ("\u{3}", "HOST"), ("\u{4}", "PORT")];

fn words_of(host: &Host) -> [String; 4] {
    [host.name.clone(), host.address.clone(), host.advertise.clone(), host.http_port.to_string()]
}

/// One message about one or more hosts.
#[derive(Debug)]
pub struct Group<'a> {
    /// The position of the first of the merged messages.
    pub first: usize,
    pub names: Vec<&'a str>,
    pattern: String,
    hosts: Vec<&'a Host>,
}

/// Groups messages, each with the name of its host. The groups keep the order of the messages.
pub fn group<'a>(
    hosts: &'a [Host],
    messages: impl IntoIterator<Item = (Option<&'a str>, String)>,
) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'a>> = Vec::new();
    for (first, (name, mut pattern)) in messages.into_iter().enumerate() {
        let host = hosts.iter().find(|host| Some(&*host.name) == name);
        for (word, (mark, _)) in host.into_iter().flat_map(words_of).zip(PLACEHOLDERS) {
            pattern = replace_word(&pattern, &word, mark);
        }
        match groups.iter_mut().find(|group| group.pattern == pattern) {
            Some(group) => {
                group.names.extend(name.filter(|name| !group.names.contains(name)));
                group.hosts.extend(host);
            }
            None => {
                let (names, hosts) = (Vec::from_iter(name), Vec::from_iter(host));
                groups.push(Group { first, names, pattern, hosts });
            }
        }
    }
    groups
}

impl Group<'_> {
    /// Rewrites a part of the first message for all hosts. The caller shows their names beside it.
    pub fn for_all(&self, text: &str) -> String {
        let Some(first) = self.hosts.first() else { return text.to_owned() };
        let mut text = text.to_owned();
        for (index, word) in words_of(first).iter().enumerate() {
            if self.hosts.iter().any(|host| words_of(host)[index] != *word) {
                text = replace_word(&text, word, PLACEHOLDERS[index].1);
            }
        }
        if self.names.len() > 1 { self.select_all(&text, PLACEHOLDERS[0].1) } else { text }
    }

    /// Lets the suggested commands for `name` select all hosts.
    fn select_all(&self, text: &str, name: &str) -> String {
        replace_word(text, &format!("-n {name}"), &format!("-n {}", self.names.join(",")))
    }
}

/// Merges sentences that name their hosts, such as hints. The first name in a sentence is its host.
pub fn sentences(hosts: &[Host], texts: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
    let texts = Vec::from_iter(texts.into_iter().map(|text| text.to_string()));
    let subject = |text: &str| {
        let named = hosts.iter().filter_map(|it| Some((places(text, &it.name).next()?, &*it.name)));
        named.min().map(|(_, name)| name)
    };
    let mut merged = Vec::new();
    for group in group(hosts, texts.iter().map(|text| (subject(text), text.clone()))) {
        let mut text = texts[group.first].clone();
        if let [name, others @ ..] = &group.names[..]
            && !others.is_empty()
        {
            if places(&text, name).any(|at| !text[..at].ends_with("-n ")) {
                text += &format!(" (the same for {})", others.join(", "));
            }
            text = group.select_all(&text, name);
        }
        merged.push(text);
    }
    merged
}

/// Returns the positions of `word`, except inside longer words: `n1` is not in `n10`.
fn places(text: &str, word: &str) -> impl Iterator<Item = usize> {
    let is_of_word = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    text.match_indices(word).map(|(at, _)| at).filter(move |at| {
        !text[..*at].ends_with(is_of_word) && !text[at + word.len()..].starts_with(is_of_word)
    })
}

fn replace_word(text: &str, word: &str, by: &str) -> String {
    let (mut replaced, mut rest) = (String::new(), 0);
    for at in places(text, word) {
        replaced += &text[rest..at];
        replaced += by;
        rest = at + word.len();
    }
    replaced + &text[rest..]
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn hosts() -> Vec<Host> {
        let host =
            |id| format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"10.0.0.{id}\"\n");
        let text = format!("schema = 1\ncluster.name = \"a\"\n{}", [1, 2, 10].map(host).concat());
        hosts::parse(&text, "a.toml", "/".as_ref()).unwrap().hosts
    }

    #[test]
    fn equal_hints_become_one_whose_command_selects_all_hosts() {
        let down = |id| format!("n{id} is down (10.0.0.{id}:7381): `paxosctl start -n n{id}`");
        assert_eq!(
            sentences(&hosts(), [down(1), "no leader".to_owned(), down(10), down(1)]),
            [
                "n1 is down (10.0.0.1:7381): `paxosctl start -n n1,n10` (the same for n10)",
                "no leader"
            ]
        );
    }

    #[test]
    fn hints_with_any_other_difference_stay_apart() {
        for texts in [
            ["n1 is 5 slots behind", "n2 is 6 slots behind"],
            ["n1 refuses n2", "n2 refuses n1"],
            ["n1 has 10.0.0.1", "n2 has 10.0.0.1"],
            ["n1 refuses n10", "n2 refuses n20"],
        ] {
            assert_eq!(sentences(&hosts(), texts), texts);
        }
    }
}
