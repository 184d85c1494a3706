//! Merges messages that say the same thing about several hosts. Messages are merged only if they
//! differ in nothing but their hosts' names, addresses and HTTP ports, so one host cannot suppress
//! a message about another.

mod host_tokens;

use api::messages::{Message, Part};
use hosts::Host;
use monitoring::health::Problem;

/// Placeholder for the host name in a message's suggested commands, used while comparing messages.
/// No real host can have this name.
const ANY_HOST: &str = "*";

/// One message about one or more hosts.
#[derive(Debug)]
pub struct Group<'a> {
    /// The index of the first merged message.
    pub first: usize,
    pub names: Vec<&'a str>,
    pattern: Vec<Part>,
    hosts: Vec<&'a Host>,
}

/// Groups messages that are identical apart from their host. Each message is paired with its host's
/// name, if it has one. The groups preserve the order of the messages.
pub fn group<'a>(
    hosts: &'a [Host],
    messages: impl IntoIterator<Item = (Option<&'a str>, Message)>,
) -> Vec<Group<'a>> {
    let mut groups: Vec<Group<'a>> = Vec::new();
    for (index, (name, mut message)) in messages.into_iter().enumerate() {
        let host = hosts.iter().find(|host| Some(&*host.name) == name);
        if let Some(host) = host {
            // Replace the host with placeholders, so that messages about different hosts can
            // compare equal.
            message = retarget_commands(message, &host.name, &[ANY_HOST]);
            message = map_texts(message, |text| host_tokens::pattern(text, host));
        }
        let pattern = message.parts;
        match groups.iter_mut().find(|group| group.pattern == pattern) {
            Some(group) => {
                if let Some(name) = name
                    && !group.names.contains(&name)
                {
                    group.names.push(name);
                }
                group.hosts.extend(host);
            }
            None => {
                let (names, hosts) = (Vec::from_iter(name), Vec::from_iter(host));
                groups.push(Group { first: index, names, pattern, hosts });
            }
        }
    }
    groups
}

impl Group<'_> {
    /// Rewrites `message`, which is a part of the group's first message, so that it applies to all
    /// hosts in the group. The caller prints the host names next to it.
    pub fn format_for_all_hosts(&self, message: impl Into<Message>) -> String {
        let message = map_texts(message.into(), |text| host_tokens::generalize(text, &self.hosts));
        match self.hosts.first() {
            Some(first) => retarget_commands(message, &first.name, &self.names).to_string(),
            None => message.to_string(),
        }
    }
}

/// Merges messages that are identical apart from their host. The merged message itself names the
/// other hosts, either in its commands or with "(same for …)".
pub fn merge_messages(hosts: &[Host], messages: &[Message]) -> Vec<Message> {
    let mut merged = Vec::new();
    for group in group(hosts, messages.iter().map(|it| (shown_subject(it), it.clone()))) {
        let mut message = messages[group.first].clone();
        if let [name, others @ ..] = &group.names[..]
            && !others.is_empty()
        {
            if mentions(&message, name) {
                message = message.and(format!(" (same for {})", others.join(", ")));
            }
            message = retarget_commands(message, name, &group.names);
        }
        merged.push(message);
    }
    merged
}

/// The text of a problem that one or more hosts have.
pub(super) struct MergedProblem {
    pub(super) is_warning: bool,
    pub(super) cause: String,
    pub(super) advice: Option<String>,
}

/// Like [`merge_messages`], but keeps each problem's cause and advice apart.
pub(super) fn merge_problems(hosts: &[Host], problems: &[&Problem]) -> Vec<MergedProblem> {
    let messages = problems.iter().map(|problem| {
        let message = Message::from((*problem).clone());
        (shown_subject(&message).and(problem.host()), message)
    });
    let mut merged = Vec::new();
    for group in group(hosts, messages) {
        let problem = problems[group.first];
        let (mut cause, mut advice) = (problem.cause.to_string(), problem.advice().cloned());
        if let [name, others @ ..] = &group.names[..]
            && !others.is_empty()
        {
            cause += &format!(" (same for {})", others.join(", "));
            advice = advice.map(|advice| retarget_commands(advice, name, &group.names));
        }
        let advice = advice.map(|advice| advice.to_string());
        merged.push(MergedProblem { is_warning: problem.is_warning(), cause, advice });
    }
    merged
}

