//! Schema constraints beyond the types' shapes: base64url and duration patterns, and mutually
//! exclusive fields. Servers enforce them.

use schemars::Schema;
use serde_json::{Map, Value, json};

/// The base64url of one byte or more, with or without its padding.
pub const BASE64URL: &str = "^([A-Za-z0-9_-]{4})*([A-Za-z0-9_-]{4}|[A-Za-z0-9_-][AQgw](={0,2})|\
                             [A-Za-z0-9_-]{2}[AEIMQUYcgkosw048](=?))$";
/// The base64url of any number of bytes, also of none.
pub const BASE64URL_OR_NONE: &str = "^(([A-Za-z0-9_-]{4})*([A-Za-z0-9_-][AQgw](={0,2})|\
                                            [A-Za-z0-9_-]{2}[AEIMQUYcgkosw048](=?))?)$";
/// How durations are written. Servers take up to a hundred years.
pub const DURATION: &str = "^0*[1-9][0-9]{0,12}(ms|s|m|h|d)$";

/// Reports that of each of these groups exactly one field has a value.
///
/// Expressed with conditionals, because client generators turn alternatives into separate types.
pub(super) fn exactly_one_per_group(groups: &[&[&str]]) -> Value {
    groups.iter().map(|fields| exactly_one_of(fields)).collect()
}

fn exactly_one_of(fields: &[&str]) -> Value {
    let (first, others) = fields.split_first().expect("a group has fields");
    let has_first = json!({
        "required": [first],
        "properties": { *first: { "not": { "type": "null" } } },
    });
    if others.is_empty() {
        return has_first;
    }
    let none = others.iter().map(|field| ((*field).to_owned(), json!({ "type": "null" })));
    let none: Map<String, Value> = none.collect();
    json!({ "if": has_first, "then": { "properties": none }, "else": exactly_one_of(others) })
}

/// Turns alternatives of one field each into an object that has one of these fields: the same values, and
/// one type in a client.
pub(super) fn merge_single_field_variants(schema: &mut Schema) {
    let Some(Value::Array(alternatives)) = schema.remove("oneOf") else { return };
    let properties = alternatives.into_iter().filter_map(|mut it| {
        let Value::Object(properties) = it["properties"].take() else { return None };
        Some(properties)
    });
    let properties: Map<String, Value> = properties.flatten().collect();
    let object = json!({
        "type": "object",
        "properties": properties,
        "additionalProperties": false,
        "minProperties": 1,
        "maxProperties": 1,
    });
    schema.ensure_object().extend(object.as_object().cloned().unwrap_or_default());
}
