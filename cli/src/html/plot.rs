//! SVG plots. A shape takes its colour from its CSS class.

use std::ops::Range;

use super::text::escape_html;

const WIDTH: f64 = 1_000.0;
/// The margins, which hold the labels.
const MARGIN_LEFT: f64 = 72.0;
const MARGIN_RIGHT: f64 = 32.0;
const MARGIN_TOP: f64 = 8.0;
const MARGIN_BOTTOM: f64 = 22.0;
const NAME_ROWS: usize = 4;
const NAME_HEIGHT_PX: f64 = 12.0;
/// Enough for the average letter of a name. Only the browser knows the true widths.
const NAME_LETTER_PX: f64 = 6.0;
/// Stands in for zero where a logarithm is taken.
const LOG_VALUE_MIN: f64 = 1e-9;

#[derive(Clone, Debug)]
pub struct PlotAxis {
    range: Range<f64>,
    is_logarithmic: bool,
    ticks: Vec<(f64, String)>,
}

impl PlotAxis {
    /// Returns a linear axis with these marks. The range may descend.
    pub fn with_ticks(range: Range<f64>, marks: impl IntoIterator<Item = (f64, String)>) -> Self {
        Self { range, is_logarithmic: false, ticks: marks.into_iter().collect() }
    }

    /// Returns an axis from 0 to a round number above `max`.
    pub fn linear(max: f64, label: impl Fn(f64) -> String) -> Self {
        let step = round_tick_step(max.max(1.0) / 5.0).max(1.0);
        let count = (max / step).ceil().max(1.0);
        Self::with_ticks(0.0..count * step, integers_between(0.0, count).map(|n| (n * step, label(n * step))))
    }

    /// Returns an axis of seconds, labelled with as many digits as its step has.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a few digits")]
    pub fn seconds(range: Range<f64>) -> Self {
        let step = round_tick_step((range.end - range.start) / 10.0);
        let digits = (-step.log10() - LOG_VALUE_MIN).ceil().max(0.0) as usize;
        let marks = integers_between((range.start / step).ceil(), range.end / step + LOG_VALUE_MIN);
        Self::with_ticks(range, marks.map(|n| (n * step, format!("{:.digits$} s", n * step))))
    }

    /// Returns a logarithmic axis of microseconds, between the powers of ten around `min_us` and `max_us`.
    pub fn log_latency_axis(min_us: f64, max_us: f64) -> Self {
        let from = min_us.max(1.0).log10().floor();
        let to = max_us.max(1.0).log10().ceil().max(from + 1.0);
        let marks = integers_between(from, to).map(|power| match 10_f64.powf(power) {
            us if power < 3.0 => (us, format!("{us:.0} us")),
            us if power < 6.0 => (us, format!("{:.0} ms", us / 1e3)),
            us => (us, format!("{:.0} s", us / 1e6)),
        });
        Self { is_logarithmic: true, ..Self::with_ticks(from..to, marks) }
    }

    /// Returns how far along the axis a value is, from 0 to 1.
    fn fraction(&self, value: f64) -> f64 {
        let value = if self.is_logarithmic { value.max(LOG_VALUE_MIN).log10() } else { value };
        ((value - self.range.start) / (self.range.end - self.range.start)).clamp(0.0, 1.0)
    }
}

/// Rounds `rough` up to 1, 2 or 5 times a power of ten.
fn round_tick_step(rough: f64) -> f64 {
    let power = 10_f64.powf(rough.max(LOG_VALUE_MIN).log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|first| first * power);
    steps.into_iter().find(|step| rough <= *step).unwrap_or(10.0 * power)
}

fn integers_between(first: f64, last: f64) -> impl Iterator<Item = f64> {
    (0..).map(move |n| first + f64::from(n)).take_while(move |n| *n <= last)
}

/// A drawing. Its methods take values of its axes, and draw over what is there.
#[derive(Debug)]
pub struct Plot {
    x: PlotAxis,
    y: PlotAxis,
    /// The plot's height in pixels, without the margins.
    height: f64,
    /// How far the names reach above the top margin.
    names_height_px: f64,
    shapes: String,
}

impl Plot {
    pub fn new(x: PlotAxis, y: PlotAxis, height: f64) -> Self {
        Self { x, y, height, names_height_px: 0.0, shapes: String::new() }
    }

    /// Returns how many pixels wide a span is.
    pub fn span_width_px(&self, span: &Range<f64>) -> f64 {
        self.x_to_px(span.end) - self.x_to_px(span.start)
    }

    /// Draws a line through points. It has a gap for each `None`.
    pub fn draw_line(&mut self, class: &str, points: impl IntoIterator<Item = Option<(f64, f64)>>) {
        let (mut path, mut pen) = (String::new(), 'M');
        for point in points {
            path.extend(point.map(|(x, y)| format!("{pen}{:.1} {:.1}", self.x_to_px(x), self.y_to_px(y))));
            pen = if point.is_some() { 'L' } else { 'M' };
        }
        self.shapes += &format!("<path class=\"line {class}\" d=\"{path}\"/>");
    }

