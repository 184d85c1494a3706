//! Compiles scripts and libraries. Each thread has its own cache, which affects only performance,
//! never results.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use lua::{CompileError, Flags, Kind, Script};

use super::sources::Sha;
use crate::budget::Limit;
use crate::spec::for_display;
use crate::state::{Execution, Outcome, error};

/// The cache is cleared when it would exceed this size.
const CACHE_BYTES_MAX: usize = 8 << 20;
/// Approximate size of an entry, excluding its source and bytecode.
const ENTRY_BYTES: usize = 256;
/// One budget step is charged per this many bytes of source, even on a cache hit, so that the cost
/// is the same on all nodes.
const TEXT_BYTES_PER_STEP: usize = 8;

pub(super) struct CompiledScript {
    pub(super) sha: Sha,
    pub(super) code: Script,
    /// The flags declared in the script's shebang line, or `None` if it does not start with `#!`.
    pub(super) flags: Option<Flags>,
    text: Box<[u8]>,
}

#[derive(Default)]
struct Cache {
    scripts: BTreeMap<(Kind, Sha), Rc<CompiledScript>>,
    bytes: usize,
}

thread_local! {
    static CACHE: RefCell<Cache> = RefCell::default();
}

/// For tests: forces this thread to recompile and reload every script, as it would after a restart.
pub fn clear_compiled_scripts() {
    CACHE.take();
}

pub(super) fn get(
    execution: &Execution,
    kind: Kind,
    sha: Sha,
    text: &[u8],
) -> Outcome<Rc<CompiledScript>> {
    execution.spend(text.len() / TEXT_BYTES_PER_STEP)?;
    // Compare the source too: an attacker can craft two scripts with the same SHA-1, and different
    // nodes may have cached different ones.
    let cached = CACHE.with_borrow(|cache| cache.scripts.get(&(kind, sha)).cloned());
    if let Some(script) = cached.filter(|script| *script.text == *text) {
        return Ok(script);
    }
    let script = Rc::new(compile(kind, sha, text)?);
    let bytes = ENTRY_BYTES + text.len() + script.code.bytes();
    CACHE.with_borrow_mut(|cache| {
        if cache.bytes + bytes > CACHE_BYTES_MAX {
            *cache = Cache::default();
        }
        cache.bytes += bytes;
        cache.scripts.insert((kind, sha), Rc::clone(&script));
    });
    Ok(script)
}

/// Splits the source before its first newline, so that line numbers in the rest stay correct.
pub(super) fn split_first_line(text: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(text.split_at(text.iter().position(|&byte| byte == b'\n')?))
}

fn compile(kind: Kind, sha: Sha, text: &[u8]) -> Outcome<CompiledScript> {
    let (mut flags, mut source) = (None, text);
    if text.starts_with(b"#!") {
        let (first_line, rest) =
            split_first_line(text).ok_or(error("ERR Invalid script shebang"))?;
        source = rest;
        if kind == Kind::Script {
            flags = Some(declared_flags(&for_display(first_line))?);
        }
    }
    let code = Script::compile(kind, source).map_err(|problem| {
        let reason = match problem {
            CompileError::Syntax(message) => for_display(&message),
            CompileError::TooLarge => return Limit::Script.into(),
        };
        error(match kind {
            Kind::Script => format!("ERR Error compiling script (new function): {reason}"),
            Kind::Library => format!("ERR Error compiling function: {reason}"),
        })
    })?;
    Ok(CompiledScript { sha, code, flags, text: text.into() })
}

/// Parses `#!lua [flags=flag,…]`.
fn declared_flags(first_line: &str) -> Outcome<Flags> {
    let mut words = first_line.split_ascii_whitespace();
    let engine = words.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(error(format!("ERR Unexpected engine in script shebang: {engine}")));
    }
    let mut flags = Flags::default();
    for word in words {
        let Some(names) = word.strip_prefix("flags=") else {
            return Err(error(format!("ERR Unknown lua shebang option: {word}")));
        };
        for name in names.split_terminator(',') {
            let unknown = || error(format!("ERR Unexpected flag in script shebang: {name}"));
            flags = flags.with(name.as_bytes()).ok_or_else(unknown)?;
        }
    }
    Ok(flags)
}
