// While a shard has no leader, and in a copy of another store, keys are read from any replica, and marked as such.

import { note } from "./widgets.js";

const isCopy = (report) => report?.warnings.some((it) => it.code === "following");
const consistencyNow = ({ data }) => (data?.verdict === "unavailable" || isCopy(data) ? "stale" : null);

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
  consistency === "stale" && note("warn", "Read without a quorum, or from a copy, so it may be out of date.");
