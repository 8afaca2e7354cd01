//! SVG plots. A shape takes its colour from its CSS class.

use std::ops::Range;

use super::text::escape;

const WIDTH: f64 = 1_000.0;
/// The margins, which hold the labels.
const LEFT: f64 = 72.0;
const RIGHT: f64 = 32.0;
const TOP: f64 = 8.0;
const BOTTOM: f64 = 22.0;
/// Stands in for zero where a logarithm is taken.
const TINY: f64 = 1e-9;

/// The range of values along one side of a plot, and its labelled marks.
#[derive(Clone, Debug)]
pub struct Axis {
    range: Range<f64>,
    is_logarithmic: bool,
    marks: Vec<(f64, String)>,
}

impl Axis {
    /// Returns a linear axis with these marks. The range may descend.
    pub fn marked(range: Range<f64>, marks: impl IntoIterator<Item = (f64, String)>) -> Self {
        Self { range, is_logarithmic: false, marks: marks.into_iter().collect() }
    }

    /// Returns an axis from 0 to a round number above `max`.
    pub fn linear(max: f64, label: impl Fn(f64) -> String) -> Self {
        let step = round_step(max.max(1.0) / 5.0).max(1.0);
        let count = (max / step).ceil().max(1.0);
        Self::marked(0.0..count * step, integers(0.0, count).map(|n| (n * step, label(n * step))))
    }

    /// Returns an axis of seconds, labelled with as many digits as its step has.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a few digits")]
    pub fn seconds(range: Range<f64>) -> Self {
        let step = round_step((range.end - range.start) / 10.0);
        let digits = (-step.log10() - TINY).ceil().max(0.0) as usize;
        let marks = integers((range.start / step).ceil(), range.end / step + TINY);
        Self::marked(range, marks.map(|n| (n * step, format!("{:.digits$} s", n * step))))
    }

    /// Returns a logarithmic axis of microseconds, between the powers of ten around these.
    pub fn latency(min_us: f64, max_us: f64) -> Self {
        let from = min_us.max(1.0).log10().floor();
        let to = max_us.max(1.0).log10().ceil().max(from + 1.0);
        let marks = integers(from, to).map(|power| match 10_f64.powf(power) {
            us if power < 3.0 => (us, format!("{us:.0} us")),
            us if power < 6.0 => (us, format!("{:.0} ms", us / 1e3)),
            us => (us, format!("{:.0} s", us / 1e6)),
        });
        Self { is_logarithmic: true, ..Self::marked(from..to, marks) }
    }

    /// Returns how far along the axis a value is, from 0 to 1.
    fn fraction(&self, value: f64) -> f64 {
        let value = if self.is_logarithmic { value.max(TINY).log10() } else { value };
        ((value - self.range.start) / (self.range.end - self.range.start)).clamp(0.0, 1.0)
    }
}

/// Returns the next 1, 2 or 5 times a power of ten.
fn round_step(rough: f64) -> f64 {
    let power = 10_f64.powf(rough.max(TINY).log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|first| first * power);
    steps.into_iter().find(|step| rough <= *step).unwrap_or(10.0 * power)
}

fn integers(first: f64, last: f64) -> impl Iterator<Item = f64> {
    (0..).map(move |n| first + f64::from(n)).take_while(move |n| *n <= last)
}

/// A drawing. Its methods take values of its axes, and draw over what is there.
#[derive(Debug)]
pub struct Plot {
    x: Axis,
    y: Axis,
    /// In pixels, without the margins.
    height: f64,
    shapes: String,
}

impl Plot {
    /// Returns a plot with nothing but its axes.
    pub fn new(x: Axis, y: Axis, height: f64) -> Self {
        Self { x, y, height, shapes: String::new() }
    }

    /// Returns how many pixels wide a span is.
    pub fn width(&self, span: &Range<f64>) -> f64 {
        self.left(span.end) - self.left(span.start)
    }

