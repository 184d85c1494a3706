//! Commands that find the members within a circle or box. In the syntax descriptions, *options*
//! means `[ASC | DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]`.

use super::position::Position;
use super::query::{Query, Sorting, Syntax};
use super::text::{write_distance, write_position};
use crate::commands::prelude::*;
use crate::commands::scores::{member, new_set};

/// Budget steps charged for computing one member's distance and sorting it.
const STEPS_PER_MEMBER: usize = 16;

struct FoundMember<'a> {
    name: &'a [u8],
    score: f64,
    /// The distance from the center, in the unit that the query specified.
    distance: f64,
}

impl Counted for FoundMember<'_> {
    const BYTES: usize = 32;
}

/// Returns the members within the search area, ordered by score.
fn members_inside<'a>(
    query: &Query<'_>,
    set: Collection<'a>,
    view: View<'_>,
) -> Outcome<Vec<FoundMember<'a>>> {
    let mut found = Vec::new();
    let (Some(center), Some(shape)) = (query.center, query.shape) else { return Ok(found) };
    let rank = |limit: f64| set.partition_point(|element| member(element).1 < limit);
    for scores in shape.covering_scores(center) {
        view.spend(STEPS_PER_MEMBER)?;
        for (name, score) in set.range(rank(scores.start)..rank(scores.end)).map(member) {
            view.spend(STEPS_PER_MEMBER)?;
            let position = Position::from_score(score);
            if shape.contains(center, position) {
                let distance = center.meters_to(position) / query.unit_meters;
                view.budget().push(&mut found, FoundMember { name, score, distance })?;
            }
            if query.takes_any && query.count == Some(found.len()) {
                return Ok(found);
            }
        }
    }
    Ok(found)
}

fn search<'a>(
    query: &Query<'_>,
    set: Collection<'a>,
    view: View<'_>,
) -> Outcome<Vec<FoundMember<'a>>> {
    let mut found = members_inside(query, set, view)?;
    let wants_nearest = query.count.is_some() && !query.takes_any;
    match query.sorting.or(wants_nearest.then_some(Sorting::NearestFirst)) {
        Some(Sorting::NearestFirst) => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
        Some(Sorting::FarthestFirst) => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        None => {}
    }
    found.truncate(query.count.unwrap_or(usize::MAX));
    Ok(found)
}

fn write_found(reply: &mut ReplyWriter, query: &Query<'_>, found: Vec<FoundMember<'_>>) {
    reply.array(found.len());
    for FoundMember { name, score, distance } in found {
        if query.detail_count() > 0 {
            reply.array(1 + query.detail_count());
        }
        reply.bulk(name);
        if query.with_distance {
            write_distance(reply, distance);
        }
        if query.with_score {
            reply.integer(score as i64);
        }
        if query.with_position {
            write_position(reply, Position::from_score(score));
        }
    }
}

fn list(
    args: Args<'_>,
    syntax: Syntax,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let view = view.open()?;
    let (query, set) = Query::parse(args, syntax, false, view)?;
    write_found(reply, &query, search(&query, set, view)?);
    Ok(())
}

fn list_or_store(
    args: Args<'_>,
    syntax: Syntax,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    let mut db = db.open()?;
    let (query, set) = Query::parse(args, syntax, true, db.view())?;
    let found = search(&query, set, db.view())?;
    let Some(destination) = query.destination else {
        write_found(reply, &query, found);
        return Ok(());
    };
    let new_score =
        |it: &FoundMember<'_>| if query.stores_distance { it.distance } else { it.score };
    let set = new_set(&db, found.iter().map(|it| (it.name, new_score(it))), reply)?;
    let event = if syntax == Syntax::Search { "geosearchstore" } else { "georadiusstore" };
    db.replace(destination, event, set)
}

/// `GEORADIUS key longitude latitude radius unit [options] [STORE key | STOREDIST key]`
pub(super) fn georadius(args: Args<'_>, db: Access<Db<'_>>, reply: &mut ReplyWriter) -> Outcome {
    list_or_store(args, Syntax::Radius, db, reply)
}

/// `GEORADIUS_RO key longitude latitude radius unit [options]`
pub(super) fn georadius_ro(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Radius, view, reply)
}

/// `GEORADIUSBYMEMBER key member radius unit [options] [STORE key | STOREDIST key]`
pub(super) fn georadiusbymember(
    args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list_or_store(args, Syntax::RadiusByMember, db, reply)
}

/// `GEORADIUSBYMEMBER_RO key member radius unit [options]`
pub(super) fn georadiusbymember_ro(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::RadiusByMember, view, reply)
}

/// `GEOSEARCH key (FROMMEMBER member | FROMLONLAT longitude latitude)
/// (BYRADIUS radius unit | BYBOX width height unit) [options]`
pub(super) fn geosearch(
    args: Args<'_>,
    view: Access<View<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list(args, Syntax::Search, view, reply)
}

/// `GEOSEARCHSTORE destination source (FROMMEMBER member | FROMLONLAT longitude latitude)
/// (BYRADIUS radius unit | BYBOX width height unit) [ASC | DESC] [COUNT count [ANY]] [STOREDIST]`
pub(super) fn geosearchstore(
    args: Args<'_>,
    db: Access<Db<'_>>,
    reply: &mut ReplyWriter,
) -> Outcome {
    list_or_store(args, Syntax::Search, db, reply)
}
