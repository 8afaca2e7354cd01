//! Self-contained HTML pages with SVG plots, for the reports of the benchmarks and the fault harness.

mod plot;
mod text;

pub use plot::{Plot, PlotAxis};
pub use text::{escape_html, render_legend, render_page, render_section};
