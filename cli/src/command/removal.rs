//! `steadfast node leave` and `steadfast node shrink`: which nodes go, and who is asked meanwhile.

use std::net::{ToSocketAddrs, UdpSocket};

use futures_util::future::join_all;
use steadfast_client::api::cluster::{NodeView, NodesView, REPLICAS_DEFAULT};
use steadfast_client::api::membership::Already;
use steadfast_client::api::problem::code;
use steadfast_client::exit::Exit;
use steadfast_client::membership::Change;
use steadfast_client::{Client, ENDPOINTS_DEFAULT};

use super::change::{AwaitedChangeFlags, WholeChange, wait_for_operation};
use super::error::CliError;
use super::globals::{ENDPOINTS_ENV, GlobalCliOptions};
use super::stderr::print_stderr;
use crate::output::CliCommandResult;
use crate::output::membership::MembershipCliOutput;

const NODES_PATH: &str = "/v1/cluster/nodes";

fn refused(what: impl Into<String>, advice: impl Into<String>) -> CliError {
    CliError::Refused { what: what.into(), advice: advice.into() }
}

pub(super) async fn leave(
    globals: &GlobalCliOptions,
    options: AwaitedChangeFlags,
) -> Result<CliCommandResult, CliError> {
    let local = client_of_local_node(globals)?;
    let view = match local.nodes().await {
        Err(error) if error.has_code(code::NO_CLUSTER) => {
            let already = Already { why: "the local node has left its cluster".to_owned(), operation: None };
            return Ok(CliCommandResult::Membership(MembershipCliOutput::AlreadyDone(already)));
        }
        view => view?,
    };
    let Some(node) = view.node else {
        return Err(refused(
            "the local node is in no cluster, but may have been a member before it lost its disk",
            "stop it; if `steadfast node list` at a member shows its address: steadfast node remove ID",
        ));
    };
    let client = client_of_staying_nodes(globals, &local, &view, &[node]).await?;
    options.plan_and_execute(Change::Remove { node }, &client, globals.quiet).await
}

/// Another node must never answer in place of the local one.
fn client_of_local_node(globals: &GlobalCliOptions) -> Result<Client, CliError> {
    if globals.endpoints == ENDPOINTS_DEFAULT {
        // Without its scheme, it uses TLS if the options ask for that.
        return client_for(globals, vec![ENDPOINTS_DEFAULT[0].trim_start_matches("http://").to_owned()]);
    }
    let client = globals.build_client()?;
    let has_flag = std::env::args_os().any(|arg| arg.as_encoded_bytes().starts_with(b"--endpoint"));
    let is_from_environment = !has_flag && std::env::var(ENDPOINTS_ENV).is_ok_and(|value| globals.endpoints == [value]);
    let what = match client.endpoints() {
        [only] if !is_from_environment || is_on_this_machine(only) => return Ok(client),
        [only] => format!("{ENDPOINTS_ENV} names {only}, which is not on this machine"),
        _ => "several endpoints do not say which node is the local one".to_owned(),
    };
    Err(refused(
        what,
        "name the node that is to go: steadfast node leave --endpoint HOST:PORT; or: steadfast node remove ID",
    ))
}

fn is_on_this_machine(endpoint: &str) -> bool {
    let authority = endpoint.split_once("://").map_or(endpoint, |(_, rest)| rest);
    // Only a machine's own addresses can be bound.
    authority
        .to_socket_addrs()
        .is_ok_and(|mut addresses| addresses.all(|it| it.ip().is_loopback() || UdpSocket::bind((it.ip(), 0)).is_ok()))
}

fn client_for(globals: &GlobalCliOptions, endpoints: Vec<String>) -> Result<Client, CliError> {
    GlobalCliOptions { endpoints, ..globals.clone() }.build_client()
}

