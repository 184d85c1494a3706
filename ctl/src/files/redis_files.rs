//! Recognizes the files of Redis and Valkey, and explains how to import all the writes in them.
//!
//! Only such a server can read them. It changes the files that it loads, so it gets a copy. It
//! loads either an RDB file or an append-only file (AOF), depending on its setting `appendonly`.
//! The files do not show which of the two is current: both can be left over, and a copy changes
//! their timestamps. Each hint therefore names the setting for which it holds.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use deploy::remote::ssh::quote_path;

const MANIFEST_SUFFIX: &str = ".manifest";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// Lists the parts of an AOF, since Redis 7. `NAME.manifest` is next to the parts `NAME*`.
    Manifest,
    /// An AOF in one file, with or without an RDB preamble.
    Aof,
    /// One file of an AOF that has a manifest. It holds only some of the writes.
    Part,
    Rdb,
}

/// Reads the start of a file, which includes the auxiliary fields of an RDB header.
pub(super) fn head(file: &File) -> io::Result<Vec<u8>> {
    let mut head = vec![0; 512];
    let length = file.read_at(&mut head, 0)?;
    head.truncate(length);
    Ok(head)
}

fn classify(name: &str, head: &[u8]) -> Option<Kind> {
    let has = |text: &[u8]| head.windows(text.len()).any(|it| it == text);
    // Valkey can compress a whole RDB file, which then starts with `VCS`.
    let is_rdb = [&b"REDIS0"[..], b"VALKEY", b"VCS"].iter().any(|it| head.starts_with(it));
    let is_part = [".base.rdb", ".base.aof", ".incr.aof"].iter().any(|it| name.ends_with(it));
    match head {
        _ if is_part || is_rdb && has(b"aof-base\xc0\x01") => Some(Kind::Part),
        _ if is_rdb && has(b"aof-preamble\xc0\x01") => Some(Kind::Aof),
        _ if is_rdb => Some(Kind::Rdb),
        [b'*', b'1'..=b'9', ..] | [b'#', b'T', b'S', b':', ..] => Some(Kind::Aof),
        _ if has(b"file ") && has(b" seq ") && has(b" type ") => {
            Some(if name.ends_with(MANIFEST_SUFFIX) { Kind::Manifest } else { Kind::Part })
        }
        _ => None,
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DataFile {
    kind: Kind,
    path: PathBuf,
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or_default()
}

impl DataFile {
    fn read(path: PathBuf) -> Option<DataFile> {
        // Opening a named pipe would block.
        let file = path.is_file().then(|| File::open(&path))?.ok()?;
        Some(DataFile { kind: classify(name_of(&path), &head(&file).ok()?)?, path })
    }

    /// Returns its value of `appendfilename` or `dbfilename`.
    fn name(&self) -> &str {
        let name = name_of(&self.path);
        name.strip_suffix(MANIFEST_SUFFIX).unwrap_or(name)
    }

    /// Whether this is the manifest of the AOF that `path` belongs to.
    fn lists(&self, path: &Path) -> bool {
        self.kind == Kind::Manifest
            && self.path.parent() == path.parent()
            && name_of(path).strip_prefix(self.name()).is_some_and(|rest| {
                let number = rest.split('.').nth(1).unwrap_or_default();
                rest.is_empty() || rest == MANIFEST_SUFFIX || number.parse::<u64>().is_ok()
            })
    }

    /// Returns the settings that tell this file from others of its kind.
    fn settings(&self) -> String {
        let name = self.name();
        match self.kind {
            Kind::Rdb => format!("`dbfilename {name}`"),
            Kind::Aof | Kind::Part => format!("`appendfilename {name}`"),
            Kind::Manifest => {
                let directory = self.path.parent().map_or("", name_of);
                format!("`appenddirname {directory}` and `appendfilename {name}`")
            }
        }
    }

    /// Returns the shell command that serves a copy of the data from the new directory `copy`.
    fn command(&self, copy: &Path) -> String {
        let (copy, path) = (quote_path(copy), quote_path(&self.path));
        let (directories, files, options) = match self.kind {
            Kind::Rdb => (String::new(), format!("{path} {copy}/dump.rdb"), String::new()),
            Kind::Aof | Kind::Part => {
                (String::new(), format!("{path} {copy}/appendonly.aof"), " --appendonly yes".into())
            }
            Kind::Manifest => (
                format!(" {copy}/appendonlydir"),
                format!("{}* {copy}/appendonlydir", quote_path(&self.path.with_extension(""))),
                format!(" --appendonly yes --appendfilename {}", quote_path(self.name().as_ref())),
            ),
        };
        // With too few databases, the server would replay their writes into another one.
        format!(
            "mkdir -m 700 {copy}{directories} && install -m 600 {files} && redis-server --dir \
             {copy} --port 0 --unixsocket {copy}/socket --databases 4096 --save ''{options}"
        )
    }
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    // The server gives this prefix to files that it has not finished.
    paths.filter(|path| !name_of(path).starts_with("temp-"))
}

/// Returns the data files in a directory, and the manifests one level below.
fn scan(directory: &Path) -> Vec<DataFile> {
    let below = entries(directory).flat_map(|it| entries(&it));
    let manifests = below.filter(|path| name_of(path).ends_with(MANIFEST_SUFFIX));
    Vec::from_iter(entries(directory).chain(manifests).filter_map(DataFile::read))
}

/// Returns hints for a file or a directory, or `None` if it has no data from Redis.
pub(super) fn advice_for(path: &Path) -> Option<Vec<String>> {
    let path = path.canonicalize().ok()?;
    let mut found = scan(if path.is_dir() { &path } else { path.parent()? });
    if found.iter().any(|it| it.lists(&path)) {
        found.retain(|it| it.lists(&path));
    } else if !path.is_dir() {
        let named = DataFile::read(path)?;
        // An AOF nearby may be more recent. Another RDB file is not what the user asked for.
        found.retain(|it| match named.kind {
            Kind::Rdb => it.kind != Kind::Rdb,
            _ => it.kind == Kind::Manifest && it.name() == named.name(),
        });
        found.push(named);
    }
    let copy = std::env::temp_dir().join(format!("redis-copy-{}", std::process::id()));
    (!found.is_empty()).then(|| advice(found, &copy))
}

/// Returns hints for data that starts with `head`, or `None` if it is not from Redis.
pub(super) fn advice_for_pipe(head: &[u8]) -> Option<Vec<String>> {
    let hint = "one file may hold only some of the writes. Put all of the server's files into a new \
                directory, unpacked and under their own names, and pass that directory";
    classify("", head).map(|_| vec![hint.to_owned()])
}

fn advice(mut found: Vec<DataFile>, copy: &Path) -> Vec<String> {
    found.sort();
    // The server ignores a single AOF if a manifest has the same name.
    let is_replaced = |file: &DataFile| {
        found.iter().any(|it| {
            it.kind == Kind::Manifest && (it.name() == file.name() || it.lists(&file.path))
        })
    };
    let aofs = Vec::from_iter(
        found
            .iter()
            .filter(|it| it.kind == Kind::Manifest || it.kind == Kind::Aof && !is_replaced(it)),
    );
    let rdbs = Vec::from_iter(found.iter().filter(|it| it.kind == Kind::Rdb));
    let mut hints = vec![
        "if the server still runs, import from its URL. Otherwise, load a copy of its files into \
         the same release of redis-server or valkey-server"
            .to_owned(),
    ];
    for (setting, files, otherwise) in [
        (
            "yes",
            &aofs,
            "the latest writes are in its AOF. Pass the directory with all its AOF files, unpacked, and with their manifest if there is one",
        ),
        ("no", &rdbs, "pass its RDB file instead"),
    ] {
        let condition = format!("if it ran with `appendonly {setting}`");
        if files.is_empty() {
            hints.push(format!("{condition}, {otherwise}"));
        }
        for file in files {
            let more =
                if files.len() > 1 { format!(", {}", file.settings()) } else { String::new() };
            hints.push(format!("{condition}{more}, run `{}`", file.command(copy)));
        }
    }
    if !aofs.is_empty() || !rdbs.is_empty() {
        let url = quote_path(format!("unix://{}/socket", copy.display()).as_ref());
        hints.push(format!(
            "when the copy has loaded, run `paxosctl import {url}`. Then stop that server, and \
             delete {}",
            copy.display()
        ));
    }
    hints
}
