//! The run's report, as one self-contained HTML file.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use steadfast_cli::html::{self, Axis, Plot, escape, legend, section};

use crate::checker::{CounterExample, Finding, Results, Verdict};
use crate::history::{Account, Fault, Function, History, Operation, Outcome, Value, faults};

const STYLE: &str = include_str!("report.css");

/// Returns the page. `run` is what the run wrote of itself, or null.
pub(crate) fn html(history: &History, results: &Results, run: &serde_json::Value) -> String {
    let faults = faults(history);
    let word = results.verdict.word();
    let (summary, about) = (summary(history, &faults), about(run));
    let mut page =
        format!("<header class=\"{word}\"><h1>{word}</h1><p>{summary}</p>{about}</header>");
    page += &checkers(results);
    for finding in &results.findings {
        if let Verdict::Invalid(found) = &finding.verdict {
            page += &violation(history, &faults, finding, found);
        }
    }
    let ends = legend([
        ("ok", "acknowledged"),
        ("fail", "refused"),
        ("info", "unknown"),
        ("fault", "fault"),
    ]);
    page += &section("Operations a second", &ends, &rates(history, &faults));
    let curves = [
        ("p50", "median"),
        ("p99", "99 of 100"),
        ("slowest", "longest, of acknowledged operations"),
    ];
    page += &section("Latency", &legend(curves), &latencies(history, &faults));
    if let Some(svg) = leaders(history, &faults) {
        page += &section("Leaders", "who led each shard, as answers say", &svg);
    }
    page += &section("Clients", &ends, &clients(history, &faults));
    if !faults.is_empty() {
        page += &section("Faults", "", &fault_table(&faults));
    }
    html::page(&format!("{word}: steadfast jepsen"), STYLE, &page)
}

/// What tells this run from others: what was asked for, of which build, and what was skipped.
fn about(run: &serde_json::Value) -> String {
    let one =
        |value: &serde_json::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let text = |value: &serde_json::Value| {
        let all = value.as_array().map(|values| values.iter().map(one).collect::<Vec<_>>());
        all.map_or_else(|| one(value), |all| all.join(","))
    };
    let mut lines = Vec::new();
    let options = &run["options"];
    let names = [
        "workload",
        "seed",
        "env",
        "version",
        "nodes",
        "shards",
        "concurrency",
        "time_ms",
        "nemesis",
        "environment",
        "commit_s",
    ];
    let told = names.iter().filter(|name| !options[**name].is_null());
    let told: Vec<_> = told.map(|name| format!("{name} {}", text(&options[*name]))).collect();
    lines.push(told.join(", "));
    lines.extend(options["command"].as_str().map(str::to_owned));
    for (name, why) in run["outcome"]["skipped"].as_object().into_iter().flatten() {
        lines.push(format!("skipped, which is not passed: {name}: {}", text(why)));
    }
    let lines = lines.iter().filter(|line| !line.is_empty());
    lines.map(|line| format!("<p>{}</p>", escape(line))).collect()
}

fn summary(history: &History, faults: &[Fault]) -> String {
    let acknowledged = history.operations.iter().filter(|one| one.answer().is_some()).count();
    let cut = history.cut_bytes.map_or_else(String::new, |bytes| {
        format!("; the last line was unfinished, {bytes} bytes of it were left out")
    });
    format!(
        "{} operations, {acknowledged} acknowledged, on {} keys in {} s, {} faults{cut}",
        history.operations.len(),
        history.keys.len(),
        history.last_ns / 1_000_000_000,
        faults.len()
    )
}

fn checkers(results: &Results) -> String {
    let mut rows = String::new();
    for finding in &results.findings {
        let why = match &finding.verdict {
            Verdict::Valid => String::new(),
            Verdict::Invalid(found) => found.why.clone(),
            Verdict::Unknown(why) => why.clone(),
        };
        let (word, grounds) = (finding.verdict.word(), escape(&finding.grounds));
        let why = if why.is_empty() { why } else { format!("<b>{}</b><br>", escape(&why)) };
        write!(
            rows,
            "<tr><th>{}</th><td><span class=\"verdict {word}\">{word}</span></td>\
             <td>{why}{grounds}</td></tr>",
            finding.checker
        )
        .expect("text takes text");
    }
    section("Checkers", "", &format!("<table>{rows}</table>"))
}

