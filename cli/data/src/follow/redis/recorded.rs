//! Follows a recording of a master in place of a live one, for the simulation. All but the link is the real thing.

use std::fs::{self, File};
use std::path::Path;

use steadfast_backup::checkpoint::{MasterPosition, Position};
use steadfast_cli::command::{CliError, GlobalCliOptions};
use tokio::sync::mpsc;

use super::batches::Batcher;
use super::error::FollowError;
use super::link::SharedLink;
use super::session::FollowSession;
use crate::environment::{build_client, wall_ms};
use crate::follow::replayer::Replayer;
use crate::load::cluster::TargetCluster;

/// More batches than a recording has.
const BATCHES_MAX: usize = 1 << 16;

/// Goes on from the cluster's checkpoint, and runs until it is dropped.
pub(crate) async fn follow_recording(globals: &GlobalCliOptions, rdb: &Path, stream: &Path) -> Result<(), CliError> {
    let cluster = TargetCluster::new(build_client(globals)?);
    let seen = cluster.checkpoint().await?;
    let master = match seen.as_ref().map(|it| &it.position) {
        Some(Position::Redis(masters)) => masters[0].clone(),
        Some(Position::Standby(_)) | None => MasterPosition { slots: Vec::new(), stream: None },
    };
    let mut session = read_recording(&master, rdb, stream)?;
    let mut replayer =
        Replayer::attach(cluster, seen.as_ref(), "a recording", Position::Redis(vec![master]), false).await?;
    let Err(error) = session.replay(&mut replayer, true).await;
    Err(error.into())
}

fn read_recording(master: &MasterPosition, rdb: &Path, stream: &Path) -> Result<FollowSession, FollowError> {
    let place = master.stream.as_ref().map_or((0, 0), |it| (it.offset, it.database));
    let link = SharedLink::default();
    link.add_sample(0, wall_ms());
    link.spool.append(&fs::read(stream)?[usize::try_from(place.0).expect("it is within the file")..])?;
    link.spool.close();
    let rdb = master.stream.is_none().then(|| File::open(rdb)).transpose()?;
    let (sender, batches) = mpsc::channel(BATCHES_MAX);
    let batcher = Batcher::new(0, Vec::new(), sender.clone());
    std::thread::scope(|scope| drop(scope.spawn(|| batcher.run(rdb, place, &link.spool))));
    Ok(FollowSession::of_links(None, vec![link.into()], (sender, batches)))
}
