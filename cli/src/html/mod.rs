//! Self-contained HTML pages with SVG plots, for the reports of the benchmarks and the fault harness.

mod plot;
mod text;

pub use plot::{Axis, Plot};
pub use text::{escape, legend, page, section};
