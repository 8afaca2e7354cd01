//! Every error code, declared once: for responses, the OpenAPI document and the reference.

use steadfast_client::api::problem::{Outcome, Problem, Retry};

/// What is declared about an error code of the HTTP API.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ErrorCodeSpec {
    pub(crate) name: &'static str,
    /// The usual status, then any other.
    pub(crate) statuses: &'static [u16],
    title: &'static str,
    /// The hint of a response that has no more specific one. It may be empty.
    hint: &'static str,
    /// What happened, in Markdown.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test generates the reference from it"))]
    pub(crate) meaning: &'static str,
    /// What to do about the problem, in Markdown.
    #[cfg_attr(not(test), expect(dead_code, reason = "a test generates the reference from it"))]
    pub(crate) advice: &'static str,
}

impl ErrorCode {
    pub(crate) fn with_detail(self, detail: impl Into<String>) -> Box<Problem> {
        self.with_hint(detail, self.spec().hint)
    }

    pub(crate) fn with_hint(self, detail: impl Into<String>, hint: impl Into<String>) -> Box<Problem> {
        self.with_title(self.spec().title, detail, hint)
    }

    pub(crate) fn with_title(self, title: &str, detail: impl Into<String>, hint: impl Into<String>) -> Box<Problem> {
        let ErrorCodeSpec { name, statuses, .. } = *self.spec();
        let (outcome, retry) = match statuses[0] {
            _ if self == Self::OutcomeUnknown => (Outcome::Unknown, Retry::Never),
            // The other timeouts are those of idempotent operations.
            504 => (Outcome::Unknown, Retry::Safe),
            429 | 503 | 507 => (Outcome::NotApplied, Retry::Safe),
            _ => (Outcome::NotApplied, Retry::Never),
        };
        Box::new(Problem {
            code: name.to_owned(),
            title: title.to_owned(),
            status: statuses[0],
            detail: detail.into(),
            outcome,
            retry,
            hint: Some(hint.into()).filter(|hint| !hint.is_empty()),
            leader: None,
            expires_in_ms: None,
        })
    }
}

/// Declares the codes. A variant's doc comment is its [`ErrorCodeSpec::meaning`].
macro_rules! error_codes {
    ($(
        $(#[doc = $meaning:literal])+
        $variant:ident = $name:literal, $($status:literal)|+, $title:literal,
        advice: $advice:literal $(, hint: $hint:literal)?;
    )+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[cfg_attr(not(test), expect(dead_code, reason = "only the Rust client sets `no-answer`"))]
        pub(crate) enum ErrorCode {
            $($(#[doc = $meaning])+ $variant,)+
        }

        impl ErrorCode {
            /// All codes, sorted by name.
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$variant),+];

            pub(crate) fn spec(self) -> &'static ErrorCodeSpec {
                const SPECS: &[ErrorCodeSpec] = &[$(ErrorCodeSpec {
                    name: $name,
                    statuses: &[$($status),+],
                    title: $title,
                    hint: concat!($($hint)?),
                    meaning: concat!($($meaning),+).trim_ascii_start(),
                    advice: $advice,
                }),+];
                &SPECS[self as usize]
            }
        }
    };
}

