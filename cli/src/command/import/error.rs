//! What is wrong with the input of an import.

use std::io;

use crate::command::error::CliError;

/// Longest line: more than any key and value take. Tests need not fill as much.
pub(super) const LINE_BYTES_MAX: u64 = if cfg!(test) { 8 << 20 } else { 704 << 20 };

#[derive(Debug)]
pub(super) struct ImportParseError {
    line: u64,
    why: String,
    fix: String,
}

impl ImportParseError {
    pub(super) fn new(line: u64, why: &str, fix: &str) -> Self {
        Self { line, why: why.to_owned(), fix: fix.to_owned() }
    }

    pub(super) fn invalid_record(line: u64, why: &str) -> Self {
        Self::new(line, why, "correct the line and import the file again")
    }

    pub(super) fn not_utf8(line: u64) -> Self {
        let fix = "save it as UTF-8 (\"CSV UTF-8\" in spreadsheets), or run `iconv -f WINDOWS-1252 \
                   -t UTF-8 FILE | steadfast import -` with its code page";
        Self::new(line, "it is not in UTF-8", fix)
    }

    pub(super) fn from_io_error(line: u64, error: &io::Error) -> Self {
        Self::new(line, &error.to_string(), "check the file")
    }

    pub(super) fn into_command_error(self, name: &str) -> CliError {
        let Self { line, why, fix } = self;
        unusable_source_error(name, &format!("line {line}: {why}"), &fix)
    }
}

pub(super) fn unusable_source_error(name: &str, why: &str, advice: &str) -> CliError {
    CliError::usage(format!("{name}: {why}"), advice)
}
