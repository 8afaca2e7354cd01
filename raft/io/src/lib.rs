//! What a node writes to its disk and sends to its peers. These modules move bytes, and know nothing of keys.
//!
//! ```text
//!   transport  framed connections between nodes
//!   snapshot   one fresh database per snapshot              (sled)
//!   wal        one log for all shards, one fsync per batch
//! ```

pub mod snapshot;
pub mod transport;
pub mod wal;
