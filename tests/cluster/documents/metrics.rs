//! Generates the reference of metrics from what a node exposes.

use steadfast_testkit::reference::assert_doc_table_matches;

use super::example::read_page;
use crate::eventually;
use crate::harness::{ProcessCluster, SMALL};
use crate::redis::{RedisTextClient, open_redis_ports};

/// Returns a row for each exposed metric: name, kind, labels, help.
fn metric_rows(exposed: &str) -> impl Iterator<Item = [String; 4]> {
    let helps = exposed.lines().filter_map(|it| it.strip_prefix("# HELP ")?.split_once(' '));
    helps.map(|(name, help)| {
        let kind = exposed.lines().find_map(|it| it.strip_prefix(&format!("# TYPE {name} ")));
        let kind = kind.expect("each has a type");
        let sample = exposed.lines().find(|it| it.starts_with(name)).expect("each has a sample");
        let labels = sample.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
        let labels = labels.map_or("", |(labels, _)| labels).split(',');
        let labels = labels.filter_map(|label| label.split_once('=').map(|(name, _)| name));
        let labels: Vec<_> = labels.filter(|label| *label != "le").collect();
        [format!("`{name}`"), kind.into(), labels.join(", "), help.trim_end_matches('.').into()]
    })
}

#[test]
fn the_reference_lists_every_metric() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let ports = open_redis_ports(&mut cluster);
    cluster.put(0, "k", b"v");
    assert!(RedisTextClient::connect(ports[0]).run_command("HGET k field").starts_with("error "));
    let json = [("Content-Type", "application/json")];
    let set = cluster.client(0).send("PUT", "/v1/namespaces/n", &json, br#"{"prefix": "k"}"#);
    assert_eq!(set.expect("a response").status, 200);
    let job = br#"{"kind": "stream", "place": "/b", "keep_ms": null, "taken_at_ms": 1}"#;
    assert_eq!(cluster.client(0).send("POST", "/v1/jobs", &json, job).expect("a response").status, 200);
    let exposed = eventually("the node reports the namespace", || {
        let response = cluster.client(0).send("GET", "/metrics", &[("Accept", "text/plain")], b"");
        Some(response.ok()?.text()).filter(|text| text.contains("\nsteadfast_namespace_keys{"))
    });
    let (namespaces, node): (Vec<_>, Vec<_>) =
        metric_rows(&exposed).partition(|[name, ..]| name.starts_with("`steadfast_namespace_"));
    assert_doc_table_matches("metrics.md", "Node metrics", node);
    assert_doc_table_matches("metrics.md", "Namespaces", namespaces);
    assert_named_series_exist(&exposed);
}

/// The dashboard, the alerts and the advice use only series that a node exposes.
fn assert_named_series_exist(exposed: &str) {
    let dashboard = include_str!("../../../deploy/grafana.json");
    serde_json::from_str::<serde_json::Value>(dashboard).expect("the dashboard is JSON");
    let series: Vec<_> = exposed.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
    let mut missing = Vec::new();
    for (path, text) in [
        ("deploy/grafana.json", dashboard),
        ("deploy/alerts.yaml", include_str!("../../../deploy/alerts.yaml")),
        ("docs/operate/monitoring.md", &read_page("docs/operate/monitoring.md")),
        ("docs/operate/runbooks.md", &read_page("docs/operate/runbooks.md")),
    ] {
        let words = text.split(|c: char| c != '_' && !c.is_ascii_alphanumeric());
        for name in words.filter(|word| word.starts_with("steadfast_") || word.starts_with("process_")) {
            // The manual names a histogram as a whole.
            let is_histogram = path.starts_with("docs/") && series.contains(&format!("{name}_bucket").as_str());
            if !series.contains(&name) && !is_histogram {
                missing.push(format!("{path}: {name}"));
            }
        }
    }
    assert_eq!(missing, [""; 0], "no node has these");
}
