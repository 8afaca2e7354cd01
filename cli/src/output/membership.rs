//! Prints the results of membership changes.

use std::io::{self, Write};
use std::time::Duration;

use serde_json::{Value, json};
use steadfast_client::api::membership::{Already, Kind, Operation, Plan, PlannedChange, PlannedMemory, State};
use steadfast_client::api::units::{format_count, format_elapsed, format_size, format_utc};
use steadfast_client::exit::Exit;
use steadfast_client::membership::Change;

use super::style::TerminalStyle;
use super::table::{or_dash, table_fitted_to_width};

#[derive(Clone, Debug)]
pub enum MembershipCliOutput {
    Planned { change: Change, plan: Plan },
    AlreadyDone(Already),
    // `waited`: its end was waited for, so one that still runs has timed out.
    Started { operation: Operation, waited: bool },
    History(Vec<Operation>),
}

impl MembershipCliOutput {
    pub(super) fn exit_code(&self) -> Exit {
        match self {
            Self::Planned { plan, .. } if !plan.blocked.is_empty() => Exit::Refused,
            Self::Started { operation, waited } => match operation.state {
                State::Running if *waited => Exit::WaitDeadline,
                State::Running | State::Done => Exit::Done,
                State::Failed => Exit::Unavailable,
            },
            Self::Planned { .. } | Self::AlreadyDone(_) | Self::History(_) => Exit::Done,
        }
    }

    pub(super) fn stderr_message(&self) -> Option<String> {
        match self {
            Self::AlreadyDone(already) => {
                let mut lines = already.operation.as_ref().map(operation_warnings).unwrap_or_default();
                lines.push("nothing was changed".to_owned());
                Some(lines.join("\n"))
            }
            Self::Started { operation, .. } => {
                let lines: Vec<_> =
                    operation_warnings(operation).into_iter().chain(next_step_hint(operation)).collect();
                Some(lines.join("\n")).filter(|lines| !lines.is_empty())
            }
            Self::Planned { .. } | Self::History(_) => None,
        }
    }

    pub(super) fn write_table(&self, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::Planned { change, plan } => write_plan(change, plan, style, out),
            Self::AlreadyDone(already) => writeln!(out, "{}", already.why),
            Self::Started { operation, .. } => {
                let moves = operation.kind != Kind::Drain && 0 < operation.changes_made;
                let took = operation_duration(operation).filter(|_| moves);
                let changes = format_count(operation.changes_made as usize, "change");
                let took = took.map(|took| format!(" ({changes} in {})", format_elapsed(took)));
                writeln!(out, "{}{}", operation.describe_state(), took.unwrap_or_default())
            }
            Self::History(operations) if operations.is_empty() => {
                writeln!(out, "this cluster has no operations yet")
            }
            Self::History(operations) => writeln!(out, "{}", operation_history_table(operations, style)),
        }
    }

    pub(super) fn to_raw(&self) -> Vec<u8> {
        match self {
            Self::Planned { plan, .. } => plan.version.to_string().into_bytes(),
            Self::Started { operation, .. } => operation.id.to_string().into_bytes(),
            Self::AlreadyDone(already) => {
                let operation = already.operation.as_ref();
                operation.map(|it| it.id.to_string()).unwrap_or_default().into_bytes()
            }
            Self::History(operations) => {
                let ids: Vec<_> = operations.iter().map(|it| it.id.to_string()).collect();
                ids.join(" ").into_bytes()
            }
        }
    }

    pub(super) fn to_json(&self) -> Value {
        match self {
            Self::Planned { plan, .. } => json!(plan),
            Self::Started { operation, .. } => json!(operation),
            Self::AlreadyDone(already) => json!({ "already": already }),
            Self::History(operations) => json!({ "operations": operations }),
        }
    }
}

fn next_step_hint(operation: &Operation) -> Option<String> {
    let node = operation.node.unwrap_or_default();
    match (operation.state, operation.kind) {
        (State::Running, _) => {
            let waits = operation.waits_for.as_ref().map(|why| format!("it waits: {why}\n"));
            Some(format!(
                "{}it continues in the background; `steadfast cluster history {} --wait` waits for \
                 it",
                waits.unwrap_or_default(),
                operation.id
            ))
        }
        (State::Done, Kind::Remove) => {
            Some("the removed node exits automatically, or with cluster_size waits to be stopped; its data directory can be deleted".into())
        }
        // The new one may be at the same place.
        (State::Done, Kind::Replace) => Some("the removed node exits automatically".into()),
        (State::Done, Kind::Drain) if operation.warnings.is_empty() => {
            Some(format!("you can stop it now; `steadfast node undrain {node}` returns it to service"))
        }
        (State::Done, Kind::Drain) => Some(format!("`steadfast node undrain {node}` cancels the drain")),
        (State::Done, Kind::Pause) => Some("`steadfast placement resume` lets replicas move again".into()),
        (State::Failed, Kind::Add | Kind::Replace | Kind::Remove | Kind::Replicas) => {
            Some("no data is lost, but nodes may have joined and replicas may have moved: see `steadfast node list`".into())
        }
        (State::Failed, _) => Some("the cluster is unchanged".into()),
        (
            State::Done,
            Kind::Add
            | Kind::Undrain
            | Kind::Resume
            | Kind::Replicas
            | Kind::Split
            | Kind::Merge
            | Kind::AutoShards
            | Kind::FixedShards,
        ) => None,
    }
}

