//! Lua patterns, for `string.find` and similar.
//!
//! Lua's own matcher backtracks without a time limit, and recurses as deep as the pattern is long: a short pattern can
//! take years, and a long one can overflow the stack. This one finds the same matches, within limits.
//!
//! Lua's own functions are faster, and run where they are known to end: on a text so short that the pattern cannot take
//! long on it, and for `gsub` and `gmatch` after a dry run of this matcher, which takes the same steps.

use std::rc::Rc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::{ScriptRunState, error_with_location};

const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth, as in later versions of Lua.
const DEPTH_MAX: usize = 200;
/// Steps of pattern matching between checks of the script's time limit.
const STEPS_PER_CHECK: usize = 10_000;
/// Most steps of a `gsub` that Lua may run without an interruptible trial in Rust first: a tenth of a second.
const GSUB_STEPS_MAX: usize = 1 << 25;
/// Most steps of a pattern search that a script can repeat many times between checks of its time limit.
const REPEATED_STEPS_MAX: usize = 1 << 18;
/// Longest pattern that Lua may match without an interruptible trial in Rust first.
const SHORT_PATTERN_BYTES_MAX: usize = 64;
/// A pattern without any of these characters is plain text.
const SPECIAL_CHARS: &[u8] = b"^$*+?.([%-";

/// Adds to `native` the Rust functions from which an interpreter's setup code builds Lua's `string` functions.
pub(super) fn register_pattern_natives(native: &Table, lua: &Lua, running: &Rc<ScriptRunState>) -> mlua::Result<()> {
    for (name, is_find) in [("find", true), ("match", false)] {
        let running = Rc::clone(running);
        type LuaStringFindArgs = (LuaString, LuaString, Option<i64>, Option<bool>);
        let find = move |lua: &Lua, (text, pattern, from, is_plain): LuaStringFindArgs| {
            let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
            let from = lua_index_to_byte_offset(from.unwrap_or(1), text.len());
            let has_special = truncate_at_nul(&pattern).iter().any(|byte| SPECIAL_CHARS.contains(byte));
            if is_find && (is_plain == Some(true) || !has_special) {
                let found = memchr::memmem::find(&text[from..], &pattern);
                return Ok(match found {
                    Some(at) => to_lua_positions(from + at, from + at + pattern.len()),
                    None => [Value::Nil].into_iter().collect(),
                });
            }
            let anchored = pattern.strip_prefix(b"^");
            let mut matcher = LuaPatternMatcher::new(lua, &running, &text, anchored.unwrap_or(&pattern));
            let Some((first, end)) = matcher.find_first(from, anchored.is_some())? else {
                return Ok([Value::Nil].into_iter().collect());
            };
            if !is_find {
                return matcher.capture_values(first, end);
            }
            let mut found = to_lua_positions(first, end);
            if !matcher.captures.is_empty() {
                found.extend(matcher.capture_values(first, end)?);
            }
            Ok(found)
        };
        native.set(name, lua.create_function(find)?)?;
    }
    let (of_gsub, of_gmatch) = (Rc::clone(running), Rc::clone(running));
    // Returns `max` as it was taken.
    let try_gsub = move |lua: &Lua, (text, pattern, max, by_len): (LuaString, LuaString, Option<i64>, usize)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let max = usize::try_from(max.unwrap_or(i64::MAX).min(i32::MAX.into())).unwrap_or(0);
        let anchored = pattern.strip_prefix(b"^");
        let mut matcher = LuaPatternMatcher::new(lua, &of_gsub, &text, anchored.unwrap_or(&pattern));
        let steps = (text.len() + 1).saturating_mul(pattern.len() + by_len + 1);
        if steps <= GSUB_STEPS_MAX && matcher.backtracking_items() == Some(0) {
            matcher.charge_steps(steps)?;
        } else {
            let (matches, _) = matcher.dry_run(max, anchored.is_some())?;
            // Each match reads the whole replacement, even if that yields nothing.
            of_gsub.check_limits(matches.saturating_mul(by_len) / 2)?;
        }
        Ok(max)
    };
    // Returns whether the search after the last match is short: Lua repeats it whenever its iterator is called again.
    let try_gmatch = move |lua: &Lua, (text, pattern): (LuaString, LuaString)| {
        let (text, pattern) = (text.as_bytes(), pattern.as_bytes());
        let mut matcher = LuaPatternMatcher::new(lua, &of_gmatch, &text, &pattern);
        matcher.dry_run(usize::MAX, false).map(|(_, last_steps)| last_steps <= REPEATED_STEPS_MAX)
    };
    let of_pattern = Rc::clone(running);
    // Returns a length below which no text makes the pattern take long.
    let short_len = move |lua: &Lua, pattern: LuaString| {
        let pattern = pattern.as_bytes();
        let matcher =
            (pattern.len() <= SHORT_PATTERN_BYTES_MAX).then(|| LuaPatternMatcher::new(lua, &of_pattern, b"", &pattern));
        // Each such item, and the start, can be at any place of the text.
        let bits = (REPEATED_STEPS_MAX / (pattern.len() + 1)).checked_ilog2().unwrap_or(0);
        Ok(matcher.and_then(|it| it.backtracking_items()).map_or(0, |items| 1_u32 << (bits / (items + 1))))
    };
    native.set("short_len", lua.create_function(short_len)?)?;
    native.set("SHORT_PATTERN_BYTES_MAX", SHORT_PATTERN_BYTES_MAX)?;
    native.set("try_gsub", lua.create_function(try_gsub)?)?;
    native.set("try_gmatch", lua.create_function(try_gmatch)?)
}

