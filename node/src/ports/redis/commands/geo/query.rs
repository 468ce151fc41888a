//! The arguments of `GEOSEARCH`, `GEORADIUS` and their variants.

use std::ops::Range;

use super::area::{Area, Shape};
use super::point::{Point, parse_unit};
use crate::ports::redis::commands::arguments::{integer, text};
use crate::ports::redis::protocol::{Args, CommandError, CommandResult, parse_f64};

/// The syntax of a search command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Radius { may_store: bool },
    RadiusByMember { may_store: bool },
    Search,
    SearchStore,
}

impl Form {
    pub(crate) const RADIUS: Self = Self::Radius { may_store: true };
    pub(crate) const RADIUS_RO: Self = Self::Radius { may_store: false };
    pub(crate) const BY_MEMBER: Self = Self::RadiusByMember { may_store: true };
    pub(crate) const BY_MEMBER_RO: Self = Self::RadiusByMember { may_store: false };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

/// A parsed search request.
#[derive(Debug, Default)]
pub(super) struct Query<'a> {
    /// `None` for a member of a key that does not exist.
    centre: Option<Point>,
    shape: Option<Shape>,
    /// The unit of the distances in the result, in metres.
    pub(super) unit_m: f64,
    pub(super) order: Option<Order>,
    pub(super) count: Option<usize>,
    /// Whether the search stops at the first `count` matches, which need not be the nearest.
    pub(super) takes_any: bool,
    pub(super) with_distance: bool,
    pub(super) with_score: bool,
    pub(super) with_position: bool,
    pub(super) destination: Option<&'a [u8]>,
    /// Whether the stored scores are distances instead of geohashes.
    pub(super) stores_distance: bool,
    is_from_member: bool,
    is_from_point: bool,
}

/// Returns the position of a member, or `None` if there is no such member.
pub(super) type Locate<'a> = &'a dyn Fn(&[u8]) -> Option<Point>;

impl<'a> Query<'a> {
    /// Parses a request. `locate` is `None` if the searched key does not exist.
    pub(super) fn parse(
        form: Form,
        args: Args<'a>,
        locate: Option<Locate<'_>>,
    ) -> Result<Self, CommandError> {
        let mut query = Self::default();
        let mut at = match form {
            Form::Radius { .. } => {
                query.centre = Some(Point::parse(args.at(2), args.at(3))?);
                query.parse_circle(args.at(4), args.at(5))?;
                6
            }
            Form::RadiusByMember { .. } => {
                query.centre = position(args.at(2), locate)?;
                // Redis ignores the radius if the key does not exist.
                if query.centre.is_some() {
                    query.parse_circle(args.at(3), args.at(4))?;
                }
                5
            }
            Form::Search => 2,
            Form::SearchStore => {
                query.destination = Some(args.at(1));
                3
            }
        };
        while at < args.len() {
            at += 1 + query.parse_option(form, args.without(at), locate)?;
        }
        query.check(form, args.at(0)).map_err(CommandError::Other)?;
        if query.count.is_some() && !query.takes_any {
            query.order.get_or_insert(Order::NearestFirst);
        }
        Ok(query)
    }

    /// Returns the area to search. It is always known if the searched key exists.
    pub(super) fn area(&self) -> Option<Area> {
        Some(Area { centre: self.centre?, shape: self.shape? })
    }

    /// Returns the number of details that the reply has for each member.
    pub(super) fn details(&self) -> usize {
        [self.with_distance, self.with_score, self.with_position].into_iter().map(usize::from).sum()
    }

