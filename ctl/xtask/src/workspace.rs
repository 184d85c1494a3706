//! Runs the repository's build and scripts.

use std::env;
use std::ffi::OsStr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use ctl::error::{Error, Kind, Result, file_error};

/// Returns the root directory of the repository.
pub fn root() -> PathBuf {
    // `cargo xtask` sets this environment variable at run time, so a copied checkout uses its own
    // files.
    let package = env::var_os("CARGO_MANIFEST_DIR").unwrap_or(env!("CARGO_MANIFEST_DIR").into());
    Path::new(&package).ancestors().nth(2).expect("xtask is two levels below the root").to_owned()
}

/// Returns a `Command` that runs `program` in the repository root.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // Remove the environment variables that Cargo set for this process, because some build scripts
    // watch them and would rerun. Also remove `MAKEFLAGS`, or a parent `make` could override the
    // child `make`'s variables.
    for (name, _) in env::vars_os() {
        let name = name.to_string_lossy();
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "MAKEFLAGS"].iter().any(|it| name.starts_with(it)) {
            command.env_remove(&*name);
        }
    }
    command.current_dir(root());
    command
}

/// Returns a command that runs a script in `ctl/xtask/scripts`.
pub fn script(name: &str) -> Command {
    command(root().join("ctl/xtask/scripts").join(name))
}

/// Runs a subprocess and fails if it exits unsuccessfully. The subprocess is expected to print its
/// own error details.
pub fn run(command: &mut Command) -> Result<()> {
    let program = PathBuf::from(command.get_program());
    let status = command.status().map_err(file_error("run", &program))?;
    if status.success() {
        return Ok(());
    }
    let name = program.file_name().unwrap_or_default().display();
    Err(Error::new(Kind::Internal, format!("`{name}` failed ({status})")))
}

/// Installs missing system packages. See `.ci/setup` for the valid purposes.
pub fn install(purpose: &[&str]) -> Result<()> {
    run(command(root().join(".ci/setup")).args(purpose))
}

/// Builds static binaries for `arch` with the given cargo profile, and returns their directory.
pub fn compile_for(arch: &str, profile: &str, extra_binaries: &str) -> Result<PathBuf> {
    run(script("cross").args([arch, "make", "--silent", "compile"]).args([
        format!("ARCH={arch}"),
        format!("PROFILE={profile}"),
        format!("EXTRA_BINARIES={extra_binaries}"),
    ]))?;
    let target_dir = root().join(env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()));
    Ok(target_dir.join(format!("{arch}-unknown-linux-gnu/{profile}")))
}

/// Builds the static release binaries and this tool, and returns their directory.
pub fn compile_release() -> Result<PathBuf> {
    compile_for(env::consts::ARCH, "release", "xtask")
}

/// Re-executes the current command line with xtask's release build, appending `more_arguments`.
/// Returns `Ok` if this process is already the release build.
pub fn reexec_optimized(more_arguments: &[&OsStr]) -> Result<()> {
    let optimized = compile_release()?.join("xtask");
    if env::current_exe().ok() == optimized.canonicalize().ok() {
        return Ok(());
    }
    let cause = Command::new(&optimized).args(env::args_os().skip(1)).args(more_arguments).exec();
    Err(file_error("run", &optimized)(cause))
}