/// Converts a Lua position to a byte offset. Positions count from 1, or from the end if negative.
fn lua_index_to_byte_offset(from: i64, len: usize) -> usize {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from = if from < 0 { from.saturating_add(len) } else { from - 1 };
    usize::try_from(from.clamp(0, len)).unwrap_or(0)
}

fn to_lua_positions(first: usize, end: usize) -> MultiValue {
    [first + 1, end].map(|it| Value::Number(it as f64)).into_iter().collect()
}

/// Returns a text up to its first 0 byte, where a pattern of Lua 5.1 ends.
fn truncate_at_nul(text: &[u8]) -> &[u8] {
    text.split(|byte| *byte == 0).next().unwrap_or_default()
}

#[derive(Clone, Copy, Debug)]
struct PatternCapture {
    first: usize,
    end: LuaCaptureEnd,
}

#[derive(Clone, Copy, Debug)]
enum LuaCaptureEnd {
    Open,
    At(usize),
    Position,
}

struct LuaPatternMatcher<'a> {
    lua: &'a Lua,
    running: &'a ScriptRunState,
    text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<PatternCapture>,
    depth: usize,
    steps: usize,
    /// The count of steps at which the clock is checked next.
    check_at: usize,
}

/// Where a match ends, if there is one.
type LuaMatchEndOffsetResult = mlua::Result<Option<usize>>;

impl<'a> LuaPatternMatcher<'a> {
    fn new(lua: &'a Lua, running: &'a ScriptRunState, text: &'a [u8], pattern: &'a [u8]) -> Self {
        let (captures, pattern) = (Vec::new(), truncate_at_nul(pattern));
        Self { lua, running, text, pattern, captures, depth: 0, steps: 0, check_at: STEPS_PER_CHECK }
    }

    /// Counts the pattern's items that can take many steps in a match that then fails. `None`: the pattern is
    /// malformed.
    fn backtracking_items(&self) -> Option<u32> {
        let (mut p, mut items) = (0, 0);
        loop {
            (p, items) = match (self.pattern_byte(p), self.pattern_byte(p + 1)) {
                (0, _) => return Some(items),
                (b'(' | b')', _) => (p + 1, items),
                (b'%', b'b') => (p + 4, items + 1),
                (b'%', b'0'..=b'9') => (p + 2, items + 1),
                (b'%', b'f') => (self.end_of_pattern_char_class(p + 2).ok()?, items),
                _ => match self.end_of_pattern_char_class(p).ok()? {
                    end if !b"*+-?".contains(&self.pattern_byte(end)) => (end, items),
                    // Nothing fails after the last.
                    end if self.pattern[end + 1..].iter().all(|byte| *byte == b')') => return Some(items),
                    end => (end + 1, items + 1),
                },
            };
        }
    }

    /// Finds up to `max` successive matches. Returns their number, and the steps taken after the last match.
    fn dry_run(&mut self, max: usize, is_anchored: bool) -> mlua::Result<(usize, usize)> {
        let (mut matches, mut from, mut steps) = (0, 0, 0);
        while matches < max
            && !(is_anchored && 0 < matches)
            && let Some((first, end)) = self.find_first(from, is_anchored)?
        {
            (matches, from, steps) = (matches + 1, end.max(first + 1), self.steps);
        }
        Ok((matches, self.steps - steps))
    }

    /// Returns where the first match begins and ends.
    fn find_first(&mut self, from: usize, is_anchored: bool) -> mlua::Result<Option<(usize, usize)>> {
        for first in from..=self.text.len() {
            self.captures.clear();
            if let Some(end) = self.try_match(first, 0)? {
                return Ok(Some((first, end)));
            }
            if is_anchored {
                break;
            }
        }
        Ok(None)
    }

