//! Mutation test harness: breaks one rule at a time, and checks that the test listed for that rule
//! fails. Shared by the journal and node tests.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Debug;
use std::panic::catch_unwind;

/// A rule, and the test (its name and its function) that must fail when this rule is broken.
pub(crate) type Case<R> = (R, &'static str, fn());

/// Builds a list of [`Case`]s from lines of the form `RuleName: module::test`. `$rules` is the rule
/// enum.
macro_rules! caught_by {
    ($rules:ident { $($rule:ident: $module:ident::$test:ident,)* }) => {
        &[$(($rules::$rule, concat!(stringify!($module), "::", stringify!($test)), $module::$test)),*]
    };
}

thread_local! {
    /// The message of this thread's last panic.
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Breaks each rule in turn, and checks that its test fails. The test must also pass when no rule
/// is broken, or its failure would prove nothing. Prints one line per rule, with the test's failure
/// message.
#[expect(clippy::print_stderr, reason = "`cargo xtask mutants` shows these lines as a table")]
pub(crate) fn assert_all_caught<R>(all: &[R], cases: &[Case<R>], break_rules: fn(&[R]))
where
    R: Copy + Debug + PartialEq,
{
    for rule in all {
        let is_listed = cases.iter().any(|(listed, ..)| listed == rule);
        assert!(is_listed, "no test is listed for the rule {rule:?}");
    }
    // Panics on this thread are expected, so they are not printed. Panics on other threads still
    // are.
    let (hook, own) = (std::panic::take_hook(), std::thread::current().id());
    std::panic::set_hook(Box::new(move |stop| match std::thread::current().id() == own {
        true => LAST_PANIC.set(stop.to_string()),
        false => hook(stop),
    }));
    let fails = |rules: &[R], test: fn()| {
        break_rules(rules);
        let failed = catch_unwind(test).is_err();
        break_rules(&[]);
        failed.then(|| LAST_PANIC.take().split_whitespace().collect::<Vec<_>>().join(" "))
    };
    let (mut alive, mut blamed) = (Vec::new(), Vec::new());
    let mut checked = BTreeSet::new();
    for (rule, name, test) in cases {
        match fails(&[*rule], *test) {
            Some(message) => {
                let message = message.split_once(": ").map_or(&message[..], |(_, message)| message);
                let message: String = message.chars().take(110).collect();
                eprintln!("mutant: {:36} {name}: {message}", format!("{rule:?}"));
            }
            None => alive.push(rule),
        }
        if checked.insert(name) {
            blamed.extend(fails(&[], *test).map(|message| (name, message)));
        }
    }
    drop(std::panic::take_hook());
    assert!(alive.is_empty(), "no test detects that these rules are broken: {alive:?}");
    assert!(blamed.is_empty(), "these tests fail although no rule is broken: {blamed:?}");
}
