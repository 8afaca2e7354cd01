//! `steadfast export --data`: exports keys from the data directories of stopped nodes.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use steadfast_backup::lines::export::key_lines;
use steadfast_cli::command::CliError;
use steadfast_cli::command::export::ExportCliArgs;
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::offline_export::OfflineExportSummary;
use steadfast_client::api::bulk::{End, FORMAT, Line, Manifest};
use steadfast_client::api::key::to_key64;
use steadfast_codec::types::Database;
use steadfast_sys::clock::{Clock, SystemClock};

use super::stopped::StoppedCluster;

/// Bytes of lines that are written at a time.
const BUFFER_BYTES: usize = 1 << 20;

pub(crate) fn export_offline(export: &ExportCliArgs, db: Option<u8>) -> Result<CliCommandResult, CliError> {
    let cluster = StoppedCluster::open(&export.data, &export.stop_before)?;
    let mut done = OfflineExportSummary::default();
    export.write_output(|out| {
        let out = BufWriter::with_capacity(BUFFER_BYTES, out);
        write_export(&cluster, (db, export.prefix.as_encoded_bytes()), out).map(|summary| done = summary)
    })?;
    Ok(CliCommandResult::OfflineExport(OfflineExportSummary { file: export.output_file().map(Path::to_owned), ..done }))
}

fn write_export(
    cluster: &StoppedCluster,
    (db, prefix): (Option<u8>, &[u8]),
    mut out: BufWriter<impl Write>,
) -> io::Result<OfflineExportSummary> {
    let manifest = Manifest {
        format: FORMAT,
        cluster: cluster.first_node().cluster.to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        at_ms: SystemClock.wall_ms(),
        staleness_ms: None,
        prefix64: Some(to_key64(prefix)).filter(|prefix| !prefix.is_empty()),
        db,
    };
    write_line(&mut out, &Line { export: Some(manifest), ..Line::default() })?;
    let done = cluster.visit_shards(|_, state| {
        let dbs = Database::all().filter(|it| db.is_none_or(|db| db == it.number()));
        let mut count = 0;
        let keys = dbs.flat_map(|db| state.scan(db, prefix, b"")).filter_map(|(_, stored)| stored);
        // An import would make ephemeral keys permanent.
        for stored in keys.filter(|it| it.owner().is_none()) {
            key_lines(stored, state.now()).try_for_each(|line| write_line(&mut out, &line))?;
            count += 1;
        }
        Ok(count)
    })?;
    write_line(&mut out, &Line { end: Some(End { keys: done.keys }), ..Line::default() })?;
    out.into_inner().map(|_flushed| done).map_err(io::IntoInnerError::into_error)
}

fn write_line(out: &mut impl Write, line: &Line) -> io::Result<()> {
    let mut bytes = Vec::new();
    line.push_to(&mut bytes);
    out.write_all(&bytes)
}
