//! `cargo xtask dist`: builds and packages the release binaries.

use std::fs;
use std::path::{Path, PathBuf};

use ctl::error::{Result, file_error};
use deploy::artifacts::portable;

use crate::workspace::{self, install, run, script};

const BINARIES: [&str; 3] = ["paxosctl", "paxos-node", "paxos-host"];
const ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];

/// Build the packages: a single binary, a tarball, a Debian package and a wheel.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    architectures: Architectures,
    /// Package the binaries in DIR/ARCH instead of building them.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Directory for the packages.
    #[arg(long, value_name = "DIR", default_value = "dist")]
    out: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct Architectures {
    /// The architectures to build for.
    #[arg(long = "arch", value_name = "ARCH", value_delimiter = ' ')]
    #[arg(value_parser = ARCHITECTURES, default_values = ARCHITECTURES)]
    pub names: Vec<String>,
}

pub fn build(args: Args) -> Result<()> {
    let absolute = |path: &Path| std::path::absolute(path).map_err(file_error("find", path));
    let binaries = match &args.binaries {
        Some(dir) => absolute(dir)?,
        None => compile(&args.architectures)?,
    };
    pack(&binaries, &absolute(&args.out)?)
}

/// Builds with the `dist` profile. Returns a directory with one subdirectory per architecture.
pub fn compile(architectures: &Architectures) -> Result<PathBuf> {
    // Detect missing tools before starting the long builds.
    install(&["dist"])?;
    for arch in &architectures.names {
        run(script("cross").args([arch, "true"])).map_err(|error| {
            let own = std::env::consts::ARCH;
            error
                .hint(format!("`make dist ARCH={own}` builds only for this machine's architecture"))
        })?;
    }
    let all = workspace::root().join("target/packed");
    let _ = fs::remove_dir_all(&all);
    for arch in &architectures.names {
        let (built, dir) = (workspace::compile_for(arch, "dist", "")?, all.join(arch));
        fs::create_dir_all(&dir).map_err(file_error("create", &dir))?;
        for name in BINARIES {
            fs::copy(built.join(name), dir.join(name)).map_err(file_error("write to", &dir))?;
        }
    }
    Ok(all)
}

/// Packages the output of [`compile`]. Fails if a binary has test hooks or is dynamically linked.
pub fn pack(binaries: &Path, out: &Path) -> Result<()> {
    for dir in fs::read_dir(binaries).map_err(file_error("read", binaries))? {
        let dir = dir.map_err(file_error("read", binaries))?.path();
        for name in BINARIES {
            portable::check(&dir.join(name))?;
        }
    }
    run(script("dist").arg(binaries).arg(out))
}
