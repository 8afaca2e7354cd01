//! The run's report, as one self-contained HTML file.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::checker::{CounterExample, Finding, Results, Verdict};
use crate::history::{Account, Fault, Function, History, Operation, Outcome, Value, faults};

const STYLE: &str = include_str!("report.css");

/// Returns the page. `run` is what the run wrote of itself, or null.
pub fn html(history: &History, results: &Results, run: &serde_json::Value) -> String {
    let faults = faults(history);
    let word = results.verdict.word();
    let mut page = format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\
         <meta name=\"color-scheme\" content=\"light dark\">\
         <title>{word}: steadfast jepsen</title><style>{STYLE}</style></head><body><main>\
         <header class=\"{word}\"><h1>{word}</h1><p>{}</p>{}</header>",
        summary(history, &faults),
        about(run)
    );
    page += &checkers(results);
    for finding in &results.findings {
        if let Verdict::Invalid(found) = &finding.verdict {
            page += &violation(history, &faults, finding, found);
        }
    }
    let mut section = |title: &str, legend: &str, svg: &str| {
        write!(page, "<section><h2>{title}</h2><p class=\"legend\">{legend}</p>{svg}</section>")
            .expect("text takes text");
    };
    let ends = "<i class=\"ok\"></i>acknowledged <i class=\"fail\"></i>refused \
                <i class=\"info\"></i>unknown <i class=\"shade\"></i>fault";
    section("Operations a second", ends, &rates(history, &faults));
    let curves = "<i class=\"median\"></i>median <i class=\"most\"></i>99 of 100 \
                  <i class=\"longest\"></i>longest, of acknowledged operations";
    section("Latency", curves, &latencies(history, &faults));
    if let Some(svg) = leaders(history, &faults) {
        section("Leaders", "who led each shard, as answers say", &svg);
    }
    section("Clients", ends, &clients(history, &faults));
    if !faults.is_empty() {
        section("Faults", "", &fault_table(&faults));
    }
    page + "</main></body></html>\n"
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
    lines.map(|line| format!("<p>{}</p>", escaped(line))).collect()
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
        let (word, grounds) = (finding.verdict.word(), escaped(&finding.grounds));
        let why = if why.is_empty() { why } else { format!("<b>{}</b><br>", escaped(&why)) };
        write!(
            rows,
            "<tr><th>{}</th><td><span class=\"verdict {word}\">{word}</span></td>\
             <td>{why}{grounds}</td></tr>",
            finding.checker
        )
        .expect("text takes text");
    }
    format!("<section><h2>Checkers</h2><table>{rows}</table></section>")
}

fn violation(
    history: &History,
    faults: &[Fault],
    finding: &Finding,
    found: &CounterExample,
) -> String {
    let key = found.key.as_ref().map_or_else(String::new, |key| format!("{}: ", escaped(key)));
    let minimal = if found.minimal { "none can be left out" } else { "not the fewest" };
    let mut text = format!(
        "<section class=\"violation\"><h2>{}: {key}{}</h2>",
        finding.checker,
        escaped(&found.why)
    );
    if let Some(svg) = counter_example(history, faults, found) {
        let count = found.operations.len();
        write!(text, "<p class=\"legend\">{count} operations, {minimal}</p>{svg}<pre>")
            .expect("text takes text");
        for &place in &found.operations {
            let line = describe(history, &history.operations[place]);
            text += &format!("{}\n", escaped(&line));
        }
        text += "</pre>";
    }
    text + "</section>"
}

fn fault_table(faults: &[Fault]) -> String {
    let mut rows = String::new();
    for fault in faults {
        let nodes: Vec<String> = fault.nodes.iter().map(|node| format!("n{node}")).collect();
        let until = fault.until_ns.map_or_else(|| "not healed".to_owned(), ms);
        let bit = match fault.bit {
            Some(true) => "bit",
            Some(false) => "did nothing",
            None => "no evidence",
        };
        write!(
            rows,
            "<tr><th>{}</th><td>{}</td><td>{} to {until} ms</td><td>{bit}</td></tr>",
            escaped(&fault.name),
            nodes.join(" "),
            ms(fault.from_ns)
        )
        .expect("text takes text");
    }
    format!("<table>{rows}</table>")
}

/// How many points a curve has.
const POINTS: u64 = 120;
/// How many operations the picture of all clients shows at most.
const BARS_MAX: usize = 4_000;
const ROW: f64 = 12.0;
const NAMED_ROW: f64 = 24.0;

