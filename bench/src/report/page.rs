//! The report as one self-contained HTML page, with SVG line plots.

use std::fmt::Write;

use super::{Latencies, Report};
use crate::units::{self, digits3, grouped};

const STYLE: &str = "\
:root{--ink:#1d2630;--soft:#667380;--paper:#fff;--rule:#dfe4e9;--a:#0b6bcb;--b:#c4491d;--c:#8a94a0}
@media(prefers-color-scheme:dark){:root{--ink:#e3e8ed;--soft:#97a3af;--paper:#14191f;--rule:#2c343d;--a:#58a6ff;\
--b:#f0883e;--c:#6e7a86}}
body{margin:2rem auto;max-width:50rem;padding:0 1rem;font:15px/1.5 system-ui,sans-serif;color:var(--ink);\
background:var(--paper)}
h1{font-size:1.4rem;margin:0}h2{font-size:1rem;margin:2rem 0 .3rem}p{margin:.3rem 0}.soft{color:var(--soft)}
.big{display:flex;flex-wrap:wrap;gap:2.5rem;margin:1.5rem 0}.big b{display:block;font-size:1.7rem;font-weight:600}
.bad{color:var(--b)}
table{border-collapse:collapse;width:100%;font-variant-numeric:tabular-nums}
th,td{text-align:right;padding:.25rem .5rem;border-bottom:1px solid var(--rule)}
th{font-weight:500;color:var(--soft)}th:first-child,td:first-child,.text{text-align:left}
svg{width:100%;height:auto}svg text{font-size:12px;fill:var(--soft)}
.grid{stroke:var(--rule);fill:none}polyline{fill:none;stroke-width:1.8;stroke-linejoin:round}
.line0{stroke:var(--a);background:var(--a)}.line1{stroke:var(--b);background:var(--b)}\
.line2{stroke:var(--c);background:var(--c)}
.key{margin-right:1.2rem;color:var(--soft)}.key i{display:inline-block;width:1rem;height:3px;vertical-align:middle;\
margin-right:.4rem}
";

/// Returns the page.
pub(crate) fn page(report: &Report) -> String {
    let asked = escape(&report.load.to_text()).replace('\n', "<br>");
    let facts = [
        (grouped(units::whole(report.all.per_second)), "requests/s"),
        (quantile(&report.all, 0.5), "p50"),
        (quantile(&report.all, 0.99), "p99"),
        (grouped(report.failed()), "failed"),
    ];
    let facts = facts.map(|(number, name)| {
        let class = if name == "failed" && number != "0" { " class=\"bad\"" } else { "" };
        format!("<div><b{class}>{number}</b><span class=\"soft\">{name}</span></div>")
    });
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width\">\n<title>steadfast bench</title>\n\
         <style>{STYLE}</style>\n<h1>steadfast bench</h1>\n<p class=\"soft\">{asked}</p>\n\
         <div class=\"big\">{}</div>\n{}{}{}<p class=\"soft\">{}<br>{}</p>\n</html>\n",
        facts.concat(),
        failures(report),
        plots(report),
        table(report),
        escape(&report.sum()),
        escape(report.generator.to_text().trim_end()).replace('\n', "<br>"),
    )
}

fn quantile(latencies: &Latencies, wanted: f64) -> String {
    let found = latencies.quantiles.iter().find(|it| it.quantile.total_cmp(&wanted).is_eq());
    found.map_or_else(String::new, |it| units::latency(units::whole(it.us * 1e3)))
}

fn failures(report: &Report) -> String {
    if report.failures.is_empty() {
        return String::new();
    }
    let rows = report.failures.iter().map(|failed| {
        let (what, example) = (escape(&failed.what), escape(&failed.example));
        let count = grouped(failed.count);
        format!("<tr><td>{what}<td>{count}<td class=\"text\">{example}\n")
    });
    let rows: String = rows.collect();
    format!(
        "<h2>Failed</h2>\n<table><tr><th>Error<th>Count<th class=\"text\">Example\n{rows}</table>\n"
    )
}

fn plots(report: &Report) -> String {
    let points = &report.points;
    let mut plots = String::new();
    if 1 < points.len() {
        let line = |name, value: fn(&super::Point) -> f64| Line {
            name,
            points: points.iter().map(|point| (point.at_s, value(point))).collect(),
        };
        let end = points.last().map_or(1.0, |point| point.at_s);
        let mut time = Axis::linear(end, digits_of);
        time.to = end;
        time.marks.retain(|mark| mark.at <= end);
        let rates = [line("requests/s", |point| point.requests_per_second)];
        let most = points.iter().map(|it| it.requests_per_second).fold(0.0, f64::max);
        let rate = Axis::linear(most, |at| grouped(units::whole(at)));
        plots += &format!("<h2>Requests a second</h2>\n{}", plot(&time, "seconds", &rate, &rates));
        let lines = [
            line("p50", |point| point.p50_us),
            line("p99", |point| point.p99_us),
            line("slowest", |point| point.max_us),
        ];
        let latency = latency_axis(lines.iter().flat_map(|line| &line.points));
        let (names, plot) = (legend(&lines), plot(&time, "seconds", &latency, &lines));
        plots += &format!("<h2>Latency</h2>\n<p>{names}</p>\n{plot}");
    }
    if 0 < report.all.count {
        let curve = [
            curve("all", &report.all),
            curve("reads", &report.reads),
            curve("writes", &report.writes),
        ];
        let some = curve.into_iter().filter(|line| !line.points.is_empty());
        let lines: Vec<_> = some.collect();
        // Reads and writes alone say nothing more where there is but one of them.
        let lines = if lines.len() < 3 { &lines[..1] } else { &lines[..] };
        let latency = latency_axis(lines.iter().flat_map(|line| &line.points));
        let last = lines.iter().flat_map(|it| &it.points).map(|it| it.0).fold(1.0, f64::max);
        let marks = ["0", "90", "99", "99.9", "99.99", "99.999", "99.9999"].into_iter().enumerate();
        let marks = marks.map(|(at, text)| Mark { at: at as f64, text: format!("{text} %") });
        let marks = marks.filter(|mark| mark.at <= last).collect();
        let quantiles = Axis { from: 0.0, to: last, is_logarithmic: false, marks };
        let (names, plot) = (legend(lines), plot(&quantiles, "of requests", &latency, lines));
        plots += &format!("<h2>Latency percentiles</h2>\n<p>{names}</p>\n{plot}");
    }
    plots
}

fn digits_of(number: f64) -> String {
    if number.fract().abs() < 1e-9 { format!("{number:.0}") } else { digits3(number) }
}

/// Returns an axis for latencies in microseconds.
fn latency_axis<'a>(points: impl Iterator<Item = &'a (f64, f64)> + Clone) -> Axis {
    let latencies = points.map(|(_, us)| *us).filter(|us| 0.0 < *us);
    let (min, max) = (latencies.clone().fold(f64::MAX, f64::min), latencies.fold(1.0, f64::max));
    let text = |us: f64| match us {
        us if us < 1e3 => format!("{us:.0} us"),
        us if us < 1e6 => format!("{:.0} ms", us / 1e3),
        us => format!("{:.0} s", us / 1e6),
    };
    Axis::logarithmic(min.min(max), max, text)
}

