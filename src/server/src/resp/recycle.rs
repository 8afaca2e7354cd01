//! What a connection keeps from one command to the next: enough that a small command allocates no buffer, and so little
//! that idle connections stay cheap.

use bytes::BytesMut;
use steadfast_service::keys::rounds::ClientCalls;

const KEPT_BYTES_MAX: usize = 1 << 10;

/// Makes an empty buffer ready for more bytes, or frees it if it is large or still shared.
pub(super) fn recycle_buffer(buffer: &mut BytesMut) {
    // Only at the start of its allocation does the capacity say how large that is.
    if !buffer.try_reclaim(buffer.capacity() + 1) || KEPT_BYTES_MAX < buffer.capacity() {
        *buffer = BytesMut::new();
    }
}

/// Empties a list, and frees it if it is large.
pub(crate) fn recycle_list<T>(list: &mut Vec<T>) {
    list.clear();
    if KEPT_BYTES_MAX < list.capacity() * size_of::<T>() {
        *list = Vec::new();
    }
}

pub(super) fn recycle_calls(ClientCalls { calls, summaries, replies }: &mut ClientCalls) {
    recycle_list(calls);
    recycle_list(summaries);
    recycle_list(replies);
}
