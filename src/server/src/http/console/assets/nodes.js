// Asks every node the same question, through the one that served the page.

import { ApiError, get } from "./api.js";
import { nodeNames } from "./format.js";
import { note } from "./widgets.js";

/**
 * Returns `{answers: [{node, ...body}], missing: [node]}`, and fails only if no node answers. `query` is a function
 * of the node. Nodes that the status feed knows to be down are not asked.
 */
export async function askEachNode(status, path, query = () => ({}), signal = undefined) {
  await status.settled;
  if (!status.data) throw status.error;
  const { nodes } = status.data;
  if (!nodes.length) throw new ApiError({ status: 503, detail: "this node belongs to no cluster yet" });
  const asked = nodes.filter((node) => node.up).map((node) => node.id);
  const results = await Promise.allSettled(
    asked.map(async (node) => ({ ...(await get(path, { ...query(node), node }, signal)), node })),
  );
  const answers = results.filter((result) => result.status === "fulfilled").map((result) => result.value);
  if (results.length && !answers.length) throw results[0].reason;
  const missing = nodes.map((node) => node.id).filter((id) => !answers.some((answer) => answer.node === id));
  return { answers, missing };
}

/** Returns the items of one field of all answers, each with its node. */
export const gather = (answers, field) =>
  answers.flatMap((answer) => answer[field].map((item) => ({ ...item, node: answer.node })));

export const sum = (items, field) => items.reduce((total, item) => total + (item?.[field] ?? 0), 0);

const missingText = (missing) => `No answer from ${nodeNames(missing)}, so this is incomplete.`;

export const missingNote = (missing) => 0 < missing.length && note("warn", missingText(missing));

/** For figures that only the leaders of shards report. Returns why some may be left out, or else null. */
export function leadersGap(status, missing) {
  const { verdict, shards } = status.data;
  if (verdict === "unavailable" || shards.some((shard) => !shard.leader))
    return "Shards without a leader may be left out, so this is incomplete.";
  return missing.length ? missingText(missing) : null;
}