fn violation(
    history: &History,
    faults: &[Fault],
    finding: &Finding,
    found: &CounterExample,
) -> String {
    let key = found.key.as_ref().map_or_else(String::new, |key| format!("{}: ", escape(key)));
    let minimal = if found.minimal { "none can be left out" } else { "not the fewest" };
    let mut text = format!(
        "<section class=\"violation\"><h2>{}: {key}{}</h2>",
        finding.checker,
        escape(&found.why)
    );
    if let Some(svg) = counter_example(history, faults, found) {
        let count = found.operations.len();
        write!(text, "<p class=\"legend\">{count} operations, {minimal}</p>{svg}<pre>")
            .expect("text takes text");
        for &place in &found.operations {
            let line = describe(history, &history.operations[place]);
            text += &format!("{}\n", escape(&line));
        }
        text += "</pre>";
    }
    text + "</section>"
}

fn fault_table(faults: &[Fault]) -> String {
    let mut rows = String::new();
    for fault in faults {
        let until = fault.until_ns.map_or_else(|| "not healed".to_owned(), ms);
        let bit = match fault.bit {
            Some(true) => "bit",
            Some(false) => "did nothing",
            None => "no evidence",
        };
        write!(
            rows,
            "<tr><th>{}</th><td>{}</td><td>{} to {until} ms</td><td>{bit}</td></tr>",
            escape(&fault.name),
            node_names(fault),
            ms(fault.from_ns)
        )
        .expect("text takes text");
    }
    format!("<table>{rows}</table>")
}

fn node_names(fault: &Fault) -> String {
    fault.nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}

const POINTS: u64 = 120;
/// How many operations the picture of all clients shows at most.
const BARS_MAX: usize = 4_000;
/// The whole height of a plot, whatever its axis.
const TOP_TO_BOTTOM: Range<f64> = f64::NEG_INFINITY..f64::INFINITY;

/// Operations a second, by how they ended.
fn rates(history: &History, faults: &[Fault]) -> String {
    let width_ns = (history.last_ns / POINTS).max(1);
    let mut counts: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let Some(end) = operation.end() else { continue };
        let points = usize::try_from(POINTS).unwrap_or_default() + 1;
        let curve = counts.entry(operation.outcome.word()).or_insert_with(|| vec![0; points]);
        curve[usize::try_from(end.time_ns / width_ns).unwrap_or_default().min(points - 1)] += 1;
    }
    let per_second = 1e9 / width_ns as f64;
    let most = counts.values().flatten().max().copied().unwrap_or(1).max(1) as f64;
    let mut plot =
        curves(history, faults, Axis::linear(most * per_second, |at| format!("{at:.0}/s")));
    for (class, curve) in counts {
        // The last is what is left beyond the whole points.
        let points = curve.iter().zip(0..POINTS);
        plot.line(
            class,
            points.map(|(count, i)| Some((seconds(i * width_ns), *count as f64 * per_second))),
        );
    }
    plot.to_svg()
}

/// How long acknowledged operations took: the median, 99 of 100, and the longest.
fn latencies(history: &History, faults: &[Fault]) -> String {
    let width_ns = (history.last_ns / POINTS).max(1);
    let mut took: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let Outcome::Ok(end, _) = operation.outcome else { continue };
        let one_us = (end.time_ns - operation.call.time_ns) / 1_000;
        took.entry(end.time_ns / width_ns).or_default().push(one_us.max(10));
    }
    took.values_mut().for_each(|all| all.sort_unstable());
    let mut plot = curves(history, faults, Axis::latency(10.0, 1e7));
    for (class, per_cent) in [("slowest", 100), ("p99", 99), ("p50", 50)] {
        let us = |all: &Vec<u64>| all[(all.len() - 1) * per_cent / 100] as f64;
        plot.line(class, (0..POINTS).map(|i| Some((seconds(i * width_ns), us(took.get(&i)?)))));
    }
    plot.to_svg()
}

