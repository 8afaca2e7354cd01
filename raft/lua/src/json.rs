//! `cjson`: JSON, as in Redis scripts.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};
use steadfast_state::entry::call::SCRIPT_DEPTH_MAX;

use super::{ScriptRunState, error_with_location};

/// Maximum table nesting: each level uses the thread's stack, no more than a level of a reply does.
const DEPTH_MAX: usize = SCRIPT_DEPTH_MAX as usize;
/// Most significant digits of an encoded number, as in Lua.
const PRECISION_MAX: usize = 14;
/// Bytes of a string that are encoded between checks of the script's time and memory limits.
const LIMIT_CHECK_BYTES: usize = 4 << 10;

const OFF: usize = 0;
const ON: usize = 1;
const NULL: usize = 2;
const CHOICES: [&str; 3] = ["off", "on", "null"];

/// The `cjson` settings that a script has set. A choice is an index of [`CHOICES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JsonSettings {
    /// Whether an array that is too sparse becomes an object, rather than an error.
    sparse_convert: usize,
    /// An array may be this many times as long as its item count; 0: any. Gaps are `null`.
    sparse_ratio: usize,
    /// An array up to this length is never too sparse.
    sparse_safe_len: usize,
    encode_depth_max: usize,
    decode_depth_max: usize,
    precision: usize,
    /// Scripts can set and read this setting, but it has no effect.
    keep_buffer: usize,
    encode_invalid_numbers: usize,
    decode_invalid_numbers: usize,
}

impl Default for JsonSettings {
    fn default() -> Self {
        Self {
            sparse_convert: OFF,
            sparse_ratio: 2,
            sparse_safe_len: 10,
            encode_depth_max: DEPTH_MAX,
            decode_depth_max: DEPTH_MAX,
            precision: PRECISION_MAX,
            keep_buffer: ON,
            encode_invalid_numbers: OFF,
            decode_invalid_numbers: ON,
        }
    }
}

/// The values that a setting allows: a choice up to the given index, or an integer in the given range.
#[derive(Clone, Copy, Debug)]
enum SettingValues {
    Choice(usize),
    Integer(usize, usize),
}

type JsonSetting = (fn(&mut JsonSettings) -> &mut usize, SettingValues);

const FLAG: SettingValues = SettingValues::Choice(ON);
const LEN: SettingValues = SettingValues::Integer(0, 0x7fff_ffff);
const DEPTH: SettingValues = SettingValues::Integer(1, 0x7fff_ffff);

/// The `cjson` functions that change and return settings: each function's name, and a setting for each argument.
const SETTERS: &[(&str, &[JsonSetting])] = &[
    (
        "encode_sparse_array",
        &[(|it| &mut it.sparse_convert, FLAG), (|it| &mut it.sparse_ratio, LEN), (|it| &mut it.sparse_safe_len, LEN)],
    ),
    ("encode_max_depth", &[(|it| &mut it.encode_depth_max, DEPTH)]),
    ("decode_max_depth", &[(|it| &mut it.decode_depth_max, DEPTH)]),
    ("encode_number_precision", &[(|it| &mut it.precision, SettingValues::Integer(1, PRECISION_MAX))]),
    ("encode_keep_buffer", &[(|it| &mut it.keep_buffer, FLAG)]),
    ("encode_invalid_numbers", &[(|it| &mut it.encode_invalid_numbers, SettingValues::Choice(NULL))]),
    ("decode_invalid_numbers", &[(|it| &mut it.decode_invalid_numbers, FLAG)]),
];

impl SettingValues {
    fn parse(self, arg: &Value) -> Result<usize, String> {
        match (self, arg) {
            (Self::Choice(_), Value::Boolean(is_on)) => Ok(usize::from(*is_on)),
            (Self::Choice(last), arg) => {
                let found = CHOICES[..=last].iter().position(|name| arg.as_string().is_some_and(|it| it == name));
                found.ok_or_else(|| "invalid option".to_owned())
            }
            (Self::Integer(min, max), arg) => {
                let number = arg.as_usize().filter(|number| (min..=max).contains(number));
                number.ok_or_else(|| format!("expected integer between {min} and {max}"))
            }
        }
    }

    fn to_lua(self, lua: &Lua, value: usize) -> mlua::Result<Value> {
        match (self, value) {
            (Self::Choice(_), OFF | ON) => Ok(Value::Boolean(value == ON)),
            (Self::Choice(_), _) => lua.pack(CHOICES[value]),
            (Self::Integer(..), _) => lua.pack(value),
        }
    }
}

