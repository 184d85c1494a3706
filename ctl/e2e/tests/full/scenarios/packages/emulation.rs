//! Lets a lab host run binaries for another architecture, using qemu.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::lab_harness::Site;

/// An active emulation on one host. The kernel's `binfmt_misc` table of emulators is shared by all
/// hosts, so each entry matches only one binary, and is removed when this value is dropped.
pub(super) struct Emulation<'a> {
    site: &'a Site,
    host: &'a str,
}

const TABLE: &str = "/proc/sys/fs/binfmt_misc";
const ELF_HEADER_BYTES: usize = 64;

impl<'a> Emulation<'a> {
    /// Makes `host` emulate `arch`. `binaries` is the directory of the binaries built for `arch`.
    pub(super) fn start(site: &'a Site, host: &'a str, arch: &str, binaries: &Path) -> Self {
        let uname = format!("#!/bin/sh\necho {arch}\n");
        for (name, script) in [("uname", &*uname), ("emulate", include_str!("emulate.sh"))] {
            let path = site.disk(host).with_file_name("bin").join(name);
            fs::write(&path, script).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        site.lab.output(host, &format!("mount -t binfmt_misc none {TABLE}")).unwrap();
        let emulation = Emulation { site, host };
        for name in ["paxos-host", "paxos-node"] {
            let header = &fs::read(binaries.join(name)).unwrap()[..ELF_HEADER_BYTES];
            let magic: String = header.iter().map(|byte| format!("\\x{byte:02x}")).collect();
            let entry = format!(":{}-{name}:M::{magic}::/mnt/bin/emulate:", site.lab.name());
            site.lab.output(host, &format!("printf %s '{entry}' > {TABLE}/register")).unwrap();
        }
        emulation
    }
}

impl Drop for Emulation<'_> {
    fn drop(&mut self) {
        let lab = &self.site.lab;
        let _ = lab.run(self.host, &format!("echo -1 | tee {TABLE}/{}-*", lab.name()));
    }
}