error_codes! {
    /// a transaction's results exceed the response limit
    AnswerTooLarge = "answer-too-large", 422, "The transaction finds too much",
        advice: "read fewer values in one transaction";
    /// the new node's address is not `HOST:PORT`, or is its client address
    BadAddress = "bad-address", 400, "The new node's address cannot be used",
        advice: "send its `--advertise-peer` address";
    /// `min` is above `max`
    BadBounds = "bad-bounds", 400, "Invalid range",
        advice: "swap them",
        hint: "swap min and max";
    /// unknown command, invalid arguments, or keys in different slots where `cross-slot` would apply
    BadCommand = "bad-command", 400, "The command cannot be carried out",
        advice: "`detail` has the Redis error";
    /// a condition is malformed, contradictory, or not valid for this request
    BadCondition = "bad-condition", 400, "Invalid condition",
        advice: "send the ETag unchanged, one condition per key; in a transaction, put all under \
            `if`";
    /// unknown consistency level
    BadConsistency = "bad-consistency", 400, "Invalid consistency",
        advice: "`linearizable`, `lease` or `stale`",
        hint: "use consistency=linearizable, or omit it";
    /// the cursor was modified, or is from another cluster
    BadCursor = "bad-cursor", 400, "Invalid cursor",
        advice: "send the previous page's cursor unchanged, or start again",
        hint: "send the previous page's cursor unchanged, or start again without one";
    /// `Steadfast-Fence` is malformed or repeated, or the route cannot honour it
    BadFence = "bad-fence", 400, "The fence cannot be used",
        advice: "send one `NAME=TOKEN`, with a write of keys, a transaction, a command or a batch",
        hint: "send one Steadfast-Fence: NAME=TOKEN, to /v1/kv, /v1/incr, /v1/txn, /v1/command or /v1/batch";
    /// `Idempotency-Key` is empty, too long or repeated, or `sequence` comes without it
    BadIdempotencyKey = "bad-idempotency-key", 400, "The idempotency key cannot be used",
        advice: "send one key of at most 255 bytes",
        hint: "send one Idempotency-Key of at most 255 bytes, such as a UUID";
    /// the node list is invalid
    BadInit = "bad-init", 400, "Invalid node list",
        advice: "give one advertised address, or at least three distinct ones",
        hint: "list the peer addresses of all nodes, including this one";
    /// the body is not valid JSON, or has the wrong structure
    BadJson = "bad-json", 400, "The body cannot be read",
        advice: "`detail` has line and column, `hint` an example";
    /// a key is empty or too long
    BadKey = "bad-key", 400, "Invalid key",
        advice: "1 to 1024 bytes";
    /// the key is missing, or `key64` is not base64url
    BadKey64 = "bad-key64", 400, "The key cannot be read",
        advice: "put the key in the path, or send its base64url";
    /// a lease parameter is malformed, or lacks `on_miss=lease`
    BadLease = "bad-lease", 400, "Invalid lease",
        advice: "`on_miss=lease`, optionally with `lease=10s`",
        hint: "with on_miss=lease, one client fetches a missing key within lease=10s while others \
            wait";
    /// an import line is invalid; earlier lines were imported
    BadLine = "bad-line", 400, "A line cannot be read",
        advice: "fix the line named in `detail`, and resume from there",
        hint: "a line is {\"key\": .., \"value\": ..}, as in an export; fix it, and resume from \
            this line with first_line";
    /// a lock's name, mode or value is invalid, or its session is missing
    BadLock = "bad-lock", 400, "The request for a lock cannot be used",
        advice: "send a name of at most 256 bytes, a session, and `permits` or `shared` but not both",
        hint: "POST /v1/locks/NAME?session=ID&wait=30s";
    /// the import is empty, or was exported by a newer version
    BadManifest = "bad-manifest", 400, "The body is not an importable export",
        advice: "send the output of `GET /v1/export`, or upgrade the nodes",
        hint: "send the output of GET /v1/export, or lines like {\"key\": \"a\", \"value\": \"1\"}";
    /// `max_staleness` is malformed, or the read is not stale
    BadMaxStaleness = "bad-max-staleness", 400, "Invalid max_staleness",
        advice: "`consistency=stale&max_staleness=500ms`",
        hint: "consistency=stale&max_staleness=500ms; omit both for the latest value";
    /// the revision is malformed, or the read is not stale
    BadMinRevision = "bad-min-revision", 400, "Invalid min_revision",
        advice: "`consistency=stale&min_revision=42`",
        hint: "consistency=stale&min_revision=41, with Steadfast-Applied from an earlier response \
            for the same shard";
    /// a name or setting is malformed, prefixes overlap, or there are too many
    BadNamespace = "bad-namespace", 400, "The namespace cannot be set",
        advice: "`detail` says which; see [namespaces](operate/namespaces.md)";
    /// a parameter has an invalid value
    BadParameter = "bad-parameter", 400, "Invalid parameter",
        advice: "`detail` names it";
    /// a `%` without two hexadecimal digits
    BadPercentEncoding = "bad-percent-encoding", 400, "The percent-encoding is malformed",
        advice: "write `%` itself as `%25`",
        hint: "write a % itself as %25";
    /// unknown eviction policy
    BadPolicy = "bad-policy", 400, "There is no such policy",
        advice: "`detail` lists the valid ones";
    /// `Steadfast-Route` is unknown, or not valid for this request
    BadRoute = "bad-route", 400, "Invalid route",
        advice: "omit it, or use `proxy`, `redirect` or `local`";
    /// the timeout is malformed or out of range
    BadTimeout = "bad-timeout", 400, "Invalid timeout",
        advice: "`timeout=500ms`, up to `30s`",
        hint: "timeout=500ms, up to timeout=30s";
    /// the TTL is malformed or out of range
    BadTtl = "bad-ttl", 400, "Invalid TTL",
        advice: "`ttl=60s`, from 1 ms to a hundred years";
    /// a name, prefix, rule or password is invalid
    BadUser = "bad-user", 400, "Invalid user or role",
        advice: "`detail` says why; see [roles](operate/security.md#roles)",
        hint: "see docs/operate/security.md for users and roles";
    /// a JSON value is missing, given twice, or not base64url
    BadValue = "bad-value", 400, "Invalid value",
        advice: "either `value` or `value64`";
    /// the wait is malformed or out of range, or the read is not linearizable
    BadWait = "bad-wait", 400, "Invalid wait",
        advice: "`wait=30s`, and no `consistency`",
        hint: "wait=30s waits until the key exists, or with If-None-Match until its ETag changes";
    /// the body is shorter than its declared length
    BodyIncomplete = "body-incomplete", 400, "The body is incomplete",
        advice: "check the network and any proxies",
        hint: "send the whole body";
    /// the body did not arrive within the timeout
    BodyTimeout = "body-timeout", 408, "The body timed out",
        advice: "raise `timeout`, or use a faster link",
        hint: "send it faster, or raise the timeout with timeout=30s";
    /// the membership change conflicts: the node is leaving or has not joined, or the address is in
    /// use
    ChangeConflict = "change-conflict", 409, "The change conflicts with the cluster's state",
        advice: "see `detail` and `steadfast cluster status`",
        hint: "see `steadfast cluster status` and `steadfast cluster history`";
    /// nothing was started: the new node is unreachable, or the cluster map has no leader
    ChangeUnavailable = "change-unavailable", 503, "The change was not started",
        advice: "start the new node first; check quorum",
        hint: "check that the nodes are running and can reach each other, then retry";
    /// the membership change may have started
    ChangeUnfinished = "change-unfinished", 504, "The change may have started",
        advice: "check `steadfast cluster history`; retrying is safe",
        hint: "see `steadfast cluster history`; retrying is safe";
    /// the key's value does not allow the command, and nothing changed; or a script or Bloom filter
    /// returned an error and kept its writes
    CommandFailed = "command-failed", 409, "Nothing was changed",
        advice: "see `detail`; `[\"TYPE\", \"KEY\"]` shows the key's type",
        hint: "read the key to see what is there";
    /// a transaction's keys are in different slots, with `Steadfast-Route`
    CrossSlot = "cross-slot", 422, "A transaction's keys must be in one slot",
        advice: "leave the header out, or give them the same `{tag}`",
        hint: "leave out the header Steadfast-Route, or give all keys the same hash tag, \
            as in {cart7}items and {cart7}total";
    /// under `steadfast dev`: the node is the last one running, or its state does not allow the action
    DevRefused = "dev-refused", 409, "The node was left as it is",
        advice: "see `hint`; `GET /v1/dev/nodes` shows each node's state";
    /// the named node's disk is full
    DiskFull = "disk-full", 507 | 409, "A disk is full",
        advice: "free space; reads still work. For 409, choose another leader",
        hint: "free disk space; reads still work";
    /// the node is draining and cannot become leader
    Draining = "draining", 409, "The node cannot lead the shard now",
        advice: "choose another node",
        hint: "choose another node, or wait until this one is back";
    /// the body has a `Content-Encoding`, which would be lost
    EncodedBody = "encoded-body", 415, "The body is encoded",
        advice: "send it unencoded, or encode and decode it yourself",
        hint: "send the body unencoded; to store encoded bytes, omit Content-Encoding and decode \
            them yourself";
    /// the grant named by `Steadfast-Fence` does not hold; nothing changed
    Fenced = "fenced", 412, "The lock is no longer held",
        advice: "stop the work, or acquire the lock again",
        hint: "stop the work, or acquire the lock again and use its new token";
    /// the cluster is a standby, or follows a Redis
    Following = "following", 409, "The cluster follows another store",
        advice: "use the store that it follows, read with `consistency=stale`, or end the following: \
            [cut over from Redis](migrate/redis.md#follow-and-cut-over), or [switch to the standby](operate/standby.md)",
        hint: "use the store that it follows, or get, list or export with the consistency `stale`; `steadfast stream \
            --to URL --cut-over` opens a standby, and `steadfast follow URL --cut-over` a copy of Redis";
    /// the user has no permission for the command, key or channel
    Forbidden = "forbidden", 403, "Permission denied",
        advice: "`steadfast user list`, `steadfast role list`",
        hint: "an administrator can check its permissions with `steadfast user list` and \
            `steadfast role list`";
    /// a cross-origin browser request, or a page under an unknown host name
    ForeignOrigin = "foreign-origin", 403, "Cross-origin request refused",
        advice: "send it from a program or from the same origin, or add the name to `allowed_hosts`",
        hint: "send it from a program, or from the same origin; a proxy must preserve the Host \
            header";
    /// the cluster is bootstrapping
    Founding = "founding", 503, "The cluster is still bootstrapping",
        advice: "wait; if it persists, repeat `cluster init`",
        hint: "wait a moment; if it persists, repeat `steadfast cluster init`";
    /// the shard stopped on that node because its disk cannot be trusted
    Halted = "halted", 503, "The shard has halted on a node",
        advice: "check the node's standard error; other nodes still serve",
        hint: "retry on another node; if it persists, see that node's standard error";
    /// the headers are too large or too many
    HeadTooLarge = "head-too-large", 431, "The headers are too large",
        advice: "send fewer; see `GET /v1/limits`",
        hint: "send fewer headers; cookies are not used";
    /// the replies kept for idempotency keys are at their limit on this shard
    IdempotencyFull = "idempotency-full", 507, "No room for another idempotency key",
        advice: "wait for older ones to expire, or lower `idempotency_ttl_ms`",
        hint: "wait for older keys to expire, send the request without one, or lower idempotency_ttl_ms";
    /// the idempotency key was used for another request
    IdempotencyKeyReused = "idempotency-key-reused", 422, "The idempotency key is in use",
        advice: "use a new key for each request",
        hint: "repeat the first request unchanged, or send this one with a new Idempotency-Key";
    /// the import stopped; only lines before the reported one were imported
    ImportStopped = "import-stopped", 409, "The import stopped partway",
        advice: "fix the cause, and resume from that line with `first_line`";
    /// a listed node already belongs to a cluster, or runs another release
    InitConflict = "init-conflict", 409, "These nodes cannot form a cluster",
        advice: "see [bootstrapping](operate/linux.md#bootstrap)",
        hint: "all nodes must run one release, and belong to no other cluster: see `steadfast cluster status`. If an \
            earlier list was wrong, see docs/operate/linux.md";
    /// a listed node is unreachable; nothing changed
    InitNotBegun = "init-not-begun", 503, "The cluster was not bootstrapped",
        advice: "start it or correct the list, then retry",
        hint: "check that all nodes are running and listed by their --advertise-peer, then retry";
    /// not all nodes are initialised yet
    InitUnfinished = "init-unfinished", 504, "The bootstrap is incomplete",
        advice: "check that they run and reach each other, then retry",
        hint: "check that all nodes are running and can reach each other, then repeat the request \
            to resume. If the list is wrong, see docs/operate/linux.md";
    /// a bug in the node
    Internal = "internal", 500, "Internal error",
        advice: "read back your write, and report the panic from its standard error",
        hint: "please report it, with the node's standard error output";
    /// the node started less than one lease ago
    JustStarted = "just-started", 409, "The node cannot lead the shard now",
        advice: "try again in a second",
        hint: "try again in a second";
    /// one key would exceed a quarter of `memory_max` with [eviction](operate/memory.md#eviction) on
    KeyFull = "key-full", 507, "The key would use too much memory",
        advice: "split it over several keys, or remove elements",
        hint: "split it over several keys, or remove items; with eviction on, one key is limited \
            to a quarter of memory_max";
    /// proxies would rewrite this path
    KeyNeedsKey64 = "key-needs-key64", 400, "The key cannot be sent in a path",
        advice: "`hint` has the correct path";
    /// the key does not exist
    KeyNotFound = "key-not-found", 404, "There is no such key",
        advice: "none: it was never written, was deleted, or expired";
    /// the node has not caught up
    Lagging = "lagging", 409, "The node cannot lead the shard now",
        advice: "wait, then try again",
        hint: "wait until the node has caught up, then try again";
    /// two leaders were lost while they ran the request
    LeadersLost = "leaders-lost", 500, "The request may have ended two leaders",
        advice: "read their logs before you repeat it",
        hint: "read the logs of the nodes that have ended, before you repeat the request";
    /// the lock was not granted in time; the session has left its queue
    LockBusy = "lock-busy", 409, "The lock is taken",
        advice: "repeat the request, with `wait`",
        hint: "repeat the request with wait=30s; keep_place=true keeps the place in the queue";
    /// the session holds or awaits the lock in another mode, or with another value
    LockModeDiffers = "lock-mode-differs", 409, "The session has another claim on the lock",
        advice: "release it first",
        hint: "release the lock first, or repeat the first request unchanged";
    /// the session neither holds nor awaits the lock
    LockNotHeld = "lock-not-held", 409, "The session does not hold the lock",
        advice: "see who does with `GET /v1/locks/NAME`",
        hint: "GET /v1/locks/NAME shows who holds it";
    /// the log is full until a snapshot completes
    LogFull = "log-full", 503, "The log is full until a snapshot completes",
        advice: "check for a node that is down or has a slow disk",
        hint: "wait and retry; if it persists, a node is down or its disk is slow";
    /// the shard's voters are changing
    MembershipChanging = "membership-changing", 409, "The node cannot lead the shard now",
        advice: "wait until it is done",
        hint: "wait until the change of voters is complete";
    /// the data has reached `memory_max`
    MemoryFull = "memory-full", 507, "The data has reached its memory limit",
        advice: "delete keys, raise it, or enable eviction; other requests still work",
        hint: "delete keys, raise memory_max and restart, or enable eviction: `steadfast cluster \
            eviction s3-fifo`. Reads, and writes that do not grow the data, still work";
    /// the route does not support the method
    MethodNotAllowed = "method-not-allowed", 405, "Wrong method",
        advice: "`Allow` lists the supported ones";
    /// the role is assigned to a user, or the token name exists
    NameInUse = "name-in-use", 409, "The name is in use",
        advice: "unassign the role first; give an overlap to rotate the token";
    /// a namespace is at its [quota](operate/namespaces.md), and cannot evict enough
    NamespaceFull = "namespace-full", 507, "The namespace is at its quota",
        advice: "delete keys, or change its quota or policy",
        hint: "delete keys, or change --quota or --policy with `steadfast namespace set`";
    /// set by the client for one item: its node did not respond
    NoAnswer = "no-answer", 503, "The node did not respond",
        advice: "retry that key";
    /// the node belongs to no cluster
    NoCluster = "no-cluster", 503, "The node is not in a cluster yet",
        advice: "run `cluster init`, or check the data directory",
        hint: "bootstrap one with `steadfast cluster init --node PEER_HOST:PORT`, with a --node for each node; a node \
               with the setting cluster_size instead says at /readyz what it waits for";
    /// the shard has no leader confirmed by a quorum
    NoLeader = "no-leader", 503, "The shard has no leader",
        advice: "check quorum and peer connectivity with `steadfast cluster status`",
        hint: "a majority of its nodes must be up and reach each other; see GET /v1/cluster";
    /// there is no such user, role, token or namespace
    NoSuchName = "no-such-name", 404, "Unknown name",
        advice: "`steadfast user list`, `steadfast role list`, `steadfast namespace list`";
    /// there is no such node
    NoSuchNode = "no-such-node", 404, "There is no such node",
        advice: "`steadfast cluster status` lists them",
        hint: "see `steadfast cluster status`";
    /// the node does not know this operation
    NoSuchOperation = "no-such-operation", 404, "There is no such operation",
        advice: "`steadfast cluster history` lists the known ones",
        hint: "see `steadfast cluster history`: old operations are dropped, and a new one may not \
            have reached every node yet";
    /// unknown path
    NoSuchRoute = "no-such-route", 404, "Unknown path",
        advice: "see [HTTP](use/http.md)",
        hint: "keys are at /v1/kv/KEY; see also /v1/cluster, /v1/operations, /v1/routing, \
            /v1/limits, /v1/version, /openapi.json, /livez, /readyz, /metrics";
    /// the session has ended, with its locks and ephemeral keys
    NoSuchSession = "no-such-session", 404, "There is no such session",
        advice: "stop the work that they protected, and open another",
        hint: "its locks are released: stop the work that they protected, and open another session";
    /// the cluster, or this node, has no such shard
    NoSuchShard = "no-such-shard", 404, "There is no such shard here",
        advice: "`steadfast shard list`",
        hint: "see GET /v1/cluster";
    /// the node that `node` names did not answer the one that was asked
    NodeUnreachable = "node-unreachable", 503, "That node cannot be reached",
        advice: "`steadfast cluster status`",
        hint: "see GET /v1/cluster/status";
    /// the value is not a 64-bit integer
    NotANumber = "not-a-number", 409, "The value is no number",
        advice: "store an integer, or use another key",
        hint: "read the key; to count from anew, store a decimal number there, or delete it";
    /// the node has no voting replica of the shard
    NotAVoter = "not-a-voter", 409, "The node cannot lead the shard now",
        advice: "`steadfast shard show` lists the voters",
        hint: "choose one of the voters";
    /// the `Content-Type` is not `application/json`
    NotJson = "not-json", 415, "The body must be JSON",
        advice: "set that header";
    /// the request needs the leader, and `local` forbids forwarding
    NotLedHere = "not-led-here", 421, "Another node is the leader",
        advice: "send it to the node in `leader`";
    /// an import's `Content-Type` is not `application/x-ndjson`
    NotNdjson = "not-ndjson", 415, "The body must be JSON lines",
        advice: "set that header";
    /// `/readyz`: the node is not ready for requests
    NotReady = "not-ready", 503, "This node is not ready",
        advice: "`detail` says why; a node that is [catching up](operate/monitoring.md#readiness) needs only time",
        hint: "use another node; `steadfast cluster status` shows what this one waits for";
    /// a node on an older release does not support this operation
    OldRelease = "old-release", 503, "A node runs an earlier release",
        advice: "upgrade all nodes; `steadfast node list` shows the version of each",
        hint: "`steadfast node list` shows each node's release. Upgrade those of the previous release, or run \
            `steadfast cluster finish-upgrade` if that is held open. Take an older cluster through each release, or stop \
            all its nodes and start them with this one";
    /// the write may or may not have taken effect
    OutcomeUnknown = "outcome-unknown", 504 | 500, "The write may or may not have taken effect",
        advice: "read the key back: see [outcomes](start/guarantees.md#outcomes-of-a-write)",
        hint: "read the key back before you write again: a blind retry could undo a later write";
    /// the request would take more memory while it runs than `memory_limit` has room for
    OverBudget = "over-budget", 507, "The request needs too much memory",
        advice: "work on less at once, or raise it",
        hint: "work on fewer or smaller keys at once, or raise memory_limit";
    /// the result would overflow 64 bits
    Overflow = "overflow", 409, "The sum does not fit",
        advice: "the value is unchanged",
        hint: "add less: numbers are those of 64 bits with a sign";
    /// the node has too many queued requests
    Overloaded = "overloaded", 503, "The node is overloaded",
        advice: "reduce the load, or back off and retry",
        hint: "send less, or wait and retry";
    /// a PUT has a `Content-Range`; partial writes are not supported
    PartOfAValue = "part-of-a-value", 400, "Partial writes are not supported",
        advice: "send the whole value without it",
        hint: "send the whole value, without Content-Range";
    /// the result would be outside `min` or `max`
    PastBound = "past-bound", 409, "The sum would pass a bound",
        advice: "the value is unchanged; `Retry-After` gives the key's TTL, if any",
        hint: "add less, or allow more with min and max";
    /// the cluster has changed since the plan was made
    PlanOutdated = "plan-outdated", 412, "The cluster has changed since the plan was made",
        advice: "review a new plan",
        hint: "request a new plan and review it";
    /// the condition failed
    PreconditionFailed = "precondition-failed", 412, "The condition did not hold",
        advice: "read the key again before retrying",
        hint: "read the key again, and decide with what it is now";
    /// a parameter is repeated, or conflicts with another
    RepeatedParameter = "repeated-parameter", 400, "Contradictory request",
        advice: "send only one";
    /// a value does not fit in the response
    ResponseFull = "response-full", 503, "The response is full",
        advice: "retry that key";
    /// the cluster is not empty, or too small for the backup
    RestoreRefused = "restore-refused", 409, "The backup cannot be restored here",
        advice: "restore into an empty cluster that is large enough",
        hint: "restore into an empty cluster that is large enough: see `steadfast cluster init --help`";
    /// another restore has begun since, or this one was abandoned
    RestoreSuperseded = "restore-superseded", 409, "This restore may no longer write",
        advice: "leave the cluster to the other restore; `steadfast cluster status` shows whether it has ended",
        hint: "leave the cluster to the other restore; `steadfast cluster status` shows whether it has ended";
    /// a restore has begun, and has neither ended nor been abandoned
    Restoring = "restoring", 503, "The cluster is being restored",
        advice: "wait; if the restore was interrupted, [repeat or abandon it](operate/backup.md#an-unfinished-restore)",
        hint: "wait; if the restore was interrupted, repeat it, or run `steadfast restore --abandon`";
    /// the cluster has too many sessions and waiters, or the session too many locks or keys
    SessionsFull = "sessions-full", 507, "Sessions are at a limit",
        advice: "close sessions, release locks or delete ephemeral keys",
        hint: "close sessions, release locks or delete ephemeral keys; GET /v1/sessions lists the sessions";
    /// the snapshot failed
    SnapshotFailed = "snapshot-failed", 503, "No snapshot was taken",
        advice: "earlier snapshots are intact; check the node's disk",
        hint: "earlier snapshots are intact; check that the disk is writable and has free space";
    /// the snapshot is still running
    SnapshotUnfinished = "snapshot-unfinished", 504, "The snapshot is not done yet",
        advice: "wait for it with a `GET` of the same path",
        hint: "it goes on; GET /v1/shards/{id}/snapshot waits for it, and another POST would take a second one";
    /// the snapshot is queued
    SnapshotWaiting = "snapshot-waiting", 504, "The snapshot is queued",
        advice: "wait for it with a `GET` of the same path",
        hint: "it will be taken; GET /v1/shards/{id}/snapshot waits for it";
    /// the node is shutting down
    Stopping = "stopping", 503, "The node is stopping",
        advice: "retry on another node",
        hint: "retry on another node";
    /// path and query are too long
    TargetTooLong = "target-too-long", 414, "The target is too long",
        advice: "see `GET /v1/limits`; use `/v1/mget` for many keys",
        hint: "a key has at most 1024 bytes; send many keys in a body";
    /// the node accepts only HTTPS
    TlsRequired = "tls-required", 400, "TLS required",
        advice: "`https://`, and `--ca FILE` for commands: see [security](operate/security.md#clients)",
        hint: "use https://, and trust the nodes' CA: commands take --ca FILE or STEADFAST_CA, \
            and curl takes --cacert FILE";
    /// the body or a value is too large
    TooLarge = "too-large", 413, "The body is too large",
        advice: "split it; see `GET /v1/limits`",
        hint: "split it; the limit is the same on every node";
    /// the request has no items, or too many
    TooManyItems = "too-many-items", 422, "The number of items is out of range",
        advice: "split it; see `GET /v1/limits`";
    /// too many wrong passwords from this address
    TooManyLogins = "too-many-logins", 429, "Too many logins",
        advice: "fix the client that sends them, or use a token",
        hint: "wait and retry; the audit log shows the failed logins. Tokens are not throttled";
    /// the replica is older than `max_staleness`, of unknown age, or behind the requested revision
    TooStale = "too-stale", 503, "The replica is too stale, or of unknown age",
        advice: "raise `max_staleness`, or read from a node that can reach the leader",
        hint: "retry, raise max_staleness, or read from a node that can reach the leader";
    /// the leadership transfer was not confirmed in time
    TransferUnfinished = "transfer-unfinished", 504, "The leadership transfer was not confirmed",
        advice: "check `steadfast cluster status`, then retry",
        hint: "see `steadfast cluster status`, then retry: it does nothing if the node already \
            leads";
    /// the token or password is missing, wrong or expired
    Unauthorized = "unauthorized", 401, "Authentication required",
        advice: "use the [cluster token](operate/security.md#cluster-token), or one listed by `steadfast user \
            list`",
        hint: "send the header `Authorization: Bearer TOKEN`, or a user name and password as with \
            `curl -u NAME`; commands take --token-file FILE or STEADFAST_TOKEN_FILE. Clients drop \
            credentials when redirected to another node: curl needs --location-trusted instead of \
            -L";
    /// the request does not accept this parameter
    UnknownParameter = "unknown-parameter", 400, "Unknown parameter",
        advice: "`hint` lists the accepted ones";
    /// the node is not responding
    Unreachable = "unreachable", 409, "The node cannot lead the shard now",
        advice: "check that it is running, then retry",
        hint: "check that the node is running, then try again";
    /// a shard could lose quorum, or a replica could not be placed
    UnsafeChange = "unsafe-change", 409, "The change is unsafe",
        advice: "`hint` has a safe alternative; `plan` lists the shards";
    /// the value is larger than its namespace allows
    ValueTooLarge = "value-too-large", 413, "The value is too large for its namespace",
        advice: "`steadfast namespace list` shows the limit",
        hint: "store less, or raise --max-value with `steadfast namespace set`";
    /// the key holds another type, such as a hash or list, not a string
    WrongType = "wrong-type", 409, "The key does not hold a string",
        advice: "`hint` has the command that reads it",
        hint: "`steadfast do TYPE KEY`, or POST /v1/command with [\"TYPE\", KEY], shows its type";
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    /// Returns the text of the other source files in a folder.
    fn read_sources(folder: &Path) -> String {
        let read = |path: &Path| match path {
            _ if path.is_dir() => read_sources(path),
            _ if path.ends_with(file!()) => String::new(),
            _ => fs::read_to_string(path).unwrap(),
        };
        fs::read_dir(folder).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
    }

    #[test]
    fn the_reference_lists_every_problem_code() {
        let rows = ErrorCode::ALL.iter().map(|code| {
            let ErrorCodeSpec { name, statuses, meaning, advice, .. } = *code.spec();
            let statuses: Vec<_> = statuses.iter().map(u16::to_string).collect();
            [format!("`{name}`"), statuses.join(", "), meaning.into(), advice.into()]
        });
        steadfast_testkit::reference::assert_doc_table_matches("error-codes.md", "Codes", rows);
    }

    #[test]
    fn problem_codes_are_sorted_and_distinct() {
        assert!(ErrorCode::ALL.is_sorted_by(|one, next| one.spec().name < next.spec().name));
    }

    #[test]
    fn declared_problem_codes_are_those_that_server_and_client_use() {
        let server = read_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/http"));
        let client = include_str!("../../../../../cli/client/src/api/problem.rs");
        let client = client.split_once("pub mod code {").unwrap().1.split_once("\n}").unwrap().0;
        let of_client: Vec<_> = client.split('"').skip(1).step_by(2).collect();
        for name in &of_client {
            assert!(ErrorCode::ALL.iter().any(|code| code.spec().name == *name), "{name}");
        }
        for code in ErrorCode::ALL {
            let is_sent = server.contains(&format!("ErrorCode::{code:?}"));
            assert!(is_sent || of_client.contains(&code.spec().name), "{code:?} is unused");
        }
    }
}
