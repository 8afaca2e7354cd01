//! The lock checker, for exclusive locks and elections. An acquire and an observation are both *sightings* of a grant.
//!
//! 1. A token belongs to one session.
//! 2. No sighting has a lower token than one that ended before it began.
//! 3. A grant certainly holds from its first sighting until a release that succeeds is invoked. Nothing that lies within
//!    that time sees a vacancy, and nothing that ends before then sees a later grant.

use std::collections::BTreeMap;

use crate::checker::{CheckerFinding, Violation, check_each_key};
use crate::history::JepsenOpFunction::{Acquire, Observe, Release};
use crate::history::{HistoryValue, JepsenClientOperation, OperationHistory};

struct Sighting {
    place: usize,
    call: u64,
    end: u64,
    /// The token and session of the grant that was seen. `None`: the lock was vacant.
    grant: Option<(u64, u64)>,
}

pub(super) fn check_locks(history: &OperationHistory) -> Option<CheckerFinding> {
    let (verdict, locks) = check_each_key(history, &[Acquire, Release, Observe], check_lock)?;
    let succeeded =
        |function| history.operations.iter().filter(|it| it.function == function && it.ok_payload().is_some()).count();
    let [grants, releases, observations] = [Acquire, Release, Observe].map(succeeded);
    let evidence =
        format!("{locks} locks, {grants} grants, {releases} held until released, {observations} observations");
    Some(CheckerFinding { checker: "lock", verdict, evidence })
}

fn check_lock(operations: &[(usize, &JepsenClientOperation)]) -> Result<(), Violation> {
    let (mut sightings, mut releases) = (Vec::new(), BTreeMap::new());
    for &(place, operation) in operations {
        let (call, end) = (operation.call.index, operation.end_index());
        match (operation.function, &operation.value, operation.ok_payload().map(|it| &it.value)) {
            (_, _, None) => {}
            (Release, HistoryValue::One(token), Some(_)) => drop(releases.insert(*token, (call, place))),
            (_, _, Some(HistoryValue::Many(seen))) if let [token, session] = seen[..] => {
                sightings.push(Sighting { place, call, end, grant: Some((token, session)) });
            }
            (Observe, _, Some(HistoryValue::Null)) => sightings.push(Sighting { place, call, end, grant: None }),
            (_, _, Some(_)) => return Err(("its answer names no grant".to_owned(), vec![place])),
        }
    }
    sightings.sort_by_key(|sighting| sighting.end);
    // For each sighting: the one with the greatest token among it and those that ended before it.
    let (mut greatest, mut sessions) = (Vec::<&Sighting>::new(), BTreeMap::new());
    for sighting in &sightings {
        let ended_before = sightings.partition_point(|other| other.end < sighting.call);
        check_sighting(sighting, greatest[..ended_before].last().copied(), &releases)?;
        if let Some((token, session)) = sighting.grant
            && let Some((other, place)) = sessions.insert(token, (session, sighting.place))
            && other != session
        {
            return Err((
                format!("sessions {other} and {session} both have token {token}"),
                vec![place, sighting.place],
            ));
        }
        greatest.push(greatest.last().copied().filter(|it| sighting.grant < it.grant).unwrap_or(sighting));
    }
    for (token, (call, place)) in releases {
        let ended_before = sightings.partition_point(|sighting| sighting.end < call);
        if let Some(Sighting { grant: Some((later, _)), place: seen, .. }) = greatest[..ended_before].last()
            && token < *later
        {
            return Err((format!("token {later} was granted while {token} still held"), vec![*seen, place]));
        }
    }
    Ok(())
}

/// Checks a sighting of a lock against `earlier`, which has the greatest token of the sightings that ended before it
/// began.
fn check_sighting(
    sighting: &Sighting,
    earlier: Option<&Sighting>,
    releases: &BTreeMap<u64, (u64, usize)>,
) -> Result<(), Violation> {
    let Some(&Sighting { grant: Some((known, _)), place, .. }) = earlier else { return Ok(()) };
    match (sighting.grant, releases.get(&known)) {
        (Some((token, _)), _) if token < known => {
            Err((format!("token {token} was seen after {known}"), vec![place, sighting.place]))
        }
        (None, Some(&(call, release))) if sighting.end < call => {
            Err((format!("it was vacant while token {known} held"), vec![place, sighting.place, release]))
        }
        _ => Ok(()),
    }
}