fn class(operation: &Operation) -> &'static str {
    match operation.outcome {
        Outcome::Ok(..) => "ok",
        Outcome::Fail(..) => "fail",
        Outcome::Open(..) => "info",
    }
}

/// Operations a second, by how they ended.
#[expect(clippy::cast_precision_loss, reason = "a drawing has few places")]
fn rates(history: &History, faults: &[Fault]) -> String {
    let mut plot = Plot::new(0, history.last_ns, 150.0);
    let width_ns = (history.last_ns / POINTS).max(1);
    let mut counts: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let Some(end) = operation.end() else { continue };
        let points = usize::try_from(POINTS).unwrap_or_default() + 1;
        let curve = counts.entry(class(operation)).or_insert_with(|| vec![0; points]);
        curve[usize::try_from(end.time_ns / width_ns).unwrap_or_default().min(points - 1)] += 1;
    }
    let per_second = 1e9 / width_ns as f64;
    let most = counts.values().flatten().max().copied().unwrap_or(1).max(1) as f64;
    plot.shade(faults);
    plot.name(faults);
    for part in [0.0, 0.5, 1.0] {
        plot.rule(part, &format!("{:.0}/s", most * part * per_second));
    }
    for (class, curve) in counts {
        // The last is what is left beyond the whole points.
        let points = curve.iter().zip(0..POINTS);
        let points = points.map(|(count, i)| (i * width_ns, Some(*count as f64 / most)));
        plot.line(class, &points.collect::<Vec<_>>());
    }
    plot.finish()
}

/// How long acknowledged operations took: the median, 99 of 100, and the longest.
#[expect(clippy::cast_precision_loss, reason = "a drawing has few places")]
fn latencies(history: &History, faults: &[Fault]) -> String {
    let mut plot = Plot::new(0, history.last_ns, 150.0);
    let width_ns = (history.last_ns / POINTS).max(1);
    let mut took: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for operation in &history.operations {
        let Outcome::Ok(end, _) = operation.outcome else { continue };
        let one_us = (end.time_ns - operation.call.time_ns) / 1_000;
        took.entry(end.time_ns / width_ns).or_default().push(one_us.max(10));
    }
    took.values_mut().for_each(|all| all.sort_unstable());
    // From 10 us to 10 s, by powers of ten.
    let part = |us: u64| ((us as f64).log10() - 1.0) / 6.0;
    plot.shade(faults);
    plot.name(faults);
    for (us, label) in [(10, "10us"), (100, "0.1ms"), (1_000, "1ms"), (10_000, "10ms")] {
        plot.rule(part(us), label);
    }
    for (us, label) in [(100_000, "0.1s"), (1_000_000, "1s"), (10_000_000, "10s")] {
        plot.rule(part(us), label);
    }
    for (class, per_cent) in [("longest", 100), ("most", 99), ("median", 50)] {
        let points = (0..POINTS).map(|i| {
            let all = took.get(&i).filter(|all| !all.is_empty());
            let one = all.map(|all| all[(all.len() - 1) * per_cent / 100]);
            (i * width_ns, one.map(part))
        });
        plot.line(class, &points.collect::<Vec<_>>());
    }
    plot.finish()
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
    let whole = height(seen.len(), 22.0);
    let mut plot = Plot::new(0, history.last_ns, whole);
    plot.shade(faults);
    let mut y = 3.0;
    for (shard, terms) in seen {
        plot.rule(1.0 - (y + 8.0) / whole, &format!("s{shard}"));
        for (term, (from_ns, until_ns)) in terms {
            let class = format!("leader n{}", term.node % 8);
            let title = format!("shard {shard}: node {} leads in term {term}", term.node);
            plot.bar(&class, (from_ns, until_ns), (y, 16.0), &title);
            if 24.0 < plot.x(until_ns) - plot.x(from_ns) {
                plot.text(from_ns, y + 12.0, &format!("n{}", term.node));
            }
        }
        y += 22.0;
    }
    Some(plot.finish())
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
        if i % step == 0 || (class(operation) == "info" && bars.len() < 2 * BARS_MAX) {
            bars.push((operation, until_ns, row));
        }
    }
    let mut plot = Plot::new(0, history.last_ns, height(rows.len().max(1), ROW));
    plot.shade(faults);
    for (operation, until_ns, row) in bars {
        let time = (operation.call.time_ns, until_ns);
        let class = format!("op {}", class(operation));
        let title = describe(history, operation);
        plot.bar(&class, time, (height(row, ROW) + 1.0, ROW - 2.0), &title);
    }
    plot.finish()
}

