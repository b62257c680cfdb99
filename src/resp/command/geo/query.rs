//! The arguments of `GEOSEARCH`, `GEORADIUS` and their variants.

use super::{
    area::{Area, Shape},
    geohash::Point,
    places::position,
    text::{parse_point, parse_unit},
};
use crate::{
    node::Collection,
    resp::{
        command::options::{self, Words},
        fail::{Done, Fail},
        wire::{
            number,
            request::{Args, is},
        },
    },
};

/// The syntax of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Radius { may_store: bool },
    RadiusByMember { may_store: bool },
    Search,
    SearchStore,
}

impl Form {
    /// The position of the key to search.
    pub(super) fn source_at(self) -> usize {
        if self == Form::SearchStore { 2 } else { 1 }
    }

    /// Whether options give the area.
    pub(super) fn is_search(self) -> bool {
        matches!(self, Form::Search | Form::SearchStore)
    }

    fn has_store_option(self) -> bool {
        matches!(self, Form::Radius { may_store: true } | Form::RadiusByMember { may_store: true })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    NearestFirst,
    FarthestFirst,
}

#[derive(Clone, Copy, Debug)]
enum Center {
    Point(Point),
    /// The position of a member; `None` if the key is absent.
    Member(Option<Point>),
}

/// A search.
#[derive(Debug, Default)]
pub(super) struct Query<'a> {
    center: Option<Center>,
    shape: Option<Shape>,
    /// The length of the distance unit, in meters.
    pub unit: f64,
    pub order: Option<Order>,
    pub count: Option<usize>,
    /// The first `count` matches will do, whether they are the nearest or not.
    pub takes_any: bool,
    pub with_distance: bool,
    pub with_score: bool,
    pub with_point: bool,
    pub destination: Option<&'a [u8]>,
    pub stores_distance: bool,
}

impl<'a> Query<'a> {
    /// Parses the arguments. Needs the set, because a missing member is reported before errors in later arguments.
    pub(super) fn parse(args: Args<'a>, form: Form, set: Collection<'_>) -> Result<Query<'a>, Fail> {
        let mut query = Query::default();
        let mut words = Words::new(args, form.source_at() + 1);
        match form {
            Form::Radius { .. } => {
                query.take_point(&mut words)?;
                query.take_circle(&mut words)?;
            }
            // Without the key, Redis ignores the member, the radius and the unit.
            Form::RadiusByMember { .. } if set.is_empty() => words = Words::new(args, 5),
            Form::RadiusByMember { .. } => {
                query.take_member(&mut words, set)?;
                query.take_circle(&mut words)?;
            }
            Form::SearchStore => query.destination = args.get(1),
            Form::Search => {}
        }
        while let Some(word) = words.next() {
            if !(form.is_search() && query.take_area(word, &mut words, set)?) {
                query.take_option(word, &mut words, form)?;
            }
        }
        query.check(form, &args[0])?;
        if query.count.is_some() && !query.takes_any {
            query.order.get_or_insert(Order::NearestFirst);
        }
        Ok(query)
    }

    /// The area to search; `None` if the center is a member of an absent key.
    pub(super) fn area(&self) -> Option<Area> {
        let (Center::Point(center) | Center::Member(Some(center))) = self.center? else { return None };
        Some(Area { center, shape: self.shape? })
    }

    /// How many values a reply has beside the name of each place.
    pub(super) fn details(&self) -> usize {
        usize::from(self.with_distance) + usize::from(self.with_score) + usize::from(self.with_point)
    }

    fn take_option(&mut self, word: &[u8], words: &mut Words<'a>, form: Form) -> Done {
        match word {
            _ if is(word, "withdist") => self.with_distance = true,
            _ if is(word, "withhash") => self.with_score = true,
            _ if is(word, "withcoord") => self.with_point = true,
            _ if is(word, "any") => self.takes_any = true,
            _ if is(word, "asc") => self.order = Some(Order::NearestFirst),
            _ if is(word, "desc") => self.order = Some(Order::FarthestFirst),
            _ if is(word, "count") => {
                let count = usize::try_from(options::int(words.value()?)?).ok().filter(|&count| count > 0);
                self.count = Some(count.ok_or(Fail::text("ERR COUNT must be > 0"))?);
            }
            _ if form.has_store_option() && (is(word, "store") || is(word, "storedist")) => {
                self.destination = Some(words.value()?);
                self.stores_distance = is(word, "storedist");
            }
            _ if form == Form::SearchStore && is(word, "storedist") => self.stores_distance = true,
            _ => return Err(Fail::SYNTAX),
        }
        Ok(())
    }

    /// Parses a center or shape option, and returns whether `word` is one. Each may be repeated, but only in the same form.
    fn take_area(&mut self, word: &[u8], words: &mut Words<'a>, set: Collection<'_>) -> Result<bool, Fail> {
        match (self.center, self.shape) {
            (None | Some(Center::Member(_)), _) if is(word, "frommember") => self.take_member(words, set)?,
            (None | Some(Center::Point(_)), _) if is(word, "fromlonlat") => self.take_point(words)?,
            (_, None | Some(Shape::Circle { .. })) if is(word, "byradius") => self.take_circle(words)?,
            (_, None | Some(Shape::Box { .. })) if is(word, "bybox") => self.take_box(words)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn take_point(&mut self, words: &mut Words<'a>) -> Done {
        self.center = Some(Center::Point(parse_point(words.value()?, words.value()?)?));
        Ok(())
    }

    fn take_member(&mut self, words: &mut Words<'a>, set: Collection<'_>) -> Done {
        let name = words.value()?;
        let point = position(set, name);
        if point.is_none() && !set.is_empty() {
            return Err(Fail::Text(
                format!("ERR member {} does not exist", String::from_utf8_lossy(name)).into(),
            ));
        }
        self.center = Some(Center::Member(point));
        Ok(())
    }

    fn take_circle(&mut self, words: &mut Words<'a>) -> Done {
        let (radius, unit) = (words.value()?, words.value()?);
        let radius = number::double(radius).ok_or(Fail::text("ERR need numeric radius"))?;
        if radius < 0.0 {
            return Err(Fail::text("ERR radius cannot be negative"));
        }
        self.unit = parse_unit(unit)?;
        self.shape = Some(Shape::Circle { radius: radius * self.unit });
        Ok(())
    }

    fn take_box(&mut self, words: &mut Words<'a>) -> Done {
        let (width, height, unit) = (words.value()?, words.value()?, words.value()?);
        let width = number::double(width).ok_or(Fail::text("ERR need numeric width"))?;
        let height = number::double(height).ok_or(Fail::text("ERR need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err(Fail::text("ERR height or width cannot be negative"));
        }
        self.unit = parse_unit(unit)?;
        self.shape = Some(Shape::Box { width: width * self.unit, height: height * self.unit });
        Ok(())
    }

    fn check(&self, form: Form, command: &[u8]) -> Done {
        let exactly_one = |options| {
            format!("ERR exactly one of {options} can be specified for {}", String::from_utf8_lossy(command))
        };
        let error = if self.destination.is_some() && self.details() > 0 {
            let store = if form.is_search() { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {store} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if form.is_search() && self.center.is_none() {
            exactly_one("FROMMEMBER or FROMLONLAT")
        } else if form.is_search() && self.shape.is_none() {
            exactly_one("BYRADIUS and BYBOX")
        } else if self.takes_any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        };
        Err(Fail::Text(error.into()))
    }
}
