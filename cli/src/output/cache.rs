//! Prints cache statistics, top keys and namespaces.

use std::collections::BTreeMap;

use serde::Serialize;
use steadfast_client::api::cache::{CacheView, Rank, TopKey, TopKeys};
use steadfast_client::api::namespace::{NamespaceStats, NamespacesView};
use steadfast_client::api::units::{format_exact_size, format_ms};

use super::style::TerminalStyle;
use super::table::table_fitted_to_width;

const MIB: f64 = (1 << 20) as f64;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct CacheStatsReport {
    pub policy: String,
    /// The part of all reads that found something. `None`: nobody has read.
    pub hit_ratio: Option<f64>,
    /// Reads that found something, since the nodes started.
    pub hits: u64,
    pub misses: u64,
    pub keys: u64,
    /// The bytes that the keys count for, each key once however many replicas it has.
    pub bytes: u64,
    /// How full the fullest node is, from 0 to 1. `None`: no node has a memory limit.
    pub fullest: Option<f64>,
    /// Keys evicted since the nodes started.
    pub evicted: u64,
    pub expired: u64,
    pub namespaces: BTreeMap<String, NamespaceStats>,
    /// Nodes that did not answer, and why: what they know is missing from the report.
    pub silent: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TopKeysReport {
    /// The largest or most used keys, in rank order.
    pub keys: Vec<TopKey>,
    /// Nodes that did not answer, and why: keys of theirs are missing from the report.
    pub silent: Vec<String>,
}

impl CacheStatsReport {
    pub(crate) fn from_node_views(views: &[CacheView], silent: Vec<String>) -> Self {
        let sum = |of: fn(&CacheView) -> u64| views.iter().map(of).sum::<u64>();
        let (hits, misses) = (sum(|it| it.hits), sum(|it| it.misses));
        let full = |it: &CacheView| Some(it.memory_bytes as f64 / it.memory_bytes_max? as f64);
        let mut namespaces = BTreeMap::<String, NamespaceStats>::new();
        for (name, stats) in views.iter().flat_map(|view| &view.namespaces) {
            let total = namespaces.entry(name.clone()).or_default();
            total.hits += stats.hits;
            total.misses += stats.misses;
            total.keys += stats.keys;
            total.bytes += stats.bytes;
            total.evicted += stats.evicted;
        }
        Self {
            policy: views.first().map(|view| view.policy.clone()).unwrap_or_default(),
            hit_ratio: (0 < hits + misses).then(|| hits as f64 / (hits + misses) as f64),
            hits,
            misses,
            keys: sum(|it| it.keys),
            bytes: sum(|it| it.bytes),
            fullest: views.iter().filter_map(full).reduce(f64::max),
            evicted: sum(|it| it.evicted),
            expired: sum(|it| it.expired),
            namespaces,
            silent,
        }
    }

    pub(super) fn to_table(&self, style: TerminalStyle) -> String {
        let percent = |part: f64| format!("{:.1} %", part * 100.0);
        let ratio = self.hit_ratio.map_or("no reads yet".to_owned(), |ratio| {
            format!("{} of {} reads", percent(ratio), self.hits + self.misses)
        });
        let full = self.fullest.map_or("no node has a memory limit".to_owned(), |part| {
            format!("the fullest node is at {}", percent(part))
        });
        let quotas = if self.namespaces.is_empty() { "" } else { " and the policies of namespaces" };
        let is_former = 0 < self.evicted && self.policy == "noeviction" && quotas.is_empty();
        let by = if is_former { "before the policy became" } else { "by" };
        let rows = [
            ("hits", ratio),
            ("keys", self.keys.to_string()),
            ("data", format!("{:.1} MiB; {full}", self.bytes as f64 / MIB)),
            ("evicted", format!("{} {by} {}{quotas}", self.evicted, self.policy)),
            ("expired", self.expired.to_string()),
        ];
        let rows = rows.map(|(name, value)| vec![name.to_owned(), value]);
        let totals = table_fitted_to_width(&["", "SINCE THE NODES STARTED"], rows.to_vec(), &[], style);
        if self.namespaces.is_empty() {
            return totals;
        }
        let rows = self.namespaces.iter().map(|(name, it)| {
            let counts = [it.keys, it.bytes, it.hits, it.misses, it.evicted];
            [name.clone()].into_iter().chain(counts.map(|count| count.to_string())).collect()
        });
        let header = ["NAMESPACE", "KEYS", "BYTES", "HITS", "MISSES", "EVICTED"];
        format!("{totals}\n\n{}", table_fitted_to_width(&header, rows.collect(), &header[1..], style))
    }
}

impl TopKeysReport {
    pub(crate) fn merge(tops: Vec<TopKeys>, rank: Rank, count: usize, silent: Vec<String>) -> Self {
        let mut keys: Vec<_> = tops.into_iter().flat_map(|top| top.keys).collect();
        keys.sort_by_key(|key| match rank {
            Rank::Bytes => std::cmp::Reverse((key.bytes, key.recent_uses, u64::from(key.uses))),
            Rank::Uses => std::cmp::Reverse((key.recent_uses, u64::from(key.uses), key.bytes)),
        });
        keys.truncate(count);
        Self { keys, silent }
    }

    pub(super) fn to_table(&self, style: TerminalStyle) -> String {
        let row = |it: &TopKey| {
            let key = it.key.clone().or_else(|| it.key64.as_ref().map(|it| format!("key64:{it}")));
            let db = if it.db == 0 { String::new() } else { format!(" (db {})", it.db) };
            vec![it.bytes.to_string(), it.recent_uses.max(it.uses.into()).to_string(), key.unwrap_or_default() + &db]
        };
        let rows = self.keys.iter().map(row).collect();
        table_fitted_to_width(&["BYTES", "USES", "KEY"], rows, &["BYTES", "USES"], style)
    }

    /// Returns the keys, for scripts.
    pub(super) fn to_raw(&self) -> Vec<u8> {
        let names = self.keys.iter().filter_map(|it| it.key.as_ref().or(it.key64.as_ref()));
        names.flat_map(|name| [name.as_bytes(), b"\n"].concat()).collect()
    }
}

pub(super) fn unresponsive_nodes_note(silent: &[String]) -> Option<String> {
    (!silent.is_empty()).then(|| format!("no response from {}", silent.join(", ")))
}

pub(super) fn namespace_table(view: &NamespacesView, style: TerminalStyle) -> String {
    if view.namespaces.is_empty() {
        return "no namespaces".to_owned();
    }
    let rows = view.namespaces.iter().map(|(name, it)| {
        let settings = [
            it.quota_bytes.map(format_exact_size),
            it.policy.clone(),
            it.default_ttl_ms.map(format_ms),
            it.max_value_bytes.map(format_exact_size),
        ];
        let settings = settings.map(|setting| setting.unwrap_or_else(|| "-".to_owned()));
        let scope = if it.covers_all_databases() { "" } else { " in database 0" };
        [name.clone(), format!("{}{scope}", it.prefix)].into_iter().chain(settings).collect()
    });
    let header = ["NAMESPACE", "PREFIX", "QUOTA", "POLICY", "DEFAULT TTL", "MAX VALUE"];
    table_fitted_to_width(&header, rows.collect(), &[], style)
}

pub(super) fn namespace_names_as_lines(view: &NamespacesView) -> Vec<u8> {
    view.namespaces.keys().flat_map(|name| [name.as_bytes(), b"\n"].concat()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_sums_the_cache_statistics_of_all_nodes() {
        let view = |hits, memory_bytes| CacheView {
            policy: "allkeys-lfu".to_owned(),
            memory_bytes,
            memory_bytes_max: Some(100),
            keys: 2,
            bytes: 1 << 20,
            hits,
            misses: 1,
            evicted: 5,
            expired: 0,
            namespaces: [("pages".into(), NamespaceStats { hits, ..Default::default() })].into(),
            namespace_bytes_by_shard: [].into(),
        };
        let report = CacheStatsReport::from_node_views(&[view(5, 10), view(1, 90)], Vec::new());
        assert_eq!((report.hit_ratio, report.fullest), (Some(0.75), Some(0.9)));
        assert_eq!(report.namespaces["pages"].hits, 6);
        let style = TerminalStyle { is_terminal: false, colour: false, unicode: false, width: None };
        let table = report.to_table(style);
        for line in ["75.0 % of 8 reads", "2.0 MiB; the fullest node is at 90.0 %", "10 by allkeys"] {
            assert!(table.contains(line), "{table}");
        }
    }

    #[test]
    fn top_keys_are_merged_from_all_nodes() {
        let top = |name: &str, bytes, recent_uses| TopKeys {
            keys: vec![TopKey { key: Some(name.to_owned()), key64: None, db: 0, bytes, uses: 0, recent_uses }],
        };
        let tops = || vec![top("small", 100, 9), top("big", 900, 1)];
        let first = |rank| TopKeysReport::merge(tops(), rank, 1, Vec::new()).to_raw();
        assert_eq!([Rank::Bytes, Rank::Uses].map(first), [b"big\n".to_vec(), b"small\n".to_vec()]);
    }
}
