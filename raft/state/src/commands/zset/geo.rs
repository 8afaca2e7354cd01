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
//! Places are stored by arithmetic that is the same on every machine. Distances are not, and replicas must agree
//! (decision 2): so only the leader searches for what is to be stored.

use std::f64::consts::PI;
use std::ops::Range;

use bytes::Bytes;
use steadfast_codec::types::{Key, Value};

use super::add::{ZADD, ZaddCondition, add_members};
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::key::delete::DEL;
use crate::commands::number::{self, parse_float};
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult};
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::zset::{ScoredMember, SortedSet};

pub(crate) const GEOADD: CommandSpec = CommandSpec {
    name: "GEOADD",
    synopsis: "key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]",
    summary: "Adds or moves members of a geospatial index. Returns the number added, or with CH changed.",
    category: AclCategory::Geo,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        if args.remaining() < 3 {
            return Err(args.arity_error());
        }
        let (mut only, mut changes_count) = (ZaddCondition::default(), false);
        let first = loop {
            let word = args.next_bytes()?;
            match word.to_ascii_uppercase().as_slice() {
                b"NX" if only.must_exist != Some(true) => only.must_exist = Some(false),
                b"XX" if only.must_exist != Some(false) => only.must_exist = Some(true),
                b"NX" | b"XX" => return Err(SYNTAX_ERROR),
                b"CH" => changes_count = true,
                _ => break word,
            }
        };
        if args.remaining() % 3 != 2 {
            return Err(SYNTAX_ERROR);
        }
        let mut members = vec![(GeoPoint::parse(first, args.next_bytes()?)?.to_score(), args.next_value()?)];
        while 0 < args.remaining() {
            let place = GeoPoint::parse(args.next_bytes()?, args.next_bytes()?)?;
            members.push((place.to_score(), args.next_value()?));
        }
        add_members(args, &key, &members, only, changes_count)
    }),
};

pub(crate) const GEOPOS: CommandSpec = CommandSpec {
    name: "GEOPOS",
    synopsis: "key [member ...]",
    summary: "Returns the longitude and latitude of members.",
    category: AclCategory::Geo,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_geopos_or_geohash(args, |score| GeoPoint::from_score(score).to_reply())),
};

pub(crate) const GEOHASH: CommandSpec = CommandSpec {
    name: "GEOHASH",
    summary: "Returns the standard geohashes of members.",
    handler: CommandHandler::Read(|args| {
        parse_geopos_or_geohash(args, |score| RedisReply::Bytes(GeoPoint::from_score(score).geohash().into()))
    }),
    ..GEOPOS
};

pub(crate) const GEODIST: CommandSpec = CommandSpec {
    name: "GEODIST",
    synopsis: "key member1 member2 [M|KM|FT|MI]",
    summary: "Returns the distance between two members, in metres by default.",
    category: AclCategory::Geo,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, one, other) = (args.next_key()?, args.next_value()?, args.next_value()?);
        args.expect_at_most(1)?;
        let unit = if args.remaining() == 0 { 1.0 } else { parse_unit(args)? };
        args.read(|view| {
            let Some(set) = view.get_typed::<SortedSet>(&key)? else { return Ok(RedisReply::Nil) };
            let place = |member: &Value| set.score(member.as_bytes()).map(GeoPoint::from_score);
            let distance = place(&one).zip(place(&other)).map(|(one, other)| one.distance_m(other));
            Ok(distance.map_or(RedisReply::Nil, |distance| distance_reply(distance / unit)))
        })
    }),
};

pub(crate) const GEOSEARCH: CommandSpec = CommandSpec {
    name: "GEOSEARCH",
    synopsis: "key FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius M|KM|FT|MI|BYBOX width height M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    summary: "Returns the members within a circle or box around a point or member.",
    category: AclCategory::Geo,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        if args.remaining() < 6 {
            return Err(args.arity_error());
        }
        let key = args.next_key()?;
        GeoSearchArgs::parse(args, None, None)?.search_key(args, &key)
    }),
};

