//! Prints how to reproduce a failed randomized test. Shared by the node, store and sandbox tests.

/// Prints the command that reruns the current test, if the test panics while this value is alive.
#[derive(Default)]
pub(crate) struct RepeatHint {
    /// The environment variables that select the seed, such as `FROM=7`. Empty if the seeds are fixed.
    pub(crate) variables: String,
}

impl Drop for RepeatHint {
    #[expect(clippy::print_stderr, reason = "the developer needs this command")]
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        let (package, binary) = (env!("CARGO_PKG_NAME"), env!("CARGO_CRATE_NAME"));
        // A test's thread is named after the test, unless all tests run on the main thread.
        let thread = std::thread::current();
        let test = thread.name().filter(|name| *name != "main").unwrap_or_default();
        let command = format!(
            "{} cargo test -p {package} --test {binary} -- --include-ignored {test}",
            self.variables
        );
        eprintln!("to repeat this run: {}", command.trim());
    }
}