/// The operations of a counter-example, each in a row.
fn counter_example(history: &History, faults: &[Fault], found: &CounterExample) -> Option<String> {
    let shown: Vec<&Operation> =
        found.operations.iter().map(|&place| &history.operations[place]).take(100).collect();
    let from_ns = shown.iter().map(|operation| operation.call.time_ns).min()?;
    let last = shown.iter().map(|operation| operation.end().unwrap_or(operation.call).time_ns);
    let until_ns = last.max()?;
    let margin_ns = (until_ns - from_ns) / 20 + 1_000;
    let span = (from_ns.saturating_sub(margin_ns), until_ns + 4 * margin_ns);
    let mut plot = Plot::new(span.0, span.1, height(shown.len(), NAMED_ROW));
    plot.shade(faults);
    for (row, operation) in shown.into_iter().enumerate() {
        // One that is open goes on.
        let is_open = class(operation) == "info";
        let end_ns = operation.end().filter(|_| !is_open).map_or(span.1, |end| end.time_ns);
        let y = height(row, NAMED_ROW);
        let bar = format!("op {}", class(operation));
        let title = describe(history, operation);
        plot.bar(&bar, (operation.call.time_ns, end_ns), (y + 1.0, NAMED_ROW - 2.0), &title);
        let seen = operation.answer().map_or(&operation.value, |answer| &answer.value);
        let text = format!("{} {}", operation.function.word(), value(seen));
        plot.text(operation.call.time_ns, y + 16.0, &text);
    }
    Some(plot.finish())
}

fn height(rows: usize, row: f64) -> f64 {
    f64::from(u32::try_from(rows).unwrap_or(u32::MAX)) * row
}

const WIDTH: f64 = 1_000.0;
const LEFT: f64 = 56.0;
const RIGHT: f64 = 24.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 22.0;

/// A drawing of a span of time.
#[derive(Debug)]
struct Plot {
    from_ns: u64,
    until_ns: u64,
    /// Of what is drawn in, without margins.
    height: f64,
    body: String,
}

impl Plot {
    fn new(from_ns: u64, until_ns: u64, height: f64) -> Self {
        let until_ns = until_ns.max(from_ns + 1_000);
        Self { from_ns, until_ns, height, body: String::new() }
    }

    #[expect(clippy::cast_precision_loss, reason = "a drawing has few places")]
    fn x(&self, at_ns: u64) -> f64 {
        let at_ns = at_ns.clamp(self.from_ns, self.until_ns);
        let part = (at_ns - self.from_ns) as f64 / (self.until_ns - self.from_ns) as f64;
        LEFT + part * (WIDTH - LEFT - RIGHT)
    }

    /// From the height of a part of the whole, 0 at the bottom.
    fn y(&self, part: f64) -> f64 {
        TOP + (1.0 - part.clamp(0.0, 1.0)) * self.height
    }

    /// Adds SVG.
    fn add(&mut self, svg: &str) {
        self.body.push_str(svg);
    }

    /// Shades the faults.
    fn shade(&mut self, faults: &[Fault]) {
        for fault in faults {
            let until_ns = fault.until_ns.unwrap_or(self.until_ns);
            if until_ns < self.from_ns || self.until_ns < fault.from_ns {
                continue;
            }
            let (x, height) = (self.x(fault.from_ns), self.height);
            let width = (self.x(until_ns) - x).max(1.5);
            let nodes: Vec<String> = fault.nodes.iter().map(|node| format!("n{node}")).collect();
            let title = escaped(&format!("{} {}", fault.name, nodes.join(" ")));
            self.add(&format!(
                "<rect class=\"fault\" x=\"{x:.1}\" y=\"{TOP}\" width=\"{width:.1}\" \
                 height=\"{height}\"><title>{title}</title></rect>"
            ));
        }
    }

    /// Writes the names of the faults at the top.
    fn name(&mut self, faults: &[Fault]) {
        for fault in faults {
            let (x, name) = (self.x(fault.from_ns) + 3.0, escaped(&fault.name));
            let width = self.x(fault.until_ns.unwrap_or(self.until_ns)) - x;
            if 30.0 < width {
                self.add(&format!("<text class=\"name\" x=\"{x:.1}\" y=\"18\">{name}</text>"));
            }
        }
    }

