//! The run's report, as one self-contained HTML file.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use steadfast_cli::html::{self, Plot, PlotAxis, escape_html, render_legend, render_section};

use crate::checker::{CheckerFinding, CheckerResults, CheckerVerdict, CounterExample};
use crate::history::{
    BankAccount, FaultInterval, HistoryValue, JepsenClientOperation, JepsenOpFunction, JepsenOpOutcome, ListStep,
    OperationHistory, collect_fault_intervals,
};

const STYLE: &str = include_str!("report.css");

/// Returns the report's HTML page. `run` is what the run wrote of itself, or null.
pub(crate) fn render_html_report(
    history: &OperationHistory,
    results: &CheckerResults,
    run: &serde_json::Value,
) -> String {
    let faults = collect_fault_intervals(history);
    let failures: Vec<_> = ["ended", "panics", "failures"]
        .iter()
        .filter_map(|name| run["outcome"][name].as_array())
        .flatten()
        .filter_map(serde_json::Value::as_str)
        .map(|line| format!("<p>{}</p>", escape_html(line)))
        .collect();
    let has_failed = results.verdict == CheckerVerdict::Valid && !failures.is_empty();
    let word = if has_failed { "failed" } else { results.verdict.as_str() };
    let (summary, about) = (render_summary(history, &faults), render_run_info(run));
    let mut page = format!("<header class=\"{word}\"><h1>{word}</h1><p>{summary}</p>{about}</header>");
    if !failures.is_empty() {
        page += &render_section("Failures", "besides what the history shows", &failures.concat());
    }
    page += &render_checker_results(results);
    for finding in &results.findings {
        if let CheckerVerdict::Invalid(found) = &finding.verdict {
            page += &render_violation(history, &faults, finding, found);
        }
    }
    let ends = render_legend([("ok", "acknowledged"), ("fail", "refused"), ("info", "unknown"), ("fault", "fault")]);
    page += &render_section("Operations a second", &ends, &plot_throughput(history, &faults));
    let curves = [("p50", "median"), ("p99", "99 of 100"), ("slowest", "longest, of acknowledged operations")];
    page += &render_section("Latency", &render_legend(curves), &plot_latencies(history, &faults));
    if let Some((legend, svg)) = plot_memory(history, &faults, &run["memory"]) {
        page += &render_section("Memory", &legend, &svg);
    }
    if let Some(svg) = plot_leaders(history, &faults) {
        page += &render_section("Leaders", "who led each shard, as answers say", &svg);
    }
    page += &render_section("Clients", &ends, &plot_client_timelines(history, &faults));
    if !faults.is_empty() {
        page += &render_section("Faults", "", &render_fault_table(&faults));
    }
    html::render_page(&format!("{word}: steadfast jepsen"), STYLE, &page)
}

/// Renders the run's options, its build, and what was skipped.
fn render_run_info(run: &serde_json::Value) -> String {
    let one = |value: &serde_json::Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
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
    lines.map(|line| format!("<p>{}</p>", escape_html(line))).collect()
}

fn render_summary(history: &OperationHistory, faults: &[FaultInterval]) -> String {
    let acknowledged = history.operations.iter().filter(|one| one.ok_payload().is_some()).count();
    let cut = history
        .truncated_bytes
        .map_or_else(String::new, |bytes| format!("; the last line was unfinished, {bytes} bytes of it were left out"));
    format!(
        "{} operations, {acknowledged} acknowledged, on {} keys in {} s, {} faults{cut}",
        history.operations.len(),
        history.keys.len(),
        history.last_ns / 1_000_000_000,
        faults.len()
    )
}

fn render_checker_results(results: &CheckerResults) -> String {
    let mut rows = String::new();
    for finding in &results.findings {
        let why = match &finding.verdict {
            CheckerVerdict::Valid => String::new(),
            CheckerVerdict::Invalid(found) => found.why.clone(),
            CheckerVerdict::Outage(why) | CheckerVerdict::Unknown(why) => why.clone(),
        };
        let (word, grounds) = (finding.verdict.as_str(), escape_html(&finding.evidence));
        let why = if why.is_empty() { why } else { format!("<b>{}</b><br>", escape_html(&why)) };
        write!(
            rows,
            "<tr><th>{}</th><td><span class=\"verdict {word}\">{word}</span></td>\
             <td>{why}{grounds}</td></tr>",
            finding.checker
        )
        .expect("text takes text");
    }
    render_section("Checkers", "", &format!("<table>{rows}</table>"))
}

