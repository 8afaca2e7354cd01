//! Backups and restores. Only the program `steadfast` can read their files.

use std::time::Duration;

use reqwest::Method;

use super::bulk::Export;
use super::{ApiRequest, Client, ClientError};
use crate::api::backup::{
    BACKUP_PATH, BEGIN_RESTORE_PATH, BeginRestoreRequest, FINISH_RESTORE_PATH, FinishRestoreRequest, STORED_PATH,
    StoredBackup,
};

/// Each step changes several shards, or settings.
const RESTORE_STEP_TIMEOUT: Duration = Duration::from_secs(30);

impl Client {
    /// Starts a backup of the whole cluster at one instant. Its chunks make a file for `steadfast restore`.
    pub async fn backup(&self) -> Result<Export, ClientError> {
        let call = &ApiRequest::new(Method::GET, BACKUP_PATH.to_owned());
        let begin = |endpoint: String| async move { self.open_response_stream(&endpoint, call).await };
        self.with_failover(None, self.deadline(call), begin).await
    }

    /// Tells the cluster that a backup is safely stored, for its metrics.
    pub async fn record_backup(&self, stored: StoredBackup) -> Result<(), ClientError> {
        self.send(ApiRequest::post_json(STORED_PATH.to_owned(), &stored)).await.map(drop)
    }

    /// Makes an empty cluster ready for the keys of a backup. Idempotent.
    #[doc(hidden)]
    pub async fn begin_restore(&self, request: &BeginRestoreRequest) -> Result<(), ClientError> {
        let call = ApiRequest::post_json(BEGIN_RESTORE_PATH.to_owned(), request);
        self.send(call.with_default_timeout(RESTORE_STEP_TIMEOUT)).await.map(drop)
    }

    /// Sets the settings of that backup. Idempotent.
    #[doc(hidden)]
    pub async fn finish_restore(&self, request: &FinishRestoreRequest) -> Result<(), ClientError> {
        let call = ApiRequest::post_json(FINISH_RESTORE_PATH.to_owned(), request);
        let shown_body = Some("SETTINGS".into());
        self.send(ApiRequest { shown_body, ..call.with_default_timeout(RESTORE_STEP_TIMEOUT) }).await.map(drop)
    }
}
