//! Keeps the tables of `docs/reference/` equal to the declarations that they list.
//!
//! A test beside each declaration renders its rows and calls [`assert_doc_table_matches`]. The text around a table is
//! written by hand.

use std::fs;

use parking_lot::Mutex;

/// Asserts that the first table under `heading` has exactly these rows below its header. With `STEADFAST_TEST_WRITE`
/// set, it writes them instead.
#[track_caller]
pub fn assert_doc_table_matches<const COLUMNS: usize>(
    page: &str,
    heading: &str,
    rows: impl IntoIterator<Item = [String; COLUMNS]>,
) {
    /// Tests run in parallel, and several tables can share a page.
    static PAGES: Mutex<()> = Mutex::new(());
    let expected: String = rows.into_iter().map(|cells| render_row(&cells)).collect();
    let path = format!("{}/../../docs/reference/{page}", env!("CARGO_MANIFEST_DIR"));
    let _lock = PAGES.lock();
    let mut text = fs::read_to_string(&path).expect("the page exists");
    let section = text.find(&format!("\n## {heading}\n")).expect("the page has the heading");
    let header_end = "---|\n";
    let start = section + text[section..].find(header_end).expect("a table") + header_end.len();
    let lines = text[start..].split_inclusive('\n');
    let actual: String = lines.take_while(|line| line.starts_with('|')).collect();
    if std::env::var_os("STEADFAST_TEST_WRITE").is_some() {
        text.replace_range(start..start + actual.len(), &expected);
        return fs::write(&path, text).expect("the page is writable");
    }
    assert!(
        actual == expected,
        "docs/reference/{page} is stale under {heading:?}: rerun this test with STEADFAST_TEST_WRITE=1"
    );
}

/// Links in declarations are relative to `docs/`, where `openapi.json` is.
fn render_row(cells: &[String]) -> String {
    let escape = |cell: &String| cell.replace('|', "\\|").replace("](", "](../");
    format!("| {} |\n", cells.iter().map(escape).collect::<Vec<_>>().join(" | "))
}
