//! Copies the libraries of `FUNCTION LOAD`. They belong to no database, and their changes are not reported.

use std::collections::BTreeMap;

use bytes::Bytes;
use redis_client::resp::Reply;

use crate::error::{Error, Result, Side, Unsupported};
use crate::replies::{self, Parsed, field};
use crate::server::Server;

/// The code of each library, by its name.
pub(crate) type Libraries = BTreeMap<String, Bytes>;

/// Reads the libraries of one master. The inner error says why the server does not show them.
async fn read(server: &mut Server<'_>, master: usize) -> Result<Parsed<Libraries>> {
    let library = |reply| {
        let pairs = replies::array(reply)?;
        let code = replies::string(field(&pairs, "library_code"))?;
        Ok((replies::text(field(&pairs, "library_name"))?, code))
    };
    Ok(match server.ask(master, &[b"FUNCTION", b"LIST", b"WITHCODE"]).await? {
        // Redis 6 has no functions.
        Reply::Error(said) if said.starts_with("ERR unknown command") => Ok(Libraries::new()),
        reply => replies::array(reply).and_then(|all| all.into_iter().map(library).collect()),
    })
}

/// Returns the libraries of all masters, because Redis Cluster does not share them.
pub(crate) async fn read_source(
    source: &mut Server<'_>,
    unsupported: &mut Unsupported,
) -> Result<Libraries> {
    let mut all = Libraries::new();
    for master in 0..source.facts.masters.len() {
        let libraries = read(source, master).await?.unwrap_or_else(|said| {
            unsupported.add(&format!("the source answers: {said}"), "the functions");
            Libraries::new()
        });
        for (name, code) in libraries {
            if *all.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                let reason = "the masters of the source have different versions of it";
                unsupported.add(reason, format!("the library {name}"));
            }
        }
    }
    Ok(all)
}

/// Copies the libraries of the source to the target, and compares them. `copied` has the libraries
/// that the previous call has copied. Of these, the ones that the source no longer has are deleted.
/// Other libraries of the target stay.
pub(crate) async fn copy(
    source: &mut Server<'_>,
    target: &mut Server<'_>,
    copied: &mut Libraries,
    unsupported: &mut Unsupported,
) -> Result<()> {
    let wanted = read_source(source, unsupported).await?;
    for name in copied.keys().filter(|name| !wanted.contains_key(*name)) {
        target.tell_all(&[b"FUNCTION", b"DELETE", name.as_bytes()]).await?;
    }
    copied.clear();
    for (name, code) in wanted {
        match target.tell_all(&[b"FUNCTION", b"LOAD", b"REPLACE", &code]).await {
            Ok(()) => _ = copied.insert(name, code),
            Err(Error::Refused(_, said)) => {
                unsupported
                    .add(&format!("the target answers: {said}"), format!("the library {name}"));
            }
            Err(other) => return Err(other),
        }
    }
    if copied.is_empty() {
        return Ok(());
    }
    for master in 0..target.facts.masters.len() {
        let found = read(target, master).await?;
        let found = found.map_err(|said| Error::Refused(Side::Target, said))?;
        if let Some((name, _)) = copied.iter().find(|(name, code)| found.get(*name) != Some(code)) {
            let key = format!("the library {name}");
            return Err(Error::Differs { key, reason: "its code differs".to_owned() });
        }
    }
    Ok(())
}
