//! Rules about certificates, tokens, and ports that need neither.

use crate::api::cluster::Warning;
use crate::api::health::facts::HealthFacts;
use crate::api::health::report::CERTIFICATE_DAYS_MIN;
use crate::api::health::rule::{Check, Evidence, Rule, Scope, Severity, per_node};
use crate::api::units::format_time_left;

const CERTIFICATE_SERIOUS_DAYS: u64 = 7;
const TOKEN_LEFT_MS_MIN: u64 = 7 * 86_400_000;

pub(super) const SECURITY: Check = Check {
    name: "security",
    measure: |facts| {
        facts.nodes.first()?;
        let days = facts.nodes.iter().filter_map(|node| node.view.certificate_days).min();
        Some(days.map_or_else(|| "no TLS".to_owned(), |days| format!("days until a certificate expires: {days}")))
    },
    rules: &[
        Rule {
            code: "certificate-expiring",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "a certificate of a node's chain expires within 30 days; serious within 7",
            what: "a certificate or its CA expires soon; clients and peers will then refuse the node",
            fix: "renew it, as `steadfast certs --help` shows, and replace the node's files; it reloads them by itself",
            examine: |facts| {
                let expiring = facts.nodes.iter().filter_map(|node| {
                    let days = node.view.certificate_days.filter(|days| *days < CERTIFICATE_DAYS_MIN)?;
                    let evidence = Evidence::new(format!("whole days left: {days}"));
                    Some(evidence.serious_if(days < CERTIFICATE_SERIOUS_DAYS).at(node))
                });
                expiring.collect()
            },
        },
        Rule {
            code: Warning::CERTIFICATE_REFUSED,
            scope: Scope::Warning,
            severity: Severity::Serious,
            when: "a node cannot use its changed TLS files",
            what: "the changed TLS files of {nodes} cannot be used: the previous certificate serves for now, and a restart \
                   would fail",
            fix: "the log of {nodes} says what is wrong with them; correct them, or put the previous ones back",
            examine: |facts| {
                let own = facts.nodes.iter().flat_map(|node| &node.view.warnings);
                let refusals = own.chain(&facts.status.warnings).filter(|it| it.code == Warning::CERTIFICATE_REFUSED);
                Vec::from_iter(Evidence::against(refusals.flat_map(|it| it.nodes.clone())))
            },
        },
        Rule {
            code: "tokens-differ",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a node uses a [cluster token](operate/security.md#cluster-token) that a peer does not accept",
            what: "the cluster tokens differ: peers do not accept that of {nodes}, which cuts them apart",
            fix: "make the others' token the first line of the token file on {nodes}; a new token must first be the \
                  second line on all nodes",
            examine: |facts| Vec::from_iter(Evidence::against(nodes_with_refused_token(facts))),
        },
        Rule {
            code: "token-rotation-unfinished",
            scope: Scope::Warning,
            severity: Severity::Warning,
            when: "a node accepts two cluster tokens",
            what: "a rotation of the cluster token has not finished: two tokens give full access on {nodes}",
            fix: "once all token files have both and the clients have the new one, make it the first line on all \
                  nodes; then remove the old one",
            examine: |facts| {
                let with_two = facts.reports.iter().filter(|(_, node)| 1 < node.token_fingerprints.len());
                let evidence = Evidence::against(with_two.map(|(id, _)| *id));
                Vec::from_iter(evidence.filter(|_| nodes_with_refused_token(facts).is_empty()))
            },
        },
        TOKEN_EXPIRING,
        Rule {
            what: "the token {name} of {user} expires soon; its clients will then be refused",
            fix: "give them a new one from `steadfast token create {user} {name} --ttl 90d --overlap 7d`, or end it \
                  now with `steadfast token revoke {user} {name}`",
            examine: |facts| {
                let named = expiring_tokens(facts).filter(|_| facts.may_name_users).map(|(user, name, left_ms)| {
                    Evidence::new(format!("{} left", format_time_left(left_ms))).with("user", user).with("name", name)
                });
                named.collect()
            },
            ..TOKEN_EXPIRING
        },
        Rule {
            code: "tls-off",
            scope: Scope::Production,
            severity: Severity::Note,
            when: "a node has no certificate",
            what: "keys, values and passwords cross the network unencrypted",
            fix: "unless the network itself encrypts them, give the nodes certificates, as `steadfast certs --help` shows",
            examine: |facts| {
                let plain = facts.nodes.iter().filter(|node| node.view.certificate_days.is_none());
                plain.map(|node| Evidence::new("no TLS").at(node)).collect()
            },
        },
        Rule {
            code: "tls-optional",
            scope: Scope::Doctor,
            severity: Severity::Note,
            when: "`tls_optional` is set",
            what: "plaintext connections are still accepted",
            fix: "once all clients and nodes use TLS, restart one node at a time without tls_optional",
            examine: |facts| {
                per_node(facts, |it| {
                    (it.settings.get("tls_optional")? == "true").then(|| Evidence::new("tls_optional = true"))
                })
            },
        },
        Rule {
            code: "unauthenticated",
            scope: Scope::Doctor,
            severity: Severity::Warning,
            when: "a port beyond loopback needs neither a token nor a certificate",
            what: "anyone who can reach a node has full access",
            fix: "start the nodes with `--token-file FILE` instead of --insecure",
            examine: |facts| {
                per_node(facts, |it| {
                    it.unauthenticated.then(|| Evidence::new("it listens beyond loopback without a token"))
                })
            },
        },
        Rule {
            code: "no-users",
            scope: Scope::Production,
            severity: Severity::Note,
            when: "no [user](operate/security.md#users) is enabled",
            what: "there are no users, so every client that gets in is an administrator",
            fix: "give each person and application a login of its own, as `steadfast user --help` shows",
            examine: |facts| Vec::from_iter(facts.tokens.is_without_users.then(Evidence::default)),
        },
    ],
};

const TOKEN_EXPIRING: Rule = Rule {
    code: "token-expiring",
    scope: Scope::Warning,
    severity: Severity::Warning,
    when: "a [token](operate/security.md#users) of an enabled user expires within 7 days, and has no successor of its name; \
           only doctor names it",
    what: "a user's token expires in {left}; its clients will then be refused",
    fix: "`steadfast doctor` names each token that is about to expire, and the command that rotates it",
    examine: |facts| {
        let first_ms = expiring_tokens(facts).filter(|_| !facts.may_name_users).map(|(_, _, left_ms)| left_ms).min();
        Vec::from_iter(first_ms.map(|ms| Evidence::default().with("left", format_time_left(ms))))
    },
};

fn expiring_tokens(facts: &HealthFacts) -> impl Iterator<Item = (&str, &str, u64)> {
    facts.tokens.ending().filter(|(_, _, left_ms)| *left_ms < TOKEN_LEFT_MS_MIN)
}

/// Returns the nodes whose cluster token the most peers refuse. Refusal tends to be mutual, and these are the odd ones
/// out.
fn nodes_with_refused_token(facts: &HealthFacts) -> Vec<u32> {
    let known = facts.reports.iter().map(|(id, node)| (*id, &node.token_fingerprints)).filter(|(_, it)| !it.is_empty());
    let refusals = |own: &[u64]| known.clone().filter(|(_, accepted)| !accepted.contains(&own[0])).count();
    let most = known.clone().map(|(_, own)| refusals(own)).max().filter(|most| 0 < *most);
    known.clone().filter(|(_, own)| Some(refusals(own)) == most).map(|(id, _)| id).collect()
}