/// Returns the host that `message` is about, but only if its text or one of its commands names that
/// host. Otherwise a merged message would have no way to name the other hosts.
fn shown_subject(message: &Message) -> Option<&str> {
    let name = message.subject.as_deref()?;
    let selects = |part: &Part| matches!(part, Part::Command(command) if command.hosts == [name]);
    (message.parts.iter().any(selects) || mentions(message, name)).then_some(name)
}

/// True if `message` contains the host name in its text or in a command argument. Unlike a `-n`
/// option, these cannot be extended to a list of hosts.
fn mentions(message: &Message, name: &str) -> bool {
    message.parts.iter().any(|part| match part {
        Part::Text(text) => host_tokens::has_name(text, name),
        Part::Command(command) => {
            command.arguments.iter().any(|it| host_tokens::has_name(it, name))
        }
    })
}

/// Rewrites the message's suggested commands that select only the host `subject` to select `names`
/// instead.
fn retarget_commands(mut message: Message, subject: &str, names: &[&str]) -> Message {
    for part in &mut message.parts {
        if let Part::Command(command) = part
            && command.hosts == [subject]
        {
            *command = command.clone().on_all(names);
        }
    }
    message
}

/// Applies `change` to each text part of `message`, and to each argument of its commands.
fn map_texts(mut message: Message, change: impl Fn(&str) -> String) -> Message {
    for part in &mut message.parts {
        match part {
            Part::Text(text) => *text = change(text),
            Part::Command(command) => {
                command.arguments = command.arguments.iter().map(|it| change(it)).collect()
            }
        }
    }
    message
}

#[cfg(test)]
pub(crate) mod tests {
    use api::messages::{Verb, message};

    use super::*;

    fn merged(messages: &[Message]) -> Vec<String> {
        merge_messages(&hosts(), messages).iter().map(Message::to_string).collect()
    }

    pub(crate) fn hosts() -> Vec<Host> {
        let host =
            |id| format!("[[host]]\nname = \"n{id}\"\nid = {id}\naddress = \"10.0.0.{id}\"\n");
        let text = format!("schema = 1\ncluster.name = \"a\"\n{}", [1, 2, 10].map(host).concat());
        hosts::parse(&text, "a.toml", "/".as_ref()).unwrap().hosts
    }

    #[test]
    fn identical_hints_merge_into_one_command_for_all_hosts() {
        let down =
            |id| message!("n{id} is down (10.0.0.{id}:7381): ", Verb::Start.on(&format!("n{id}")));
        assert_eq!(
            merged(&[down(1), "no leader".into(), down(10), down(1)]),
            ["n1 is down (10.0.0.1:7381): `paxosctl start -n n1,n10` (same for n10)", "no leader"]
        );
    }

    #[test]
    fn quoted_text_does_not_become_a_command_for_all_hosts() {
        let quoted = |name| message!("run 'stop -n {name}'").about(name);
        assert_eq!(merged(&["n1", "n2"].map(quoted)), ["run 'stop -n n1' (same for n2)"]);
    }

    #[test]
    fn hints_with_any_other_difference_are_not_merged() {
        for texts in [
            ["n1 is 5 slots behind", "n2 is 6 slots behind"],
            ["n1 refuses n2", "n2 refuses n1"],
            ["n1 has 10.0.0.1", "n2 has 10.0.0.1"],
            ["n1 refuses n10", "n2 refuses n20"],
            ["ping 10.0.0.1", "ping 10.0.0.2"],
        ] {
            let [first, second] = texts.map(Message::from);
            assert_eq!(merged(&[first.about("n1"), second.about("n2")]), texts);
        }
    }
}
