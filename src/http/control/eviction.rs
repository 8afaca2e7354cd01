//! Which keys go when a node is full.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::future::BoxFuture;
use steadfast_cli::api::cluster::Eviction;
use steadfast_cli::api::problem::Problem;
use steadfast_raft::command::eviction::{NoPolicy, Policy};

use super::{json, setting};
use crate::http::connection::Asker;
use crate::http::problem::{Wanted, refused, request_error};
use crate::http::routes::Handled;
use crate::http::{App, auth};

const EXAMPLE: &str = "send {\"policy\": \"allkeys-lfu\"} as application/json";

/// Shows the policy, as this node knows it.
pub(in crate::http) fn show(app: &App) -> Handled {
    Ok(answer(app.node.eviction()))
}

/// Changes the policy.
pub(in crate::http) fn set<'a>(
    app: &'a App,
    _: &'a Asker,
    request: Request,
) -> BoxFuture<'a, Handled> {
    Box::pin(async move {
        let (asked, deadline): (Eviction, _) = setting::read(app, request, EXAMPLE).await?;
        let policy = parse(&asked.policy)?;
        let set = app.node.set_eviction(policy, deadline).await;
        set.map_err(|error| request_error(&error, Wanted::Write, &app.node.status()))?;
        Ok(auth::audited(answer(policy), policy.to_string()))
    })
}

fn parse(name: &str) -> Result<Policy, Box<Problem>> {
    name.parse().map_err(|error: NoPolicy| {
        refused(400, "bad-policy", "There is no such policy", error.to_string(), EXAMPLE)
    })
}

fn answer(policy: Policy) -> Response {
    json(StatusCode::OK, &Eviction { policy: policy.name().to_owned() })
}

#[cfg(test)]
mod tests {
    use steadfast_cli::api::cluster::POLICIES;

    use super::*;

    #[test]
    fn the_command_line_knows_the_same_policies() {
        let (names, aliases) = (Policy::ALL.map(Policy::name), Policy::ALIASES.map(|it| it.0));
        assert_eq!(POLICIES[..], [&names[..], &aliases].concat());
    }
}