    /// Draws a rectangle, cut to the plot. It shows `title` when pointed at.
    pub fn draw_bar(&mut self, class: &str, x: &Range<f64>, y: &Range<f64>, title: &str) {
        let (left, width, title) = (self.x_to_px(x.start), self.span_width_px(x).max(1.0), escape_html(title));
        let (one, other) = (self.y_to_px(y.start), self.y_to_px(y.end));
        let (top, height) = (one.min(other), (one - other).abs());
        self.shapes += &format!(
            "<rect class=\"{class}\" x=\"{left:.1}\" y=\"{top:.1}\" width=\"{width:.1}\" \
             height=\"{height:.1}\"><title>{title}</title></rect>"
        );
    }

    /// Writes text below and to the right of a point.
    pub fn draw_text(&mut self, class: &str, x: f64, y: f64, text: &str) {
        self.shapes += &render_svg_label(class, self.x_to_px(x) + 3.0, self.y_to_px(y) + 12.0, text);
    }

    /// Writes names above the plot, each to the right of its x, which must ascend. A name takes the lowest row that has
    /// room for it, and is left out if none has.
    pub fn draw_names<'a>(&mut self, class: &str, names: impl IntoIterator<Item = (f64, &'a str)>) {
        let mut row_ends_px = [0.0; NAME_ROWS];
        for (x, name) in names {
            let width_px = name.chars().map(|_| NAME_LETTER_PX).sum::<f64>();
            let left = (self.x_to_px(x) + 3.0).min(WIDTH - width_px);
            if let Some((row, end_px)) = (1..).zip(&mut row_ends_px).find(|(_, end_px)| **end_px <= left) {
                *end_px = left + width_px;
                let rise_px = f64::from(row) * NAME_HEIGHT_PX;
                self.names_height_px = self.names_height_px.max(rise_px);
                self.shapes += &render_svg_label(class, left, NAME_HEIGHT_PX - rise_px, name);
            }
        }
    }

    /// Returns the drawing, over its grid.
    pub fn to_svg(&self) -> String {
        let (right, bottom, mut grid) = (WIDTH - MARGIN_RIGHT, MARGIN_TOP + self.height, String::new());
        for (value, text) in &self.y.ticks {
            let top = self.y_to_px(*value);
            grid += &format!("<path class=\"rule\" d=\"M{MARGIN_LEFT} {top:.1}H{right}\"/>");
            grid += &render_svg_label("label", MARGIN_LEFT - 6.0, top + 4.0, text);
        }
        for (value, text) in &self.x.ticks {
            let left = self.x_to_px(*value);
            grid += &format!("<path class=\"rule\" d=\"M{left:.1} {MARGIN_TOP}V{bottom}\"/>");
            grid += &render_svg_label("tick", left, bottom + 16.0, text);
        }
        let top = 0.0 - self.names_height_px;
        let height = bottom + MARGIN_BOTTOM - top;
        format!("<svg viewBox=\"0 {top} {WIDTH} {height}\" role=\"img\">{grid}{}</svg>", self.shapes)
    }

    fn x_to_px(&self, x: f64) -> f64 {
        MARGIN_LEFT + self.x.fraction(x) * (WIDTH - MARGIN_LEFT - MARGIN_RIGHT)
    }

    fn y_to_px(&self, y: f64) -> f64 {
        MARGIN_TOP + (1.0 - self.y.fraction(y)) * self.height
    }
}

fn render_svg_label(class: &str, left: f64, top: f64, text: &str) -> String {
    format!("<text class=\"{class}\" x=\"{left:.1}\" y=\"{top:.1}\">{}</text>", escape_html(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tick_labels(axis: &PlotAxis) -> String {
        axis.ticks.iter().map(|(_, text)| text.replace(" s", "")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn axes_have_round_ticks_covering_all_values() {
        let (linear, latency) =
            (PlotAxis::linear(23_400.0, |at| at.to_string()), PlotAxis::log_latency_axis(84.0, 9e3));
        assert_eq!(tick_labels(&linear), "0 5000 10000 15000 20000 25000");
        assert_eq!(tick_labels(&latency), "10 us 100 us 1 ms 10 ms");
        for axis in [linear, latency, PlotAxis::linear(0.0, |_| String::new())] {
            let ends = [&axis.ticks[0], &axis.ticks[axis.ticks.len() - 1]];
            assert_eq!(ends.map(|(at, _)| axis.fraction(*at)), [0.0, 1.0]);
        }
    }

    #[test]
    fn names_cover_neither_the_plot_nor_each_other() {
        let mut plot = Plot::new(PlotAxis::seconds(0.0..896.0), PlotAxis::linear(1.0, |_| String::new()), 150.0);
        plot.draw_names("name", [(0.0, "new-certificates"), (40.0, "storm"), (100.0, "lost-zone")]);
        let expected = [(75.0, 0.0, "new-certificates"), (115.0, -12.0, "storm"), (175.0, 0.0, "lost-zone")];
        assert_eq!(plot.shapes, expected.map(|(left, top, name)| render_svg_label("name", left, top, name)).concat());
        assert!(plot.to_svg().starts_with("<svg viewBox=\"0 -24 1000 204\""));
    }

    #[test]
    fn plot_axis_labels_in_seconds_are_not_rounded() {
        for (end, expected) in [
            (20.0, "0 2 4 6 8 10 12 14 16 18 20"),
            (3.0, "0.0 0.5 1.0 1.5 2.0 2.5 3.0"),
            (0.04, "0.000 0.005 0.010 0.015 0.020 0.025 0.030 0.035 0.040"),
        ] {
            assert_eq!(tick_labels(&PlotAxis::seconds(0.0..end)), expected);
        }
    }
}