/// Who led each shard, by the terms of answers.
fn leaders(history: &History, faults: &[Fault]) -> Option<String> {
    // Of each shard, by their ends: the terms that answers named.
    let mut seen: BTreeMap<u32, BTreeMap<_, (u64, u64)>> = BTreeMap::new();
    for operation in &history.operations {
        let Outcome::Ok(end, answer) = &operation.outcome else { continue };
        let Some((shard, term)) = answer.shard.zip(answer.term) else { continue };
        let terms = seen.entry(shard).or_default();
        let span = terms.entry(term).or_insert((end.time_ns, end.time_ns));
        *span = (span.0.min(end.time_ns), span.1.max(end.time_ns));
    }
    if seen.is_empty() {
        return None;
    }
    let names = seen.keys().enumerate().map(|(row, shard)| (row as f64 + 0.5, format!("s{shard}")));
    let count = seen.len() as f64;
    let mut plot =
        timeline(0..history.last_ns, faults, Axis::marked(count..0.0, names), count * 22.0);
    for (row, (shard, terms)) in seen.into_iter().enumerate() {
        for (term, (from_ns, until_ns)) in terms {
            let (span, row) = (seconds(from_ns)..seconds(until_ns), row_span(row));
            let title = format!("shard {shard}: node {} leads in term {term}", term.node);
            plot.bar(&format!("leader n{}", term.node % 8), &span, &row, &title);
            if 24.0 < plot.width(&span) {
                plot.text("mark", span.start, row.start, &format!("n{}", term.node));
            }
        }
    }
    Some(plot.to_svg())
}

/// What the clients were at. A new client takes the row of one that is done.
fn clients(history: &History, faults: &[Fault]) -> String {
    let step = history.operations.len().div_ceil(BARS_MAX).max(1);
    let mut rows: Vec<u64> = Vec::new();
    let mut bars = Vec::new();
    for (i, operation) in history.operations.iter().enumerate() {
        let (from_ns, end) = (operation.call.time_ns, operation.end());
        let until_ns = end.map_or(history.last_ns, |end| end.time_ns);
        let free = rows.iter().position(|free_ns| *free_ns <= from_ns);
        let row = free.unwrap_or_else(|| {
            rows.push(0);
            rows.len() - 1
        });
        rows[row] = until_ns.max(from_ns + 1);
        if i % step == 0 || (operation.outcome.word() == "info" && bars.len() < 2 * BARS_MAX) {
            bars.push((operation, until_ns, row));
        }
    }
    let count = rows.len().max(1) as f64;
    let mut plot = timeline(0..history.last_ns, faults, Axis::marked(count..0.0, []), count * 12.0);
    for (operation, until_ns, row) in bars {
        draw_operation(&mut plot, history, operation, until_ns, row);
    }
    plot.to_svg()
}

/// The operations of a counter-example, each in a row.
fn counter_example(history: &History, faults: &[Fault], found: &CounterExample) -> Option<String> {
    let shown: Vec<&Operation> =
        found.operations.iter().map(|&place| &history.operations[place]).take(100).collect();
    let from_ns = shown.iter().map(|operation| operation.call.time_ns).min()?;
    let last = shown.iter().map(|operation| operation.end().unwrap_or(operation.call).time_ns);
    let until_ns = last.max()?;
    let margin_ns = (until_ns - from_ns) / 20 + 1_000;
    let span_ns = from_ns.saturating_sub(margin_ns)..until_ns + 4 * margin_ns;
    let count = shown.len() as f64;
    let mut plot = timeline(span_ns, faults, Axis::marked(count..0.0, []), count * 20.0);
    for (row, operation) in shown.into_iter().enumerate() {
        // One that is open goes on.
        let is_open = operation.outcome.word() == "info";
        let end_ns = operation.end().filter(|_| !is_open).map_or(u64::MAX, |end| end.time_ns);
        draw_operation(&mut plot, history, operation, end_ns, row);
        let seen = operation.answer().map_or(&operation.value, |answer| &answer.value);
        let text = format!("{} {}", operation.function.word(), value(seen));
        plot.text("mark", seconds(operation.call.time_ns), row_span(row).start, &text);
    }
    Some(plot.to_svg())
}

