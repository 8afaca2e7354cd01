//! Follows changes of the cluster token's file, so that the token can be replaced without a restart.

use std::path::PathBuf;
use std::time::Duration;

use steadfast_config::read_token_file;
use steadfast_io::transport::token::ClusterToken;
use steadfast_sys::runtime::spawn_blocking;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Keeps `token` up to date with the file at `path`. A file that is missing or invalid leaves `token` as it is.
pub(crate) async fn reload_token(path: PathBuf, token: ClusterToken) {
    let mut has_warned = false;
    loop {
        sleep(POLL_INTERVAL).await;
        let path = path.clone();
        let Ok(read) = spawn_blocking(move || read_token_file(&path)).await else { return };
        match &read {
            Ok(new) if *new != token => {
                token.replace(new);
                tracing::info!(tokens = token.count(), "the changed token file is in use");
            }
            Err(error) if !has_warned => tracing::warn!(%error, "keeping the previous token"),
            Ok(_) | Err(_) => {}
        }
        has_warned = read.is_err();
    }
}
