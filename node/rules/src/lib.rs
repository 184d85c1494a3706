//! Named rules for mutation testing. Code marks the expressions that enforce a rule, so that a test
//! can deliberately break that rule and verify that the test suite detects it. In a release build,
//! [`rule!`] and [`required!`] only evaluate the wrapped expression:
//!
//! ```
//! use rules::{required, rule};
//!
//! # rules::names! { PromiseNeverGoesBack, OnlyVotersCount, LeaseCountsFromSending }
//! # fn main() {
//! # let (ballot, promised, now_ms, sent_ms, is_voter) = (7, 5, 20, 10, true);
//! // `rule!`: if the rule is broken, the condition is false, so the protection never runs.
//! if rule!(PromiseNeverGoesBack, ballot < promised) {
//!     panic!("rejected");
//! }
//! // `required!`: if the rule is broken, the condition is true.
//! let votes = u32::from(required!(OnlyVotersCount, is_voter));
//! // `instead_of`: if the rule is broken, this plausible but wrong value is used.
//! let begin_ms = rule!(LeaseCountsFromSending, sent_ms, instead_of = now_ms);
//! # assert_eq!((votes, begin_ms), (1, 10));
//! # }
//! ```
//!
//! # Broken rules
//! A crate that uses these macros declares all its rule names in one module. Like all test hooks,
//! the module exists only with debug assertions, so a release build contains no code for it:
//!
//! ```text
//! // lib.rs
//! #[cfg(debug_assertions)]
//! mod rule;
//! #[cfg(debug_assertions)]
//! pub use rule::{Rule, break_rules, broken_rules};
//!
//! // rule.rs
//! rules::names! {
//!     PromiseNeverGoesBack,
//!     OnlyVotersCount,
//!     LeaseCountsFromSending,
//! }
//! ```
//!
//! `break_rules(&[Rule::PromiseNeverGoesBack])` breaks this rule on the calling thread until
//! the next call to `break_rules`. A rule's name states an invariant that holds unless the rule is
//! broken. Code running with a broken rule is called a mutant.

#![forbid(unsafe_code)]

/// Evaluates an expression that implements the rule `$rule`.
///
/// If a test breaks the rule, the expression is not evaluated. The result is then the default value
/// of its type (false, `None`, 0, no action), or the value after `instead_of`.
#[expect(clippy::crate_in_macro_def, reason = "`Rule` belongs to the crate that uses the macro")]
#[macro_export]
macro_rules! rule {
    ($rule:ident, $value:expr, instead_of = $wrong:expr $(,)?) => {{
        #[cfg(not(debug_assertions))]
        {
            $value
        }
        #[cfg(debug_assertions)]
        {
            if crate::Rule::$rule.is_broken() { $wrong } else { $value }
        }
    }};
    ($rule:ident, $value:expr $(,)?) => {
        $crate::rule!($rule, $value, instead_of = ::core::default::Default::default())
    };
}

/// Evaluates a condition that the rule `$rule` requires. If the rule is broken, the result is true.
#[macro_export]
macro_rules! required {
    ($rule:ident, $condition:expr $(,)?) => {
        $crate::rule!($rule, $condition, instead_of = true)
    };
}

/// Declares a crate's rule names and the functions that break them.
#[macro_export]
macro_rules! names {
    ($($rule:ident),+ $(,)?) => {
        /// A rule that a test can break.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule {
            $($rule),+
        }

        impl Rule {
            pub const ALL: [Rule; [$(Rule::$rule),+].len()] = [$(Rule::$rule),+];

            pub(crate) fn is_broken(self) -> bool {
                BROKEN.get()[self as usize / 128] & 1 << (self as usize % 128) != 0
            }
        }

        ::std::thread_local! {
            /// Bit n is set if rule n is broken.
            static BROKEN: ::std::cell::Cell<[u128; 2]> = const { ::std::cell::Cell::new([0; 2]) };
        }

        const _: () = assert!(Rule::ALL.len() <= 256, "a crate can have at most 256 rules");

        /// Breaks these rules on the calling thread, and restores all other rules.
        pub fn break_rules(rules: &[Rule]) {
            let mut broken = [0; 2];
            for rule in rules {
                broken[*rule as usize / 128] |= 1 << (*rule as usize % 128);
            }
            BROKEN.set(broken);
        }

        /// Returns the rules that are broken on this thread, so that another thread can break them
        /// too.
        pub fn broken_rules() -> Vec<Rule> {
            Rule::ALL.into_iter().filter(|rule| rule.is_broken()).collect()
        }
    };
}