fn render_violation(
    history: &OperationHistory,
    faults: &[FaultInterval],
    finding: &CheckerFinding,
    found: &CounterExample,
) -> String {
    let key = found.key.as_ref().map_or_else(String::new, |key| format!("{}: ", escape_html(key)));
    let minimal = if found.minimal { "none can be left out" } else { "not the fewest" };
    let mut text =
        format!("<section class=\"violation\"><h2>{}: {key}{}</h2>", finding.checker, escape_html(&found.why));
    if let Some(svg) = plot_counter_example(history, faults, found) {
        let count = found.operations.len();
        write!(text, "<p class=\"legend\">{count} operations, {minimal}</p>{svg}<pre>").expect("text takes text");
        for &place in &found.operations {
            let line = describe_operation(history, &history.operations[place]);
            text += &format!("{}\n", escape_html(&line));
        }
        text += "</pre>";
    }
    text + "</section>"
}

fn render_fault_table(faults: &[FaultInterval]) -> String {
    let mut rows = String::new();
    for fault in faults {
        let until = fault.until_ns.map_or_else(|| "not healed".to_owned(), format_ns_as_ms);
        let bit = match fault.took_effect {
            Some(true) => "bit",
            Some(false) => "did nothing",
            None => "no evidence",
        };
        write!(
            rows,
            "<tr><th>{}</th><td>{}</td><td>{} to {until} ms</td><td>{bit}</td></tr>",
            escape_html(&fault.name),
            format_fault_nodes(fault),
            format_ns_as_ms(fault.from_ns)
        )
        .expect("text takes text");
    }
    format!("<table>{rows}</table>")
}

fn format_fault_nodes(fault: &FaultInterval) -> String {
    fault.nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
}

const CURVE_POINTS: u64 = 120;
/// How many operations the picture of all clients shows at most.
const BARS_MAX: usize = 4_000;
/// The whole height of a plot, whatever its axis.
const FULL_HEIGHT: Range<f64> = f64::NEG_INFINITY..f64::INFINITY;

/// Operations a second, by how they ended.
fn plot_throughput(history: &OperationHistory, faults: &[FaultInterval]) -> String {
    let width_ns = (history.last_ns / CURVE_POINTS).max(1);
    let mut counts: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let Some(end) = operation.end_time() else { continue };
        let points = usize::try_from(CURVE_POINTS).unwrap_or_default() + 1;
        let curve = counts.entry(operation.outcome.completion_type()).or_insert_with(|| vec![0; points]);
        curve[usize::try_from(end.time_ns / width_ns).unwrap_or_default().min(points - 1)] += 1;
    }
    let per_second = 1e9 / width_ns as f64;
    let most = counts.values().flatten().max().copied().unwrap_or(1).max(1) as f64;
    let mut plot =
        empty_plot_with_fault_labels(history, faults, PlotAxis::linear(most * per_second, |at| format!("{at:.0}/s")));
    for (class, curve) in counts {
        // The last is what is left beyond the whole points.
        let points = curve.iter().zip(0..CURVE_POINTS);
        plot.draw_line(class, points.map(|(count, i)| Some((ns_to_seconds(i * width_ns), *count as f64 * per_second))));
    }
    plot.to_svg()
}

/// Latency of acknowledged operations: median, p99 and maximum.
fn plot_latencies(history: &OperationHistory, faults: &[FaultInterval]) -> String {
    let width_ns = (history.last_ns / CURVE_POINTS).max(1);
    let mut took: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let JepsenOpOutcome::Ok(end, _) = operation.outcome else { continue };
        let one_us = (end.time_ns - operation.call.time_ns) / 1_000;
        took.entry(end.time_ns / width_ns).or_default().push(one_us.max(10));
    }
    took.values_mut().for_each(|all| all.sort_unstable());
    let mut plot = empty_plot_with_fault_labels(history, faults, PlotAxis::log_latency_axis(10.0, 1e7));
    for (class, per_cent) in [("slowest", 100), ("p99", 99), ("p50", 50)] {
        let us = |all: &Vec<u64>| all[(all.len() - 1) * per_cent / 100] as f64;
        plot.draw_line(class, (0..CURVE_POINTS).map(|i| Some((ns_to_seconds(i * width_ns), us(took.get(&i)?)))));
    }
    plot.to_svg()
}

