//! The masters of a Redis, as Sentinel and Redis Cluster name them.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use steadfast_codec::types::Slot;

use super::connection::{RedisUrl, SourceReply};

/// A server that takes writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    /// Its address, with the login of the server that has named it.
    pub url: RedisUrl,
    /// Its slots in a Redis Cluster, ascending and not adjacent. Empty: it is the only master.
    pub slots: Vec<RangeInclusive<u16>>,
}

/// Returns a reply's text, if it is a string.
pub fn text_of(reply: &SourceReply) -> Option<String> {
    if let SourceReply::String(bytes) = reply { Some(String::from_utf8_lossy(bytes).into_owned()) } else { None }
}

/// Returns a reply's items: none unless it is an array.
pub fn items_of(reply: &SourceReply) -> &[SourceReply] {
    if let SourceReply::Array(items) = reply { items } else { &[] }
}

/// Reads a host and a port. Without a host, it is that of the server that has answered.
pub fn address_in(asked: &RedisUrl, reply: &SourceReply) -> Option<RedisUrl> {
    let [host, port, ..] = items_of(reply) else { return None };
    let port =
        if let SourceReply::Integer(port) = port { u16::try_from(*port).ok() } else { text_of(port)?.parse().ok() };
    Some(asked.at(text_of(host).as_deref().filter(|host| !host.is_empty()).or_else(|| asked.host())?, port?))
}

/// Reads the reply to `CLUSTER SLOTS`. `None`: it does not give each slot one master.
pub fn cluster_masters(asked: &RedisUrl, reply: &SourceReply) -> Option<Vec<Master>> {
    let mut ranges = BTreeMap::new();
    for range in items_of(reply) {
        let [SourceReply::Integer(first), SourceReply::Integer(last), master, ..] = items_of(range) else {
            return None;
        };
        ranges.insert(u16::try_from(*first).ok()?, (u16::try_from(*last).ok()?, address_in(asked, master)?));
    }
    let (mut masters, mut next) = (Vec::<Master>::new(), 0);
    for (first, (last, url)) in ranges {
        next = last.checked_add(1).filter(|_| first == next && first <= last)?;
        let Some(master) = masters.iter_mut().find(|it| it.url == url) else {
            masters.push(Master { url, slots: std::iter::once(first..=last).collect() });
            continue;
        };
        let joined = master.slots.pop_if(|before| before.end() + 1 == first);
        master.slots.push(joined.map_or(first, |before| *before.start())..=last);
    }
    (next == Slot::COUNT).then_some(masters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slots_reply(ranges: &[(i64, i64, i64)]) -> SourceReply {
        use SourceReply::{Array, Integer, String};
        let range = |&(first, last, port)| {
            Array(vec![Integer(first), Integer(last), Array(vec![String(Vec::new()), Integer(port)])])
        };
        Array(ranges.iter().map(range).collect())
    }

    #[test]
    fn a_cluster_s_masters_have_all_slots_between_them() {
        let asked = RedisUrl::parse("redis://[::1]:7000").unwrap();
        let masters =
            cluster_masters(&asked, &slots_reply(&[(100, 199, 2), (0, 49, 1), (50, 99, 1), (200, 16_383, 1)])).unwrap();
        let found: Vec<_> = masters.iter().map(|it| (&it.url.name[..], &it.slots[..])).collect();
        assert_eq!(
            found,
            [("redis://[::1]:1", &[0..=99, 200..=16_383][..]), ("redis://[::1]:2", std::slice::from_ref(&(100..=199)))]
        );
        for ranges in [&[(0, 16_382, 1)][..], &[(0, 9, 1), (11, 16_383, 2)], &[(0, 65_535, 1)], &[(0, -1, 1)], &[]] {
            assert_eq!(cluster_masters(&asked, &slots_reply(ranges)), None);
        }
    }
}
