// While a shard has no leader, keys are read from whatever replica there is, and marked as such.

import { note } from "./widgets.js";

const consistencyNow = (status) => (status.data?.verdict === "unavailable" ? "stale" : null);

/** Returns the `consistency` parameter for reads. */
export async function readConsistency(status) {
  await status.settled;
  return consistencyNow(status);
}

/** Loads a feed again when the quorum that its data lacked is back. */
export function followQuorum(status, feed) {
  status.subscribe(
    () => feed.data?.consistency && !consistencyNow(status) && !feed.isLoading && feed.refresh(),
    feed.signal,
  );
}

export const staleNote = (consistency) =>
  consistency === "stale" && note("warn", "Read without a quorum, so it may be out of date.");
