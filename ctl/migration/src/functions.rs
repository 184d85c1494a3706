//! Copies function libraries (`FUNCTION LOAD`). They do not belong to a database, and the change
//! feed does not cover them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redis_client::resp::Reply;

use crate::error::{Error, Result, Side, Unsupported};
use crate::plan::Plan;
use crate::replies::{self, Parsed, field};
use crate::server::Server;
use crate::worker::Worker;

/// Each Redis function library's code, by name.
type Libraries = BTreeMap<String, Bytes>;

/// Reads one master's function libraries. The inner error says why listing them failed, such as the
/// server's error reply.
async fn read(server: &mut Server<'_>, master: usize) -> Result<Parsed<Libraries>> {
    let library = |reply| {
        let pairs = replies::array(reply)?;
        let code = replies::string(field(&pairs, "library_code"))?;
        Ok((replies::text(field(&pairs, "library_name"))?, code))
    };
    Ok(match server.query(master, &[b"FUNCTION", b"LIST", b"WITHCODE"]).await? {
        // Redis 6 has no functions.
        Reply::Error(message) if message.starts_with("ERR unknown command") => Ok(Libraries::new()),
        reply => replies::array(reply).and_then(|all| all.into_iter().map(library).collect()),
    })
}

/// The function libraries on all masters of the source or the target. Redis Cluster does not
/// propagate them between masters.
#[derive(Default)]
pub(crate) struct LibraryListing {
    pub(crate) libraries: Libraries,
    /// The names of the libraries whose code differs between the masters.
    ambiguous: BTreeSet<String>,
    /// The error from a master on which listing the libraries failed.
    list_error: Option<String>,
}

impl LibraryListing {
    pub(crate) async fn fetch(server: &mut Server<'_>) -> Result<LibraryListing> {
        let mut found = LibraryListing::default();
        for master in 0..server.facts.masters.len() {
            let libraries = read(server, master).await?.unwrap_or_else(|message| {
                found.list_error = Some(message);
                Libraries::new()
            });
            for (name, code) in libraries {
                if *found.libraries.entry(name.clone()).or_insert_with(|| code.clone()) != code {
                    found.ambiguous.insert(name);
                }
            }
        }
        Ok(found)
    }

    /// Returns the source's libraries that can be copied, and adds the others to `unsupported`.
    pub(crate) fn into_supported(mut self, unsupported: &mut Unsupported) -> Libraries {
        if let Some(message) = self.list_error {
            unsupported.add(&format!("the source replied: {message}"), "the functions");
        }
        for name in self.ambiguous {
            self.libraries.remove(&name);
            let reason = "the source's masters have different versions of it";
            unsupported.add(reason, format!("the library {name}"));
        }
        self.libraries
    }
}

/// The function libraries that exist only on the target.
#[derive(Default)]
pub(crate) struct ExtraLibraries {
    names: Vec<String>,
    should_delete: bool,
    /// The error from listing the target's libraries, if that failed. Set only if the plan is to
    /// delete the extra libraries.
    list_error: Option<String>,
}

impl ExtraLibraries {
    pub(crate) async fn find(plan: &Plan, sides: &mut Worker<'_>) -> Result<ExtraLibraries> {
        if !plan.copies_functions() {
            return Ok(ExtraLibraries::default());
        }
        let source = LibraryListing::fetch(&mut sides.source).await?;
        let target = LibraryListing::fetch(&mut sides.target).await?;
        let names = target.libraries.into_keys().filter(|it| !source.libraries.contains_key(it));
        Ok(ExtraLibraries {
            names: names.collect(),
            // If listing the source's libraries failed, we cannot tell which exist only on the
            // target, so delete none.
            should_delete: plan.deletes_functions() && source.list_error.is_none(),
            list_error: target.list_error.filter(|_| plan.deletes_functions()),
        })
    }

    pub(crate) fn names_to_delete(&self) -> &[String] {
        if self.should_delete { &self.names } else { &[] }
    }