/// Returns latencies over quantiles, where each nine takes as much room as the one before.
fn curve(name: &'static str, latencies: &Latencies) -> Line {
    let points = latencies.curve.iter().map(|it| (-(1.0 - it.quantile).log10(), it.us)).collect();
    Line { name, points }
}

fn table(report: &Report) -> String {
    let names = report.all.quantiles.iter().map(|it| match it.quantile {
        quantile if 1.0 <= quantile => "<th>slowest".to_owned(),
        quantile => format!("<th>p{}", digits_of_percent(quantile)),
    });
    let names: String = names.collect();
    let rows = [("reads", &report.reads), ("writes", &report.writes), ("all", &report.all)];
    let rows = rows.into_iter().filter(|(_, it)| 0 < it.count).map(|(name, latencies)| {
        let cells = latencies.quantiles.iter();
        let cells = cells.map(|it| format!("<td>{}", units::latency(units::whole(it.us * 1e3))));
        let (count, rate) = (grouped(latencies.count), grouped(units::whole(latencies.per_second)));
        format!("<tr><td>{name}<td>{count}<td>{rate}{}\n", cells.collect::<String>())
    });
    let rows: String = rows.collect();
    format!("<h2>Summary</h2>\n<table><tr><th><th>responses<th>per second{names}\n{rows}</table>\n")
}

