//! Geospatial indexes: members of sorted sets whose score is a geohash.
//!
//! ```text
//!   longitude  x25 x24 ... x0   where it is between -180 and 180
//!   latitude    y25 y24 ... y0  between -85.05 and 85.05, the ends of web maps
//!   score      x25 y25 x24 y24 ... x0 y0
//! ```
//!
//! So nearby places mostly have nearby scores, and a rectangle is a few score ranges. Every member in those is then
//! checked by distance.
//!
//! Places are stored by arithmetic that is the same on every machine. Distances are not, and replicas must agree (D4): so
//! only the leader searches for what is to be stored.

use std::f64::consts::PI;
use std::ops::Range;

use bytes::Bytes;
use steadfast_codec::types::{Key, Value};

use super::add::{Only, ZADD, write};
use crate::commands::args::{Args, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::key::delete::DEL;
use crate::commands::number::{self, float};
use crate::commands::{Keys, Operation, Read, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::permissions::Category;
use crate::values::zset::{Scored, SortedSet};

pub(crate) const GEOADD: Operation = Operation {
    name: "GEOADD",
    words: "key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]",
    summary: "Adds or moves members of a geospatial index. Returns the number added, or with CH changed.",
    category: Category::Geo,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let key = args.key()?;
        if args.left() < 3 {
            return Err(args.wrong_number());
        }
        let (mut only, mut changes_count) = (Only::default(), false);
        let first = loop {
            let word = args.bytes()?;
            match word.to_ascii_uppercase().as_slice() {
                b"NX" if only.exists != Some(true) => only.exists = Some(false),
                b"XX" if only.exists != Some(false) => only.exists = Some(true),
                b"NX" | b"XX" => return Err(SYNTAX_ERROR),
                b"CH" => changes_count = true,
                _ => break word,
            }
        };
        if args.left() % 3 != 2 {
            return Err(SYNTAX_ERROR);
        }
        let mut members = vec![(Place::parse(first, args.bytes()?)?.score(), args.value()?)];
        while 0 < args.left() {
            let place = Place::parse(args.bytes()?, args.bytes()?)?;
            members.push((place.score(), args.value()?));
        }
        Ok(write(key, members, only, changes_count))
    }),
};

pub(crate) const GEOPOS: Operation = Operation {
    name: "GEOPOS",
    words: "key [member ...]",
    summary: "Returns the longitude and latitude of members.",
    category: Category::Geo,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| each(args, |score| Place::of(score).output())),
};

pub(crate) const GEOHASH: Operation = Operation {
    name: "GEOHASH",
    summary: "Returns the standard geohashes of members.",
    run: Run::Read(|args| each(args, |score| Output::Bytes(Place::of(score).geohash().into()))),
    ..GEOPOS
};

pub(crate) const GEODIST: Operation = Operation {
    name: "GEODIST",
    words: "key member1 member2 [M|KM|FT|MI]",
    summary: "Returns the distance between two members, in metres by default.",
    category: Category::Geo,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, one, other) = (args.key()?, args.value()?, args.value()?);
        let unit = if args.left() == 0 { 1.0 } else { unit(args)? };
        if 0 < args.left() {
            return Err(SYNTAX_ERROR);
        }
        Ok(Box::new(move |view| {
            let Some(set) = view.find::<SortedSet>(&key)? else { return Ok(Output::Nil) };
            let place = |member: &Value| set.score(member.as_bytes()).map(Place::of);
            let distance = place(&one).zip(place(&other)).map(|(one, other)| one.distance(other));
            Ok(distance.map_or(Output::Nil, |distance| shown(distance / unit)))
        }))
    }),
};

pub(crate) const GEOSEARCH: Operation = Operation {
    name: "GEOSEARCH",
    words: "key FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius M|KM|FT|MI|BYBOX width height M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    summary: "Returns the members within a circle or box around a point or member.",
    category: Category::Geo,
    keys: Keys::FIRST,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| {
        if args.left() < 6 {
            return Err(args.wrong_number());
        }
        let key = args.key()?;
        Search::parse(args, None, None).map(|search| search.read(key))
    }),
};

