//! Builds other packages' binaries for a test.
//!
//! Cargo builds only the binaries of the package under test. Any other binary in `target/debug` may
//! be stale, so tests must get its path from [`build`], which rebuilds it first.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the repository's root directory.
pub fn checkout() -> PathBuf {
    let ancestor = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    ancestor.expect("this crate is two levels below the root").to_owned()
}

/// Returns a command for a build tool such as `cargo` or `make`, without the environment variables
/// that cargo sets for tests. Some build scripts track those variables, so inheriting them would
/// trigger a rebuild.
pub fn build_tool(program: &str) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&*name);
        }
    }
    command.current_dir(checkout()).stdin(Stdio::null()).stderr(Stdio::inherit());
    command
}

/// Builds the named binaries with the dev profile, unless they are up to date, and returns their
/// directory. Panics if the build fails.
pub fn build(binaries: &[&str]) -> PathBuf {
    let mut cargo = build_tool(env!("CARGO"));
    cargo.args(["build", "--locked", "--message-format=json-render-diagnostics"]);
    for binary in binaries {
        cargo.args(["--bin", binary]);
    }
    let output = cargo.output().expect("cargo starts");
    assert!(output.status.success(), "cannot build {binaries:?}");
    let messages = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    let binary = messages
        .flatten()
        .find_map(|message: serde_json::Value| message["executable"].as_str().map(PathBuf::from));
    binary.expect("cargo reports the binaries").with_file_name("")
}