/// Writes a quantile as its percentile: 99.9.
fn digits_of_percent(quantile: f64) -> String {
    let percent = format!("{:.4}", 100.0 * quantile);
    percent.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Returns text that a page shows as it is.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// The size of a plot, and the room for what stands at its axes.
const WIDTH: f64 = 760.0;
const HEIGHT: f64 = 260.0;
const LEFT: f64 = 74.0;
const RIGHT: f64 = 16.0;
const TOP: f64 = 14.0;
const BOTTOM: f64 = 38.0;
/// About so many marks are at an axis.
const MARKS: f64 = 5.0;

/// A line of a plot: its name, and points from left to right.
#[derive(Clone, Debug)]
pub(crate) struct Line {
    pub(crate) name: &'static str,
    pub(crate) points: Vec<(f64, f64)>,
}

/// A place at an axis, and what stands there.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Mark {
    pub(crate) at: f64,
    pub(crate) text: String,
}

/// An axis: where it begins and ends, and its marks.
#[derive(Clone, Debug)]
pub(crate) struct Axis {
    pub(crate) from: f64,
    pub(crate) to: f64,
    pub(crate) is_logarithmic: bool,
    pub(crate) marks: Vec<Mark>,
}

impl Axis {
    /// Returns an axis from 0 to a round number above `max`.
    pub(crate) fn linear(max: f64, text: impl Fn(f64) -> String) -> Self {
        let rough = max.max(1e-9) / MARKS;
        let power = 10_f64.powf(rough.log10().floor());
        let step = [1.0, 2.0, 5.0, 10.0].map(|it| it * power).into_iter().find(|it| rough <= *it);
        let step = step.unwrap_or(rough);
        let count = (max / step).ceil().max(1.0);
        let marks = (0..=units::whole(count)).map(|n| n as f64 * step);
        let marks = marks.map(|at| Mark { at, text: text(at) }).collect();
        Self { from: 0.0, to: count * step, is_logarithmic: false, marks }
    }

    /// Returns an axis from a power of ten below `min` to one above `max`.
    pub(crate) fn logarithmic(min: f64, max: f64, text: impl Fn(f64) -> String) -> Self {
        let from = min.max(1e-9).log10().floor();
        let to = max.max(1e-9).log10().ceil().max(from + 1.0);
        let marks = (0..=units::whole(to - from)).map(|n| 10_f64.powf(from + n as f64));
        let marks = marks.map(|at| Mark { at, text: text(at) }).collect();
        Self { from: 10_f64.powf(from), to: 10_f64.powf(to), is_logarithmic: true, marks }
    }

    /// Returns how far along the axis a value is, from 0 to 1.
    fn part(&self, value: f64) -> f64 {
        let scale = |it: f64| if self.is_logarithmic { it.max(1e-9).log10() } else { it };
        let (from, to) = (scale(self.from), scale(self.to));
        ((scale(value) - from) / (to - from)).clamp(0.0, 1.0)
    }
}