    /// Draws a line across, with a label at the left.
    fn rule(&mut self, part: f64, label: &str) {
        let (y, right) = (self.y(part), WIDTH - RIGHT);
        let (x, below, label) = (LEFT - 6.0, y + 4.0, escaped(label));
        self.add(&format!(
            "<line class=\"rule\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{y:.1}\" y2=\"{y:.1}\"/>\
             <text class=\"label\" x=\"{x}\" y=\"{below:.1}\">{label}</text>"
        ));
    }

    /// Draws points, connected where they follow each other.
    fn line(&mut self, class: &str, points: &[(u64, Option<f64>)]) {
        let mut path = String::new();
        let mut pen = 'M';
        for &(at_ns, part) in points {
            let Some(part) = part else {
                pen = 'M';
                continue;
            };
            let (x, y) = (self.x(at_ns), self.y(part));
            write!(path, "{pen}{x:.1} {y:.1}").expect("text takes text");
            pen = 'L';
        }
        self.add(&format!("<path class=\"line {class}\" d=\"{path}\"/>"));
    }

    /// Draws a bar in a row.
    fn bar(&mut self, class: &str, (from_ns, until_ns): (u64, u64), row: (f64, f64), title: &str) {
        let x = self.x(from_ns);
        let width = (self.x(until_ns) - x).max(1.0);
        let (y, height, title) = (TOP + row.0, row.1, escaped(title));
        self.add(&format!(
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" \
             height=\"{height:.1}\"><title>{title}</title></rect>"
        ));
    }

    /// Writes at a moment, in a row.
    fn text(&mut self, at_ns: u64, y: f64, text: &str) {
        let (x, y, text) = (self.x(at_ns) + 3.0, TOP + y, escaped(text));
        self.add(&format!("<text class=\"mark\" x=\"{x:.1}\" y=\"{y:.1}\">{text}</text>"));
    }

    /// Returns the whole, with seconds along the bottom.
    #[expect(clippy::cast_precision_loss, reason = "a drawing has few places")]
    fn finish(mut self) -> String {
        let below = TOP + self.height;
        let span_ns = self.until_ns - self.from_ns;
        let step_ns = step_ns(span_ns);
        // As many places as the step has, so that no label is rounded.
        let places = 9_usize.saturating_sub(step_ns.ilog10() as usize);
        let mut at_ns = self.from_ns.next_multiple_of(step_ns);
        while at_ns <= self.until_ns {
            let (x, y) = (self.x(at_ns), below + 16.0);
            let label = format!("{:.places$}", at_ns as f64 / 1e9);
            self.add(&format!(
                "<line class=\"rule\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{TOP}\" y2=\"{below}\"/>\
                 <text class=\"tick\" x=\"{x:.1}\" y=\"{y}\">{label} s</text>"
            ));
            at_ns += step_ns;
        }
        let height = below + BOTTOM;
        format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">{}</svg>", self.body)
    }
}

/// Returns the time between two labels of an axis: 1, 2 or 5 of some power of ten, and ten at most.
fn step_ns(span_ns: u64) -> u64 {
    let steps = (0..19).flat_map(|places| [1, 2, 5].map(|first| first * 10_u64.pow(places)));
    let mut steps = steps.filter(|step_ns| span_ns / step_ns <= 10);
    steps.next().unwrap_or(u64::MAX)
}

/// Returns an operation as one line.
pub fn describe(history: &History, operation: &Operation) -> String {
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
pub fn value(value: &Value) -> String {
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

/// Returns a time in milliseconds.
pub fn ms(ns: u64) -> String {
    format!("{}.{}", ns / 1_000_000, ns / 100_000 % 10)
}

/// Returns text that is text in HTML too.
pub fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&quot;")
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

    #[test]
    fn labels_of_an_axis_are_not_rounded() {
        for (span_ns, labels) in [
            (20_000_000_000, vec!["0", "2", "4", "6", "8", "10", "12", "14", "16", "18", "20"]),
            (3_000_000_000, vec!["0.0", "0.5", "1.0", "1.5", "2.0", "2.5", "3.0"]),
            (
                40_000_000,
                vec![
                    "0.000", "0.005", "0.010", "0.015", "0.020", "0.025", "0.030", "0.035", "0.040",
                ],
            ),
        ] {
            let svg = Plot::new(0, span_ns, 10.0).finish();
            let ticks = svg.split("class=\"tick\"").skip(1);
            let shown = ticks.filter_map(|tick| tick.split('>').nth(1)?.split(" s<").next());
            assert_eq!(shown.collect::<Vec<_>>(), labels);
        }
    }
}
