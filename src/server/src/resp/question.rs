//! What the plain ports of two nodes ask each other about their clients. The asking node has checked the permissions.
//!
//! ```text
//!   question     1 | 1 | args                the lines of CLIENT LIST, as text
//!                1 | 2 | caller u64 | args   how many CLIENT KILL has closed, u64
//!                1 | 3 | args                whether CLIENT UNBLOCK has woken one, flag
//!                1 | 4 | deliveries          a receipt for each
//!                1 | 5 | args                nothing; CLIENT PAUSE, or CLIENT UNPAUSE without args
//!                1 | 6 | option db u8        nothing; a flush has deleted no key. Since 0.6
//! ```

use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::NodeId;
use steadfast_codec::{Decode, DecodeError, Encode, LIST32, layout};
use steadfast_service::Node;
use steadfast_service::status::inspect::InspectionTopic;
use tokio::time::timeout;

use super::tracking::inbox::Invalidations;

const VERSION: u8 = 1;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientQuestion {
    List { args: Vec<Bytes> },
    Kill { caller: u64, args: Vec<Bytes> },
    Unblock { args: Vec<Bytes> },
    Deliver { deliveries: Vec<Delivery> },
    Pause { args: Vec<Bytes> },
    EmptyFlush { db: Option<u8> },
}

/// `CLIENT TRACKING` invalidations for a client of another node. An empty delivery shows that `REDIRECT` still works.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) redirect: RedirectId,
    pub(super) receiver: u64,
    pub(super) stage: RedirectStage,
    pub(super) invalidations: Invalidations,
}

/// Names one `CLIENT TRACKING ON REDIRECT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RedirectId {
    /// The client that reads.
    pub(super) reader: u64,
    pub(super) serial: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RedirectStage {
    /// The receiver must be logged in as `user`, if that is set.
    First {
        user: Option<String>,
    },
    Next,
    Last,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Receipt {
    Delivered,
    NoSuchClient,
    OtherUser,
}

layout!(enum ClientQuestion, "question about clients" {
    1 => List { args: LIST32 },
    2 => Kill { caller, args: LIST32 },
    3 => Unblock { args: LIST32 },
    4 => Deliver { deliveries },
    5 => Pause { args: LIST32 },
    6 => EmptyFlush { db },
});
layout!(struct Delivery { redirect, receiver, stage, invalidations });
layout!(struct RedirectId { reader, serial });
layout!(enum RedirectStage, "stage of a redirect" { 1 => First { user }, 2 => Next, 3 => Last });
layout!(enum Receipt, "receipt" { 1 => Delivered, 2 => NoSuchClient, 3 => OtherUser });

impl ClientQuestion {
    /// Returns a peer's answer, or why there is none.
    pub(super) async fn ask<T: Decode>(&self, node: &Node, peer: NodeId) -> Result<T, String> {
        let asked = node.status().inspect_peer(peer, InspectionTopic::RedisClients, (VERSION, self).to_bytes());
        let answer = timeout(ANSWER_TIMEOUT, asked).await.map_err(|_elapsed| "it does not respond")??;
        T::from_bytes(answer).map_err(|error| error.to_string())
    }

    pub(super) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Self::from_versioned(body, VERSION, "a question about clients")
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    #[test]
    fn questions_match_golden_bytes_and_damaged_ones_are_refused_or_read_exactly() {
        let delivery = Delivery {
            redirect: RedirectId { reader: 1, serial: 2 },
            receiver: 3,
            stage: RedirectStage::First { user: Some("a".into()) },
            invalidations: Invalidations { is_all: false, keys: vec![(Some("p".into()), "k".into())] },
        };
        let ids = "0000000000000001 0000000000000002 0000000000000003";
        let mut random = StdRng::seed_from_u64(1);
        for (question, hex) in [
            (ClientQuestion::List { args: vec![] }, "01 01 00000000"),
            (ClientQuestion::Kill { caller: 7, args: vec!["a".into()] }, "01 02 0000000000000007 00000001 00000001 61"),
            (ClientQuestion::Unblock { args: vec!["1".into()] }, "01 03 00000001 00000001 31"),
            (ClientQuestion::EmptyFlush { db: Some(2) }, "01 06 01 02"),
            (
                ClientQuestion::Deliver { deliveries: vec![delivery] },
                &format!("01 04 0001 {ids} 01 01 0001 61 00 00000001 01 00000001 70 00000001 6b"),
            ),
        ] {
            let bytes = (VERSION, &question).to_bytes();
            assert_eq!(format!("{bytes:x}"), hex.replace(' ', ""));
            assert_eq!(ClientQuestion::decode(bytes.clone()), Ok(question));
            for _ in 0..500 {
                let mut damaged = bytes.to_vec();
                damaged[random.random_range(0..bytes.len())] = random.random();
                damaged.truncate(random.random_range(0..2 * bytes.len()));
                if let Ok(read) = ClientQuestion::decode(damaged.clone().into()) {
                    assert_eq!((VERSION, read).to_bytes(), damaged);
                }
            }
        }
    }
}
