//! The report as one self-contained HTML page, with SVG line plots.

use steadfast_cli::html::{self, Axis, Plot, escape, legend, section};

use super::{Latencies, Report};
use crate::load::Point;
use crate::units::{self, grouped};

const STYLE: &str = "\
.big { display: flex; flex-wrap: wrap; gap: 40px; margin: 24px 0; color: var(--soft); }
.big b { display: block; font-size: 27px; font-weight: 600; color: var(--ink); } .big .bad { color: var(--red); }
.all { --tint: var(--blue); } .reads { --tint: var(--green); } .writes { --tint: var(--amber); }
";
const PLOT_HEIGHT: f64 = 240.0;

/// A line of a plot: its name, which is its class too, and points from left to right.
type Series = (&'static str, Vec<(f64, f64)>);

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
        format!("<div><b{class}>{number}</b>{name}</div>")
    });
    let body = format!(
        "<header><h1>steadfast bench</h1><p>{asked}</p></header>\n\
         <div class=\"big\">{}</div>\n{}{}{}{}<p class=\"legend\">{}<br>{}</p>",
        facts.concat(),
        failures(report),
        over_time(&report.points),
        percentiles(report),
        table(report),
        escape(&report.sum()),
        escape(report.generator.to_text().trim_end()).replace('\n', "<br>"),
    );
    html::page("steadfast bench", STYLE, &body)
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
        format!("<tr><td>{what}<td>{count}<td>{example}\n")
    });
    let rows: String = rows.collect();
    section("Failed", "", &format!("<table><tr><th>Error<th>Count<th>Example\n{rows}</table>"))
}

fn over_time(points: &[Point]) -> String {
    let [_, .., last] = points else { return String::new() };
    let series = |value: fn(&Point) -> f64| points.iter().map(|it| (it.at_s, value(it))).collect();
    let time = Axis::seconds(0.0..last.at_s);
    let most = points.iter().map(|it| it.requests_per_second).fold(0.0, f64::max);
    let rate = Axis::linear(most, |at| grouped(units::whole(at)));
    let mut rates = Plot::new(time.clone(), rate, PLOT_HEIGHT);
    rates.line("all", points.iter().map(|it| Some((it.at_s, it.requests_per_second))));
    let latencies = [
        ("p50", series(|point| point.p50_us)),
        ("p99", series(|point| point.p99_us)),
        ("slowest", series(|point| point.max_us)),
    ];
    section("Requests a second", "", &rates.to_svg()) + &latency_plot("Latency", time, &latencies)
}

/// Plots latencies over quantiles, where each nine takes as much room as the one before.
fn percentiles(report: &Report) -> String {
    if report.all.count == 0 {
        return String::new();
    }
    let kinds = [("all", &report.all), ("reads", &report.reads), ("writes", &report.writes)];
    let lines: [Series; 3] = kinds.map(|(name, latencies)| {
        (name, latencies.curve.iter().map(|it| (-(1.0 - it.quantile).log10(), it.us)).collect())
    });
    // Reads and writes alone say nothing more where there is but one of them.
    let lines = if lines.iter().any(|it| it.1.is_empty()) { &lines[..1] } else { &lines[..] };
    let last = lines.iter().flat_map(|it| &it.1).map(|it| it.0).fold(1.0, f64::max);
    let marks = (0..).map(f64::from).zip(["0", "90", "99", "99.9", "99.99", "99.999", "99.9999"]);
    let marks = marks.filter(|(at, _)| *at <= last).map(|(at, text)| (at, format!("{text} %")));
    latency_plot("Latency percentiles", Axis::marked(0.0..last, marks), lines)
}

fn latency_plot(title: &str, x: Axis, lines: &[Series]) -> String {
    let us = lines.iter().flat_map(|it| &it.1).map(|(_, us)| *us).filter(|us| 0.0 < *us);
    let max = us.clone().fold(1.0, f64::max);
    let mut plot = Plot::new(x, Axis::latency(us.fold(max, f64::min), max), PLOT_HEIGHT);
    for (name, points) in lines {
        plot.line(name, points.iter().copied().map(Some));
    }
    section(title, &legend(lines.iter().map(|it| (it.0, it.0))), &plot.to_svg())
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
    section(
        "Summary",
        "",
        &format!("<table><tr><th><th>responses<th>per second{names}\n{rows}</table>"),
    )
}

/// Writes a quantile as its percentile: 99.9.
fn digits_of_percent(quantile: f64) -> String {
    let percent = format!("{:.4}", 100.0 * quantile);
    percent.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::example;

    #[test]
    fn the_page_needs_nothing_else_and_shows_text_as_text() {
        let page = page(&example());
        for part in [
            "&lt;b&gt;&amp;:7302",
            "shard s3 has \x1b[31m&lt;none&gt;",
            "class=\"line p99\"",
            "99.9 %",
        ] {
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
}
