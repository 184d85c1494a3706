use super::*;
use crate::resp::CommandBuf;

fn with_subcommands() -> impl Iterator<Item = &'static Spec> {
    COMMANDS.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

#[test]
fn command_names_are_unique_and_can_be_looked_up() {
    assert!(COMMANDS.is_sorted_by(|one, other| one.name < other.name));
    for spec in COMMANDS.iter() {
        let found = lookup(spec.name.to_uppercase().as_bytes())
            .expect("every command in the table can be looked up");
        assert_eq!(found.name, spec.name);
        let prefix = format!("{}|", spec.name);
        assert!(spec.subcommands.iter().all(|sub| sub.name.starts_with(&prefix)));
    }
    assert!(lookup(b"nosuch").is_none());
    assert!(lookup(b"").is_none());
    assert!(lookup(&[b'g'; 300]).is_none());
}

#[test]
fn denyoom_and_noscript_flags_take_effect() {
    for spec in with_subcommands() {
        assert!(spec.may_grow || !spec.flags.contains("denyoom"), "{}", spec.name);
        assert_eq!(spec.serves_scripts, !spec.flags.contains("noscript"), "{}", spec.name);
    }
}

/// Validates each command with the minimum number of arguments that it accepts. Validation has no
/// store, so each handler must stop early, without panicking or replying.
#[test]
fn every_command_validates_with_minimum_arguments() {
    for spec in with_subcommands() {
        let words = CommandBuf::of(vec!["1"; spec.arity.unsigned_abs() as usize]);
        let (args, reply) = (spec.arguments(words.as_command()), &mut ReplyWriter::default());
        let outcome = match spec.handler {
            Handler::Write(run) => run(args, Access::NONE, reply),
            Handler::Read(run) => run(args, Access::NONE, reply),
            _ => continue,
        };
        assert!(matches!(outcome, Err(Stop::Valid | Stop::Error(_))), "{}", spec.name);
    }
}

/// Any host that can reach the port can run these commands. Think twice before you add another.
#[test]
fn unauthenticated_clients_may_run_only_a_few_commands() {
    let open = with_subcommands().filter(|spec| spec.serves_unauthenticated).map(|spec| spec.name);
    let open: Vec<_> = open.filter(|name| !name.starts_with("sentinel|")).collect();
    let expected = "auth client|setinfo client|setname hello ping psubscribe punsubscribe quit reset \
                    subscribe unsubscribe";
    assert_eq!(open.join(" "), expected);
}