fn draw_operation(
    plot: &mut Plot,
    history: &History,
    operation: &Operation,
    until_ns: u64,
    row: usize,
) {
    let span = seconds(operation.call.time_ns)..seconds(until_ns);
    plot.bar(
        &format!("op {}", operation.outcome.word()),
        &span,
        &row_span(row),
        &describe(history, operation),
    );
}

/// Returns a plot of a span of time, in which the faults are shaded.
fn timeline(span_ns: Range<u64>, faults: &[Fault], y: Axis, height: f64) -> Plot {
    let span = seconds(span_ns.start)..seconds(span_ns.end.max(span_ns.start + 1_000));
    let mut plot = Plot::new(Axis::seconds(span.clone()), y, height);
    for fault in faults {
        let lasts = fault_span(fault);
        if span.start <= lasts.end && lasts.start <= span.end {
            plot.bar(
                "fault",
                &lasts,
                &TOP_TO_BOTTOM,
                &format!("{} {}", fault.name, node_names(fault)),
            );
        }
    }
    plot
}

/// Returns a plot of the whole run, with the names of the faults at the top.
fn curves(history: &History, faults: &[Fault], y: Axis) -> Plot {
    let mut plot = timeline(0..history.last_ns, faults, y, 150.0);
    for fault in faults {
        if 33.0 < plot.width(&fault_span(fault)) {
            plot.text("name", seconds(fault.from_ns), f64::INFINITY, &fault.name);
        }
    }
    plot
}

fn fault_span(fault: &Fault) -> Range<f64> {
    seconds(fault.from_ns)..fault.until_ns.map_or(f64::INFINITY, seconds)
}

