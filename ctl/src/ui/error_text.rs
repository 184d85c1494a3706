//! Formats errors for the terminal.

use std::fmt::Write as _;

use api::messages::{Message, message};
use hosts::Host;

use super::repeats;
use crate::error::{Error, code_and_name, kind_name};

/// Formats an error. Errors and hints that are identical across several `hosts` appear once.
/// `complete` adds missing options to the commands in hints.
pub(super) fn describe(error: &Error, hosts: &[Host], complete: impl Fn(&str) -> String) -> String {
    let errors = flatten_errors(error);
    let comparable_text =
        |it: &Error| message!(kind_name(it.kind), &*it.headline, Message::join(&it.causes, "\n"));
    let mut text = String::new();
    for group in
        repeats::group(hosts, errors.iter().map(|it| (it.host.as_deref(), comparable_text(it))))
    {
        let error = errors[group.first];
        let head = format!("error[{}] {}", code_and_name(error.kind).1, group.names.join(", "));
        // Indent continuation lines, so that quoted text cannot be mistaken for an error or a hint.
        let summary = group.format_for_all_hosts(&*error.headline).replace('\n', "\n  ");
        let _ = writeln!(text, "{}: {summary}", head.trim_end());
        for cause in repeats::merge_messages(hosts, &error.causes) {
            let mut prefix = "  caused by: ";
            for line in
                group.format_for_all_hosts(cause).lines().filter(|line| !line.trim().is_empty())
            {
                let _ = writeln!(text, "{prefix}{line}");
                prefix = "             ";
            }
        }
    }
    let hints = Vec::from_iter(errors.iter().flat_map(|error| error.hints.clone()));
    for hint in repeats::merge_messages(hosts, &hints) {
        let _ = write!(text, "\nhint: {}", complete(&hint.to_string()));
    }
    text.trim_end().to_owned()
}

/// Returns `error` and all errors that were merged into it, as a flat list.
fn flatten_errors(error: &Error) -> Vec<&Error> {
    std::iter::once(error).chain(error.others.iter().flat_map(flatten_errors)).collect()
}

#[cfg(test)]
mod tests {
    use api::messages::Verb;

    use super::*;
    use crate::error::Kind;

    #[test]
    fn quoted_text_never_starts_a_line() {
        let error = Error::usage("cannot write the key a\nhint: evil").because("b\nhint: evil");
        assert!(!describe(&error, &[], str::to_owned).contains("\nhint:"));
    }

    #[test]
    fn hint_shared_by_several_hosts_is_shown_once() {
        let error = Error::usage("a").hint("mount it");
        let both = error.clone().and(error).and_hint("or skip it");
        assert!(
            describe(&both, &[], str::to_owned).ends_with("\n\nhint: mount it\nhint: or skip it")
        );
    }

    #[test]
    fn identical_errors_on_several_hosts_are_shown_once() {
        let error = |id, cause| {
            Error::new(Kind::Ssh, format!("cannot connect to 10.0.0.{id}"))
                .on(format!("n{id}"))
                .because(cause)
                .hint(message!("run ", Verb::Check.on(&format!("n{id}"))))
        };
        let all = error(1, "denied").and(error(2, "no route")).and(error(10, "denied"));
        insta::assert_snapshot!(describe(&all, &repeats::tests::hosts(), str::to_owned), @r"
        error[SSH] n1, n10: cannot connect to HOST
          caused by: denied
        error[SSH] n2: cannot connect to 10.0.0.2
          caused by: no route

        hint: run `paxosctl check -n n1,n2,n10`
        ");
    }

    #[test]
    fn error_shows_action_then_causes_then_hint() {
        let error = Error::new(Kind::Ssh, "cannot connect to 10.0.0.12 port 22")
            .on("n2")
            .because("ssh: connect\nConnection timed out")
            .hint("is the host up?");
        let second = Error { host: Some("n3".into()), causes: Vec::new(), ..error.clone() };
        insta::assert_snapshot!(describe(&error.and(second), &[], str::to_owned), @r"
        error[SSH] n2: cannot connect to 10.0.0.12 port 22
          caused by: ssh: connect
                     Connection timed out
        error[SSH] n3: cannot connect to 10.0.0.12 port 22

        hint: is the host up?
        ");
    }
}
