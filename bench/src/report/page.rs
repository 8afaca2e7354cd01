//! The report as one self-contained HTML page, with SVG line plots.

use steadfast_cli::html::{self, Plot, PlotAxis, escape_html, render_legend, render_section};
use steadfast_client::api::units;

use super::{LoadReport, ResponseSummary};
use crate::load::TimeSeriesPoint;
use crate::numbers::{self, format_with_commas};

const STYLE: &str = "\
.big { display: flex; flex-wrap: wrap; gap: 40px; margin: 24px 0; color: var(--soft); }
.big b { display: block; font-size: 27px; font-weight: 600; color: var(--ink); } .big .bad { color: var(--red); }
.all { --tint: var(--blue); } .reads { --tint: var(--green); } .writes { --tint: var(--amber); }
";
const PLOT_HEIGHT: f64 = 240.0;

/// A line of a plot: its name, which is its class too, and points from left to right.
type PlotSeries = (&'static str, Vec<(f64, f64)>);

pub(crate) fn render_html_page(report: &LoadReport) -> String {
    let asked = escape_html(&report.load.to_text()).replace('\n', "<br>");
    let facts = [
        (format_with_commas(numbers::round_to_u64(report.all.per_second)), "requests/s"),
        (format_latency_at_quantile(&report.all, 0.5), "p50"),
        (format_latency_at_quantile(&report.all, 0.99), "p99"),
        (format_with_commas(report.failed_count()), "failed"),
    ];
    let facts = facts.map(|(number, name)| {
        let class = if name == "failed" && number != "0" { " class=\"bad\"" } else { "" };
        format!("<div><b{class}>{number}</b>{name}</div>")
    });
    let body = format!(
        "<header><h1>steadfast bench</h1><p>{asked}</p></header>\n\
         <div class=\"big\">{}</div>\n{}{}{}{}<p class=\"legend\">{}<br>{}</p>",
        facts.concat(),
        render_failures(report),
        render_time_plots(&report.points),
        render_percentile_plot(report),
        render_latency_table(report),
        escape_html(&report.format_totals()),
        escape_html(report.generator.to_text().trim_end()).replace('\n', "<br>"),
    );
    html::render_page("steadfast bench", STYLE, &body)
}

fn format_latency_at_quantile(latencies: &ResponseSummary, wanted: f64) -> String {
    let found = latencies.quantiles.iter().find(|it| it.quantile.total_cmp(&wanted).is_eq());
    found.map_or_else(String::new, |it| units::format_latency(numbers::round_to_u64(it.us * 1e3)))
}

fn render_failures(report: &LoadReport) -> String {
    if report.failures.is_empty() {
        return String::new();
    }
    let rows = report.failures.iter().map(|failed| {
        let (what, example) = (escape_html(&failed.what), escape_html(&failed.example));
        let count = format_with_commas(failed.count);
        format!("<tr><td>{what}<td>{count}<td>{example}\n")
    });
    let rows: String = rows.collect();
    render_section("Failed", "", &format!("<table><tr><th>Error<th>Count<th>Example\n{rows}</table>"))
}

fn render_time_plots(points: &[TimeSeriesPoint]) -> String {
    let [_, .., last] = points else { return String::new() };
    let series = |value: fn(&TimeSeriesPoint) -> f64| points.iter().map(|it| (it.at_s, value(it))).collect();
    let time = PlotAxis::seconds(0.0..last.at_s);
    let most = points.iter().map(|it| it.requests_per_second).fold(0.0, f64::max);
    let rate = PlotAxis::linear(most, |at| format_with_commas(numbers::round_to_u64(at)));
    let mut rates = Plot::new(time.clone(), rate, PLOT_HEIGHT);
    rates.draw_line("all", points.iter().map(|it| Some((it.at_s, it.requests_per_second))));
    let latencies = [
        ("p50", series(|point| point.p50_us)),
        ("p99", series(|point| point.p99_us)),
        ("slowest", series(|point| point.max_us)),
    ];
    render_section("Requests a second", "", &rates.to_svg()) + &render_latency_plot("Latency", time, &latencies)
}

/// Plots latencies over quantiles, where each nine takes as much room as the one before.
fn render_percentile_plot(report: &LoadReport) -> String {
    if report.all.count == 0 {
        return String::new();
    }
    let kinds = [("all", &report.all), ("reads", &report.reads), ("writes", &report.writes)];
    let lines: [PlotSeries; 3] = kinds.map(|(name, latencies)| {
        (name, latencies.curve.iter().map(|it| (-(1.0 - it.quantile).log10(), it.us)).collect())
    });
    // Reads and writes alone say nothing more where there is but one of them.
    let lines = if lines.iter().any(|it| it.1.is_empty()) { &lines[..1] } else { &lines[..] };
    let last = lines.iter().flat_map(|it| &it.1).map(|it| it.0).fold(1.0, f64::max);
    let marks = (0..).map(f64::from).zip(["0", "90", "99", "99.9", "99.99", "99.999", "99.9999"]);
    let marks = marks.filter(|(at, _)| *at <= last).map(|(at, text)| (at, format!("{text} %")));
    render_latency_plot("Latency percentiles", PlotAxis::with_ticks(0.0..last, marks), lines)
}

fn render_latency_plot(title: &str, x: PlotAxis, lines: &[PlotSeries]) -> String {
    let us = lines.iter().flat_map(|it| &it.1).map(|(_, us)| *us).filter(|us| 0.0 < *us);
    let max = us.clone().fold(1.0, f64::max);
    let mut plot = Plot::new(x, PlotAxis::log_latency_axis(us.fold(max, f64::min), max), PLOT_HEIGHT);
    for (name, points) in lines {
        plot.draw_line(name, points.iter().copied().map(Some));
    }
    render_section(title, &render_legend(lines.iter().map(|it| (it.0, it.0))), &plot.to_svg())
}

fn render_latency_table(report: &LoadReport) -> String {
    let names = report.all.quantiles.iter().map(|it| match it.quantile {
        quantile if 1.0 <= quantile => "<th>slowest".to_owned(),
        quantile => format!("<th>p{}", format_percentile(quantile)),
    });
    let names: String = names.collect();
    let rows = [("reads", &report.reads), ("writes", &report.writes), ("all", &report.all)];
    let rows = rows.into_iter().filter(|(_, it)| 0 < it.count).map(|(name, latencies)| {
        let cells = latencies.quantiles.iter();
        let cells = cells.map(|it| format!("<td>{}", units::format_latency(numbers::round_to_u64(it.us * 1e3))));
        let (count, rate) =
            (format_with_commas(latencies.count), format_with_commas(numbers::round_to_u64(latencies.per_second)));
        format!("<tr><td>{name}<td>{count}<td>{rate}{}\n", cells.collect::<String>())
    });
    let rows: String = rows.collect();
    render_section("Summary", "", &format!("<table><tr><th><th>responses<th>per second{names}\n{rows}</table>"))
}

fn format_percentile(quantile: f64) -> String {
    let percent = format!("{:.4}", 100.0 * quantile);
    percent.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::sample_report;

    #[test]
    fn bench_html_report_is_self_contained_and_escaped() {
        let page = render_html_page(&sample_report());
        for part in ["&lt;b&gt;&amp;:7302", "shard s3 has \x1b[31m&lt;none&gt;", "class=\"line p99\"", "99.9 %"] {
            assert!(page.contains(part), "no {part:?} in\n{page}");
        }
        for part in ["<b>&:", "<none>", "http://", "https://", "<script", "NaN", "inf"] {
            assert!(!page.contains(part), "{part:?} in\n{page}");
        }
        assert_eq!(page.matches("<svg").count(), 3);
    }

    #[test]
    fn bench_html_report_renders_for_a_run_without_responses() {
        let mut report = sample_report();
        report.points.clear();
        report.all = report.writes.clone();
        report.reads = report.writes.clone();
        let page = render_html_page(&report);
        assert!(!page.contains("<svg") && !page.contains("NaN"), "{page}");
    }
}