    /// Draws a line through points. It has a gap for each `None`.
    pub fn line(&mut self, class: &str, points: impl IntoIterator<Item = Option<(f64, f64)>>) {
        let (mut path, mut pen) = (String::new(), 'M');
        for point in points {
            path.extend(point.map(|(x, y)| format!("{pen}{:.1} {:.1}", self.left(x), self.top(y))));
            pen = if point.is_some() { 'L' } else { 'M' };
        }
        self.shapes += &format!("<path class=\"line {class}\" d=\"{path}\"/>");
    }

    /// Draws a rectangle, cut to the plot. It shows `title` when pointed at.
    pub fn bar(&mut self, class: &str, x: &Range<f64>, y: &Range<f64>, title: &str) {
        let (left, width, title) = (self.left(x.start), self.width(x).max(1.0), escape(title));
        let (one, other) = (self.top(y.start), self.top(y.end));
        let (top, height) = (one.min(other), (one - other).abs());
        self.shapes += &format!(
            "<rect class=\"{class}\" x=\"{left:.1}\" y=\"{top:.1}\" width=\"{width:.1}\" \
             height=\"{height:.1}\"><title>{title}</title></rect>"
        );
    }

    /// Writes text below and to the right of a point.
    pub fn text(&mut self, class: &str, x: f64, y: f64, text: &str) {
        self.shapes += &label(class, self.left(x) + 3.0, self.top(y) + 12.0, text);
    }

    /// Returns the drawing, over its grid.
    pub fn to_svg(&self) -> String {
        let (right, bottom, mut grid) = (WIDTH - RIGHT, TOP + self.height, String::new());
        for (value, text) in &self.y.marks {
            let top = self.top(*value);
            grid += &format!("<path class=\"rule\" d=\"M{LEFT} {top:.1}H{right}\"/>");
            grid += &label("label", LEFT - 6.0, top + 4.0, text);
        }
        for (value, text) in &self.x.marks {
            let left = self.left(*value);
            grid += &format!("<path class=\"rule\" d=\"M{left:.1} {TOP}V{bottom}\"/>");
            grid += &label("tick", left, bottom + 16.0, text);
        }
        let height = bottom + BOTTOM;
        format!("<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\">{grid}{}</svg>", self.shapes)
    }

    fn left(&self, x: f64) -> f64 {
        LEFT + self.x.fraction(x) * (WIDTH - LEFT - RIGHT)
    }

    fn top(&self, y: f64) -> f64 {
        TOP + (1.0 - self.y.fraction(y)) * self.height
    }
}

fn label(class: &str, left: f64, top: f64, text: &str) -> String {
    format!("<text class=\"{class}\" x=\"{left:.1}\" y=\"{top:.1}\">{}</text>", escape(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(axis: &Axis) -> String {
        axis.marks.iter().map(|(_, text)| text.replace(" s", "")).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn axes_have_round_marks_around_all_values() {
        let (linear, latency) =
            (Axis::linear(23_400.0, |at| at.to_string()), Axis::latency(84.0, 9e3));
        assert_eq!(labels(&linear), "0 5000 10000 15000 20000 25000");
        assert_eq!(labels(&latency), "10 us 100 us 1 ms 10 ms");
        for axis in [linear, latency, Axis::linear(0.0, |_| String::new())] {
            let ends = [&axis.marks[0], &axis.marks[axis.marks.len() - 1]];
            assert_eq!(ends.map(|(at, _)| axis.fraction(*at)), [0.0, 1.0]);
        }
    }

    #[test]
    fn labels_of_seconds_are_not_rounded() {
        for (end, expected) in [
            (20.0, "0 2 4 6 8 10 12 14 16 18 20"),
            (3.0, "0.0 0.5 1.0 1.5 2.0 2.5 3.0"),
            (0.04, "0.000 0.005 0.010 0.015 0.020 0.025 0.030 0.035 0.040"),
        ] {
            assert_eq!(labels(&Axis::seconds(0.0..end)), expected);
        }
    }
}
