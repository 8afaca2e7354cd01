//! The handshake: two nodes identify and authenticate each other before the first frame.
//!
//! Both ends identify themselves, and prove that they know the cluster's token ([`super::token`]). All messages have
//! the same fixed header, so that a proxy in a test can read who talks to whom:
//!
//! ```text
//! 0        8         10     11        12        28     32   36       40
//! | magic  | version | what | purpose | cluster | from | to | length | rest |
//! | 8      | u16     | u8   | u8      | u128    | u32  | u32| u32    |      |
//! ```
//!
//! `what` is 1 for a hello, 2 for a refusal, 3 for a challenge, 4 for a proof and 5 for a seal. The last three carry no
//! purpose or ids. `purpose` is 1 for requests, 2 for snapshots and 3 for bootstrap. A cluster or node of 0 means none,
//! a `to` of 0 any listener. The rest of a hello is `directory u128 | boots | recovered u64 | synced u64 | lease ms u32
//! | peer text | http text | zone text | build
//! text` ([`super::boots`], [`steadfast_codec`]), that of a refusal is [`super::refusal`]'s, that of a challenge is a
//! nonce of 32 bytes, that of a proof a nonce and a MAC of 32, that of a seal a MAC.
//!
//! The header never changes; any change after it needs a new version. So does a new kind of command: see [`VERSION`].
//!
//! This module checks the peer's cluster and node id. The node layer checks its data directory.

use std::io;

use steadfast_codec::DecodeError;
use steadfast_codec::types::NodeId;

use super::closing::End;
use super::hello::{Hello, Member, Message, PeerInfo, Purpose, receive, send};
use super::refusal::{Code, Refusal};
use super::token::{self, Token, Transcript};
use crate::sys::net::{Address, Net, Stream};

/// Runs the dialler's side of the handshake, and returns the acceptor's description. A refusal is attributed to a
/// member only if it is sealed.
pub(super) async fn dial(
    net: &dyn Net,
    token: &Token,
    stream: &mut Stream,
    hello: Hello,
) -> Result<Hello, End> {
    let meant = hello.presented.member.zip(hello.to).map(|(own, node)| Member { node, ..own });
    let mut talk = RecordedStream { transcript: Transcript::new(token), stream };
    talk.say(&Message::Hello(hello)).await?;
    match talk.hear().await? {
        Message::Challenge(_) => {}
        Message::Refusal(refusing) => return Err(End::Told(refusing.refusal, None)),
        other @ (Message::Hello(_) | Message::Proof { .. } | Message::Seal(_)) => {
            return Err(out_of_turn(&other));
        }
    }
    let proof = talk.transcript.prove(net.nonce()?);
    talk.say(&proof).await?;
    let answer = talk.hear().await?;
    // A peer that rejects the token cannot authenticate with it.
    let sealed =
        !matches!(&answer, Message::Refusal(refusing) if refusing.refusal.code == Code::Token);
    if sealed {
        let seal = receive(&mut talk.stream.reader).await?;
        let Message::Seal(mac) = &seal else { return Err(out_of_turn(&seal)) };
        talk.transcript.check(token::End::Acceptor, &[], mac).map_err(End::Closing)?;
    }
    match answer {
        Message::Hello(theirs) => Ok(theirs),
        Message::Refusal(refusing) => {
            // Ids are never reused, so any member can tell of a removal: it may have replaced the intended one.
            let is_removal = refusing.refusal.code == Code::Left;
            let counts = |member: &Member| {
                meant.is_some_and(|it| it == *member || is_removal && it.cluster == member.cluster)
            };
            let member = refusing.member.filter(|member| sealed && counts(member));
            Err(End::Told(refusing.refusal, member))
        }
        other @ (Message::Challenge(_) | Message::Proof { .. } | Message::Seal(_)) => {
            Err(out_of_turn(&other))
        }
    }
}

/// The dialler, as the acceptor sees it.
pub(super) struct Caller<'a>(RecordedStream<'a>);

impl<'a> Caller<'a> {
    pub(super) fn new(token: &Token, stream: &'a mut Stream) -> Self {
        Self(RecordedStream { transcript: Transcript::new(token), stream })
    }

    /// Identifies and authenticates it.
    pub(super) async fn greet(&mut self, net: &dyn Net) -> Result<Hello, End> {
        let Self(talk) = self;
        let hello = match talk.hear().await? {
            Message::Hello(hello) => hello,
            Message::Refusal(refusing) => return Err(End::Told(refusing.refusal, None)),
            other @ (Message::Challenge(_) | Message::Proof { .. } | Message::Seal(_)) => {
                return Err(out_of_turn(&other));
            }
        };
        talk.say(&Message::Challenge(net.nonce()?)).await?;
        let proof = receive(&mut talk.stream.reader).await?;
        let Message::Proof { nonce, mac } = &proof else { return Err(out_of_turn(&proof)) };
        talk.transcript.check(token::End::Dialler, nonce, mac).map_err(End::Closing)?;
        talk.transcript.add(&proof);
        Ok(hello)
    }