fn row_span(row: usize) -> Range<f64> {
    row as f64 + 0.1..row as f64 + 0.9
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

/// Returns an operation as one line.
pub(crate) fn describe(history: &History, operation: &Operation) -> String {
    let key = operation.key.map_or("", |key| history.key(key));
    let (asked, seen) = (value(&operation.value), operation.answer().map(|it| value(&it.value)));
    let what = match operation.function {
        Function::Read | Function::Range => {
            format!("read {key}: {}", seen.unwrap_or("?".to_owned()))
        }
        Function::Write => format!("write {key} := {asked}"),
        Function::Cas => format!("cas {key}: {asked}"),
        Function::Delete => format!("delete {key}"),
        Function::Increment => format!("increment {key}: {}", seen.unwrap_or("?".to_owned())),
        Function::Count => format!("count {key}: {}", seen.unwrap_or("?".to_owned())),
        Function::Append | Function::Enqueue => {
            format!("push {asked} to {key}: length {}", seen.unwrap_or("?".to_owned()))
        }
        Function::Dequeue => format!("pop {key}: {}", seen.unwrap_or("?".to_owned())),
        Function::Add => format!("add {asked}"),
        Function::ReadAll => format!("read the set: {}", seen.unwrap_or("?".to_owned())),
        Function::List => format!("list after {asked}: {}", seen.unwrap_or("?".to_owned())),
        Function::Transfer => {
            format!("transfer {asked} in {key}: {}", accounts(&operation.accounts))
        }
        Function::Balances => {
            let seen = operation.response().map(|(_, answer)| accounts(&answer.accounts));
            format!("balances of {key}: {}", seen.unwrap_or("?".to_owned()))
        }
        Function::Fault | Function::Heal | Function::Compare | Function::End => String::new(),
    };
    let began = ms(operation.call.time_ns);
    let ended = operation.end().map_or("...".to_owned(), |end| ms(end.time_ns));
    let outcome = match &operation.outcome {
        Outcome::Ok(_, answer) => {
            let facts = [
                ("n", answer.node.map(u64::from)),
                ("shard ", answer.shard.map(u64::from)),
                ("revision ", answer.revision),
                ("applied ", answer.applied),
            ];
            let facts = facts.into_iter().filter_map(|(name, it)| Some(format!("{name}{}", it?)));
            facts.collect::<Vec<_>>().join(", ")
        }
        Outcome::Fail(_, why, _) => format!("refused: {why}"),
        Outcome::Open(_, why) => format!("unknown: {why}"),
    };
    let line = format!("{began} to {ended} ms  client {}  {what}  {outcome}", operation.process);
    line.trim_end().to_owned()
}

/// Returns a value in few words.
pub(crate) fn value(value: &Value) -> String {
    let one = |value: &Option<u64>| value.map_or("nothing".to_owned(), |value| value.to_string());
    match value {
        Value::Null => "nothing".to_owned(),
        Value::One(value) => value.to_string(),
        Value::Pair(old, new) => format!("{} -> {new}", one(old)),
        Value::Many(values) => format!("{} elements", values.len()),
    }
}

/// Returns what is in accounts: `#0 has 95 by 7`.
fn accounts(accounts: &[Account]) -> String {
    if accounts.is_empty() {
        return "nothing".to_owned();
    }
    let one = |it: &Account| format!("#{} has {} by {}", it.account, it.balance, it.by);
    accounts.iter().map(one).collect::<Vec<_>>().join(", ")
}

pub(crate) fn ms(ns: u64) -> String {
    format!("{}.{}", ns / 1_000_000, ns / 100_000 % 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{Settings, check};
    use crate::history::{Event, Pairing};

    fn history(lines: &[&str]) -> History {
        let mut pairing = Pairing::default();
        for (i, line) in lines.iter().enumerate() {
            let line = format!("{{\"index\":{i},\"time\":{},{line}}}", i * 100_000_000);
            pairing.take(serde_json::from_str::<Event>(&line).expect(&line)).expect(&line);
        }
        pairing.finish()
    }

    #[test]
    fn report_is_self_contained_and_shows_violations() {
        let history = history(&[
            r#""process":1,"type":"invoke","f":"write","key":"<k>","value":7"#,
            r#""process":1,"type":"ok","f":"write","key":"<k>","value":7,"shard":1,"term":"5.2""#,
            r#""process":"nemesis","type":"info","f":"fault","fault":{"name":"kill","nodes":[2]}"#,
            r#""process":2,"type":"invoke","f":"read","key":"<k>""#,
            r#""process":2,"type":"ok","f":"read","key":"<k>","value":null,"shard":1,"term":"6.1""#,
        ]);
        let page = html(&history, &check(&history, &Settings::default()), &serde_json::Value::Null);
        for outside in ["http://", "https://", "src=", "href=", "@import", "url("] {
            assert!(!page.contains(outside), "{outside}");
        }
        for shown in ["<h1>invalid</h1>", "a read missed a write", "&lt;k&gt;", "no evidence", "n2"]
        {
            assert!(page.contains(shown), "{shown}: {page}");
        }
        assert!(!page.contains("<k>"), "names are text");
    }

    #[test]
    fn a_page_of_nothing_is_a_page() {
        let history = history(&[]);
        let page = html(&history, &check(&history, &Settings::default()), &serde_json::Value::Null);
        assert!(page.contains("<h1>unknown</h1>"));
    }

    #[test]
    fn report_identifies_its_run() {
        let history = history(&[]);
        let run = serde_json::json!({
            "options": {
                "workload": "ttl", "seed": 77, "env": "local", "version": "1.2.3", "nodes": 3,
                "nemesis": ["kill", "pause"], "command": "steadfast jepsen run --dir <x>", "commit_s": null,
            },
            "outcome": { "skipped": { "power-cut": "needs root" } },
        });
        let page = html(&history, &check(&history, &Settings::default()), &run);
        for shown in [
            "workload ttl, seed 77, env local, version 1.2.3, nodes 3, nemesis kill,pause",
            "steadfast jepsen run --dir &lt;x&gt;",
            "skipped, which is not passed: power-cut: needs root",
        ] {
            assert!(page.contains(shown), "{shown}: {page}");
        }
        assert!(!page.contains("commit_s"), "{page}");
    }
}
