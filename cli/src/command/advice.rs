//! Command-line versions of the server's hints, which refer to routes, headers and parameters.

use crate::client::ClientError;

/// Command-line hints by problem code. Other codes keep the server's hint.
const TYPED: &[(&str, &str)] = &[
    (
        "bad-cursor",
        "begin anew, without --resume: an export goes on at the cluster that it began at",
    ),
    ("bad-json", "the same command with --help shows what it takes"),
    ("bad-key", "name a key of 1 to 1024 bytes"),
    ("bad-max-staleness", "--consistency stale --max-staleness 500ms"),
    ("bad-min-revision", "--consistency stale --min-revision 41: `applied` of an earlier answer"),
    ("bad-ttl", "a time to live such as 60s, up to a hundred years"),
    ("bad-user", "the same command with --help shows what it takes"),
    ("bad-wait", "--if-changed ETAG --wait 30s"),
    ("init-not-begun", "start all listed nodes, or correct the list, then the same command again"),
    (
        "init-unfinished",
        "see that all nodes run and reach each other, then the same command again: it goes on where \
         this one stopped. Is the list wrong? docs/operate.md says how to go on",
    ),
    (
        "no-leader",
        "steadfast cluster status: a majority of the shard's nodes must be up and reach each other",
    ),
    ("name-in-use", "steadfast user list shows who has which roles and tokens"),
    ("no-such-name", "steadfast user list, steadfast role list, or steadfast namespace list"),
    ("no-such-route", "steadfast version: does the node run an older one than this program?"),
    ("no-such-shard", "steadfast shard list"),
    ("plan-outdated", "the same command again shows the new plan"),
    ("snapshot-waiting", "the same command again, or with a longer --timeout: it does no harm"),
    ("tls-required", "--ca FILE, or STEADFAST_CA, and --endpoint https://HOST:PORT"),
    ("too-many-items", "name 1 to 1000 keys or operations at once"),
    (
        "too-stale",
        "allow a higher --max-staleness or a longer --timeout, or name a node that reaches the leader \
         with --endpoint",
    ),
    (
        "transfer-unfinished",
        "steadfast cluster status, then the same command again: it does nothing if the node leads by \
         then",
    ),
    (
        "unauthorized",
        "--token-file FILE, or STEADFAST_TOKEN_FILE: a user's token, or that of the nodes",
    ),
];

/// Returns what to type after this error.
pub(super) fn of(error: &ClientError) -> String {
    let typed = match error {
        ClientError::Problem { problem, .. } => {
            TYPED.iter().find(|(code, _)| *code == problem.code)
        }
        ClientError::BadEndpoint { .. }
        | ClientError::Unreachable { .. }
        | ClientError::NoAnswer { .. }
        | ClientError::Strange { .. } => None,
    };
    typed.map_or_else(|| error.advice(), |(_, advice)| (*advice).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_about_a_code_that_there_is() {
        let document = include_str!("../../../docs/troubleshooting.md");
        for (code, _) in TYPED {
            assert!(document.contains(&format!("\n| `{code}` | ")), "there is no code {code}");
        }
    }
}