    /// Returns the warning to show if these libraries are kept.
    pub(crate) fn warning(&self) -> Option<String> {
        if let Some(message) = &self.list_error {
            return Some(format!(
                "the target's functions are kept, because listing them failed: {message}"
            ));
        }
        let names = self.names.join(", ");
        (!names.is_empty()).then(|| {
            format!(
                "the target keeps its own function libraries: {names}; use `FUNCTION DELETE` to \
                 remove them"
            )
        })
    }
}

/// The state of the function libraries during a migration.
#[derive(Default)]
pub(crate) struct Functions {
    /// The libraries copied by the last [`Functions::copy`].
    copied: Libraries,
    /// The libraries that the migration may delete on the target: those that it has seen on the
    /// source, and those that the operator agreed to delete.
    deletable: BTreeSet<String>,
}

impl Functions {
    pub(crate) fn mark_deletable(&mut self, names: &[String]) {
        self.deletable.extend(names.iter().cloned());
    }

    pub(crate) fn copied_count(&self) -> usize {
        self.copied.len()
    }

    /// Copies the source's libraries to the target and verifies them. Deletes the libraries in
    /// `deletable` that the source does not have.
    pub(crate) async fn copy(
        &mut self,
        Worker { source, target }: &mut Worker<'_>,
        unsupported: &mut Unsupported,
    ) -> Result<()> {
        let found = LibraryListing::fetch(source).await?;
        // Delete before loading, because a function may have moved to a different library, and its
        // name would conflict with the old one.
        self.delete_all_but(&found.libraries, target).await?;
        self.deletable = found.libraries.keys().cloned().collect();
        self.copied.clear();
        // List the target's libraries first. If the target rejects a library but already has
        // identical code, the library counts as copied rather than skipped.
        let present =
            LibraryListing::fetch(target).await?.into_supported(&mut Unsupported::default());
        for (name, code) in found.into_supported(unsupported) {
            match target.send_to_all(&[b"FUNCTION", b"LOAD", b"REPLACE", &code]).await {
                Ok(()) => _ = self.copied.insert(name, code),
                Err(Error::ErrorReply(..)) if present.get(&name) == Some(&code) => {
                    self.copied.insert(name, code);
                }
                Err(Error::ErrorReply(_, message)) => {
                    unsupported.add(
                        &format!("the target replied: {message}"),
                        format!("the library {name}"),
                    );
                }
                Err(other) => return Err(other),
            }
        }
        self.compare(target).await
    }

    async fn compare(&self, target: &mut Server<'_>) -> Result<()> {
        if self.copied.is_empty() {
            return Ok(());
        }
        for master in 0..target.facts.masters.len() {
            let found = read(target, master).await?;
            let found = found.map_err(|message| Error::ErrorReply(Side::Target, message))?;
            if let Some((name, _)) =
                self.copied.iter().find(|(name, code)| found.get(*name) != Some(code))
            {
                let key = format!("the library {name}");
                return Err(Error::Differs { key, reason: "its code differs".to_owned() });
            }
        }
        Ok(())
    }

    /// Deletes the target's versions of the function libraries that could not be copied. Returns
    /// how many were deleted.
    pub(crate) async fn delete_skipped(&self, target: &mut Server<'_>) -> Result<usize> {
        self.delete_all_but(&self.copied, target).await
    }

    /// Deletes the libraries in `deletable` that are not in `wanted`. Returns how many of them
    /// existed on the target.
    async fn delete_all_but(&self, wanted: &Libraries, target: &mut Server<'_>) -> Result<usize> {
        let mut deleted = BTreeSet::new();
        for master in 0..target.facts.masters.len() {
            for name in read(target, master).await?.unwrap_or_default().into_keys() {
                if self.deletable.contains(&name) && !wanted.contains_key(&name) {
                    let delete = ["FUNCTION", "DELETE", &name].map(str::as_bytes);
                    target.get(master, &delete, replies::no_error).await?;
                    deleted.insert(name);
                }
            }
        }
        Ok(deleted.len())
    }
}