    /// Returns the captures: the whole match, if the pattern has none.
    fn capture_values(&self, first: usize, end: usize) -> mlua::Result<MultiValue> {
        let part = |first, end| Ok(Value::String(self.lua.create_string(&self.text[first..end])?));
        if self.captures.is_empty() {
            return Ok([part(first, end)?].into_iter().collect());
        }
        let captures = self.captures.iter().map(|capture| match capture.end {
            LuaCaptureEnd::At(end) => part(capture.first, end),
            LuaCaptureEnd::Position => Ok(Value::Number((capture.first + 1) as f64)),
            LuaCaptureEnd::Open => Err(self.pattern_error("unfinished capture")),
        });
        captures.collect()
    }

    fn pattern_error(&self, why: &str) -> mlua::Error {
        error_with_location(self.lua, why)
    }

    /// Returns a byte of the pattern; 0 is its end.
    fn pattern_byte(&self, place: usize) -> u8 {
        self.pattern.get(place).copied().unwrap_or(0)
    }

    /// Counts steps against the script's time limit.
    fn charge_steps(&mut self, steps: usize) -> mlua::Result<()> {
        self.steps += steps;
        if self.steps < self.check_at {
            return Ok(());
        }
        self.check_at = self.steps + STEPS_PER_CHECK;
        self.running.check_limits(0)
    }

    /// Matches the text from `s` on with the pattern from `p` on.
    fn try_match(&mut self, s: usize, p: usize) -> LuaMatchEndOffsetResult {
        if self.depth == DEPTH_MAX {
            return Err(self.pattern_error("pattern too complex"));
        }
        self.depth += 1;
        let end = self.match_items(s, p);
        self.depth -= 1;
        end
    }

    fn match_items(&mut self, mut s: usize, mut p: usize) -> LuaMatchEndOffsetResult {
        loop {
            self.charge_steps(1)?;
            match (self.pattern_byte(p), self.pattern_byte(p + 1)) {
                (0, _) => return Ok(Some(s)),
                (b'(', b')') => return self.open_capture(s, p + 2, LuaCaptureEnd::Position),
                (b'(', _) => return self.open_capture(s, p + 1, LuaCaptureEnd::Open),
                (b')', _) => return self.close_capture(s, p + 1),
                (b'$', 0) => return Ok((s == self.text.len()).then_some(s)),
                (b'%', b'b') => {
                    let Some(end) = self.match_balanced(s, p + 2)? else { return Ok(None) };
                    (s, p) = (end, p + 4);
                }
                (b'%', b'f') => {
                    if self.pattern_byte(p + 2) != b'[' {
                        return Err(self.pattern_error("missing '[' after '%f' in pattern"));
                    }
                    let end = self.end_of_pattern_char_class(p + 2)?;
                    self.charge_steps(end - p)?;
                    let before = s.checked_sub(1).map_or(0, |before| self.text[before]);
                    let after = self.text.get(s).copied().unwrap_or(0);
                    if self.is_in_set(before, p + 2, end) || !self.is_in_set(after, p + 2, end) {
                        return Ok(None);
                    }
                    p = end;
                }
                (b'%', digit @ b'0'..=b'9') => {
                    let Some(end) = self.match_back_reference(s, digit)? else { return Ok(None) };
                    (s, p) = (end, p + 2);
                }
                _ => {
                    let end = self.end_of_pattern_char_class(p)?;
                    // A set takes as long as it is.
                    self.steps += end - p;
                    let fits = self.matches_item(s, p, end);
                    match self.pattern_byte(end) {
                        b'?' => {
                            if fits && let Some(matched) = self.try_match(s + 1, end + 1)? {
                                return Ok(Some(matched));
                            }
                            p = end + 1;
                        }
                        b'*' => return self.match_greedy(s, p, end),
                        b'+' if fits => return self.match_greedy(s + 1, p, end),
                        b'-' => return self.match_lazy(s, p, end),
                        b'+' => return Ok(None),
                        _ if fits => (s, p) = (s + 1, end),
                        _ => return Ok(None),
                    }
                }
            }
        }
    }

    fn match_greedy(&mut self, s: usize, p: usize, end: usize) -> LuaMatchEndOffsetResult {
        let mut last = s;
        while self.matches_item(last, p, end) {
            last += 1;
            self.charge_steps(end - p)?;
        }
        for from in (s..=last).rev() {
            if let Some(matched) = self.try_match(from, end + 1)? {
                return Ok(Some(matched));
            }
        }
        Ok(None)
    }

    fn match_lazy(&mut self, mut s: usize, p: usize, end: usize) -> LuaMatchEndOffsetResult {
        loop {
            if let Some(matched) = self.try_match(s, end + 1)? {
                return Ok(Some(matched));
            }
            if !self.matches_item(s, p, end) {
                return Ok(None);
            }
            s += 1;
            self.steps += end - p;
        }
    }