pub(crate) fn confirmation_prompt(change: &Change, also_removed: &[u32]) -> String {
    match change {
        Change::Add { peer } => format!("Add the node at {peer}?"),
        Change::Replace { node, peer } => {
            format!("Permanently replace n{node} with the node at {peer}?")
        }
        Change::Remove { node } => {
            let names: Vec<_> = [node].into_iter().chain(also_removed).map(|node| format!("n{node}")).collect();
            format!("Permanently remove {}?", names.join(", "))
        }
        Change::Drain { node } => format!("Drain n{node}?"),
        Change::Undrain { node } => format!("Return n{node} to service?"),
        Change::Pause => "Pause placement?".to_owned(),
        Change::Resume => "Resume placement?".to_owned(),
        Change::Replicas { count } => format!("Keep {count} replicas of each shard?"),
        Change::Split { shard } => format!("Split s{shard}?"),
        Change::Merge { shards: [one, other] } => format!("Merge s{one} and s{other}?"),
        Change::Sharding { auto: true } => "Let the shards split and merge by themselves?".to_owned(),
        Change::Sharding { auto: false } => "Keep the shards as they are?".to_owned(),
    }
}

fn operation_warnings(operation: &Operation) -> Vec<String> {
    operation.warnings.iter().map(|it| format!("warning: {it}")).collect()
}

fn write_plan(change: &Change, plan: &Plan, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
    // Most shards are refused for the same reason.
    for same in plan.blocked.chunk_by(|one, next| one.why == next.why) {
        let shards: Vec<_> = same.iter().map(|blocked| format!("s{}", blocked.shard)).collect();
        writeln!(out, "refused: {}: {}", shards.join(" "), same[0].why)?;
    }
    if let Some(hint) = &plan.hint {
        writeln!(out, "instead: {hint}")?;
    }
    if !plan.blocked.is_empty() {
        return Ok(());
    }
    if let Some(already) = &plan.already {
        writeln!(out, "{}; there is nothing to do", already.why)?;
    } else {
        for (first, last) in &plan.children {
            writeln!(out, "a new shard gets slots {first}-{last}")?;
        }
        write_planned_changes(change, plan, style, out)?;
    }
    plan.warnings.iter().try_for_each(|warning| writeln!(out, "warning: {warning}"))
}

fn write_planned_changes(change: &Change, plan: &Plan, style: TerminalStyle, out: &mut dyn Write) -> io::Result<()> {
    if plan.changes.is_empty() {
        return writeln!(out, "{}", describe_moveless_change(change));
    }
    let names = |nodes: &[u32]| nodes.iter().map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ");
    let row = |change: &PlannedChange| {
        vec![
            format!("s{}", change.shard),
            names(&change.from),
            names(&change.to),
            format!("{}/{}", change.reachable, change.to.len()),
            change.can_lose.to_string(),
            format_size(change.bytes),
        ]
    };
    let header = ["SHARD", "VOTERS", "VOTERS THEN", "REACHABLE", "CAN LOSE", "SENDS"];
    let rows = plan.changes.iter().map(row).collect();
    writeln!(out, "{}", table_fitted_to_width(&header, rows, &["REACHABLE", "CAN LOSE", "SENDS"], style))?;
    if !plan.memory.is_empty() {
        writeln!(out, "\n{}", memory_table(&plan.memory, style))?;
    }
    let bytes = plan.changes.iter().map(|change| change.bytes).sum();
    writeln!(out, "\n{}, {} to send", format_count(plan.changes.len(), "change"), format_size(bytes))
}

fn memory_table(nodes: &[PlannedMemory], style: TerminalStyle) -> String {
    let row = |it: &PlannedMemory| {
        let limit = or_dash(it.bytes_max.map(format_size));
        vec![format!("n{}", it.node), format_size(it.bytes_before), format_size(it.bytes_after), limit]
    };
    let header = ["NODE", "DATA", "DATA THEN", "MEMORY MAX"];
    table_fitted_to_width(&header, nodes.iter().map(row).collect(), &header[1..], style)
}

/// Describes the effect of a change that moves no replica.
fn describe_moveless_change(change: &Change) -> &'static str {
    match change {
        Change::Drain { .. } => "no replica moves: only leadership is transferred",
        Change::Pause => "no replica moves until placement is resumed",
        Change::Add { .. } => {
            "no replica moves now; with automatic shards, the new node gets data once a shard is split"
        }
        Change::Sharding { auto: true } => {
            "shards that fit into one are merged now; later, a shard is split when it is large or busy, or when a new node has room"
        }
        Change::Sharding { auto: false }
        | Change::Split { .. }
        | Change::Merge { .. }
        | Change::Replace { .. }
        | Change::Remove { .. }
        | Change::Undrain { .. }
        | Change::Replicas { .. }
        | Change::Resume => "no replica moves",
    }
}

fn operation_history_table(operations: &[Operation], style: TerminalStyle) -> String {
    let row = |it: &Operation| {
        let took = operation_duration(it).map(format_elapsed);
        vec![
            it.id.to_string(),
            it.title(),
            format_utc(it.begun_ms),
            or_dash(took),
            it.changes_made.to_string(),
            it.by.clone(),
            or_dash(it.reason.clone()),
            match (&it.failed, &it.waits_for, it.state) {
                (Some(why), ..) => format!("failed: {why}"),
                (None, Some(why), _) => format!("waits: {why}"),
                (None, None, State::Running) => format!("running, {} left", it.changes_left),
                (None, None, State::Done | State::Failed) => "done".to_owned(),
            },
        ]
    };
    let header = ["ID", "WHAT", "STARTED (UTC)", "TOOK", "CHANGES", "BY", "REASON", "STATE"];
    let rows = operations.iter().map(row).collect();
    table_fitted_to_width(&header, rows, &["ID", "TOOK", "CHANGES"], style)
}

fn operation_duration(operation: &Operation) -> Option<Duration> {
    let ended_ms = operation.ended_ms?;
    Some(Duration::from_millis(ended_ms.saturating_sub(operation.begun_ms)))
}
