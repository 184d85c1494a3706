//! Parses the arguments of `GEOSEARCH`, `GEORADIUS` and their variants. As in Redis, the key's type
//! is checked first, and a member is looked up before the arguments after it are validated.

use super::position::{Position, Shape};
use super::text::{parse_position, parse_unit};
use crate::commands::prelude::*;
use crate::commands::scores::{parse_double, score_of};

/// How a command specifies the search area.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Radius,
    RadiusByMember,
    Search,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Member,
    Coordinates,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sorting {
    NearestFirst,
    FarthestFirst,
}

/// A parsed search. `center` and `shape` can be `None` only if the key does not exist.
#[derive(Default)]
pub(super) struct Query<'a> {
    origin: Option<Origin>,
    pub(super) center: Option<Position>,
    pub(super) shape: Option<Shape>,
    /// The unit of all distances in the result, in meters.
    pub(super) unit_meters: f64,
    pub(super) sorting: Option<Sorting>,
    pub(super) count: Option<usize>,
    /// Whether the search stops as soon as it finds `count` members (`ANY`).
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_score: bool,
    pub(super) with_position: bool,
    pub(super) destination: Option<&'a [u8]>,
    pub(super) stores_distance: bool,
}

impl<'a> Query<'a> {
    /// Parses a command's arguments. Also returns the sorted set to search.
    pub(super) fn parse<'v>(
        mut args: Args<'a>,
        syntax: Syntax,
        may_store: bool,
        view: View<'v>,
    ) -> Outcome<(Query<'a>, Collection<'v>)> {
        let (mut query, is_search) = (Query::default(), syntax == Syntax::Search);
        if is_search && may_store {
            query.destination = Some(args.word()?);
        }
        let set = view.collection(args.word()?, Kind::SortedSet)?;
        match syntax {
            Syntax::Radius => {
                query.read_coordinates(&mut args)?;
                query.read_circle(&mut args)?;
            }
            // Redis does not check the radius if the key does not exist.
            Syntax::RadiusByMember if set.is_empty() => _ = args.words::<3>()?,
            Syntax::RadiusByMember => {
                query.read_member(&mut args, set)?;
                query.read_circle(&mut args)?;
            }
            Syntax::Search => {}
        }
        while let Some(option) = args.keyword() {
            match &option[..] {
                b"withdist" => query.with_distance = true,
                b"withhash" => query.with_score = true,
                b"withcoord" => query.with_position = true,
                b"any" => query.takes_any = true,
                b"asc" => query.sorting = Some(Sorting::NearestFirst),
                b"desc" => query.sorting = Some(Sorting::FarthestFirst),
                b"count" => {
                    let count = usize::try_from(args.integer()?).ok().filter(|count| *count > 0);
                    query.count = Some(count.ok_or(error("ERR COUNT must be > 0"))?);
                }
                b"storedist" if may_store && is_search => query.stores_distance = true,
                b"store" | b"storedist" if may_store && !is_search => {
                    query.destination = Some(args.word()?);
                    query.stores_distance = &option[..] == b"storedist";
                }
                other if is_search => query.read_area_option(other, &mut args, set)?,
                _ => return Err(syntax_error()),
            }
        }
        query.check(is_search, args.command_name())?;
        Ok((query, set))
    }

    /// The number of values that the reply includes for each member besides its name.
    pub(super) fn detail_count(&self) -> usize {
        [self.with_distance, self.with_score, self.with_position].map(usize::from).iter().sum()
    }

    fn read_area_option(
        &mut self,
        option: &[u8],
        args: &mut Args<'_>,
        set: Collection<'_>,
    ) -> Outcome {
        match (option, self.origin, self.shape) {
            (b"frommember", None | Some(Origin::Member), _) => self.read_member(args, set),
            (b"fromlonlat", None | Some(Origin::Coordinates), _) => self.read_coordinates(args),
            (b"byradius", _, None | Some(Shape::Circle { .. })) if args.len() >= 2 => {
                self.read_circle(args)
            }
            (b"bybox", _, None | Some(Shape::Box { .. })) if args.len() >= 3 => self.read_box(args),
            _ => Err(syntax_error()),
        }
    }

    fn read_member(&mut self, args: &mut Args<'_>, set: Collection<'_>) -> Outcome {
        self.origin = Some(Origin::Member);
        self.center = score_of(set, args.word()?).map(Position::from_score);
        if self.center.is_none() && !set.is_empty() {
            return Err(error("ERR could not decode requested zset member"));
        }
        Ok(())
    }

    fn read_coordinates(&mut self, args: &mut Args<'_>) -> Outcome {
        self.origin = Some(Origin::Coordinates);
        self.center = Some(parse_position(args.words()?)?);
        Ok(())
    }

    fn read_circle(&mut self, args: &mut Args<'_>) -> Outcome {
        let radius = parse_double(args.word()?, "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(error("ERR radius cannot be negative"));
        }
        self.unit_meters = parse_unit(args)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit_meters });
        Ok(())
    }

    fn read_box(&mut self, args: &mut Args<'_>) -> Outcome {
        let width = parse_double(args.word()?, "ERR need numeric width")?;
        let height = parse_double(args.word()?, "ERR need numeric height")?;
        if width < 0.0 || height < 0.0 {
            return Err(error("ERR height or width cannot be negative"));
        }
        self.unit_meters = parse_unit(args)?;
        let [width, height] = [width, height].map(|length| length * self.unit_meters);
        self.shape = Some(Shape::Box { width, height });
        Ok(())
    }

    fn check(&self, is_search: bool, command_name: &[u8]) -> Outcome {
        if self.destination.is_some() && self.detail_count() > 0 {
            let subject = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(error(format!(
                "ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let missing = |options: &str| {
            let name = for_display(command_name);
            Err(error(format!("ERR exactly one of {options} can be specified for {name}")))
        };
        if is_search && self.origin.is_none() {
            return missing("FROMMEMBER or FROMLONLAT");
        }
        if is_search && self.shape.is_none() {
            return missing("BYRADIUS and BYBOX");
        }
        if self.takes_any && self.count.is_none() {
            return Err(error("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }
}