pub(super) fn create_cjson_library(lua: &Lua, running: &Rc<ScriptRunState>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    let (writing, reading) = (Rc::clone(running), Rc::clone(running));
    for (name, settings) in SETTERS {
        let running = Rc::clone(running);
        let set = move |lua: &Lua, args: MultiValue| {
            let (mut all, mut values) = (running.json.get(), MultiValue::new());
            for (at, (field, allowed)) in settings.iter().enumerate() {
                if let Some(arg) = args.get(at).filter(|arg| !arg.is_nil()) {
                    let refuse =
                        |why| error_with_location(lua, &format!("bad argument #{} to '{name}' ({why})", at + 1));
                    *field(&mut all) = allowed.parse(arg).map_err(refuse)?;
                }
                values.push_back(allowed.to_lua(lua, *field(&mut all))?);
            }
            running.json.set(all);
            Ok(values)
        };
        library.set(*name, lua.create_function(set)?)?;
    }
    let encode = move |lua: &Lua, value: Value| {
        let mut writer = JsonEncoder { lua, running: &writing, out: Vec::new() };
        writer.put_value(&value, 0)?;
        lua.create_string(writer.out)
    };
    let decode = move |lua: &Lua, text: LuaString| {
        let text = text.as_bytes();
        let mut reader = JsonParser { lua, running: &reading, text: &text, offset: 0 };
        let value = reader.parse_value(0)?;
        match reader.skip_spaces_and_peek_byte() {
            None => Ok(value),
            Some(_) => Err(reader.unexpected_token("the end")),
        }
    };
    library.set("encode", lua.create_function(encode)?)?;
    library.set("decode", lua.create_function(decode)?)?;
    library.set("_NAME", "cjson")?;
    library.set("_VERSION", "2.1.0")?;
    library.set("null", Value::NULL)?;
    Ok(library)
}

struct JsonEncoder<'a> {
    lua: &'a Lua,
    running: &'a ScriptRunState,
    out: Vec<u8>,
}

impl JsonEncoder<'_> {
    fn put_value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        // A shared table is written once per reference.
        self.running.check_limits(self.out.len())?;
        match value {
            Value::Nil => self.out.extend(b"null"),
            value if value.is_null() => self.out.extend(b"null"),
            Value::Boolean(flag) => self.out.extend(flag.to_string().bytes()),
            Value::Integer(_) | Value::Number(_) => self.put_number(value)?,
            Value::String(text) => self.put_string(&text.as_bytes())?,
            Value::Table(_) if depth == DEPTH_MAX.min(self.running.json.get().encode_depth_max) => {
                let why = format!("Cannot serialise, excessive nesting ({})", depth + 1);
                return Err(error_with_location(self.lua, &why));
            }
            Value::Table(table) => match table_len_if_json_array(self.lua, table, self.running.json.get())? {
                Some(places) => {
                    self.out.push(b'[');
                    for place in 1..=places {
                        self.put_comma(1 < place);
                        self.put_value(&table.raw_get(place)?, depth + 1)?;
                    }
                    self.out.push(b']');
                }
                None => self.put_object(table, depth + 1)?,
            },
            other => {
                let why = format!("Cannot serialise {}: type not supported", other.type_name());
                return Err(error_with_location(self.lua, &why));
            }
        }
        Ok(())
    }

    fn put_object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.out.push(b'{');
        for (place, pair) in table.pairs::<Value, Value>().enumerate() {
            let (name, value) = pair?;
            self.put_comma(0 < place);
            match &name {
                Value::String(name) => self.put_string(&name.as_bytes())?,
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.put_number(&name)?;
                    self.out.push(b'"');
                }
                _ => {
                    let why = "Cannot serialise table: table key must be a number or string";
                    return Err(error_with_location(self.lua, why));
                }
            }
            self.out.push(b':');
            self.put_value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    fn put_comma(&mut self, is_wanted: bool) {
        self.out.extend(is_wanted.then_some(b','));
    }

    fn put_number(&mut self, value: &Value) -> mlua::Result<()> {
        let JsonSettings { precision, encode_invalid_numbers, .. } = self.running.json.get();
        let number = super::value::as_number(value).unwrap_or(f64::NAN);
        let text = match encode_invalid_numbers {
            OFF if !number.is_finite() => {
                return Err(error_with_location(self.lua, "Cannot serialise number: must not be NaN or Inf"));
            }
            NULL if !number.is_finite() => Some(self.lua.create_string("null")?),
            // C may print a sign.
            _ if number.is_nan() => Some(self.lua.create_string("nan")?),
            _ if precision == PRECISION_MAX => self.lua.coerce_string(value.clone())?,
            _ => {
                let format: Function = self.lua.globals().get::<Table>("string")?.get("format")?;
                format.call((format!("%.{precision}g"), number))?
            }
        };
        self.out.extend(text.iter().flat_map(|text| text.as_bytes().to_vec()));
        Ok(())
    }

    fn put_string(&mut self, text: &[u8]) -> mlua::Result<()> {
        self.out.push(b'"');
        // Escapes make a string up to six times as long.
        for piece in text.chunks(LIMIT_CHECK_BYTES) {
            self.put_escaped(piece);
            self.running.check_limits(self.out.len())?;
        }
        self.out.push(b'"');
        Ok(())
    }

    fn put_escaped(&mut self, text: &[u8]) {
        for byte in text {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend([b'\\', *byte]),
                8 => self.out.extend(b"\\b"),
                b'\t' => self.out.extend(b"\\t"),
                b'\n' => self.out.extend(b"\\n"),
                12 => self.out.extend(b"\\f"),
                b'\r' => self.out.extend(b"\\r"),
                0..0x20 | 0x7f => self.out.extend(format!("\\u{byte:04x}").bytes()),
                _ => self.out.push(*byte),
            }
        }
    }
}

