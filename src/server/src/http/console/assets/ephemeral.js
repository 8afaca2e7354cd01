// Finds the session of an ephemeral key. A write without it would make the key outlive that session.

/** Returns the ID of the key's session, or null for an ordinary key. */
export function findSession(key) {
  return key.query("OBJECT", "SESSION", key.word).catch((error) => {
    throw new Error(`the console cannot tell whether this key is ephemeral: ${error.message}`);
  });
}
