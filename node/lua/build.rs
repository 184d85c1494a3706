//! Compiles Lua 5.1.5 with `c/patches.h` prepended to each file, then compiles `c/sandbox.c`.

use std::env;

/// These flags make signed overflow, `char` and rounding behave the same on all architectures.
/// Lua's `unpack` is only safe with `-fwrapv`. With C23 or `_GNU_SOURCE`, `strtoul` in newer glibc
/// versions would accept `0b1`.
const FLAGS: &str = "-std=gnu11 -U_GNU_SOURCE -fwrapv -fno-strict-aliasing -fsigned-char \
                     -fno-fast-math -ffp-contract=off";

fn main() {
    println!("cargo:rerun-if-changed=c");
    let inherited = env::var("CFLAGS").unwrap_or_default();

    // Optimize in debug builds too, so that stack frames are as small as in release builds.
    set_flags(&format!("{inherited} {FLAGS} -include c/patches.h"));
    let lua = lua_src::Build::new().debug(false).opt_level("2").build(lua_src::Lua51);
    lua.print_cargo_metadata();

    set_flags(&format!("{inherited} {FLAGS}"));
    cc::Build::new().file("c/sandbox.c").include(lua.include_dir()).opt_level(2).compile("sandbox");
}

/// Sets `CFLAGS`. The environment is the only way to pass compiler flags through `lua_src`.
fn set_flags(flags: &str) {
    // SAFETY: No other thread is running.
    unsafe { env::set_var("CFLAGS", flags) };
}