pub(crate) const GEOSEARCHSTORE: Operation = Operation {
    name: "GEOSEARCHSTORE",
    words: "destination source FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius M|KM|FT|MI|BYBOX width height M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [STOREDIST]",
    summary: "Stores the result of GEOSEARCH, optionally as distances, and returns its size.",
    category: Category::Geo,
    keys: Keys::TWO,
    // The last bit of a sine differs between machines.
    cost: Cost::KEYS,
    run: Run::Ahead(|args| {
        if args.left() < 7 {
            return Err(args.wrong_number());
        }
        let (destination, source) = (args.key()?, args.key()?);
        let search = Search::parse(args, None, None)?;
        if search.with.distance || search.with.hash || search.with.place {
            return Err(
                "GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
                    .into(),
            );
        }
        Ok(Box::new(move |stage| {
            let view = stage.view();
            let scored = |(distance, it): &(f64, Scored<'_>)| {
                let score = if search.stores_distance { distance / search.unit } else { it.score };
                [number::shown(score).into(), it.member.to_bytes()]
            };
            let found: Vec<_> = search.found(&view, &source)?.iter().flat_map(scored).collect();
            let destination = || Bytes::copy_from_slice(destination.as_bytes());
            stage.write(&DEL, vec![destination()])?;
            for some in found.chunks(STORED_AT_ONCE) {
                stage.write(&ZADD, [&[destination()], some].concat())?;
            }
            Ok(Output::count(found.len() / 2))
        }))
    }),
};

pub(crate) const GEORADIUS: Operation = radius(
    "GEORADIUS",
    "key longitude latitude radius M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    "Like GEOSEARCH with FROMLONLAT and BYRADIUS.",
    around_point,
);

pub(crate) const GEORADIUS_RO: Operation =
    radius("GEORADIUS_RO", GEORADIUS.words, "Same as GEORADIUS.", around_point);

pub(crate) const GEORADIUSBYMEMBER: Operation = radius(
    "GEORADIUSBYMEMBER",
    "key member radius M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    "Like GEOSEARCH with FROMMEMBER and BYRADIUS.",
    around_member,
);

pub(crate) const GEORADIUSBYMEMBER_RO: Operation = radius(
    "GEORADIUSBYMEMBER_RO",
    GEORADIUSBYMEMBER.words,
    "Same as GEORADIUSBYMEMBER.",
    around_member,
);

const fn radius(
    name: &'static str,
    words: &'static str,
    summary: &'static str,
    parse: fn(&mut Args<'_>) -> Result<Read, Failure>,
) -> Operation {
    Operation {
        name,
        words,
        summary,
        category: Category::Geo,
        keys: Keys::FIRST,
        cost: Cost::KEYS.searching(),
        run: Run::Read(parse),
    }
}

fn around_point(args: &mut Args<'_>) -> Result<Read, Failure> {
    let key = args.key()?;
    let centre = Centre::Point(Place::parse(args.bytes()?, args.bytes()?)?);
    let circle = Area::circle(args)?;
    Ok(Search::parse(args, Some(centre), Some(circle))?.read(key))
}

fn around_member(args: &mut Args<'_>) -> Result<Read, Failure> {
    let (key, centre) = (args.key()?, Centre::Member(args.value()?));
    let circle = Area::circle(args)?;
    Ok(Search::parse(args, Some(centre), Some(circle))?.read(key))
}

/// Bits of a coordinate.
const BITS: u32 = 26;
const LONGITUDES: Range<f64> = -180.0..180.0;
const LATITUDES: Range<f64> = -85.051_128_78..85.051_128_78;
/// The earth's radius, in metres.
const RADIUS: f64 = 6_372_797.560_856;
/// Most cells per side of the search rectangle: fewer, larger cells hold more places that are too far.
const CELLS_MAX: u64 = 4;
/// Most arguments of one call that stores places.
const STORED_AT_ONCE: usize = 4_096;
const INSTEAD: &str = "search a smaller area, or ask for fewer by COUNT";

/// A point on earth, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Place {
    longitude: f64,
    latitude: f64,
}