/// A node's resident memory at one time, as a run may list them under `memory`.
#[derive(serde::Deserialize)]
struct MemorySample {
    #[serde(rename = "time")]
    time_ns: u64,
    node: u32,
    bytes: u64,
}

/// Each node's resident memory. Returns the legend and the plot.
fn plot_memory(
    history: &OperationHistory,
    faults: &[FaultInterval],
    samples: &serde_json::Value,
) -> Option<(String, String)> {
    let samples: Vec<MemorySample> = serde::Deserialize::deserialize(samples).ok()?;
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let axis = PlotAxis::linear(mib(samples.iter().map(|it| it.bytes).max()?), |at| format!("{at:.0} MiB"));
    let mut plot = empty_plot_with_fault_labels(history, faults, axis);
    let mut curves: BTreeMap<u32, Vec<_>> = BTreeMap::new();
    for sample in samples.iter().filter(|it| it.time_ns <= history.last_ns) {
        curves.entry(sample.node).or_default().push(Some((ns_to_seconds(sample.time_ns), mib(sample.bytes))));
    }
    let mut keys = Vec::new();
    for (node, curve) in curves {
        let class = format!("n{}", node % 8);
        plot.draw_line(&class, curve);
        keys.push((class, format!("n{node}")));
    }
    Some((render_legend(keys.iter().map(|(class, name)| (class.as_str(), name.as_str()))), plot.to_svg()))
}