/// Returns a plot. `x_name` says what is along the bottom.
pub(crate) fn plot(x: &Axis, x_name: &str, y: &Axis, lines: &[Line]) -> String {
    let at_x = |value| LEFT + x.part(value) * (WIDTH - LEFT - RIGHT);
    let at_y = |value| HEIGHT - BOTTOM - y.part(value) * (HEIGHT - TOP - BOTTOM);
    let (bottom, right) = (HEIGHT - BOTTOM, WIDTH - RIGHT);
    let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\">\n");
    let mut add = |part: std::fmt::Arguments<'_>| {
        svg.write_fmt(part).expect("a string takes all");
    };
    for Mark { at, text } in &y.marks {
        let (at, below) = (at_y(*at), at_y(*at) + 4.0);
        add(format_args!("<path class=\"grid\" d=\"M{LEFT} {at:.1}H{right}\"/>"));
        add(format_args!(
            "<text x=\"{}\" y=\"{below:.1}\" text-anchor=\"end\">{text}</text>\n",
            LEFT - 8.0
        ));
    }
    for Mark { at, text } in &x.marks {
        let at = at_x(*at);
        add(format_args!("<path class=\"grid\" d=\"M{at:.1} {bottom}v4\"/>"));
        let below = bottom + 17.0;
        add(format_args!(
            "<text x=\"{at:.1}\" y=\"{below}\" text-anchor=\"middle\">{text}</text>\n"
        ));
    }
    add(format_args!(
        "<text x=\"{right}\" y=\"{}\" text-anchor=\"end\">{x_name}</text>\n",
        HEIGHT - 5.0
    ));
    for (number, line) in lines.iter().enumerate() {
        let places = line.points.iter().map(|(x, y)| format!("{:.1},{:.1}", at_x(*x), at_y(*y)));
        let places = places.collect::<Vec<_>>().join(" ");
        add(format_args!("<polyline class=\"line{number}\" points=\"{places}\"/>\n"));
    }
    svg + "</svg>\n"
}

/// Returns the names of lines, each in its colour.
pub(crate) fn legend(lines: &[Line]) -> String {
    let name = |(number, line): (usize, &Line)| {
        format!("<span class=\"key\"><i class=\"line{number}\"></i>{}</span>", line.name)
    };
    lines.iter().enumerate().map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::example;

    #[test]
    fn the_page_needs_nothing_else_and_shows_text_as_text() {
        let page = page(&example());
        for part in
            ["&lt;b&gt;&amp;:7302", "shard s3 has \x1b[31m&lt;none&gt;", "<polyline", "99.9 %"]
        {
            assert!(page.contains(part), "no {part:?} in\n{page}");
        }
        for part in ["<b>&:", "<none>", "http://", "https://", "<script", "NaN", "inf"] {
            assert!(!page.contains(part), "{part:?} in\n{page}");
        }
        assert_eq!(page.matches("<svg").count(), 3);
    }

    #[test]
    fn a_load_without_answers_has_a_page() {
        let mut report = example();
        report.points.clear();
        report.all = report.writes.clone();
        report.reads = report.writes.clone();
        let page = page(&report);
        assert!(!page.contains("<svg") && !page.contains("NaN"), "{page}");
    }

    #[test]
    fn axes_have_round_marks_around_all_values() {
        let texts = |axis: &Axis| axis.marks.iter().map(|it| it.text.clone()).collect::<Vec<_>>();
        let linear = Axis::linear(23_400.0, |at| at.to_string());
        assert_eq!(texts(&linear), ["0", "5000", "10000", "15000", "20000", "25000"]);
        let logarithmic = Axis::logarithmic(84.0, 9_000.0, |at| format!("{at:.0}"));
        assert_eq!(texts(&logarithmic), ["10", "100", "1000", "10000"]);
        for axis in [linear, logarithmic, Axis::linear(0.0, |_| String::new())] {
            assert_eq!([axis.from, axis.to].map(|end| axis.part(end)), [0.0, 1.0]);
        }
    }
}
