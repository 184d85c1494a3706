//! Copies the libraries of `FUNCTION LOAD`. They belong to no database, and their changes are not reported.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use redis_client::resp::Reply;

use crate::migration::error::{Error, Result, Side, Unsupported};
use crate::migration::plan::Plan;
use crate::migration::replies::{self, Parsed, field};
use crate::migration::server::Server;
use crate::migration::worker::Worker;

/// The code of each library, by its name.
type Libraries = BTreeMap<String, Bytes>;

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

/// The libraries of all masters of one side. Redis Cluster does not share them.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) libraries: Libraries,
    /// The names of the libraries whose code differs between the masters.
    ambiguous: BTreeSet<String>,
    /// The error of a master that does not show its libraries.
    refusal: Option<String>,
}

impl Found {
    pub(crate) async fn at(server: &mut Server<'_>) -> Result<Found> {
        let mut found = Found::default();
        for master in 0..server.facts.masters.len() {
            let libraries = read(server, master).await?.unwrap_or_else(|said| {
                found.refusal = Some(said);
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

    /// Returns the libraries of the source that can be copied, and adds the others to `unsupported`.
    pub(crate) fn into_supported(mut self, unsupported: &mut Unsupported) -> Libraries {
        if let Some(said) = self.refusal {
            unsupported.add(&format!("the source answers: {said}"), "the functions");
        }
        for name in self.ambiguous {
            self.libraries.remove(&name);
            let reason = "the masters of the source have different versions of it";
            unsupported.add(reason, format!("the library {name}"));
        }
        self.libraries
    }
}

/// The libraries that only the target has.
#[derive(Default)]
pub(crate) struct Surplus {
    names: Vec<String>,
    is_to_delete: bool,
    /// The error of a target that should lose such libraries, but does not show them.
    refusal: Option<String>,
}

impl Surplus {
    pub(crate) async fn find(plan: &Plan, sides: &mut Worker<'_>) -> Result<Surplus> {
        if !plan.copies_functions() {
            return Ok(Surplus::default());
        }
        let source = Found::at(&mut sides.source).await?;
        let target = Found::at(&mut sides.target).await?;
        let names = target.libraries.into_keys().filter(|it| !source.libraries.contains_key(it));
        Ok(Surplus {
            names: names.collect(),
            // A source that hides its libraries may have these too.
            is_to_delete: plan.deletes_functions() && source.refusal.is_none(),
            refusal: target.refusal.filter(|_| plan.deletes_functions()),
        })
    }

    pub(crate) fn names_to_delete(&self) -> &[String] {
        if self.is_to_delete { &self.names } else { &[] }
    }

    /// Returns the warning for the case that these libraries stay.
    pub(crate) fn warning(&self) -> Option<String> {
        if let Some(said) = &self.refusal {
            return Some(format!("the target keeps its functions, because it answers: {said}"));
        }
        let names = self.names.join(", ");
        (!names.is_empty()).then(|| {
            format!(
                "the target keeps its own libraries of functions: {names}; `FUNCTION DELETE` \
                 removes one"
            )
        })
    }
}

/// The state of the libraries during a move.
#[derive(Default)]
pub(crate) struct Functions {
    /// The libraries that the last [`Functions::copy`] has copied.
    copied: Libraries,
    /// The names that the move may delete at the target: the source has had them, or the operator
    /// has agreed.
    claimed: BTreeSet<String>,
}

impl Functions {
    pub(crate) fn claim(&mut self, names: &[String]) {
        self.claimed.extend(names.iter().cloned());
    }

    pub(crate) fn copied_count(&self) -> usize {
        self.copied.len()
    }

    /// Copies the libraries of the source to the target, and compares them. Deletes the claimed
    /// libraries that the source lacks.
    pub(crate) async fn copy(
        &mut self,
        Worker { source, target }: &mut Worker<'_>,
        unsupported: &mut Unsupported,
    ) -> Result<()> {
        let found = Found::at(source).await?;
        // Delete first, because a function may have moved to a library with another name.
        self.delete_all_but(&found.libraries, target).await?;
        self.claimed = found.libraries.keys().cloned().collect();
        self.copied.clear();
        // A target that refuses a library may have it already. It must then not count as left out.
        let present = Found::at(target).await?.into_supported(&mut Unsupported::default());
        for (name, code) in found.into_supported(unsupported) {
            match target.tell_all(&[b"FUNCTION", b"LOAD", b"REPLACE", &code]).await {
                Ok(()) => _ = self.copied.insert(name, code),
                Err(Error::Refused(..)) if present.get(&name) == Some(&code) => {
                    self.copied.insert(name, code);
                }
                Err(Error::Refused(_, said)) => {
                    unsupported
                        .add(&format!("the target answers: {said}"), format!("the library {name}"));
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
            let found = found.map_err(|said| Error::Refused(Side::Target, said))?;
            if let Some((name, _)) =
                self.copied.iter().find(|(name, code)| found.get(*name) != Some(code))
            {
                let key = format!("the library {name}");
                return Err(Error::Differs { key, reason: "its code differs".to_owned() });
            }
        }
        Ok(())
    }

    /// Deletes the target's versions of the libraries that could not be copied. Returns their number.
    pub(crate) async fn delete_left_out(&self, target: &mut Server<'_>) -> Result<usize> {
        self.delete_all_but(&self.copied, target).await
    }

    /// Deletes the claimed libraries that are not `wanted`. Returns how many of them the target had.
    async fn delete_all_but(&self, wanted: &Libraries, target: &mut Server<'_>) -> Result<usize> {
        let mut deleted = BTreeSet::new();
        for master in 0..target.facts.masters.len() {
            for name in read(target, master).await?.unwrap_or_default().into_keys() {
                if self.claimed.contains(&name) && !wanted.contains_key(&name) {
                    let delete = ["FUNCTION", "DELETE", &name].map(str::as_bytes);
                    target.get(master, &delete, replies::no_error).await?;
                    deleted.insert(name);
                }
            }
        }
        Ok(deleted.len())
    }
}
