//! Command-line versions of the server's hints, which refer to routes, headers and parameters.

use steadfast_client::ClientError;

/// Command-line hints by problem code. Other codes keep the server's hint.
const CLI_HINTS: &[(&str, &str)] = &[
    ("bad-cursor", "start again without --resume: an export can resume only on the same cluster"),
    ("bad-fence", "this cannot be fenced: run it without --fence, or with `env -u STEADFAST_FENCE`"),
    ("bad-json", "add --help to see the usage"),
    ("bad-key", "use a key of 1 to 1024 bytes"),
    ("bad-max-staleness", "--consistency stale --max-staleness 500ms"),
    ("bad-min-revision", "--consistency stale --min-revision 41: `applied` from an earlier response"),
    ("bad-ttl", "a time to live such as 60s, up to a hundred years"),
    ("bad-user", "add --help to see the usage"),
    ("bad-wait", "--if-changed ETAG --wait 30s"),
    ("init-not-begun", "start all listed nodes, or correct the list, then retry"),
    (
        "init-unfinished",
        "check that all nodes are running and can reach each other, then repeat the command to \
         resume. If the list is wrong, see docs/operate/linux.md",
    ),
    ("no-leader", "steadfast cluster status: a majority of the shard's nodes must be up and reach each other"),
    ("name-in-use", "steadfast user list shows each user's roles and tokens"),
    ("no-such-name", "steadfast user list, role list, namespace list or job list"),
    ("no-such-route", "steadfast version: is the node older than this client?"),
    ("no-such-shard", "steadfast shard list"),
    ("plan-outdated", "repeat the command to see the new plan"),
    ("snapshot-waiting", "retry, perhaps with a longer --timeout; retrying is safe"),
    ("tls-required", "--ca FILE, or STEADFAST_CA, and --endpoint https://HOST:PORT"),
    ("too-many-items", "send 1 to 1000 keys or operations at a time"),
    (
        "too-stale",
        "raise --max-staleness or --timeout, or point --endpoint at a node that can reach the \
         leader",
    ),
    ("transfer-unfinished", "steadfast cluster status, then retry: it does nothing if the node already leads"),
    ("unauthorized", "--token-file FILE, or STEADFAST_TOKEN_FILE: a user's token, or the cluster token"),
];

pub(super) fn hint_for_error(error: &ClientError) -> String {
    let ClientError::Problem { problem, .. } = error else { return error.advice() };
    let typed = CLI_HINTS.iter().find(|(code, _)| *code == problem.code);
    typed.map_or_else(|| error.advice(), |(_, advice)| (*advice).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_hint_names_an_existing_problem_code() {
        let document = include_str!("../../../docs/reference/error-codes.md");
        for (code, _) in CLI_HINTS {
            assert!(document.contains(&format!("\n| `{code}` | ")), "there is no code {code}");
        }
    }
}
