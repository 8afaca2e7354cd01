//! Every error code with its remedy: the source of `docs/troubleshooting.md` and the OpenAPI document.

/// A code, as it is documented.
#[derive(Clone, Copy, Debug)]
pub(in crate::http) struct Code {
    pub(in crate::http) name: &'static str,
    /// The statuses that it comes with.
    pub(in crate::http) statuses: &'static [u16],
    pub(in crate::http) means: &'static str,
    #[cfg_attr(not(test), expect(dead_code, reason = "a test holds the documents to it"))]
    pub(super) next: &'static str,
}

const fn code(
    name: &'static str,
    statuses: &'static [u16],
    means: &'static str,
    next: &'static str,
) -> Code {
    Code { name, statuses, means, next }
}

/// Returns whether a code is documented.
pub(super) fn is_documented(name: &str) -> bool {
    CODES.iter().any(|code| code.name == name)
}

/// All codes, by name.
pub(in crate::http) const CODES: &[Code] = &[
    code(
        "answer-too-large",
        &[422],
        "a transaction's results exceed the response limit",
        "read fewer values in one transaction",
    ),
    code(
        "bad-address",
        &[400],
        "the new node's address is not `HOST:PORT`, or is its client address",
        "send its `--advertise-peer` address",
    ),
    code("bad-bounds", &[400], "`min` is above `max`", "swap them"),
    code(
        "bad-command",
        &[400],
        "unknown command, invalid arguments, or keys in different slots",
        "`detail` has the Redis error",
    ),
    code(
        "bad-condition",
        &[400],
        "a condition is malformed, contradictory, or not valid for this request",
        "send the ETag unchanged, one condition per key; in a transaction, put all under `if`",
    ),
    code(
        "bad-consistency",
        &[400],
        "unknown consistency level",
        "`linearizable`, `lease` or `stale`",
    ),
    code(
        "bad-cursor",
        &[400],
        "the cursor was modified, or is from another cluster",
        "send the previous page's cursor unchanged, or start again",
    ),
    code(
        "bad-init",
        &[400],
        "the node list is invalid",
        "give one advertised address, or at least three distinct ones",
    ),
    code(
        "bad-json",
        &[400],
        "the body is not valid JSON, or has the wrong structure",
        "`detail` has line and column, `hint` an example",
    ),
    code("bad-key", &[400], "a key is empty or too long", "1 to 1024 bytes"),
    code(
        "bad-key64",
        &[400],
        "the key is missing, or `key64` is not base64url",
        "put the key in the path, or send its base64url",
    ),
    code(
        "bad-lease",
        &[400],
        "a lease parameter is malformed, or lacks `on_miss=lease`",
        "`on_miss=lease`, optionally with `lease=10s`",
    ),
    code(
        "bad-line",
        &[400],
        "an import line is invalid; earlier lines were imported",
        "fix the line named in `detail`, and resume from there",
    ),
    code(
        "bad-manifest",
        &[400],
        "the import is empty, or was exported by a newer version",
        "send the output of `GET /v1/export`, or upgrade the nodes",
    ),
    code(
        "bad-max-staleness",
        &[400],
        "`max_staleness` is malformed, or the read is not stale",
        "`consistency=stale&max_staleness=500ms`",
    ),
    code(
        "bad-min-revision",
        &[400],
        "the revision is malformed, or the read is not stale",
        "`consistency=stale&min_revision=42`",
    ),
    code(
        "bad-namespace",
        &[400],
        "a name or setting is malformed, prefixes overlap, or there are too many",
        "`detail` says which; see [namespaces](namespaces.md)",
    ),
    code("bad-parameter", &[400], "a parameter has an invalid value", "`detail` names it"),
    code(
        "bad-percent-encoding",
        &[400],
        "a `%` without two hexadecimal digits",
        "write `%` itself as `%25`",
    ),
    code("bad-policy", &[400], "unknown eviction policy", "`detail` lists the valid ones"),
    code(
        "bad-route",
        &[400],
        "`Steadfast-Route` is unknown, or not valid for this request",
        "omit it, or use `proxy`, `redirect` or `local`",
    ),
    code(
        "bad-timeout",
        &[400],
        "the timeout is malformed or out of range",
        "`timeout=500ms`, up to `30s`",
    ),
    code(
        "bad-ttl",
        &[400],
        "the TTL is malformed or out of range",
        "`ttl=60s`, from 1 ms to a hundred years",
    ),
    code(
        "bad-user",
        &[400],
        "a name, prefix, rule or password is invalid",
        "`detail` says why; see [roles](security.md#roles)",
    ),
    code(
        "bad-value",
        &[400],
        "a JSON value is missing, given twice, or not base64url",
        "either `value` or `value64`",
    ),
    code(
        "bad-wait",
        &[400],
        "the wait is malformed or out of range, or the read is not linearizable",
        "`wait=30s`, and no `consistency`",
    ),
    code(
        "body-incomplete",
        &[400],
        "the body is shorter than its declared length",
        "check the network and any proxies",
    ),
    code(
        "body-timeout",
        &[408],
        "the body did not arrive within the timeout",
        "raise `timeout`, or use a faster link",
    ),
    code(
        "change-conflict",
        &[409],
        "the membership change conflicts: the node is leaving or has not joined, or the address \
         is in use",
        "see `detail` and `steadfast cluster status`",
    ),
    code(
        "change-unavailable",
        &[503],
        "nothing was started: the new node is unreachable, or the cluster map has no leader",
        "start the new node first; check quorum",
    ),
    code(
        "change-unfinished",
        &[504],
        "the membership change may have started",
        "check `steadfast cluster history`; retrying is safe",
    ),
    code(
        "command-failed",
        &[409],
        "the key's value does not allow the command, and nothing changed; or a script or Bloom \
         filter returned an error and kept its writes",
        "see `detail`; `[\"TYPE\", \"KEY\"]` shows the key's type",
    ),
    code(
        "cross-slot",
        &[422],
        "a transaction's keys are in different slots",
        "give them the same `{tag}`, or use a batch",
    ),
    code(
        "disk-full",
        &[409, 507],
        "the named node's disk is full",
        "free space; reads still work. For 409, choose another leader",
    ),
    code(
        "draining",
        &[409],
        "the node is draining and cannot become leader",
        "choose another node",
    ),
    code(
        "encoded-body",
        &[415],
        "the body has a `Content-Encoding`, which would be lost",
        "send it unencoded, or encode and decode it yourself",
    ),
    code(
        "forbidden",
        &[403],
        "the user has no permission for the command, key or channel",
        "`steadfast user list`, `steadfast role list`",
    ),
    code(
        "foreign-origin",
        &[403],
        "a cross-origin browser request",
        "send it from a program, or from the same origin",
    ),
    code(
        "founding",
        &[503],
        "the cluster is bootstrapping",
        "wait; if it persists, repeat `cluster init`",
    ),
    code(
        "halted",
        &[503],
        "the shard stopped on that node because its disk cannot be trusted",
        "check the node's standard error; other nodes still serve",
    ),
    code(
        "head-too-large",
        &[431],
        "the headers are too large or too many",
        "send fewer; see `GET /v1/limits`",
    ),
    code(
        "import-stopped",
        &[409],
        "the import stopped; only lines before the reported one were imported",
        "fix the cause, and resume from that line with `first_line`",
    ),
    code(
        "init-conflict",
        &[409],
        "a listed node already belongs to a cluster",
        "see [bootstrapping](operate.md#found-the-cluster)",
    ),
    code(
        "init-not-begun",
        &[503],
        "a listed node is unreachable; nothing changed",
        "start it or correct the list, then retry",
    ),
    code(
        "init-unfinished",
        &[504],
        "not all nodes are initialised yet",
        "check that they run and reach each other, then retry",
    ),
    code(
        "internal",
        &[500],
        "a bug in the node",
        "read back your write, and report the panic from its standard error",
    ),
    code(
        "just-started",
        &[409],
        "the node started less than one lease ago",
        "try again in a second",
    ),
    code(
        "key-full",
        &[507],
        "one key would exceed a quarter of `memory_max` with [eviction](operate.md#full) on",
        "split it over several keys, or remove elements",
    ),
    code(
        "key-needs-key64",
        &[400],
        "proxies would rewrite this path",
        "`hint` has the correct path",
    ),
    code(
        "key-not-found",
        &[404],
        "the key does not exist",
        "none: it was never written, was deleted, or expired",
    ),
    code("lagging", &[409], "the node has not caught up", "wait, then try again"),
    code(
        "log-full",
        &[503],
        "the log is full until a snapshot completes",
        "check for a node that is down or has a slow disk",
    ),
    code("membership-changing", &[409], "the shard's voters are changing", "wait until it is done"),
    code(
        "memory-full",
        &[507],
        "the data has reached `memory_max`",
        "delete keys, raise it, or enable eviction; other requests still work",
    ),
    code(
        "method-not-allowed",
        &[405],
        "the route does not support the method",
        "`Allow` lists the supported ones",
    ),
    code(
        "name-in-use",
        &[409],
        "the role is assigned to a user, or the token name exists",
        "unassign the role first; give an overlap to rotate the token",
    ),
    code(
        "namespace-full",
        &[507],
        "a namespace is at this shard's share of its [quota](namespaces.md), and cannot evict enough",
        "delete keys, or change its quota or policy",
    ),
    code(
        "no-answer",
        &[503],
        "set by the client for one item: its node did not respond",
        "retry that key",
    ),
    code(
        "no-cluster",
        &[503],
        "the node belongs to no cluster",
        "run `cluster init`, or check the data directory",
    ),
    code(
        "no-leader",
        &[503],
        "the shard has no leader confirmed by a quorum",
        "check quorum and peer connectivity with `steadfast cluster status`",
    ),
    code(
        "no-such-name",
        &[404],
        "there is no such user, role, token or namespace",
        "`steadfast user list`, `steadfast role list`, `steadfast namespace list`",
    ),
    code("no-such-node", &[404], "there is no such node", "`steadfast cluster status` lists them"),
    code(
        "no-such-operation",
        &[404],
        "the node does not know this operation",
        "`steadfast cluster history` lists the known ones",
    ),
    code("no-such-route", &[404], "unknown path", "see [HTTP](http.md)"),
    code(
        "no-such-shard",
        &[404],
        "the cluster, or this node, has no such shard",
        "`steadfast shard list`",
    ),
    code(
        "not-a-number",
        &[409],
        "the value is not a 64-bit integer",
        "store an integer, or use another key",
    ),
    code(
        "not-a-voter",
        &[409],
        "the node has no voting replica of the shard",
        "`steadfast shard show` lists the voters",
    ),
    code("not-json", &[415], "the `Content-Type` is not `application/json`", "set that header"),
    code(
        "not-led-here",
        &[421],
        "the request needs the leader, and `local` forbids forwarding",
        "send it to the node in `leader`",
    ),
    code(
        "not-ndjson",
        &[415],
        "an import's `Content-Type` is not `application/x-ndjson`",
        "set that header",
    ),
    code(
        "not-ready",
        &[503],
        "`/readyz`: the node is not ready for requests",
        "`detail` says why; a node that is [catching up](operate.md#ready) needs only time",
    ),
    code(
        "old-release",
        &[503],
        "a node on an older release does not support this operation",
        "upgrade all nodes; `steadfast node list` shows the version of each",
    ),
    code(
        "outcome-unknown",
        &[500, 504],
        "the write may or may not have taken effect",
        "read the key back: see [outcomes](guarantees.md#outcomes-of-a-write)",
    ),
    code("overflow", &[409], "the result would overflow 64 bits", "the value is unchanged"),
    code(
        "overloaded",
        &[503],
        "the node has too many queued requests",
        "reduce the load, or back off and retry",
    ),
    code(
        "part-of-a-value",
        &[400],
        "a PUT has a `Content-Range`; partial writes are not supported",
        "send the whole value without it",
    ),
    code(
        "past-bound",
        &[409],
        "the result would be outside `min` or `max`",
        "the value is unchanged; `Retry-After` gives the key's TTL, if any",
    ),
    code(
        "plan-outdated",
        &[412],
        "the cluster has changed since the plan was made",
        "review a new plan",
    ),
    code(
        "precondition-failed",
        &[412],
        "the condition failed",
        "read the key again before retrying",
    ),
    code(
        "repeated-parameter",
        &[400],
        "a parameter is repeated, or conflicts with another",
        "send only one",
    ),
    code("response-full", &[503], "a value does not fit in the response", "retry that key"),
    code(
        "snapshot-failed",
        &[503],
        "the snapshot failed",
        "earlier snapshots are intact; check the node's disk",
    ),
    code("snapshot-unfinished", &[504], "the snapshot is still running", "retry"),
    code("snapshot-waiting", &[504], "the snapshot is queued", "retry, or raise `timeout`"),
    code("stopping", &[503], "the node is shutting down", "retry on another node"),
    code(
        "target-too-long",
        &[414],
        "path and query are too long",
        "see `GET /v1/limits`; use `/v1/mget` for many keys",
    ),
    code(
        "tls-required",
        &[400],
        "the node accepts only HTTPS",
        "`https://`, and `--ca FILE` for commands: see [security](security.md#clients)",
    ),
    code("too-large", &[413], "the body or a value is too large", "split it; see `GET /v1/limits`"),
    code(
        "too-many-items",
        &[422],
        "the request has no items, or too many",
        "split it; see `GET /v1/limits`",
    ),
    code(
        "too-many-logins",
        &[429],
        "too many wrong passwords from this address",
        "fix the client that sends them, or use a token",
    ),
    code(
        "too-stale",
        &[503],
        "the replica is older than `max_staleness`, of unknown age, or behind the requested \
         revision",
        "raise `max_staleness`, or read from a node that can reach the leader",
    ),
    code(
        "transfer-unfinished",
        &[504],
        "the leadership transfer was not confirmed in time",
        "check `steadfast cluster status`, then retry",
    ),
    code(
        "unauthorized",
        &[401],
        "the token or password is missing, wrong or expired",
        "use the [cluster token](security.md#the-token), or one listed by `steadfast user list`",
    ),
    code(
        "unknown-parameter",
        &[400],
        "the request does not accept this parameter",
        "`hint` lists the accepted ones",
    ),
    code(
        "unreachable",
        &[409],
        "the node is not responding",
        "check that it is running, then retry",
    ),
    code(
        "unsafe-change",
        &[409],
        "a shard could lose quorum, or a replica could not be placed",
        "`hint` has a safe alternative; `plan` lists the shards",
    ),
    code(
        "value-too-large",
        &[413],
        "the value is larger than its namespace allows",
        "`steadfast namespace list` shows the limit",
    ),
    code(
        "wrong-type",
        &[409],
        "the key holds another type, such as a hash or list, not a string",
        "`hint` has the command that reads it",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::path::Path;

    /// Strings that look like codes but are not.
    const OTHERS: [&str; 9] = [
        "no-store",
        "no-cache",
        "content-type",
        "cache-control",
        "same-origin",
        "last-event-id",
        "x-accel-buffering",
        "sec-fetch-site",
        "steadfast-route",
    ];

    /// Collects the server's source text, without tests.
    fn sources(folder: &Path, found: &mut String) {
        for entry in fs::read_dir(folder).expect("it is there") {
            let path = entry.expect("a file").path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            if path.is_dir() && name != "tests" {
                sources(&path, found);
            } else if name.ends_with(".rs")
                && !["tests.rs", "codes.rs", "openapi.rs"].contains(&name)
            {
                let text = fs::read_to_string(&path).expect("text");
                found.push_str(text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default());
            }
        }
    }

    fn all_sources() -> String {
        let root = Path::new(env!("CARGO_MANIFEST_DIR"));
        let words = fs::read_to_string(root.join("cli/src/api/problem.rs")).expect("text");
        let mut found = words.split("/// Why a request has no").next().unwrap_or("").to_owned();
        sources(&root.join("src/http"), &mut found);
        found
    }

    #[test]
    fn error_codes_match_their_documentation() {
        let sources = all_sources();
        let words = |word: &&str| {
            let lower = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
            word.contains('-') && word.split('-').all(|it| !it.is_empty() && it.bytes().all(lower))
        };
        for word in sources.split('"').skip(1).filter(words) {
            assert!(OTHERS.contains(&word) || is_documented(word), "CODES lacks {word}");
        }
        for code in CODES {
            assert!(sources.contains(&format!("\"{}\"", code.name)), "nobody says {}", code.name);
        }
        assert!(CODES.is_sorted_by_key(|code| code.name));
    }

    #[test]
    fn troubleshooting_page_lists_every_code() {
        let row = |code: &Code| {
            let statuses: Vec<_> = code.statuses.iter().map(u16::to_string).collect();
            let (name, statuses) = (code.name, statuses.join(", "));
            format!("| `{name}` | {statuses} | {} | {} |\n", code.means, code.next)
        };
        let table: String = CODES.iter().map(row).collect();
        let document = include_str!("../../../docs/troubleshooting.md");
        assert!(
            document.contains(&table),
            "docs/troubleshooting.md must have this table:\n{table}"
        );
    }
}