    /// Sends it a sealed response.
    pub(super) async fn answer(&mut self, answer: &Message) -> io::Result<()> {
        let Self(talk) = self;
        talk.say(answer).await?;
        let seal = talk.transcript.seal();
        send(&mut talk.stream.writer, &seal).await
    }

    /// Returns the stream.
    pub(super) fn stream(&mut self) -> &mut Stream {
        self.0.stream
    }
}

/// A connection that keeps a transcript of its messages.
struct RecordedStream<'a> {
    transcript: Transcript,
    stream: &'a mut Stream,
}

impl RecordedStream<'_> {
    async fn say(&mut self, message: &Message) -> io::Result<()> {
        self.transcript.add(message);
        send(&mut self.stream.writer, message).await
    }

    async fn hear(&mut self) -> Result<Message, End> {
        let message = receive(&mut self.stream.reader).await?;
        self.transcript.add(&message);
        Ok(message)
    }
}

fn out_of_turn(message: &Message) -> End {
    DecodeError::invalid(format!("an unexpected handshake message: {}", message.name())).into()
}

/// Checks a caller's hello: cluster, ids and purpose. `known`: whether the node that it claims to be is in the
/// cluster's node list.
pub(super) fn check_caller(own: &PeerInfo, hello: &Hello, known: bool) -> Result<(), Refusal> {
    if hello.purpose == Purpose::Bootstrap {
        return Ok(());
    }
    let own_address = &own.peer;
    let Some(own) = own.member else {
        return Err(Refusal::new(Code::WrongCluster, of_no_cluster(hello.to, own_address)));
    };
    let caller = same_cluster(own, &hello.presented)?;
    if hello.to != Some(own.node) {
        let wanted = hello.to.unwrap_or_default();
        let text = format!(
            "this is {}, not {wanted}: that address leads to the wrong node; check each node's \
             --advertise-peer",
            own.node
        );
        return Err(Refusal::new(Code::WrongNode, text));
    }
    if !known || caller.node == own.node {
        let text = format!("{} is not (yet) known here as a node of this cluster", caller.node);
        return Err(Refusal::new(Code::Stranger, text));
    }
    check_address(own.node, own_address, &hello.presented)
}

/// Explains that this node is new, and what to do if it should be an existing member.
fn of_no_cluster(meant: Option<NodeId>, here: &Address) -> String {
    let Some(meant) = meant else { return "this node belongs to no cluster yet".into() };
    format!(
        "the node there belongs to no cluster yet; if {meant} has lost its disk, replace it: \
         steadfast node replace {} --with {here}",
        meant.0
    )
}

/// Rejects a node that advertises this node's address: peers could not tell the two apart.
pub(super) fn check_address(
    own: NodeId,
    own_address: &Address,
    other: &PeerInfo,
) -> Result<(), Refusal> {
    if other.peer != *own_address {
        return Ok(());
    }
    let node = other.member.map_or(NodeId::default(), |member| member.node);
    let (one, two) = (own.min(node), own.max(node));
    let text = format!(
        "{one} and {two} both advertise the address {own_address}; give each its own \
         --advertise-peer"
    );
    Err(Refusal::new(Code::WrongNode, text))
}

/// Checks the acceptor's description of itself.
pub(super) fn check_callee(own: Member, to: NodeId, hello: &Hello) -> Result<(), Refusal> {
    let callee = same_cluster(own, &hello.presented)?;
    if callee.node != to {
        let text = format!(
            "{to} was dialled but {} responded: that address leads to the wrong node; check each \
             node's --advertise-peer",
            callee.node
        );
        return Err(Refusal::new(Code::WrongNode, text));
    }
    if hello.to != Some(own.node) {
        let text = format!("an answer to {:?} came to {}", hello.to, own.node);
        return Err(Refusal::new(Code::WrongNode, text));
    }
    Ok(())
}

fn same_cluster(own: Member, other: &PeerInfo) -> Result<Member, Refusal> {
    match other.member {
        Some(member) if member.cluster == own.cluster => Ok(member),
        Some(member) => {
            let text = format!("cluster {} here, {} there", own.cluster, member.cluster);
            Err(Refusal::new(Code::WrongCluster, text))
        }
        None => Err(Refusal::new(Code::WrongCluster, "the peer belongs to no cluster yet")),
    }
}