    /// Parses the option with which `rest` begins, and returns the number of its operands.
    fn parse_option(
        &mut self,
        form: Form,
        rest: Args<'a>,
        locate: Option<Locate<'_>>,
    ) -> Result<usize, CommandError> {
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        let may_store =
            matches!(form, Form::Radius { may_store: true } | Form::RadiusByMember { may_store: true });
        let option = rest.at(0).to_ascii_lowercase();
        match (option.as_slice(), rest.len() - 1) {
            (b"withdist", _) => self.with_distance = true,
            (b"withhash", _) => self.with_score = true,
            (b"withcoord", _) => self.with_position = true,
            (b"any", _) => self.takes_any = true,
            (b"asc", _) => self.order = Some(Order::NearestFirst),
            (b"desc", _) => self.order = Some(Order::FarthestFirst),
            (b"storedist", _) if form == Form::SearchStore => self.stores_distance = true,
            (b"count", 1..) => {
                let count = usize::try_from(integer(rest.at(1))?).ok().filter(|count| *count > 0);
                self.count = Some(count.ok_or_else(|| error("COUNT must be > 0"))?);
                return Ok(1);
            }
            (b"store" | b"storedist", 1..) if may_store => {
                self.destination = Some(rest.at(1));
                self.stores_distance = option == b"storedist";
                return Ok(1);
            }
            (b"frommember", 1..) if is_search && !self.is_from_point => {
                self.centre = position(rest.at(1), locate)?;
                self.is_from_member = true;
                return Ok(1);
            }
            (b"fromlonlat", 2..) if is_search && !self.is_from_member => {
                self.centre = Some(Point::parse(rest.at(1), rest.at(2))?);
                self.is_from_point = true;
                return Ok(2);
            }
            (b"byradius", 2..) if is_search && !matches!(self.shape, Some(Shape::Box { .. })) => {
                self.parse_circle(rest.at(1), rest.at(2))?;
                return Ok(2);
            }
            (b"bybox", 3..) if is_search && !matches!(self.shape, Some(Shape::Circle { .. })) => {
                self.parse_box(rest.at(1), rest.at(2), rest.at(3))?;
                return Ok(3);
            }
            _ => return Err(CommandError::Syntax),
        }
        Ok(0)
    }

    fn parse_circle(&mut self, radius: &[u8], unit: &[u8]) -> CommandResult {
        let radius = parse_f64(radius).ok_or_else(|| error("need numeric radius"))?;
        if radius < 0.0 {
            return Err(error("radius cannot be negative"));
        }
        self.unit_m = parse_unit(unit)?;
        self.shape = Some(Shape::Circle { radius_m: radius * self.unit_m });
        Ok(())
    }

    fn parse_box(&mut self, width: &[u8], height: &[u8], unit: &[u8]) -> CommandResult {
        let width = parse_f64(width).ok_or_else(|| error("need numeric width"))?;
        let height = parse_f64(height).ok_or_else(|| error("need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(error("height or width cannot be negative"));
        }
        self.unit_m = parse_unit(unit)?;
        self.shape = Some(Shape::Box { width_m: width * self.unit_m, height_m: height * self.unit_m });
        Ok(())
    }

    /// Checks that the options fit together.
    fn check(&self, form: Form, command: &[u8]) -> Result<(), String> {
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        if self.destination.is_some() && self.details() > 0 {
            let subject = if is_search { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            return Err(format!("{subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"));
        }
        if is_search && !self.is_from_member && !self.is_from_point {
            return Err(format!(
                "exactly one of FROMMEMBER or FROMLONLAT can be specified for {}",
                text(command)
            ));
        }
        if is_search && self.shape.is_none() {
            return Err(format!("exactly one of BYRADIUS and BYBOX can be specified for {}", text(command)));
        }
        if self.takes_any && self.count.is_none() {
            return Err("the ANY argument requires COUNT argument".to_owned());
        }
        Ok(())
    }
}

/// Returns the position of the key under which a `GEORADIUS` request stores its result, if it does. The options
/// begin at the argument `at`, and the last `STORE` or `STOREDIST` applies.
pub(crate) fn destination_position(args: Args<'_>, mut at: usize) -> Range<usize> {
    let mut found = 0..0;
    while at + 1 < args.len() {
        if args.at(at).eq_ignore_ascii_case(b"store") || args.at(at).eq_ignore_ascii_case(b"storedist") {
            at += 1;
            found = at..at + 1;
        }
        at += 1;
    }
    found
}

fn position(member: &[u8], locate: Option<Locate<'_>>) -> Result<Option<Point>, CommandError> {
    locate
        .map(|locate| locate(member).ok_or_else(|| error("could not decode requested zset member")))
        .transpose()
}

fn error(message: &str) -> CommandError {
    CommandError::Other(message.to_owned())
}
