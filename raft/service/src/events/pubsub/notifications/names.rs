//! What Redis calls an event, and the letter of its class.

use std::borrow::Cow;

use steadfast_state::keyspace::event::{FIELD_EXPIRY, KeyEffect, KeyEvent};

/// A keyspace notification: the letter of its class in `notify-keyspace-events`, and Redis's name for it.
type EventName = (u8, Cow<'static, str>);

/// Returns the keyspace notifications for a change of a key, in order.
pub(super) fn notifications_for(event: &KeyEvent) -> impl Iterator<Item = EventName> {
    let operation = event.operation_name();
    let of_command = |new_deadline| -> [Option<EventName>; 2] {
        let Some(mut names) = event.notifications() else {
            return [notification_for_command(operation, new_deadline), None];
        };
        [(); 2].map(|()| Some((event_class_of_command(operation), names.next()?.to_owned().into())))
    };
    let names = match event.effect {
        KeyEffect::Put { created, new_deadline } => {
            let takes_ttl = matches!(operation, "SET" | "SETEX" | "PSETEX" | "MSETEX" | "INCRBY" | "INCRBYFLOAT");
            let [first, second] = of_command(new_deadline);
            let expiry = (takes_ttl && new_deadline).then(|| (b'g', "expire".into()));
            [created.then(|| (b'n', "new".into())), first, second.or(expiry)]
        }
        KeyEffect::Deleted if operation.starts_with("RENAME") => single_notification(b'g', "rename_from"),
        KeyEffect::Deleted if operation == "MOVE" => single_notification(b'g', "move_from"),
        KeyEffect::Deleted => single_notification(b'g', "del"),
        KeyEffect::Evicted => single_notification(b'e', "evicted"),
        KeyEffect::Expired if operation != FIELD_EXPIRY => single_notification(b'x', "expired"),
        KeyEffect::Emptied | KeyEffect::Expired => {
            let [first, second] = of_command(false);
            [first, second, Some((b'g', "del".into()))]
        }
    };
    names.into_iter().flatten()
}

fn single_notification(class: u8, name: &'static str) -> [Option<EventName>; 3] {
    [Some((class, name.into())), None, None]
}

fn notification_for_command(operation: &str, new_deadline: bool) -> Option<EventName> {
    let (class, name) = match operation {
        "SET" | "SETNX" | "SETEX" | "PSETEX" | "GETSET" | "MSET" | "MSETNX" | "MSETEX" | "BITOP" => (b'$', "set"),
        "INCR" | "DECR" | "INCRBY" | "DECRBY" => (b'$', "incrby"),
        "SETBIT" | "BITFIELD" => (b'$', "setbit"),
        "PFADD" | "PFMERGE" => (b'$', "pfadd"),
        "GETEX" if !new_deadline => (b'g', "persist"),
        "GETEX" | "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" => (b'g', "expire"),
        "RENAME" | "RENAMENX" => (b'g', "rename_to"),
        "MOVE" => (b'g', "move_to"),
        "COPY" => (b'g', "copy_to"),
        "RESTORE" | "XLOAD" => (b'g', "restore"),
        "LPUSHX" => (b'l', "lpush"),
        "RPUSHX" => (b'l', "rpush"),
        "SORT" => (b'l', "sortstore"),
        "HMSET" | "HSETNX" | "HSETEX" => (b'h', "hset"),
        "HGETDEL" => (b'h', "hdel"),
        "HPEXPIRE" | "HEXPIREAT" | "HPEXPIREAT" | "HGETEX" => (b'h', "hexpire"),
        "ZINCRBY" => (b'z', "zincr"),
        "GEOADD" => (b'z', "zadd"),
        "XREADGROUP" | "XUNREAD" | "XHASCONSUMER" | "XACK" | "XNACK" | "XCFGSET" | "XCLAIM" | "XAUTOCLAIM" => {
            return None;
        }
        _ => return Some((event_class_of_command(operation), operation.to_ascii_lowercase().into())),
    };
    Some((class, name.into()))
}

/// Returns the letter of the class of a command's events. Redis begins most commands with the letter of their type.
fn event_class_of_command(operation: &str) -> u8 {
    match operation.as_bytes() {
        of_module if of_module.contains(&b'.') => b'd',
        b"APPEND" | b"SETRANGE" | b"INCRBYFLOAT" => b'$',
        [b'L' | b'R', ..] => b'l',
        [b'S', ..] => b's',
        [b'H', ..] => b'h',
        [b'Z', ..] => b'z',
        [b'X', ..] => b't',
        _ => b'g',
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{Key, Revision};

    use super::*;

    #[test]
    fn keyspace_notifications_of_removals_have_their_event_classes() {
        let names = |effect, operation: &'static str| {
            let key = Key::try_from(bytes::Bytes::from("k")).unwrap();
            let event = KeyEvent { key, effect, operation: operation.into(), revision: Revision(1) };
            notifications_for(&event).map(|(class, name)| format!("{} {name}", char::from(class))).collect::<Vec<_>>()
        };
        assert_eq!(names(KeyEffect::Evicted, ""), ["e evicted"]);
        assert_eq!(names(KeyEffect::Expired, ""), ["x expired"]);
        assert_eq!(names(KeyEffect::Expired, FIELD_EXPIRY), ["h hexpired", "g del"]);
        assert_eq!(names(KeyEffect::Emptied, "RPOP"), ["l rpop", "g del"]);
    }
}
