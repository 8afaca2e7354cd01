//! Connecting to a node that may have several addresses.
//!
//! A node has an address in the cluster's list, and may have advertised another since; either can be a name, and a name
//! can have several addresses, of which some are out of date or lead to other nodes. All are dialled at the same time.
//! Handshakes run one at a time, because an acceptor keeps only the newer of two connections:
//!
//! ```text
//!   db1.example:7401 --+--> 10.0.0.4:7401   hangs
//!                      +--> 10.0.0.7:7401   hello .. "this is n2, not n1"
//!   10.0.0.9:7401 -------------> reached .................................. hello .. n1
//! ```
//!
//! All attempts share one handshake timeout. A silent address delays the others only by its share of it.

use std::io;

use futures_util::stream::{FuturesUnordered, StreamExt};
use steadfast_codec::limits;
use steadfast_codec::types::Boot;
use tokio::time::{Instant, timeout, timeout_at};

use super::closing::{End, say_goodbye};
use super::frame::{FrameReader, Outgoing};
use super::hello::{Hello, Member, PeerInfo, Purpose};
use super::peer_state::PeerState;
use super::refusal::{Code, Refusal};
use super::{Inner, handshake};
use crate::sys::net::{Address, Stream};

/// A stream to an authenticated peer.
pub(super) struct Connection {
    pub(super) stream: Stream,
    pub(super) member: Option<Member>,
    /// The boot of the peer's process.
    pub(super) boot: Boot,
    /// Where it was dialled.
    pub(super) address: Address,
}

/// No address led to the peer.
pub(super) struct ConnectError {
    /// The address with the most informative failure.
    pub(super) address: Address,
    /// That failure.
    pub(super) end: End,
}

/// Connects to a peer and runs the handshake.
pub(super) async fn connect(
    inner: &Inner,
    known: &PeerState,
    purpose: Purpose,
) -> Result<Connection, ConnectError> {
    let addresses = known.places();
    let presented = (inner.callbacks.present)();
    let Some(own) = presented.member else {
        let refusal = Refusal::new(Code::WrongCluster, "this node belongs to no cluster yet");
        let address = addresses.into_iter().next().expect("a peer is listed somewhere");
        return Err(ConnectError { address, end: End::Closing(refusal) });
    };
    let own_address = presented.peer.clone();
    let hello = Hello { purpose, to: Some(known.node), presented };
    let judge = |theirs: &Hello| {
        handshake::check_callee(own, known.node, theirs)?;
        handshake::check_address(own.node, &own_address, &theirs.presented)?;
        (inner.callbacks.accept)(&theirs.presented)
    };
    let (connection, theirs) = reach(inner, &addresses, &hello, judge).await?;
    known.note(&theirs);
    Ok(connection)
}

/// Connects to the first node that responds at one of `addresses`, runs the handshake, and validates it.
pub(super) async fn reach(
    inner: &Inner,
    addresses: &[Address],
    hello: &Hello,
    judge: impl Fn(&Hello) -> Result<(), Refusal>,
) -> Result<(Connection, PeerInfo), ConnectError> {
    let deadline = Instant::now() + limits::HANDSHAKE_TIMEOUT;
    let resolve = async |address| (address, inner.net.resolve(address).await);
    let dial = async |address, place| (address, inner.net.connect(&place).await);
    let mut resolving: FuturesUnordered<_> = addresses.iter().map(resolve).collect();
    let mut dialling = FuturesUnordered::new();
    let mut missed: Option<ConnectError> = None;
    let tries = async {
        loop {
            let (address, end) = tokio::select! {
                biased;
                Some((address, places)) = resolving.next() => match places {
                    Ok(places) => {
                        dialling.extend(places.into_iter().map(|place| dial(address, place)));
                        continue;
                    }
                    Err(error) => (address, End::Lost(error)),
                },
                Some((address, stream)) = dialling.next() => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    let others = u32::try_from(resolving.len() + dialling.len()).unwrap_or(u32::MAX);
                    let greeting = async { greet(inner, stream?, hello, &judge).await };
                    match timeout(left / others.saturating_add(1), greeting).await {
                        Ok(Ok((stream, theirs))) => return Some((address.clone(), stream, theirs)),
                        Ok(Err(end)) => (address, end),
                        Err(_late) => (address, late(address)),
                    }
                }
                else => return None,
            };
            if missed.as_ref().is_none_or(|missed| missed.end.weight() < end.weight()) {
                missed = Some(ConnectError { address: address.clone(), end });
            }
        }
    };
    let reached = timeout_at(deadline, tries).await;
    let Ok(Some((address, stream, theirs))) = reached else {
        let address = addresses.first().expect("there is one at least");
        return Err(
            missed.unwrap_or_else(|| ConnectError { address: address.clone(), end: late(address) })
        );
    };
    let presented = theirs.presented;
    let (member, boot) = (presented.member, presented.start().boot);
    Ok((Connection { stream, member, boot, address }, presented))
}

fn late(address: &Address) -> End {
    io::Error::new(io::ErrorKind::TimedOut, format!("no handshake with {address}")).into()
}

/// Runs the handshake on a new stream.
async fn greet(
    inner: &Inner,
    mut stream: Stream,
    hello: &Hello,
    judge: &impl Fn(&Hello) -> Result<(), Refusal>,
) -> Result<(Stream, Hello), End> {
    let refusal = match handshake::dial(&*inner.net, &inner.token, &mut stream, hello.clone()).await
    {
        Ok(theirs) => match judge(&theirs) {
            Ok(()) => return Ok((stream, theirs)),
            Err(refusal) => refusal,
        },
        Err(End::Closing(refusal)) if refusal.code == Code::Token => refusal,
        Err(end) => return Err(end),
    };
    // Send the reason to the peer, best effort.
    let mut reader = FrameReader::new(&mut stream.reader);
    say_goodbye(Outgoing::default(), &mut stream.writer, &mut reader, &refusal).await;
    Err(End::Closing(refusal))
}