impl Place {
    fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, Failure> {
        let (longitude, latitude) = (float(longitude)?, float(latitude)?);
        let is_within = |range: Range<f64>, it: f64| range.start <= it && it <= range.end;
        if is_within(LONGITUDES, longitude) && is_within(LATITUDES, latitude) {
            return Ok(Self { longitude, latitude });
        }
        let why = format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        Err(why.into())
    }

    /// Returns the middle of the smallest cell with this score.
    fn of(score: f64) -> Self {
        let bits = whole(score);
        let middle = |bits, range: Range<f64>| {
            let width = range.end - range.start;
            let at = |bits: u64| range.start + bits as f64 / f64::from(1_u32 << BITS) * width;
            let bits = squeezed(bits);
            f64::midpoint(at(bits), at(bits + 1)).clamp(range.start, range.end)
        };
        Self { longitude: middle(bits >> 1, LONGITUDES), latitude: middle(bits, LATITUDES) }
    }

    fn score(self) -> f64 {
        self.bits(LATITUDES) as f64
    }

    fn bits(self, latitudes: Range<f64>) -> u64 {
        let part = |at: f64, range: Range<f64>| {
            whole((at - range.start) / (range.end - range.start) * f64::from(1_u32 << BITS))
        };
        spread(part(self.latitude, latitudes)) | spread(part(self.longitude, LONGITUDES)) << 1
    }

    /// Returns the standard geohash of this cell, whose latitudes extend to the poles.
    fn geohash(self) -> String {
        let (bits, letters) = (self.bits(-90.0..90.0), b"0123456789bcdefghjkmnpqrstuvwxyz");
        // 52 bits are ten letters and a part of another, which is always the first.
        let letter = |at: u32| {
            let place = if at == 10 { 0 } else { bits >> (2 * BITS - 5 * (at + 1)) & 31 };
            char::from(letters[usize::try_from(place).expect("five bits")])
        };
        (0..11).map(letter).collect()
    }

    fn output(self) -> Output {
        let shown = |degrees: f64| {
            let text = format!("{degrees:.17}");
            Output::Number(text.trim_end_matches('0').trim_end_matches('.').to_owned())
        };
        Output::List(vec![shown(self.longitude), shown(self.latitude)])
    }

    /// Returns the distance in metres.
    fn distance(self, other: Self) -> f64 {
        let half = |one: f64, other: f64| ((other.to_radians() - one.to_radians()) / 2.0).sin();
        let (u, v) = (half(self.latitude, other.latitude), half(self.longitude, other.longitude));
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        2.0 * RADIUS * (u * u + cosines * v * v).sqrt().asin()
    }
}

/// Truncates to an integer, saturating at the bounds.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "that is what it is for"
)]
fn whole(number: f64) -> u64 {
    number as u64
}

/// Puts a zero before each bit.
fn spread(bits: u64) -> u64 {
    (0..32).map(|at| (bits >> at & 1) << (2 * at)).sum()
}

/// Leaves out every other bit.
fn squeezed(bits: u64) -> u64 {
    (0..32).map(|at| (bits >> (2 * at) & 1) << at).sum()
}

/// Formats a distance for a reply.
fn shown(distance: f64) -> Output {
    Output::Bytes(format!("{distance:.4}").into())
}

/// Parses a unit, and returns its length in metres.
fn unit(args: &mut Args<'_>) -> Result<f64, Failure> {
    match args.option().as_deref() {
        Some("M") => Ok(1.0),
        Some("KM") => Ok(1_000.0),
        Some("FT") => Ok(0.3048),
        Some("MI") => Ok(1_609.34),
        Some(_) => Err("unsupported unit provided. please use M, KM, FT, MI".into()),
        None => Err(args.wrong_number()),
    }
}

/// Replies for each named member, with nil for missing ones.
fn each(args: &mut Args<'_>, answer: fn(f64) -> Output) -> Result<Read, Failure> {
    let key = args.key()?;
    let members = if args.left() == 0 { Vec::new() } else { args.values()? };
    Ok(Box::new(move |view| {
        let (set, mut room) = (view.find::<SortedSet>(&key)?, view.room());
        let answers = members.iter().map(|member| {
            let score = set.and_then(|set| set.score(member.as_bytes()));
            room.take(score.map_or(Output::Nil, answer), "ask for fewer members at once")
        });
        Ok(Output::List(answers.collect::<Result<_, _>>()?))
    }))
}