    fn open_capture(&mut self, s: usize, p: usize, end: LuaCaptureEnd) -> LuaMatchEndOffsetResult {
        if self.captures.len() == CAPTURES_MAX {
            return Err(self.pattern_error("too many captures"));
        }
        self.captures.push(PatternCapture { first: s, end });
        let matched = self.try_match(s, p)?;
        if matched.is_none() {
            self.captures.pop();
        }
        Ok(matched)
    }

    fn close_capture(&mut self, s: usize, p: usize) -> LuaMatchEndOffsetResult {
        let open = self.captures.iter().rposition(|capture| matches!(capture.end, LuaCaptureEnd::Open));
        let open = open.ok_or_else(|| self.pattern_error("invalid pattern capture"))?;
        self.captures[open].end = LuaCaptureEnd::At(s);
        let matched = self.try_match(s, p)?;
        if matched.is_none() {
            self.captures[open].end = LuaCaptureEnd::Open;
        }
        Ok(matched)
    }

    fn match_back_reference(&mut self, s: usize, digit: u8) -> LuaMatchEndOffsetResult {
        let capture = digit.checked_sub(b'1').and_then(|it| self.captures.get(usize::from(it)));
        let (first, end) = match capture.copied() {
            Some(PatternCapture { first, end: LuaCaptureEnd::At(end) }) => (first, end),
            Some(PatternCapture { end: LuaCaptureEnd::Position, .. }) => return Ok(None),
            Some(PatternCapture { end: LuaCaptureEnd::Open, .. }) | None => {
                return Err(self.pattern_error("invalid capture index"));
            }
        };
        self.charge_steps(end - first)?;
        let is_same = self.text[s..].starts_with(&self.text[first..end]);
        Ok(is_same.then_some(s + end - first))
    }

    /// Matches from one bracket to the one that closes it.
    fn match_balanced(&mut self, s: usize, p: usize) -> LuaMatchEndOffsetResult {
        let (opens, closes) = (self.pattern_byte(p), self.pattern_byte(p + 1));
        if opens == 0 || closes == 0 {
            return Err(self.pattern_error("unbalanced pattern"));
        }
        if self.text.get(s) != Some(&opens) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (at, byte) in self.text.iter().enumerate().skip(s + 1) {
            if *byte == closes {
                depth -= 1;
                if depth == 0 {
                    self.charge_steps(at - s)?;
                    return Ok(Some(at + 1));
                }
            } else if *byte == opens {
                depth += 1;
            }
        }
        self.charge_steps(self.text.len() - s)?;
        Ok(None)
    }

    /// Returns the end of the pattern item that starts at `p`.
    fn end_of_pattern_char_class(&self, p: usize) -> mlua::Result<usize> {
        match (self.pattern_byte(p), self.pattern_byte(p + 1)) {
            (b'%', 0) => Err(self.pattern_error("malformed pattern (ends with '%')")),
            (b'%', _) => Ok(p + 2),
            (b'[', next) => {
                let mut at = p + 1 + usize::from(next == b'^');
                loop {
                    // A leading bracket is a member of the set.
                    at += match (self.pattern_byte(at), self.pattern_byte(at + 1)) {
                        (0, _) => return Err(self.pattern_error("malformed pattern (missing ']')")),
                        (b'%', 1..) => 2,
                        _ => 1,
                    };
                    if self.pattern_byte(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    /// Whether the text has a byte at `s` that matches the pattern item between `p` and `end`.
    fn matches_item(&self, s: usize, p: usize, end: usize) -> bool {
        self.text.get(s).is_some_and(|byte| match self.pattern_byte(p) {
            b'.' => true,
            b'%' => is_in_class(*byte, self.pattern_byte(p + 1)),
            b'[' => self.is_in_set(*byte, p, end),
            wanted => *byte == wanted,
        })
    }

    /// Whether a byte is in the set that lies between `p` and `end`.
    fn is_in_set(&self, byte: u8, p: usize, end: usize) -> bool {
        let (is_listed, mut at) = if self.pattern_byte(p + 1) == b'^' { (false, p + 2) } else { (true, p + 1) };
        while at < end - 1 {
            let (fits, len) = match (self.pattern_byte(at), self.pattern_byte(at + 1)) {
                (b'%', class) => (is_in_class(byte, class), 2),
                (first, b'-') if at + 2 < end - 1 => ((first..=self.pattern_byte(at + 2)).contains(&byte), 3),
                (wanted, _) => (byte == wanted, 1),
            };
            if fits {
                return is_listed;
            }
            at += len;
        }
        !is_listed
    }
}

fn is_in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | 9..=13),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == class,
    };
    is_in == class.is_ascii_lowercase()
}
