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
use steadfast_codec::types::BootNumber;
use steadfast_sys::net::{PeerAddress, PeerStream};
use tokio::time::{Instant, timeout, timeout_at};

use super::closing::{DisconnectReason, send_goodbye};
use super::frame::{FrameWriteBuffer, PeerFrameReader};
use super::hello::{ConnectionPurpose, HandshakeHello, HandshakeInfo, MemberId};
use super::peer_state::PeerState;
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use super::release::check_peer_release;
use super::token::PresentedToken;
use super::{PeerTransportInner, handshake};

pub(super) struct AuthenticatedStream {
    pub(super) stream: PeerStream,
    pub(super) member: Option<MemberId>,
    /// The boot of the peer's process.
    pub(super) boot: BootNumber,
    pub(super) token: PresentedToken,
    pub(super) address: PeerAddress,
}

/// Every address of the peer failed.
pub(super) struct PeerConnectError {
    /// The address with the most informative failure.
    pub(super) address: PeerAddress,
    pub(super) cause: DisconnectReason,
}

/// Connects to a peer and runs the handshake.
pub(super) async fn connect_to_peer(
    inner: &PeerTransportInner,
    known: &PeerState,
    purpose: ConnectionPurpose,
) -> Result<AuthenticatedStream, PeerConnectError> {
    let addresses = known.candidate_addresses();
    let info = (inner.callbacks.handshake_info)();
    let Some(own) = info.member else {
        let refusal =
            ConnectionRefusal::new(ConnectionRefusalCode::WrongCluster, "this node belongs to no cluster yet");
        let address = addresses.into_iter().next().expect("a peer is listed somewhere");
        return Err(PeerConnectError { address, cause: DisconnectReason::ClosedLocally(refusal) });
    };
    let own_address = info.peer.clone();
    let hello = HandshakeHello { purpose, to: Some(known.node), info };
    let judge = |theirs: &HandshakeHello| {
        handshake::validate_acceptor_identity(own, known.node, theirs)?;
        handshake::check_distinct_address(own.node, &own_address, &theirs.info)?;
        (inner.callbacks.accept)(&theirs.info)
    };
    let (connection, theirs) = connect_to_any(inner, &addresses, &hello, judge).await?;
    known.record_handshake(&theirs);
    Ok(connection)
}

/// Connects to the first node that responds at one of `addresses`, runs the handshake, and validates it.
pub(super) async fn connect_to_any(
    inner: &PeerTransportInner,
    addresses: &[PeerAddress],
    hello: &HandshakeHello,
    judge: impl Fn(&HandshakeHello) -> Result<(), ConnectionRefusal>,
) -> Result<(AuthenticatedStream, HandshakeInfo), PeerConnectError> {
    let deadline = Instant::now() + limits::HANDSHAKE_TIMEOUT;
    let resolve = async |address| (address, inner.net.resolve(address).await);
    let dial = async |address, place| (address, inner.net.connect(&place).await);
    let mut resolving: FuturesUnordered<_> = addresses.iter().map(resolve).collect();
    let mut dialling = FuturesUnordered::new();
    let mut missed: Option<PeerConnectError> = None;
    let tries = async {
        loop {
            let (address, cause) = tokio::select! {
                biased;
                Some((address, places)) = resolving.next() => match places {
                    Ok(places) => {
                        dialling.extend(places.into_iter().map(|place| dial(address, place)));
                        continue;
                    }
                    Err(error) => (address, DisconnectReason::Lost(error)),
                },
                Some((address, stream)) = dialling.next() => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    let others = u32::try_from(resolving.len() + dialling.len()).unwrap_or(u32::MAX);
                    let greeting = async { handshake_on_stream(inner, stream?, hello, &judge).await };
                    match timeout(left / others.saturating_add(1), greeting).await {
                        Ok(Ok(greeted)) => return Some((address.clone(), greeted)),
                        Ok(Err(cause)) => (address, cause),
                        Err(_late) => (address, connect_timeout_error(address)),
                    }
                }
                else => return None,
            };
            if missed.as_ref().is_none_or(|missed| missed.cause.informativeness() < cause.informativeness()) {
                missed = Some(PeerConnectError { address: address.clone(), cause });
            }
        }
    };
    let reached = timeout_at(deadline, tries).await;
    let Ok(Some((address, (stream, theirs, token)))) = reached else {
        let address = addresses.first().expect("there is one at least");
        return Err(missed
            .unwrap_or_else(|| PeerConnectError { address: address.clone(), cause: connect_timeout_error(address) }));
    };
    let presented = theirs.info;
    let (member, boot) = (presented.member, presented.current_boot().boot);
    Ok((AuthenticatedStream { stream, member, boot, token, address }, presented))
}

fn connect_timeout_error(address: &PeerAddress) -> DisconnectReason {
    io::Error::new(io::ErrorKind::TimedOut, format!("no handshake with {address}")).into()
}

async fn handshake_on_stream(
    inner: &PeerTransportInner,
    mut stream: PeerStream,
    hello: &HandshakeHello,
    judge: &impl Fn(&HandshakeHello) -> Result<(), ConnectionRefusal>,
) -> Result<(PeerStream, HandshakeHello, PresentedToken), DisconnectReason> {
    let refusal = match handshake::handshake_as_dialler(&*inner.net, &inner.token, &mut stream, hello.clone()).await {
        Ok((theirs, token)) => match check_peer_release(&theirs.info.build).and_then(|()| judge(&theirs)) {
            Ok(()) => return Ok((stream, theirs, token)),
            Err(refusal) => refusal,
        },
        Err(DisconnectReason::ClosedLocally(refusal)) if refusal.code == ConnectionRefusalCode::Token => refusal,
        Err(end) => return Err(end),
    };
    // Send the reason to the peer, best effort.
    let mut reader = PeerFrameReader::new(&mut stream.reader);
    send_goodbye(FrameWriteBuffer::default(), &mut stream.writer, &mut reader, &refusal).await;
    Err(DisconnectReason::ClosedLocally(refusal))
}
