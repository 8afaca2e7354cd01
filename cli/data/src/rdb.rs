//! `steadfast export --format rdb`.

use std::io;

use steadfast_backup::rdb::{RdbConverter, RdbSelection, RdbSummary};
use steadfast_cli::command::export::{ExportCliArgs, RdbServer};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use steadfast_cli::output::CliCommandResult;
use steadfast_cli::output::backup::BackupOutput;
use steadfast_client::exit::Exit;
use steadfast_state::commands::key::dump::serialize::FieldDeadlines;

use super::pending::PendingFile;
use crate::environment::build_client;

pub(crate) async fn export_rdb(
    export: &ExportCliArgs,
    globals: &GlobalCliOptions,
) -> Result<CliCommandResult, CliError> {
    let path = export.output_file().ok_or_else(|| CliError::usage("an RDB file needs a name", "add -f dump.rdb"))?;
    let client = build_client(globals)?;
    let mut pending = PendingFile::for_argument(path)?;
    let field_deadlines = match export.server {
        None => FieldDeadlines::LeftOut,
        Some(RdbServer::Redis) => FieldDeadlines::ForRedis,
        Some(RdbServer::Valkey) => FieldDeadlines::ForValkey,
    };
    let prefix = export.prefix.as_encoded_bytes().to_vec();
    let mut converter =
        RdbConverter::new(RdbSelection { field_deadlines, db: globals.db, prefix, slots: export.slots.clone() });
    let failed = |why: &dyn std::fmt::Display, exit| CliError::Failed {
        what: format!("the export failed: {why}"),
        state: "no file was created; the cluster is unchanged".to_owned(),
        advice: "fix the cause, then repeat the command".to_owned(),
        exit,
    };
    let unwritten = |error: io::Error| failed(&error, Exit::Unexpected);
    let mut backup = client.backup().await?;
    while let Some(chunk) = backup.next().await.map_err(|error| failed(&error, Exit::Unavailable))? {
        let mut written = Ok(());
        let fed = converter.feed(&chunk, &mut |piece| {
            if written.is_ok() {
                written = export.write_piece(pending.file(), &piece);
            }
        });
        fed.and(written).map_err(unwritten)?;
    }
    let (last, RdbSummary { keys, taken_at_ms, left_out }) = converter.finish().map_err(unwritten)?;
    let file = export.write_piece(pending.file(), &last).and_then(|()| pending.publish(None)).map_err(unwritten)?;
    Ok(CliCommandResult::Backup(BackupOutput::Exported { file, keys, taken_at_ms, left_out }))
}