pub(crate) const GEOSEARCHSTORE: CommandSpec = CommandSpec {
    name: "GEOSEARCHSTORE",
    synopsis: "destination source FROMMEMBER member|FROMLONLAT longitude latitude BYRADIUS radius M|KM|FT|MI|BYBOX width height M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [STOREDIST]",
    summary: "Stores the result of GEOSEARCH, optionally as distances, and returns its size.",
    category: AclCategory::Geo,
    keys: KeySpec::TWO,
    // The last bit of a sine differs between machines.
    cost: CommandCost::KEYS,
    handler: CommandHandler::Nondeterministic(|args| {
        if args.remaining() < 7 {
            return Err(args.arity_error());
        }
        let (destination, source) = (args.next_key()?, args.next_key()?);
        let search = GeoSearchArgs::parse(args, None, None)?;
        if search.with.distance || search.with.hash || search.with.coord {
            return Err("GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options".into());
        }
        Ok(Box::new(move |stage| {
            let view = stage.view();
            let scored = |(distance, it): &(f64, ScoredMember<'_>)| {
                let score = if search.stores_distance { distance / search.unit } else { it.score };
                [number::format_float(score).into(), it.member.to_bytes()]
            };
            let set = view.get_typed::<SortedSet>(&source)?;
            let found: Vec<_> = search.sorted_matches(&view, set.as_deref())?.iter().flat_map(scored).collect();
            let destination = || Bytes::copy_from_slice(destination.as_bytes());
            stage.run_and_record_write_command(&DEL, vec![destination()])?;
            for some in found.chunks(STORED_AT_ONCE) {
                stage.run_and_record_write_command(&ZADD, [&[destination()], some].concat())?;
            }
            Ok(RedisReply::from_count(found.len() / 2))
        }))
    }),
};

pub(crate) const GEORADIUS: CommandSpec = georadius_command_spec(
    "GEORADIUS",
    "key longitude latitude radius M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] [STORE key|STOREDIST key]",
    "Like GEOSEARCH, or GEOSEARCHSTORE, with FROMLONLAT and BYRADIUS.",
    parse_georadius,
);

pub(crate) const GEORADIUS_RO: CommandSpec = georadius_command_spec(
    "GEORADIUS_RO",
    "key longitude latitude radius M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    "Read-only variant of GEORADIUS.",
    parse_georadius,
);

pub(crate) const GEORADIUSBYMEMBER: CommandSpec = georadius_command_spec(
    "GEORADIUSBYMEMBER",
    "key member radius M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] [STORE key|STOREDIST key]",
    "Like GEOSEARCH, or GEOSEARCHSTORE, with FROMMEMBER and BYRADIUS.",
    parse_georadiusbymember,
);

pub(crate) const GEORADIUSBYMEMBER_RO: CommandSpec = georadius_command_spec(
    "GEORADIUSBYMEMBER_RO",
    "key member radius M|KM|FT|MI [ASC|DESC] [COUNT count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
    "Read-only variant of GEORADIUSBYMEMBER.",
    parse_georadiusbymember,
);

