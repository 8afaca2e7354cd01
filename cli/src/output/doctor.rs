//! Prints what `steadfast doctor` found.

use std::io::{self, Write};
use std::path::PathBuf;

use serde::Serialize;
use serde_json::{Value, json};
use steadfast_client::api::health::{Examination, Severity};
use steadfast_client::api::units::format_count;
use steadfast_client::exit::Exit;

use super::escape::escape_line;
use super::style::TerminalStyle;

/// The column at which the text of a finding starts.
const INDENT: usize = 10;
/// Narrower text is harder to read than lines that the terminal breaks.
const TEXT_WIDTH_MIN: usize = 24;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DoctorReport {
    #[serde(flatten)]
    pub examination: Examination,
    /// The file that the bundle for a bug report was written to.
    #[serde(serialize_with = "serialize_path")]
    pub bundle: Option<PathBuf>,
}

/// Serializes a path lossily, because serde refuses a path that is not UTF-8.
fn serialize_path<S: serde::Serializer>(path: &Option<PathBuf>, serializer: S) -> Result<S::Ok, S::Error> {
    path.as_ref().map(|it| it.to_string_lossy()).serialize(serializer)
}

impl DoctorReport {
    pub(super) fn exit_code(&self) -> Exit {
        if self.worst() == Some(Severity::Serious) { Exit::Unhealthy } else { Exit::Done }
    }

    fn worst(&self) -> Option<Severity> {
        self.examination.findings.iter().map(|finding| finding.severity).max()
    }

    pub(super) fn headline(&self) -> String {
        let count = |(severity, noun): (Severity, &str)| {
            let count = self.examination.findings.iter().filter(|finding| finding.severity == severity).count();
            (0 < count).then(|| format_count(count, noun))
        };
        let nouns = [(Severity::Serious, "serious finding"), (Severity::Warning, "warning"), (Severity::Note, "note")];
        let counts: Vec<_> = nouns.into_iter().filter_map(count).collect();
        if counts.is_empty() { "no findings".to_owned() } else { counts.join(", ") }
    }

    pub(crate) fn to_json(&self) -> Value {
        let mut object = json!(self);
        object["headline"] = json!(self.headline());
        object
    }

    pub(super) fn stderr_message(&self) -> Option<String> {
        let path = self.bundle.as_ref()?.display();
        Some(format!("wrote {path}; it has addresses, paths and names, but no secrets, keys or values"))
    }

    pub(super) fn write_table(&self, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
        let name_width = self.examination.checks.iter().map(|check| check.name.len()).max().unwrap_or_default();
        for check in &self.examination.checks {
            let is_skipped = check.measured.is_none() && check.severity.is_none();
            let (word, colour) = if is_skipped { ("skipped", "2") } else { label(check.severity) };
            let measured = wrap(check.measured.as_deref().unwrap_or("no facts"), INDENT + name_width + 2, style);
            writeln!(out, " {}  {:name_width$}  {measured}", style.colorize(colour, &format!("{word:7}")), check.name)?;
        }
        for finding in &self.examination.findings {
            let (word, colour) = label(Some(finding.severity));
            let what = wrap(&format!("{} [{}]", finding.what, finding.code), INDENT, style);
            writeln!(out, "\n {} {what}", style.colorize(colour, &format!("{word:>7}:")))?;
            for (at, evidence) in finding.evidence.iter().enumerate() {
                writeln!(out, "{:>9} {}", if at == 0 { "seen:" } else { "" }, wrap(evidence, INDENT, style))?;
            }
            writeln!(out, "{:>9} {}", "fix:", wrap(&finding.fix, INDENT, style))?;
        }
        writeln!(out, "\n{}", style.colorize(label(self.worst()).1, &self.headline()))?;
        if !self.examination.production_only.is_empty() {
            let count = self.examination.production_only.len();
            let hint = format!("this cluster is on loopback; --production shows {count} more");
            writeln!(out, "{}", wrap(&hint, 0, style))?;
        }
        Ok(())
    }
}

/// Returns the label of a severity, and the label's ANSI colour.
fn label(severity: Option<Severity>) -> (&'static str, &'static str) {
    match severity {
        None => ("ok", "32"),
        Some(Severity::Note) => ("note", "36"),
        Some(Severity::Warning) => ("warning", "33"),
        Some(Severity::Serious) => ("serious", "31"),
    }
}

/// Escapes text that starts at column `indent`, and breaks it to fit the terminal, but not inside a `command`.
fn wrap(text: &str, indent: usize, style: TerminalStyle) -> String {
    let width = style.width.map(|width| width.saturating_sub(indent)).filter(|width| TEXT_WIDTH_MIN <= *width);
    let (text, mut is_in_command) = (escape_line(text.as_bytes()), false);
    let words = text.split(|letter| {
        is_in_command ^= letter == '`';
        letter == ' ' && !is_in_command
    });
    let mut lines: Vec<String> = Vec::new();
    for word in words {
        match lines.last_mut() {
            Some(line) if width.is_none_or(|width| line.chars().count() + word.chars().count() < width) => {
                line.extend([" ", word]);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join(&format!("\n{:indent$}", ""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use steadfast_client::api::health::{CheckResult, Finding};

    #[test]
    fn doctor_report_fits_the_terminal_and_exits_with_10_only_if_serious() {
        let finding = Finding {
            code: "disk-low".to_owned(),
            check: "disk",
            severity: Severity::Warning,
            nodes: vec![1, 2],
            what: "the disk is nearly full".to_owned(),
            evidence: vec!["n1: \x1b[2J".to_owned(), "n2: 1GiB".to_owned()],
            fix: "free some space, or see `steadfast keys --big` now".to_owned(),
        };
        let checks = vec![
            CheckResult { name: "disk", severity: Some(Severity::Warning), measured: Some("1GiB free".to_owned()) },
            CheckResult { name: "clocks", severity: None, measured: None },
        ];
        let examination = Examination { checks, findings: vec![finding], production_only: Vec::new() };
        let mut report = DoctorReport { examination, bundle: None };
        let (style, mut out) =
            (TerminalStyle { is_terminal: true, colour: false, unicode: false, width: Some(44) }, vec![]);
        report.write_table(style, &mut out).unwrap();
        let expected = r" warning  disk    1GiB free
 skipped  clocks  no facts

 warning: the disk is nearly full [disk-low]
    seen: n1: \x1b[2J
          n2: 1GiB
     fix: free some space, or see
          `steadfast keys --big` now

1 warning
";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
        assert_eq!(report.exit_code(), Exit::Done);
        report.examination.findings[0].severity = Severity::Serious;
        assert_eq!(report.exit_code(), Exit::Unhealthy);
    }
}