/// Where a search begins.
#[derive(Clone, Debug)]
enum Centre {
    Point(Place),
    Member(Value),
}

/// What is searched, in metres.
#[derive(Clone, Copy, Debug)]
enum Area {
    Circle { radius: f64 },
    Rectangle { width: f64, height: f64 },
}

impl Area {
    /// Takes a circle, and returns it with the metres of its unit.
    fn circle(args: &mut Args<'_>) -> Result<(Self, f64), Failure> {
        let radius = float(args.bytes()?).or(Err("need numeric radius"))?;
        if radius < 0.0 {
            return Err("radius cannot be negative".into());
        }
        let unit = unit(args)?;
        Ok((Self::Circle { radius: radius * unit }, unit))
    }

    /// Does the same with a rectangle.
    fn rectangle(args: &mut Args<'_>) -> Result<(Self, f64), Failure> {
        let width = float(args.bytes()?).or(Err("need numeric width"))?;
        let height = float(args.bytes()?).or(Err("need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err("height or width cannot be negative".into());
        }
        let unit = unit(args)?;
        Ok((Self::Rectangle { width: width * unit, height: height * unit }, unit))
    }

    /// Returns how far a place is from the centre, if it is in the area.
    fn distance(self, centre: Place, place: Place) -> Option<f64> {
        let distance = centre.distance(place);
        let is_within = match self {
            Self::Circle { radius } => distance <= radius,
            Self::Rectangle { width, height } => {
                let beside = Place { latitude: place.latitude, ..centre };
                let above = Place { longitude: centre.longitude, ..place };
                centre.distance(above) <= height / 2.0 && beside.distance(place) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// Returns disjoint score ranges that cover the area. They may include places outside it.
    fn scores(self, centre: Place) -> Vec<Range<u64>> {
        let (across, along) = match self {
            Self::Circle { radius } => (radius, radius),
            Self::Rectangle { width, height } => (width / 2.0, height / 2.0),
        };
        // No place is farther than that, and more cells could not be counted.
        let up = (along / RADIUS).to_degrees().min(180.0);
        let (south, north) = (centre.latitude - up, centre.latitude + up);
        // Where circles of latitude are shortest, the same distance is most degrees.
        let shortest = south.abs().max(north.abs()).min(LATITUDES.end).to_radians().cos();
        let half = across / (2.0 * RADIUS);
        let sine = if half < PI / 2.0 { half.sin() / shortest } else { 1.0 };
        let aside = if sine < 1.0 { (2.0 * sine.asin()).to_degrees() } else { 180.0 };
        // A cell more on each side outweighs what rounding may have taken away.
        let cells = |bits: u32, from: f64, to: f64, range: Range<f64>| {
            let cell = (range.end - range.start) / f64::from(1_u32 << bits);
            let place = |at: f64| ((at - range.start) / cell).floor();
            (place(from) - 1.0, place(to) + 1.0)
        };
        let columns =
            |bits| cells(bits, centre.longitude - aside, centre.longitude + aside, LONGITUDES);
        let rows = |bits| cells(bits, south, north, LATITUDES);
        let count = |(first, last): (f64, f64)| whole(last - first) + 1;
        let fits = |bits: &u32| count(columns(*bits)).max(count(rows(*bits))) <= CELLS_MAX;
        let Some(bits) = (2..=BITS).rev().find(fits) else {
            // The edge of the map needs extra bits.
            return std::iter::once(0..1 << (2 * BITS + 2)).collect();
        };
        let (side, size) = (f64::from(1_u32 << bits), 1 << (2 * (BITS - bits)));
        let ((west, _), (low, high)) = (columns(bits), rows(bits));
        let mut ranges = Vec::new();
        for column in 0..count(columns(bits)) {
            // Columns wrap around at the antimeridian.
            let column = whole((west + column as f64).rem_euclid(side));
            for row in whole(low)..=whole(high).min(whole(side) - 1) {
                let start = (spread(row) | spread(column) << 1) * size;
                ranges.push(start..start + size);
            }
        }
        // The ends of the map belong to no cell.
        ranges.push(1 << (2 * BITS)..1 << (2 * BITS + 2));
        ranges.sort_by_key(|range| range.start);
        ranges.dedup();
        ranges
    }
}

#[derive(Debug)]
struct Search {
    centre: Centre,
    area: Area,
    /// The unit of reported distances, in metres.
    unit: f64,
    descending: Option<bool>,
    count: Option<usize>,
    /// Whether any will do, not the nearest.
    any: bool,
    with: With,
    /// Whether distances are stored instead of positions.
    stores_distance: bool,
}

/// What is returned for each place besides its name.
#[derive(Clone, Copy, Debug, Default)]
struct With {
    distance: bool,
    hash: bool,
    place: bool,
}

impl Search {
    /// Parses the remaining arguments. The older commands begin with the centre and the circle.
    fn parse(
        args: &mut Args<'_>,
        mut centre: Option<Centre>,
        mut area: Option<(Area, f64)>,
    ) -> Result<Self, Failure> {
        let is_search = centre.is_none();
        let (mut descending, mut count, mut any, mut with) = (None, None, false, With::default());
        let (stores, mut stores_distance) = (args.name() == "geosearchstore", false);
        while let Some(option) = args.option() {
            match option.as_str() {
                "WITHDIST" => with.distance = true,
                "WITHHASH" => with.hash = true,
                "WITHCOORD" => with.place = true,
                "ASC" => descending = Some(false),
                "DESC" => descending = Some(true),
                "ANY" => any = true,
                "COUNT" if 0 < args.left() => {
                    let number = usize::try_from(args.integer()?).ok().filter(|it| 0 < *it);
                    count = Some(number.ok_or("COUNT must be > 0")?);
                }
                "FROMMEMBER" if is_search && centre.is_none() && 0 < args.left() => {
                    centre = Some(Centre::Member(args.value()?));
                }
                "FROMLONLAT" if is_search && centre.is_none() && 1 < args.left() => {
                    centre = Some(Centre::Point(Place::parse(args.bytes()?, args.bytes()?)?));
                }
                "BYRADIUS" if is_search && area.is_none() && 1 < args.left() => {
                    area = Some(Area::circle(args)?);
                }
                "BYBOX" if is_search && area.is_none() && 2 < args.left() => {
                    area = Some(Area::rectangle(args)?);
                }
                "STOREDIST" if stores => stores_distance = true,
                "STORE" | "STOREDIST" if !is_search => {
                    return Err("STORE is not there: use GEOSEARCHSTORE".into());
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let one_of = |these| Failure::from(format!("exactly one of {these} for {}", args.name()));
        let centre = centre.ok_or_else(|| one_of("FROMMEMBER or FROMLONLAT can be specified"))?;
        let (area, unit) = area.ok_or_else(|| one_of("BYRADIUS and BYBOX can be specified"))?;
        if any && count.is_none() {
            return Err("the ANY argument requires COUNT argument".into());
        }
        Ok(Self { centre, area, unit, descending, count, any, with, stores_distance })
    }

    fn read(self, key: Key) -> Read {
        Box::new(move |view| {
            let mut room = view.room();
            let found = self.found(view, &key)?.into_iter();
            let found = found.map(|it| room.take(self.tell(it), INSTEAD));
            Ok(Output::List(found.collect::<Result<_, _>>()?))
        })
    }

    /// Returns the places that are asked for, in order.
    fn found<'a>(&self, view: &'a View<'_>, key: &Key) -> Result<Vec<(f64, Scored<'a>)>, Failure> {
        let Some(set) = view.find::<SortedSet>(key)? else { return Ok(Vec::new()) };
        let centre = match &self.centre {
            Centre::Point(place) => *place,
            Centre::Member(member) => set
                .score(member.as_bytes())
                .map(Place::of)
                .ok_or("could not decode requested zset member")?,
        };
        let mut found = self.find(set, centre, view)?;
        // With a count, the nearest places are meant.
        let descending = self.descending.or(self.count.filter(|_| !self.any).map(|_| false));
        if let Some(descending) = descending {
            found.sort_by(|(one, _), (other, _)| one.total_cmp(other));
            if descending {
                found.reverse();
            }
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }

    /// Returns the places that are in the area, with their distances.
    fn find<'a>(
        &self,
        set: &'a SortedSet,
        centre: Place,
        view: &View<'_>,
    ) -> Result<Vec<(f64, Scored<'a>)>, Failure> {
        let (mut visits, mut found) = (view.visits(), Vec::new());
        for scores in self.area.scores(centre) {
            let below = |score: u64| set.ranks_below(score as f64, false);
            for scored in set.range(below(scores.start)..below(scores.end)) {
                visits.take(1)?;
                let distance = self.area.distance(centre, Place::of(scored.score));
                found.extend(distance.map(|distance| (distance, scored)));
                if self.any && self.count == Some(found.len()) {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    fn tell(&self, (distance, scored): (f64, Scored<'_>)) -> Output {
        let With { distance: with_distance, hash, place } = self.with;
        let name = Output::Bytes(scored.member.to_bytes());
        if !with_distance && !hash && !place {
            return name;
        }
        let mut parts = vec![name];
        parts.extend(with_distance.then(|| shown(distance / self.unit)));
        let bits = || i64::try_from(whole(scored.score)).unwrap_or(i64::MAX);
        parts.extend(hash.then(|| Output::Integer(bits())));
        parts.extend(place.then(|| Place::of(scored.score).output()));
        Output::List(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::SeededRng;

    fn place(longitude: f64, latitude: f64) -> Place {
        Place { longitude, latitude }
    }

    #[test]
    fn places_have_the_scores_and_hashes_of_redis() {
        let palermo = place(13.361389, 38.115556);
        assert_eq!(palermo.bits(LATITUDES), 3_479_099_956_230_698);
        let palermo = Place::of(palermo.score());
        assert_eq!(palermo.geohash(), "sqc8b49rny0");
        let catania = Place::of(place(15.087269, 37.502669).score());
        assert_eq!(shown(palermo.distance(catania)), Output::Bytes("166274.1516".into()));
    }

    #[test]
    fn an_area_larger_than_the_earth_covers_every_place() {
        let far = whole(place(-165.0, -80.0).score());
        for size in [1e8, 1e19, 1e308, f64::INFINITY] {
            let areas =
                [Area::Circle { radius: size }, Area::Rectangle { width: size, height: size }];
            for area in areas {
                let ranges = area.scores(place(15.0, 80.0));
                assert!(ranges.iter().any(|it| it.contains(&far)), "{area:?}");
            }
        }
    }

    /// Also around the poles and the antimeridian.
    #[test]
    fn what_is_in_an_area_has_a_score_that_is_searched() {
        let mut rng = SeededRng::new(7);
        let mut draw = |from: f64, to: f64| {
            from + (rng.draw() >> 11) as f64 / (1_u64 << 53) as f64 * (to - from)
        };
        let mut found = 0;
        for _ in 0..40_000 {
            let centre = place(draw(-180.0, 180.0), draw(-85.0, 85.0));
            let size = 10_f64.powf(draw(0.0, 7.4));
            let (width, height) = (size * draw(0.1, 2.0), size * draw(0.1, 2.0));
            let area = if draw(0.0, 1.0) < 0.5 {
                Area::Circle { radius: size }
            } else {
                Area::Rectangle { width, height }
            };
            let degrees = (size / RADIUS).to_degrees();
            let longitude = centre.longitude + draw(-3.0, 3.0) * degrees;
            let latitude = centre.latitude + draw(-1.0, 1.0) * degrees;
            let other =
                place((longitude + 540.0).rem_euclid(360.0) - 180.0, latitude.clamp(-85.0, 85.0));
            let other = Place::of(other.score());
            if area.distance(centre, other).is_some() {
                found += 1;
                let (ranges, score) = (area.scores(centre), whole(other.score()));
                assert!(
                    ranges.iter().any(|it| it.contains(&score)),
                    "{area:?} {centre:?} {other:?}"
                );
            }
        }
        assert!(1_000 < found, "some were within: {found}");
    }
}
