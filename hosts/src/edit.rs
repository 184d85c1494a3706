//! Changes a host in the text of an inventory. All other text stays the same. A JSON
//! inventory is not edited, because another program generates it.

use config::Span;
use config::spanned::{self, Spanned};

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EditError {
    #[error("the inventory is not valid TOML")]
    Unreadable,
    #[error(
        "the inventory is JSON, which another program generates: make the change in that program"
    )]
    Json,
    #[error(
        "cannot edit the inventory, because its hosts are written in one line: write each \
         of them as its own [[host]] table"
    )]
    Inline,
    #[error("there is no host {0}")]
    Missing(String),
}

/// Turns the lines of a host into comments. They stay in the text, to show that the id was used.
pub fn remove_host(text: &str, name: &str) -> Result<String, EditError> {
    let tree = read(text)?;
    let host = find(text, &tree, name)?;
    let (mut edited, mut start) = (String::new(), 0);
    for line in text.split_inclusive('\n') {
        let span = start..start + line.len();
        if span.contains(&host.span.start) {
            edited += "# Removed from the cluster:\n";
        }
        edited += if has_text_in(host, &span) { "# " } else { "" };
        edited += line;
        start = span.end;
    }
    Ok(edited)
}

pub fn set_id(text: &str, name: &str, id: u32) -> Result<String, EditError> {
    let tree = read(text)?;
    let span = &find(text, &tree, name)?.get("id").ok_or(EditError::Unreadable)?.span;
    Ok(format!("{}{id}{}", &text[..span.start], &text[span.end..]))
}

/// Whether a part of `value` is written in `line`. Other tables may stand between the parts of a
/// table, for example between `[[host]]` and `[host.labels]`.
fn has_text_in(value: &Spanned, line: &Span) -> bool {
    (value.span.start < line.end && line.start < value.span.end)
        || value.entries().iter().any(|(_, inner)| has_text_in(inner, line))
}

fn read(text: &str) -> Result<Spanned, EditError> {
    if text.trim_start().starts_with('{') {
        return Err(EditError::Json);
    }
    spanned::parse(text).map_err(|_| EditError::Unreadable)
}

/// Returns the `[[host]]` table with this name. Fails if a host is written as an inline table.
fn find<'t>(text: &str, tree: &'t Spanned, name: &str) -> Result<&'t Spanned, EditError> {
    let tables = tree.get("host").map_or(&[][..], Spanned::items);
    if tables.iter().any(|table| !text[table.span.clone()].starts_with("[[")) {
        return Err(EditError::Inline);
    }
    let is_called = |table: &&Spanned| table.get("name").and_then(Spanned::as_str) == Some(name);
    tables.iter().find(is_called).ok_or_else(|| EditError::Missing(name.to_owned()))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn removed_host_becomes_a_comment() {
        let text = "schema = 1\n\n[[host]]\nname = \"a\"\nid = 1 # one\n\n# the other\n[[host]]\n\
                    name = \"b\"\nid = 2\n[host.ssh]\nport = 22\n\n[guard]\nspread = \"zone\"\n";
        let without_both = "schema = 1\n\n# Removed from the cluster:\n# [[host]]\n# name = \"a\"\n\
                            # id = 1 # one\n\n# the other\n# Removed from the cluster:\n# [[host]]\n\
                            # name = \"b\"\n# id = 2\n# [host.ssh]\n# port = 22\n\n[guard]\n\
                            spread = \"zone\"\n";
        assert_eq!(remove_host(&remove_host(text, "a").unwrap(), "b").unwrap(), without_both);
        assert_eq!(remove_host(text, "c"), Err(EditError::Missing("c".to_owned())));
        assert_eq!(remove_host("{}", "c"), Err(EditError::Json));
    }

    #[test]
    fn inventory_that_cannot_be_edited_is_refused() {
        assert_eq!(remove_host("a = [", "a"), Err(EditError::Unreadable));
        assert_eq!(remove_host("host = [{ name = 'a' }]", "a"), Err(EditError::Inline));
    }

    #[test]
    fn host_is_removed_in_every_spelling() {
        for text in [
            "[['host']]\nname = 'a'\n['host'.labels]\nzone = 'z'",
            "[[\t\"ho\\u0073t\" ]]\r\nname = 'a'\r\nssh.port = 22\r\n",
            "[[host]]\nname = 'a'\nnote = '''\n[x]\n\n'''\nlist = [\n[1],\n]\nid = 1\n",
            "\u{feff}[[host]]\nname = 'a'\n[host.a.b]\nc = 1\n[host.a]\nd = 2\n",
        ] {
            let edited = remove_host(text, "a").unwrap();
            assert!(read(&edited).unwrap().entries().is_empty(), "{edited}");
        }
    }

    #[test]
    fn removal_of_a_host_keeps_the_tables_between_its_parts() {
        let text =
            "[[host]]\nname = \"n1\"\n[cluster]\nname = \"app\"\n[host.labels]\nzone = \"a\"\n";
        let kept = remove_host(text, "n1").unwrap();
        let kept = Vec::from_iter(kept.lines().filter(|line| !line.starts_with('#')));
        assert_eq!(kept, ["[cluster]", "name = \"app\""]);
    }
}