/// Returns a client that prefers the nodes which stay, since only they can tell how a removal ends. It has no endpoint in
/// another cluster, where the same ids mean other nodes.
pub(super) async fn client_of_staying_nodes(
    globals: &GlobalCliOptions,
    given: &Client,
    view: &NodesView,
    leaving: &[u32],
) -> Result<Client, CliError> {
    let staying = view.nodes.iter().filter(|it| !leaving.contains(&it.view.id));
    let advertised = staying.filter_map(|it| it.view.http.clone()).filter(|it| !given.endpoints().contains(it));
    let ask = async |endpoint: String| {
        let theirs: NodesView = given.get_json_at(&endpoint, NODES_PATH).await.ok()?;
        (theirs.cluster == view.cluster).then_some((leaving.contains(&theirs.node?), endpoint))
    };
    let answers = join_all(given.endpoints().iter().cloned().chain(advertised).map(ask)).await;
    let mut members: Vec<_> = answers.into_iter().flatten().collect();
    if members.is_empty() {
        return Err(refused("no node of the cluster answers any more", "steadfast cluster status"));
    }
    members.sort_by_key(|(is_leaving, _)| *is_leaving);
    client_for(globals, members.into_iter().map(|(_, endpoint)| endpoint).collect())
}

pub(super) async fn shrink(
    client: &Client,
    keep: &[String],
    options: AwaitedChangeFlags,
    globals: &GlobalCliOptions,
) -> Result<CliCommandResult, CliError> {
    let view = nodes_as_a_member_sees_them(client).await?;
    let surplus = surplus_nodes(&view, keep)?;
    let ids: Vec<_> = surplus.iter().map(|node| node.id).collect();
    if ids.is_empty() {
        return Ok(CliCommandResult::Nodes(view));
    }
    let (client, quiet) = (&client_of_staying_nodes(globals, client, &view, &ids).await?, globals.quiet);
    let removal = WholeChange { change: Change::Remove { node: ids[0] }, also_removed: ids[1..].to_vec() };
    let is_dry_run = options.ask.dry_run;
    let ended = options.plan_and_execute(removal, client, quiet).await?;
    if is_dry_run || ended.exit_code() != Exit::Done {
        return Ok(ended);
    }
    let operations = client.operations().await?;
    for node in surplus {
        if let Some(operation) = operations.iter().rfind(|it| it.node == Some(node.id)) {
            let operation = wait_for_operation(client, operation.clone(), quiet).await;
            let ended = CliCommandResult::Membership(MembershipCliOutput::Started { operation, waited: true });
            if ended.exit_code() != Exit::Done {
                return Ok(ended);
            }
        }
        if !quiet {
            print_stderr(&format!("n{} at {} has left", node.id, node.peer.escape_debug()));
        }
    }
    nodes_as_a_member_sees_them(client).await.map(CliCommandResult::Nodes)
}

/// Returns the nodes that are not to be kept. A slip in the list must not cost the node that was meant.
fn surplus_nodes<'a>(view: &'a NodesView, keep: &[String]) -> Result<Vec<&'a NodeView>, CliError> {
    let (kept, surplus): (Vec<_>, Vec<_>) =
        view.nodes.iter().map(|it| &it.view).partition(|it| keep.contains(&it.peer));
    let Some(NodeView { peer: example, .. }) = surplus.first() else { return Ok(surplus) };
    if keep.iter().any(|peer| peer.trim().is_empty()) {
        let advice = format!("list the peer addresses of the nodes that stay, such as {example}");
        return Err(CliError::usage("--keep has an empty address", advice));
    }
    if let Some(twice) = (1..keep.len()).find(|at| keep[..*at].contains(&keep[*at])) {
        return Err(refused(format!("--keep names {} twice", keep[twice]), "list each node that stays once"));
    }
    if let Some(unknown) = keep.iter().find(|peer| kept.iter().all(|it| it.peer != **peer)) {
        return Err(refused(
            format!("{unknown} is to stay, but is no node of the cluster"),
            format!("let it join first, or list peer addresses as the nodes advertise them, such as {example}"),
        ));
    }
    if keep.len() < REPLICAS_DEFAULT as usize {
        return Err(refused(
            "a cluster does not shrink below three nodes",
            "keep three, or restore a backup into a single node",
        ));
    }
    Ok(surplus)
}

/// A node that has lost its disk would answer that there is nothing to remove.
async fn nodes_as_a_member_sees_them(client: &Client) -> Result<NodesView, CliError> {
    let first = client.nodes().await;
    if first.as_ref().is_ok_and(|view| view.cluster.is_some()) {
        return Ok(first?);
    }
    for endpoint in client.endpoints() {
        if let Ok(view @ NodesView { cluster: Some(_), .. }) = client.get_json_at(endpoint, NODES_PATH).await {
            return Ok(view);
        }
    }
    first?;
    let what = "no node that answers is in a cluster, so it is not known which nodes would go";
    Err(refused(what, "give a member's address with --endpoint"))
}
