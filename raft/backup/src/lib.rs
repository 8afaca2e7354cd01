//! Keys outside a cluster: the formats that the server and the tools both read and write.
//!
//! ```text
//!   format   the blocks of a backup file
//!   annex    the settings in it that earlier releases lack
//!   reader   a backup's keys and changes, a block's worth at a time
//!   lines    keys as lines of JSON, for exports, imports and restores
//!   rdb      a backup as an RDB file
//! ```

pub mod annex;
pub mod checkpoint;
pub mod format;
pub mod lines;
pub mod rdb;
pub mod reader;