/// Each shard's leader, from the terms in responses.
fn plot_leaders(history: &OperationHistory, faults: &[FaultInterval]) -> Option<String> {
    // Of each shard, by their ends: the terms that answers named.
    let mut seen: BTreeMap<u32, BTreeMap<_, (u64, u64)>> = BTreeMap::new();
    for operation in &history.operations {
        let JepsenOpOutcome::Ok(end, response) = &operation.outcome else { continue };
        let Some((shard, term)) = response.shard.zip(response.term) else { continue };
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
        empty_plot_with_fault_bands(0..history.last_ns, faults, PlotAxis::with_ticks(count..0.0, names), count * 22.0);
    for (row, (shard, terms)) in seen.into_iter().enumerate() {
        for (term, (from_ns, until_ns)) in terms {
            let (span, row) = (ns_to_seconds(from_ns)..ns_to_seconds(until_ns), row_y_range(row));
            let title = format!("shard {shard}: node {} leads in term {term}", term.node);
            plot.draw_bar(&format!("leader n{}", term.node % 8), &span, &row, &title);
            if 24.0 < plot.span_width_px(&span) {
                plot.draw_text("mark", span.start, row.start, &format!("n{}", term.node));
            }
        }
    }
    Some(plot.to_svg())
}

/// Plots operations as bars over time. A new operation takes the row of one that has ended.
fn plot_client_timelines(history: &OperationHistory, faults: &[FaultInterval]) -> String {
    let step = history.operations.len().div_ceil(BARS_MAX).max(1);
    let mut rows: Vec<u64> = Vec::new();
    let mut bars = Vec::new();
    for (i, operation) in history.operations.iter().enumerate() {
        let (from_ns, end) = (operation.call.time_ns, operation.end_time());
        let until_ns = end.map_or(history.last_ns, |end| end.time_ns);
        let free = rows.iter().position(|free_ns| *free_ns <= from_ns);
        let row = free.unwrap_or_else(|| {
            rows.push(0);
            rows.len() - 1
        });
        rows[row] = until_ns.max(from_ns + 1);
        if i % step == 0 || (operation.outcome.completion_type() == "info" && bars.len() < 2 * BARS_MAX) {
            bars.push((operation, until_ns, row));
        }
    }
    let count = rows.len().max(1) as f64;
    let mut plot =
        empty_plot_with_fault_bands(0..history.last_ns, faults, PlotAxis::with_ticks(count..0.0, []), count * 12.0);
    for (operation, until_ns, row) in bars {
        draw_operation(&mut plot, history, operation, until_ns, row);
    }
    plot.to_svg()
}

/// The operations of a counter-example, each in a row.
fn plot_counter_example(
    history: &OperationHistory,
    faults: &[FaultInterval],
    found: &CounterExample,
) -> Option<String> {
    let shown: Vec<&JepsenClientOperation> =
        found.operations.iter().map(|&place| &history.operations[place]).take(100).collect();
    let from_ns = shown.iter().map(|operation| operation.call.time_ns).min()?;
    let last = shown.iter().map(|operation| operation.end_time().unwrap_or(operation.call).time_ns);
    let until_ns = last.max()?;
    let margin_ns = (until_ns - from_ns) / 20 + 1_000;
    let span_ns = from_ns.saturating_sub(margin_ns)..until_ns + 4 * margin_ns;
    let count = shown.len() as f64;
    let mut plot = empty_plot_with_fault_bands(span_ns, faults, PlotAxis::with_ticks(count..0.0, []), count * 20.0);
    for (row, operation) in shown.into_iter().enumerate() {
        // One that is open goes on.
        let is_open = operation.outcome.completion_type() == "info";
        let end_ns = operation.end_time().filter(|_| !is_open).map_or(u64::MAX, |end| end.time_ns);
        draw_operation(&mut plot, history, operation, end_ns, row);
        let seen = operation.ok_payload().map_or(&operation.value, |response| &response.value);
        let text = format!("{} {}", operation.function.as_str(), format_value(seen));
        plot.draw_text("mark", ns_to_seconds(operation.call.time_ns), row_y_range(row).start, &text);
    }
    Some(plot.to_svg())
}

fn draw_operation(
    plot: &mut Plot,
    history: &OperationHistory,
    operation: &JepsenClientOperation,
    until_ns: u64,
    row: usize,
) {
    let span = ns_to_seconds(operation.call.time_ns)..ns_to_seconds(until_ns);
    plot.draw_bar(
        &format!("op {}", operation.outcome.completion_type()),
        &span,
        &row_y_range(row),
        &describe_operation(history, operation),
    );
}

/// Returns a plot of a span of time, in which the faults are shaded.
fn empty_plot_with_fault_bands(span_ns: Range<u64>, faults: &[FaultInterval], y: PlotAxis, height: f64) -> Plot {
    let span = ns_to_seconds(span_ns.start)..ns_to_seconds(span_ns.end.max(span_ns.start + 1_000));
    let mut plot = Plot::new(PlotAxis::seconds(span.clone()), y, height);
    for fault in faults {
        let lasts = fault_span_seconds(fault);
        if span.start <= lasts.end && lasts.start <= span.end {
            plot.draw_bar("fault", &lasts, &FULL_HEIGHT, &format!("{} {}", fault.name, format_fault_nodes(fault)));
        }
    }
    plot
}

/// Returns a plot of the whole run, with the names of the faults above it.
fn empty_plot_with_fault_labels(history: &OperationHistory, faults: &[FaultInterval], y: PlotAxis) -> Plot {
    let mut plot = empty_plot_with_fault_bands(0..history.last_ns, faults, y, 150.0);
    plot.draw_names("name", faults.iter().map(|fault| (ns_to_seconds(fault.from_ns), fault.name.as_str())));
    plot
}

fn fault_span_seconds(fault: &FaultInterval) -> Range<f64> {
    ns_to_seconds(fault.from_ns)..fault.until_ns.map_or(f64::INFINITY, ns_to_seconds)
}

fn row_y_range(row: usize) -> Range<f64> {
    row as f64 + 0.1..row as f64 + 0.9
}

fn ns_to_seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

pub(crate) fn describe_operation(history: &OperationHistory, operation: &JepsenClientOperation) -> String {
    let key = operation.key.map_or("", |key| history.key_name(key));
    let (asked, seen) = (format_value(&operation.value), operation.ok_payload().map(|it| format_value(&it.value)));
    let what = match operation.function {
        JepsenOpFunction::Read | JepsenOpFunction::Range => {
            format!("read {key}: {}", seen.unwrap_or("?".to_owned()))
        }
        JepsenOpFunction::Write => format!("write {key} := {asked}"),
        JepsenOpFunction::Cas => format!("cas {key}: {asked}"),
        JepsenOpFunction::Delete => format!("delete {key}"),
        JepsenOpFunction::Increment => format!("increment {key}: {}", seen.unwrap_or("?".to_owned())),
        JepsenOpFunction::Count => format!("count {key}: {}", seen.unwrap_or("?".to_owned())),
        JepsenOpFunction::Append | JepsenOpFunction::Enqueue => {
            format!("push {asked} to {key}: length {}", seen.unwrap_or("?".to_owned()))
        }
        JepsenOpFunction::Dequeue => format!("pop {key}: {}", seen.unwrap_or("?".to_owned())),
        JepsenOpFunction::Txn => format_steps(operation.steps_with_results()),
        JepsenOpFunction::Acquire
        | JepsenOpFunction::Observe
        | JepsenOpFunction::LookUp
        | JepsenOpFunction::NearRead => {
            format!("{} {key}: {}", operation.function.as_str(), seen.unwrap_or("?".to_owned()))
        }
        JepsenOpFunction::Release => format!("release {key}, token {asked}"),
        JepsenOpFunction::Register | JepsenOpFunction::Close => format!("{} {key}", operation.function.as_str()),
        JepsenOpFunction::Add => format!("add {asked}"),
        JepsenOpFunction::ReadAll => format!("read the set: {}", seen.unwrap_or("?".to_owned())),
        JepsenOpFunction::List => format!("list after {asked}: {}", seen.unwrap_or("?".to_owned())),
        JepsenOpFunction::Transfer => {
            format!("transfer {asked} in {key}: {}", format_accounts(&operation.accounts))
        }
        JepsenOpFunction::Balances => {
            let seen = operation.response().map(|(_, response)| format_accounts(&response.accounts));
            format!("balances of {key}: {}", seen.unwrap_or("?".to_owned()))
        }
        JepsenOpFunction::Backup | JepsenOpFunction::Restore => operation.function.as_str().to_owned(),
        JepsenOpFunction::Fault | JepsenOpFunction::Heal | JepsenOpFunction::Compare | JepsenOpFunction::End => {
            String::new()
        }
    };
    let began = format_ns_as_ms(operation.call.time_ns);
    let ended = operation.end_time().map_or("...".to_owned(), |end| format_ns_as_ms(end.time_ns));
    let outcome = match &operation.outcome {
        JepsenOpOutcome::Ok(_, response) => {
            let facts = [
                ("n", response.node.map(u64::from)),
                ("shard ", response.shard.map(u64::from)),
                ("revision ", response.revision),
                ("applied ", response.applied),
            ];
            let facts = facts.into_iter().filter_map(|(name, it)| Some(format!("{name}{}", it?)));
            facts.collect::<Vec<_>>().join(", ")
        }
        JepsenOpOutcome::Fail(_, why, _) => format!("refused: {why}"),
        JepsenOpOutcome::Open(_, why) => format!("unknown: {why}"),
    };
    let backup = operation.backup.map(|number| format!(" (backup {number})")).unwrap_or_default();
    let line = format!("{began} to {ended} ms  client {}  {what}{backup}  {outcome}", operation.process);
    line.trim_end().to_owned()
}

pub(crate) fn format_value(value: &HistoryValue) -> String {
    let one = |value: &Option<u64>| value.map_or("nothing".to_owned(), |value| value.to_string());
    match value {
        HistoryValue::Null => "nothing".to_owned(),
        HistoryValue::One(value) => value.to_string(),
        HistoryValue::Pair(old, new) => format!("{} -> {new}", one(old)),
        HistoryValue::Many(values) => format!("{} elements", values.len()),
    }
}

pub(crate) fn format_steps(steps: &[ListStep]) -> String {
    format!("[{}]", steps.iter().map(ListStep::to_string).collect::<Vec<_>>().join(" "))
}

/// Returns what is in accounts: `#0 has 95 by 7`.
fn format_accounts(accounts: &[BankAccount]) -> String {
    if accounts.is_empty() {
        return "nothing".to_owned();
    }
    let one = |it: &BankAccount| format!("#{} has {} by {}", it.account, it.balance, it.by);
    accounts.iter().map(one).collect::<Vec<_>>().join(", ")
}

pub(crate) fn format_ns_as_ms(ns: u64) -> String {
    format!("{}.{}", ns / 1_000_000, ns / 100_000 % 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::{CheckerSettings, check_history};
    use crate::history::{HistoryEvent, InvokeCompletionPairer};

    fn history_from_lines(lines: &[&str]) -> OperationHistory {
        let mut pairing = InvokeCompletionPairer::default();
        for (i, line) in lines.iter().enumerate() {
            let line = format!("{{\"index\":{i},\"time\":{},{line}}}", i * 100_000_000);
            pairing.add_event(serde_json::from_str::<HistoryEvent>(&line).expect(&line)).expect(&line);
        }
        pairing.finish()
    }

    #[test]
    fn jepsen_report_is_self_contained_and_shows_violations() {
        let history = history_from_lines(&[
            r#""process":1,"type":"invoke","f":"write","key":"<k>","value":7"#,
            r#""process":1,"type":"ok","f":"write","key":"<k>","value":7,"shard":1,"term":"5.2""#,
            r#""process":"nemesis","type":"info","f":"fault","fault":{"name":"kill","nodes":[2]}"#,
            r#""process":2,"type":"invoke","f":"read","key":"<k>""#,
            r#""process":2,"type":"ok","f":"read","key":"<k>","value":null,"shard":1,"term":"6.1""#,
        ]);
        let page = render_html_report(
            &history,
            &check_history(&history, &CheckerSettings::default()),
            &serde_json::Value::Null,
        );
        for outside in ["http://", "https://", "src=", "href=", "@import", "url("] {
            assert!(!page.contains(outside), "{outside}");
        }
        for shown in ["<h1>invalid</h1>", "a read missed a write", "&lt;k&gt;", "no evidence", "n2"] {
            assert!(page.contains(shown), "{shown}: {page}");
        }
        assert!(!page.contains("<k>"), "names are text");
    }

    #[test]
    fn report_shows_memory_and_the_failures_that_a_valid_history_hides() {
        let history = history_from_lines(&[
            r#""process":1,"type":"invoke","f":"increment","key":"k""#,
            r#""process":1,"type":"ok","f":"increment","key":"k","value":1"#,
        ]);
        let results = CheckerResults { verdict: CheckerVerdict::Valid, findings: Vec::new() };
        let run = serde_json::json!({
            "memory": [{ "time": 0, "node": 9, "bytes": 500 << 20 }],
            "outcome": { "ended": ["n2 ended"], "failures": ["<web> waited"] },
        });
        let page = render_html_report(&history, &results, &run);
        for shown in ["<h1>failed</h1>", "n2 ended", "&lt;web&gt; waited", "500 MiB", "n9"] {
            assert!(page.contains(shown), "{shown}: {page}");
        }
        assert!(render_html_report(&history, &results, &serde_json::Value::Null).contains("<h1>valid</h1>"));
    }

    #[test]
    fn report_renders_for_an_empty_history() {
        let history = history_from_lines(&[]);
        let page = render_html_report(
            &history,
            &check_history(&history, &CheckerSettings::default()),
            &serde_json::Value::Null,
        );
        assert!(page.contains("<h1>unknown</h1>"));
    }

    #[test]
    fn jepsen_report_identifies_its_run() {
        let history = history_from_lines(&[]);
        let run = serde_json::json!({
            "options": {
                "workload": "ttl", "seed": 77, "env": "local", "version": "1.2.3", "nodes": 3,
                "nemesis": ["kill", "pause"], "command": "steadfast jepsen run --dir <x>", "commit_s": null,
            },
            "outcome": { "skipped": { "power-cut": "needs root" } },
        });
        let page = render_html_report(&history, &check_history(&history, &CheckerSettings::default()), &run);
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