const fn georadius_command_spec(
    name: &'static str,
    synopsis: &'static str,
    summary: &'static str,
    parse: fn(&mut RedisArgParser<'_>) -> ReadCommandResult,
) -> CommandSpec {
    CommandSpec {
        name,
        synopsis,
        summary,
        category: AclCategory::Geo,
        keys: KeySpec::FIRST,
        cost: CommandCost::KEYS.with_long_search_flag(),
        handler: CommandHandler::Read(parse),
    }
}

fn parse_georadius(args: &mut RedisArgParser<'_>) -> ReadCommandResult {
    let key = args.next_key()?;
    let centre = GeoSearchCentre::Point(GeoPoint::parse(args.next_bytes()?, args.next_bytes()?)?);
    let circle = GeoShape::parse_circle(args)?;
    GeoSearchArgs::parse(args, Some(centre), Some(circle))?.search_key(args, &key)
}

fn parse_georadiusbymember(args: &mut RedisArgParser<'_>) -> ReadCommandResult {
    let (key, centre) = (args.next_key()?, GeoSearchCentre::Member(args.next_value()?));
    let circle = GeoShape::parse_circle(args)?;
    GeoSearchArgs::parse(args, Some(centre), Some(circle))?.search_key(args, &key)
}

impl RedisCall {
    /// Returns the arguments of the `GEOSEARCHSTORE` that must replace this valid call, if it is a `GEORADIUS` or a
    /// `GEORADIUSBYMEMBER` that stores. Those two commands are reads in released entries and in users' rights.
    pub fn geosearchstore_args(&self) -> Option<Vec<Bytes>> {
        let (from, centre_args) = match CommandSpec::by_number(self.operation)?.name {
            "GEORADIUS" => ("FROMLONLAT", 2),
            "GEORADIUSBYMEMBER" => ("FROMMEMBER", 1),
            _ => return None,
        };
        let (source, rest) = self.args.split_first()?;
        let (centre, rest) = rest.split_at_checked(centre_args)?;
        // The radius and its unit are kept like options.
        let (mut rest, mut kept, mut stored) = (rest.iter(), Vec::new(), None);
        while let Some(arg) = rest.next() {
            let stores_distance = arg.eq_ignore_ascii_case(b"STOREDIST");
            if stores_distance || arg.eq_ignore_ascii_case(b"STORE") {
                stored = Some((rest.next()?, stores_distance));
            } else {
                kept.push(arg.clone());
            }
        }
        let (destination, stores_distance) = stored?;
        kept.extend(stores_distance.then(|| "STOREDIST".into()));
        Some([&[destination.clone(), source.clone(), from.into()], centre, &["BYRADIUS".into()], &kept].concat())
    }
}

const COORDINATE_BITS: u32 = 26;
const LONGITUDES: Range<f64> = -180.0..180.0;
const LATITUDES: Range<f64> = -85.051_128_78..85.051_128_78;
const EARTH_RADIUS_M: f64 = 6_372_797.560_856;
/// Most geohash cells per side of the search rectangle: fewer, larger cells hold more members that are too far.
const CELLS_MAX: u64 = 4;
/// Half the equator on a web map, from which Redis derives the size of the cells that it searches.
const HALF_MAP_WIDTH_M: f64 = 20_037_726.37;
/// The cells that Redis searches, in its order: each so many columns east and rows north of the centre's.
const REDIS_CELL_ORDER: [(i64, i64); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];
/// Most arguments of one call that stores places.
const STORED_AT_ONCE: usize = 4_096;
const TOO_LARGE_HINT: &str = "search a smaller area, or ask for fewer by COUNT";

/// A point on earth, in degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
struct GeoPoint {
    longitude: f64,
    latitude: f64,
}

impl GeoPoint {
    fn parse(longitude: &[u8], latitude: &[u8]) -> Result<Self, Failure> {
        let (longitude, latitude) = (parse_float(longitude)?, parse_float(latitude)?);
        let is_within = |range: Range<f64>, it: f64| range.start <= it && it <= range.end;
        if is_within(LONGITUDES, longitude) && is_within(LATITUDES, latitude) {
            return Ok(Self { longitude, latitude });
        }
        let why = format!("invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        Err(why.into())
    }

    /// Returns the middle of the smallest geohash cell with this score.
    fn from_score(score: f64) -> Self {
        let bits = saturating_u64(score);
        let middle = |bits, range: Range<f64>| {
            let width = range.end - range.start;
            let at = |bits: u64| range.start + bits as f64 / f64::from(1_u32 << COORDINATE_BITS) * width;
            let bits = compact_bits(bits);
            f64::midpoint(at(bits), at(bits + 1)).clamp(range.start, range.end)
        };
        Self { longitude: middle(bits >> 1, LONGITUDES), latitude: middle(bits, LATITUDES) }
    }

    fn to_score(self) -> f64 {
        self.interleaved_bits(LATITUDES) as f64
    }

    fn interleaved_bits(self, latitudes: Range<f64>) -> u64 {
        let part = |at: f64, range: Range<f64>| {
            saturating_u64((at - range.start) / (range.end - range.start) * f64::from(1_u32 << COORDINATE_BITS))
        };
        spread_bits(part(self.latitude, latitudes)) | spread_bits(part(self.longitude, LONGITUDES)) << 1
    }

    /// Returns the standard geohash of this cell, whose latitudes extend to the poles.
    fn geohash(self) -> String {
        let (bits, letters) = (self.interleaved_bits(-90.0..90.0), b"0123456789bcdefghjkmnpqrstuvwxyz");
        // 52 bits are ten letters and a part of another, which is always the first.
        let letter = |at: u32| {
            let place = if at == 10 { 0 } else { bits >> (2 * COORDINATE_BITS - 5 * (at + 1)) & 31 };
            char::from(letters[usize::try_from(place).expect("five bits")])
        };
        (0..11).map(letter).collect()
    }

    fn to_reply(self) -> RedisReply {
        let shown = |degrees: f64| {
            let text = format!("{degrees:.17}");
            RedisReply::Number(text.trim_end_matches('0').trim_end_matches('.').to_owned())
        };
        RedisReply::List(vec![shown(self.longitude), shown(self.latitude)])
    }

    fn distance_m(self, other: Self) -> f64 {
        let half = |one: f64, other: f64| ((other.to_radians() - one.to_radians()) / 2.0).sin();
        let (u, v) = (half(self.latitude, other.latitude), half(self.longitude, other.longitude));
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        2.0 * EARTH_RADIUS_M * (u * u + cosines * v * v).sqrt().asin()
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "that is what it is for")]
fn saturating_u64(number: f64) -> u64 {
    number as u64
}

/// Interleaves the bits with zeros.
fn spread_bits(bits: u64) -> u64 {
    (0..32).map(|at| (bits >> at & 1) << (2 * at)).sum()
}

/// Leaves out every other bit.
fn compact_bits(bits: u64) -> u64 {
    (0..32).map(|at| (bits >> (2 * at) & 1) << at).sum()
}

fn distance_reply(distance: f64) -> RedisReply {
    RedisReply::Bytes(format!("{distance:.4}").into())
}

/// Parses a unit, and returns its length in metres.
fn parse_unit(args: &mut RedisArgParser<'_>) -> Result<f64, Failure> {
    match args.next_word_uppercased().as_deref() {
        Some("M") => Ok(1.0),
        Some("KM") => Ok(1_000.0),
        Some("FT") => Ok(0.3048),
        Some("MI") => Ok(1_609.34),
        Some(_) => Err("unsupported unit provided. please use M, KM, FT, MI".into()),
        None => Err(args.arity_error()),
    }
}

/// Parses `GEOPOS` or `GEOHASH`, which give one `reply` for each named member, and nil for a missing member.
fn parse_geopos_or_geohash(args: &mut RedisArgParser<'_>, reply: fn(f64) -> RedisReply) -> ReadCommandResult {
    let key = args.next_key()?;
    let members = if args.remaining() == 0 { Vec::new() } else { args.remaining_values()? };
    args.read(|view| {
        let (set, mut room) = (view.get_typed::<SortedSet>(&key)?, view.reply_budget());
        let replies = members.iter().map(|member| {
            let score = set.as_ref().and_then(|set| set.score(member.as_bytes()));
            room.charge_reply(score.map_or(RedisReply::Nil, reply), "ask for fewer members at once")
        });
        Ok(RedisReply::List(replies.collect::<Result<_, _>>()?))
    })
}

#[derive(Clone, Debug)]
enum GeoSearchCentre {
    Point(GeoPoint),
    Member(Value),
}

/// The area that a search covers, in metres.
#[derive(Clone, Copy, Debug)]
enum GeoShape {
    Circle { radius: f64 },
    Rectangle { width: f64, height: f64 },
}

impl GeoShape {
    /// Parses a circle, and returns it with its unit in metres.
    fn parse_circle(args: &mut RedisArgParser<'_>) -> Result<(Self, f64), Failure> {
        let radius = parse_float(args.next_bytes()?).or(Err("need numeric radius"))?;
        if radius < 0.0 {
            return Err("radius cannot be negative".into());
        }
        let unit = parse_unit(args)?;
        Ok((Self::Circle { radius: radius * unit }, unit))
    }

    /// Parses a box, and returns it with its unit in metres.
    fn parse_box(args: &mut RedisArgParser<'_>) -> Result<(Self, f64), Failure> {
        let width = parse_float(args.next_bytes()?).or(Err("need numeric width"))?;
        let height = parse_float(args.next_bytes()?).or(Err("need numeric height"))?;
        if width < 0.0 || height < 0.0 {
            return Err("height or width cannot be negative".into());
        }
        let unit = parse_unit(args)?;
        Ok((Self::Rectangle { width: width * unit, height: height * unit }, unit))
    }

    fn distance_if_inside(self, centre: GeoPoint, place: GeoPoint) -> Option<f64> {
        let distance = centre.distance_m(place);
        let is_within = match self {
            Self::Circle { radius } => distance <= radius,
            Self::Rectangle { width, height } => {
                let beside = GeoPoint { latitude: place.latitude, ..centre };
                let above = GeoPoint { longitude: centre.longitude, ..place };
                centre.distance_m(above) <= height / 2.0 && beside.distance_m(place) <= width / 2.0
            }
        };
        is_within.then_some(distance)
    }

    /// Returns how far the shape extends to the east, and to the north.
    fn half_sides(self) -> (f64, f64) {
        match self {
            Self::Circle { radius } => (radius, radius),
            Self::Rectangle { width, height } => (width / 2.0, height / 2.0),
        }
    }

    /// Returns the bits of each coordinate that name one of the cells in which Redis searches for this shape.
    fn redis_cell_bits(self, centre: GeoPoint) -> u32 {
        let (across, along) = self.half_sides();
        let reach = if let Self::Circle { radius } = self { radius } else { across.hypot(along) };
        let doublings = (0_u32..31).find(|count| HALF_MAP_WIDTH_M <= reach * f64::from(1_u32 << count)).unwrap_or(31);
        // Cells are narrower near the poles.
        let polar_bits = u32::from(66.0 < centre.latitude.abs()) + u32::from(80.0 < centre.latitude.abs());
        let bits = doublings.saturating_sub(1 + polar_bits).clamp(1, COORDINATE_BITS);

        let up = (along / EARTH_RADIUS_M).to_degrees();
        let aside = (across / EARTH_RADIUS_M / (centre.latitude.abs() + up).to_radians().cos()).to_degrees();
        let side = f64::from(1_u32 << bits);
        let neighbours_cover = |at: f64, margin: f64, range: Range<f64>| {
            let cell = (range.end - range.start) / side;
            let place = ((at - range.start) / cell).floor();
            let start_of = |place: f64| range.start + place.rem_euclid(side) * cell;
            start_of(place - 1.0) <= at - margin && at + margin <= start_of(place + 1.0) + cell
        };
        let is_covered =
            neighbours_cover(centre.longitude, aside, LONGITUDES) && neighbours_cover(centre.latitude, up, LATITUDES);
        if is_covered { bits } else { (bits - 1).max(1) }
    }

    /// Puts matches that ascend by score in the order in which Redis finds them, because programs show them like that.
    fn order_as_redis(self, centre: GeoPoint, found: &mut [(f64, ScoredMember<'_>)]) {
        let bits = self.redis_cell_bits(centre);
        let cell_of = |score: f64| saturating_u64(score) >> (2 * (COORDINATE_BITS - bits));
        let middle = cell_of(centre.to_score());
        let moved = |place: u64, by: i64| spread_bits(compact_bits(place).wrapping_add_signed(by) % (1_u64 << bits));
        let cells = REDIS_CELL_ORDER.map(|(east, north)| moved(middle, north) | moved(middle >> 1, east) << 1);
        found.sort_by_key(|(_, it)| cells.iter().position(|cell| *cell == cell_of(it.score)).unwrap_or(cells.len()));
    }

    /// Returns disjoint score ranges that cover this shape around `centre`. They may include places outside it.
    fn covering_score_ranges(self, centre: GeoPoint) -> Vec<Range<u64>> {
        let (across, along) = self.half_sides();
        // No place is farther than that, and more cells could not be counted.
        let up = (along / EARTH_RADIUS_M).to_degrees().min(180.0);
        let (south, north) = (centre.latitude - up, centre.latitude + up);
        // Where circles of latitude are shortest, the same distance is most degrees.
        let shortest = south.abs().max(north.abs()).min(LATITUDES.end).to_radians().cos();
        let half = across / (2.0 * EARTH_RADIUS_M);
        let sine = if half < PI / 2.0 { half.sin() / shortest } else { 1.0 };
        let aside = if sine < 1.0 { (2.0 * sine.asin()).to_degrees() } else { 180.0 };
        // A cell more on each side outweighs what rounding may have taken away.
        let cells = |bits: u32, from: f64, to: f64, range: Range<f64>| {
            let cell = (range.end - range.start) / f64::from(1_u32 << bits);
            let place = |at: f64| ((at - range.start) / cell).floor();
            (place(from) - 1.0, place(to) + 1.0)
        };
        let columns = |bits| cells(bits, centre.longitude - aside, centre.longitude + aside, LONGITUDES);
        let rows = |bits| cells(bits, south, north, LATITUDES);
        let count = |(first, last): (f64, f64)| saturating_u64(last - first) + 1;
        let fits = |bits: &u32| count(columns(*bits)).max(count(rows(*bits))) <= CELLS_MAX;
        let Some(bits) = (2..=COORDINATE_BITS).rev().find(fits) else {
            // The edge of the map needs extra bits.
            return std::iter::once(0..1 << (2 * COORDINATE_BITS + 2)).collect();
        };
        let (side, size) = (f64::from(1_u32 << bits), 1 << (2 * (COORDINATE_BITS - bits)));
        let ((west, _), (low, high)) = (columns(bits), rows(bits));
        let mut ranges = Vec::new();
        for column in 0..count(columns(bits)) {
            // Columns wrap around at the antimeridian.
            let column = saturating_u64((west + column as f64).rem_euclid(side));
            for row in saturating_u64(low)..=saturating_u64(high).min(saturating_u64(side) - 1) {
                let start = (spread_bits(row) | spread_bits(column) << 1) * size;
                ranges.push(start..start + size);
            }
        }
        // The ends of the map belong to no cell.
        ranges.push(1 << (2 * COORDINATE_BITS)..1 << (2 * COORDINATE_BITS + 2));
        ranges.sort_by_key(|range| range.start);
        ranges.dedup();
        ranges
    }
}

#[derive(Debug)]
struct GeoSearchArgs {
    centre: GeoSearchCentre,
    area: GeoShape,
    /// The unit of reported distances, in metres.
    unit: f64,
    descending: Option<bool>,
    count: Option<usize>,
    /// `ANY`: matches need not be nearest.
    any: bool,
    with: GeoReplyFields,
    /// Whether distances are stored instead of positions.
    stores_distance: bool,
}

/// What is returned for each member that a geo search finds, besides its name.
#[derive(Clone, Copy, Debug, Default)]
struct GeoReplyFields {
    distance: bool,
    hash: bool,
    coord: bool,
}

impl GeoSearchArgs {
    /// Parses the remaining arguments. The `GEORADIUS` commands pass the `centre` and `area` that they begin with.
    fn parse(
        args: &mut RedisArgParser<'_>,
        mut centre: Option<GeoSearchCentre>,
        mut area: Option<(GeoShape, f64)>,
    ) -> Result<Self, Failure> {
        let is_search = centre.is_none();
        let (mut descending, mut count, mut any, mut with) = (None, None, false, GeoReplyFields::default());
        let (name, mut stores_distance, mut has_destination) = (args.command_name(), false, false);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "WITHDIST" => with.distance = true,
                "WITHHASH" => with.hash = true,
                "WITHCOORD" => with.coord = true,
                "ASC" => descending = Some(false),
                "DESC" => descending = Some(true),
                "ANY" => any = true,
                "COUNT" if 0 < args.remaining() => {
                    let number = usize::try_from(args.next_integer()?).ok().filter(|it| 0 < *it);
                    count = Some(number.ok_or("COUNT must be > 0")?);
                }
                "FROMMEMBER" if is_search && centre.is_none() && 0 < args.remaining() => {
                    centre = Some(GeoSearchCentre::Member(args.next_value()?));
                }
                "FROMLONLAT" if is_search && centre.is_none() && 1 < args.remaining() => {
                    centre = Some(GeoSearchCentre::Point(GeoPoint::parse(args.next_bytes()?, args.next_bytes()?)?));
                }
                "BYRADIUS" if is_search && area.is_none() && 1 < args.remaining() => {
                    area = Some(GeoShape::parse_circle(args)?);
                }
                "BYBOX" if is_search && area.is_none() && 2 < args.remaining() => {
                    area = Some(GeoShape::parse_box(args)?);
                }
                "STOREDIST" if name == "geosearchstore" => stores_distance = true,
                "STORE" | "STOREDIST" if !is_search && !name.ends_with("_ro") && 0 < args.remaining() => {
                    args.next_key()?;
                    has_destination = true;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if has_destination && (with.distance || with.hash || with.coord) {
            return Err(
                "STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options".into()
            );
        }
        let one_of = |these| Failure::from(format!("exactly one of {these} for {name}"));
        let centre = centre.ok_or_else(|| one_of("FROMMEMBER or FROMLONLAT can be specified"))?;
        let (area, unit) = area.ok_or_else(|| one_of("BYRADIUS and BYBOX can be specified"))?;
        if any && count.is_none() {
            return Err("the ANY argument requires COUNT argument".into());
        }
        Ok(Self { centre, area, unit, descending, count, any, with, stores_distance })
    }

    fn search_key(self, args: &mut RedisArgParser<'_>, key: &Key) -> ReadCommandResult {
        args.read(|view| {
            let mut room = view.reply_budget();
            let set = view.get_typed::<SortedSet>(key)?;
            let found = self.sorted_matches(view, set.as_deref())?.into_iter();
            let found = found.map(|it| room.charge_reply(self.match_reply(it), TOO_LARGE_HINT));
            Ok(RedisReply::List(found.collect::<Result<_, _>>()?))
        })
    }

    fn sorted_matches<'a>(
        &self,
        view: &KeyspaceReadView<'_>,
        set: Option<&'a SortedSet>,
    ) -> Result<Vec<(f64, ScoredMember<'a>)>, Failure> {
        let Some(set) = set else { return Ok(Vec::new()) };
        let centre = match &self.centre {
            GeoSearchCentre::Point(place) => *place,
            GeoSearchCentre::Member(member) => set
                .score(member.as_bytes())
                .map(GeoPoint::from_score)
                .ok_or("could not decode requested zset member")?,
        };
        let mut found = self.matches_in_shape(set, centre, view)?;
        // With a count, the nearest places are meant.
        let descending = self.descending.or(self.count.filter(|_| !self.any).map(|_| false));
        let is_as_redis = view.follows(Rule::GeoResultsInRedisOrder);
        match descending {
            // Members at one place keep their order.
            Some(true) if is_as_redis => found.sort_by(|(one, _), (other, _)| other.total_cmp(one)),
            Some(descending) => {
                found.sort_by(|(one, _), (other, _)| one.total_cmp(other));
                if descending {
                    found.reverse();
                }
            }
            None if is_as_redis => self.area.order_as_redis(centre, &mut found),
            None => {}
        }
        found.truncate(self.count.unwrap_or(usize::MAX));
        Ok(found)
    }

    /// Returns the members of `set` that are in the search's shape, with their distances from `centre`.
    fn matches_in_shape<'a>(
        &self,
        set: &'a SortedSet,
        centre: GeoPoint,
        view: &KeyspaceReadView<'_>,
    ) -> Result<Vec<(f64, ScoredMember<'a>)>, Failure> {
        let (mut visits, mut found) = (view.visit_budget(), Vec::new());
        for scores in self.area.covering_score_ranges(centre) {
            let below = |score: u64| set.count_below_score(score as f64, false);
            for scored in set.range(below(scores.start)..below(scores.end)) {
                visits.charge(1)?;
                let distance = self.area.distance_if_inside(centre, GeoPoint::from_score(scored.score));
                found.extend(distance.map(|distance| (distance, scored)));
                if self.any && self.count == Some(found.len()) {
                    return Ok(found);
                }
            }
        }
        Ok(found)
    }

    fn match_reply(&self, (distance, scored): (f64, ScoredMember<'_>)) -> RedisReply {
        let GeoReplyFields { distance: with_distance, hash, coord } = self.with;
        let name = RedisReply::Bytes(scored.member.to_bytes());
        if !with_distance && !hash && !coord {
            return name;
        }
        let mut parts = vec![name];
        parts.extend(with_distance.then(|| distance_reply(distance / self.unit)));
        let bits = || i64::try_from(saturating_u64(scored.score)).unwrap_or(i64::MAX);
        parts.extend(hash.then(|| RedisReply::Integer(bits())));
        parts.extend(coord.then(|| GeoPoint::from_score(scored.score).to_reply()));
        RedisReply::List(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::SeededRng;

    fn geo_point(longitude: f64, latitude: f64) -> GeoPoint {
        GeoPoint { longitude, latitude }
    }

    #[test]
    fn geo_scores_and_hashes_match_redis() {
        let palermo = geo_point(13.361389, 38.115556);
        assert_eq!(palermo.interleaved_bits(LATITUDES), 3_479_099_956_230_698);
        let palermo = GeoPoint::from_score(palermo.to_score());
        assert_eq!(palermo.geohash(), "sqc8b49rny0");
        let catania = GeoPoint::from_score(geo_point(15.087269, 37.502669).to_score());
        assert_eq!(distance_reply(palermo.distance_m(catania)), RedisReply::Bytes("166274.1516".into()));
    }

    #[test]
    fn an_area_larger_than_the_earth_covers_every_point() {
        let far = saturating_u64(geo_point(-165.0, -80.0).to_score());
        for size in [1e8, 1e19, 1e308, f64::INFINITY] {
            let areas = [GeoShape::Circle { radius: size }, GeoShape::Rectangle { width: size, height: size }];
            for area in areas {
                let ranges = area.covering_score_ranges(geo_point(15.0, 80.0));
                assert!(ranges.iter().any(|it| it.contains(&far)), "{area:?}");
            }
        }
    }

    /// Also around the poles and the antimeridian.
    #[test]
    fn geo_score_ranges_cover_every_point_in_the_shape() {
        let mut rng = SeededRng::new(7);
        let mut draw = |from: f64, to: f64| from + (rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64 * (to - from);
        let mut found = 0;
        for _ in 0..40_000 {
            let centre = geo_point(draw(-180.0, 180.0), draw(-85.0, 85.0));
            let size = 10_f64.powf(draw(0.0, 7.4));
            let (width, height) = (size * draw(0.1, 2.0), size * draw(0.1, 2.0));
            let area = if draw(0.0, 1.0) < 0.5 {
                GeoShape::Circle { radius: size }
            } else {
                GeoShape::Rectangle { width, height }
            };
            let degrees = (size / EARTH_RADIUS_M).to_degrees();
            let longitude = centre.longitude + draw(-3.0, 3.0) * degrees;
            let latitude = centre.latitude + draw(-1.0, 1.0) * degrees;
            let other = geo_point((longitude + 540.0).rem_euclid(360.0) - 180.0, latitude.clamp(-85.0, 85.0));
            let other = GeoPoint::from_score(other.to_score());
            if area.distance_if_inside(centre, other).is_some() {
                found += 1;
                let (ranges, score) = (area.covering_score_ranges(centre), saturating_u64(other.to_score()));
                assert!(ranges.iter().any(|it| it.contains(&score)), "{area:?} {centre:?} {other:?}");
            }
        }
        assert!(1_000 < found, "some were within: {found}");
    }
}