/// Returns a table's length, if it is an array.
fn table_len_if_json_array(lua: &Lua, table: &Table, settings: JsonSettings) -> mlua::Result<Option<usize>> {
    let (mut items, mut places) = (0_usize, 0);
    for pair in table.pairs::<Value, Value>() {
        match pair?.0.as_usize() {
            Some(place) if 0 < place => {
                items += 1;
                places = places.max(place);
            }
            _ => return Ok(None),
        }
    }
    if 0 < settings.sparse_ratio && settings.sparse_safe_len.max(items.saturating_mul(settings.sparse_ratio)) < places {
        if settings.sparse_convert == ON {
            return Ok(None);
        }
        return Err(error_with_location(lua, "Cannot serialise table: excessively sparse array"));
    }
    Ok((0 < items).then_some(places))
}

struct JsonParser<'a> {
    lua: &'a Lua,
    running: &'a ScriptRunState,
    text: &'a [u8],
    offset: usize,
}

impl JsonParser<'_> {
    /// Peeks at the first byte of the next token.
    fn skip_spaces_and_peek_byte(&mut self) -> Option<u8> {
        let rest = &self.text[self.offset..];
        let spaces = rest.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.offset += spaces.count();
        self.text.get(self.offset).copied()
    }

    fn unexpected_token(&mut self, wanted: &str) -> mlua::Error {
        let found = match self.skip_spaces_and_peek_byte() {
            None => "T_END",
            Some(b'{') => "T_OBJ_BEGIN",
            Some(b'}') => "T_OBJ_END",
            Some(b'[') => "T_ARR_BEGIN",
            Some(b']') => "T_ARR_END",
            Some(b'"') => "T_STRING",
            Some(b':') => "T_COLON",
            Some(b',') => "T_COMMA",
            Some(b'0'..=b'9' | b'-') => "T_NUMBER",
            Some(_) => "invalid token",
        };
        error_with_location(self.lua, &format!("Expected {wanted} but found {found} at character {}", self.offset + 1))
    }

    fn parse_value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.running.check_limits(0)?;
        match self.skip_spaces_and_peek_byte() {
            Some(b'{' | b'[') if depth == DEPTH_MAX.min(self.running.json.get().decode_depth_max) => {
                let why = format!("Found too many nested data structures ({})", depth + 1);
                Err(error_with_location(self.lua, &why))
            }
            Some(b'{') => self.parse_object(depth + 1),
            Some(b'[') => self.parse_array(depth + 1),
            Some(b'"') => Ok(Value::String(self.lua.create_string(self.parse_string()?)?)),
            Some(b'0'..=b'9' | b'-' | b'+' | b'i' | b'I' | b'N') => self.parse_number(),
            Some(b'n') if !self.text[self.offset..].starts_with(b"nu") => self.parse_number(),
            _ => {
                let words = [("null", Value::NULL), ("true", Value::Boolean(true)), ("false", Value::Boolean(false))];
                for (word, value) in words {
                    if self.text[self.offset..].starts_with(word.as_bytes()) {
                        self.offset += word.len();
                        return Ok(value);
                    }
                }
                Err(self.unexpected_token("value"))
            }
        }
    }

    fn parse_array(&mut self, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        self.offset += 1;
        if self.skip_spaces_and_peek_byte() == Some(b']') {
            self.offset += 1;
            return Ok(Value::Table(table));
        }
        for place in 1.. {
            table.raw_seti(place, self.parse_value(depth)?)?;
            match self.skip_spaces_and_peek_byte() {
                Some(b',') => self.offset += 1,
                Some(b']') => break,
                _ => return Err(self.unexpected_token("comma or array end")),
            }
        }
        self.offset += 1;
        Ok(Value::Table(table))
    }

    fn parse_object(&mut self, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        self.offset += 1;
        if self.skip_spaces_and_peek_byte() == Some(b'}') {
            self.offset += 1;
            return Ok(Value::Table(table));
        }
        loop {
            if self.skip_spaces_and_peek_byte() != Some(b'"') {
                return Err(self.unexpected_token("object key string"));
            }
            let name = self.lua.create_string(self.parse_string()?)?;
            if self.skip_spaces_and_peek_byte() != Some(b':') {
                return Err(self.unexpected_token("colon"));
            }
            self.offset += 1;
            table.raw_set(name, self.parse_value(depth)?)?;
            match self.skip_spaces_and_peek_byte() {
                Some(b',') => self.offset += 1,
                Some(b'}') => break,
                _ => return Err(self.unexpected_token("comma or object end")),
            }
        }
        self.offset += 1;
        Ok(Value::Table(table))
    }

    fn parse_number(&mut self) -> mlua::Result<Value> {
        let rest = &self.text[self.offset..];
        let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.');
        let end = self.offset + rest.iter().take_while(is_part).count();
        let text = str::from_utf8(&self.text[self.offset..end]).unwrap_or_default();
        let is_valid = text.strip_prefix('-').unwrap_or(text).starts_with(|first: char| first.is_ascii_digit());
        let number = text.parse().ok().filter(|_| is_valid || self.running.json.get().decode_invalid_numbers == ON);
        let Some(number) = number else { return Err(self.unexpected_token("value")) };
        self.offset = end;
        Ok(Value::Number(number))
    }

    fn parse_string(&mut self) -> mlua::Result<Vec<u8>> {
        let mut text = Vec::new();
        self.offset += 1;
        loop {
            let rest = &self.text[self.offset..];
            let plain = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)).count();
            text.extend(&rest[..plain]);
            self.offset += plain;
            match rest[plain..] {
                [b'"', ..] => {
                    self.offset += 1;
                    return Ok(text);
                }
                [b'\\', b'u', ..] => {
                    let letter =
                        self.parse_unicode_escape().ok_or_else(|| self.syntax_error("invalid unicode escape code"))?;
                    text.extend(letter.encode_utf8(&mut [0; 4]).bytes());
                }
                [b'\\', escape, ..] => {
                    text.push(match escape {
                        b'"' | b'\\' | b'/' => escape,
                        b'b' => 8,
                        b'f' => 12,
                        b'n' => b'\n',
                        b'r' => b'\r',
                        b't' => b'\t',
                        _ => return Err(self.syntax_error("invalid escape code")),
                    });
                    self.offset += 2;
                }
                _ => return Err(self.syntax_error("unexpected end of string")),
            }
        }
    }

    fn syntax_error(&self, what: &str) -> mlua::Error {
        error_with_location(self.lua, &format!("Expected value but found {what} at character {}", self.offset + 1))
    }

    /// Reads `\u` and four digits, or a surrogate pair.
    fn parse_unicode_escape(&mut self) -> Option<char> {
        let unit = |at: usize| {
            let digits = self.text.get(at..at + 6)?.strip_prefix(b"\\u")?;
            let are_digits = digits.iter().all(u8::is_ascii_hexdigit);
            are_digits.then(|| u32::from_str_radix(str::from_utf8(digits).ok()?, 16).ok())?
        };
        let first = unit(self.offset)?;
        if !(0xd800..0xdc00).contains(&first) {
            self.offset += 6;
            return char::from_u32(first);
        }
        let second = unit(self.offset + 6).filter(|second| (0xdc00..0xe000).contains(second))?;
        self.offset += 12;
        char::from_u32(0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::{CpuTimeBudget, LuaInterpreter};
    use super::*;

    #[test]
    fn lua_cjson_stops_within_a_string_at_the_memory_limit() {
        let LuaInterpreter { lua, running, .. } = &LuaInterpreter::new().expect("Lua starts");
        running.budget.set(CpuTimeBudget::new(Duration::from_secs(3_600)));
        let text = Value::String(lua.create_string(vec![0_u8; 1 << 20]).expect("it fits"));
        let as_name = lua.create_table().expect("it fits");
        as_name.raw_set(text.clone(), true).expect("it fits");
        for value in [text, Value::Table(as_name)] {
            let mut writer = JsonEncoder { lua, running, out: vec![0; running.limits.get().bytes_max - 100] };
            assert!(matches!(writer.put_value(&value, 0), Err(mlua::Error::MemoryError(_))));
            assert!(writer.out.len() < running.limits.get().bytes_max + 6 * LIMIT_CHECK_BYTES);
        }
    }
}
