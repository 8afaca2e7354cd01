//! `steadfast node` and `steadfast placement`
//!
//! All membership changes share one flow:
//!
//! ```text
//!   --dry-run    plan ---------------------------------------> shown
//!   a terminal   plan -> shown -> yes? -> begin on that plan --.
//!   --yes        begin ----------------------------------------+--> --wait: followed to its end
//!                                                              '--> so already: nothing to do, or taken up
//! ```
//!
//! The cluster validates a change again when it starts, so nothing depends on what the client saw.
//!
//! An operation runs without its client: interrupting `--wait` changes nothing.

use std::io::{BufRead, IsTerminal, Write, stderr, stdin};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep};

use super::shard::node_id;
use super::{CommandError, say};
use crate::api::membership::{Already, Kind, Operation, Plan, State};
use crate::client::Client;
use crate::client::membership::{Begun, Change};
use crate::output::Output;
use crate::output::membership::{Membership, question, sentence};
use crate::output::style::{Format, Style};
use crate::output::tables::size;

/// The long help text.
pub(super) const HELP: &str = "\
Lists, adds, removes, replaces and drains nodes while the cluster stays online.

Examples:
  steadfast node list                            zone, replicas, lag, disk, version, last contact
  steadfast node add d:7401 --wait               start it first, on an empty data directory
  steadfast node replace 2 --with d:7401 --wait   node 2 may be dead
  steadfast node remove 4 --dry-run              show the plan and its safety check
  steadfast node remove 4 --yes --wait
  steadfast node drain 2 --yes --wait            before maintenance; undo with undrain

Each change is planned first, and refused with exit code 9 if a shard could lose quorum. A terminal
shows the plan and asks for confirmation; scripts need --yes. Once started, a change continues even
if this command exits. Repeating the command starts nothing new; with --wait it waits for the
original change, as does `steadfast cluster history --wait`.";

/// The commands about who belongs to the cluster.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Node {
    /// List the nodes: zone, replicas, lag, disk, version, last contact
    #[command(long_about = LIST_HELP)]
    List(List),
    /// Add a node
    #[command(long_about = ADD_HELP)]
    Add(Add),
    /// Move a node's replicas away and remove it
    #[command(long_about = REMOVE_HELP)]
    Remove(Remove),
    /// Replace a live or dead node with a new one
    #[command(long_about = REPLACE_HELP)]
    Replace(Replace),
    /// Move leadership off a node and give it no new replicas, for maintenance
    #[command(long_about = DRAIN_HELP)]
    Drain(Drain),
    /// Return a drained node to service
    #[command(long_about = UNDRAIN_HELP)]
    Undrain(Undrain),
}

impl Node {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<Output, CommandError> {
        let (change, options) = match self {
            Self::List(command) => return command.run(client).await,
            Self::Add(command) => command.asked(),
            Self::Remove(command) => command.asked(),
            Self::Replace(command) => command.asked(),
            Self::Drain(command) => command.asked(),
            Self::Undrain(command) => command.asked(),
        };
        options.carry_out(change, client, quiet).await
    }
}

/// The long help text.
const ADD_HELP: &str = "\
Adds a node, and rebalances replicas and leaders onto it.

Examples:
  steadfast node add d:7401                      show the plan and confirm
  steadfast node add d:7401 --yes --wait
  steadfast node add d:7401 --dry-run -o json

First run `steadfast start` on the node with an empty data directory. Pass its --advertise-peer
address. It gets the next free ID.";

/// Takes a new node in.
#[derive(Clone, Debug, clap::Args)]
pub struct Add {
    /// The new node's peer address, as in its --advertise-peer
    #[arg(value_name = "PEER_HOST:PORT")]
    peer: String,

    #[command(flatten)]
    options: ChangeOptions,
}

impl Add {
    fn asked(self) -> (Change, ChangeOptions) {
        (Change::Add { peer: self.peer }, self.options)
    }
}

/// The long help text.
const DRAIN_HELP: &str = "\
Moves leadership off a node and gives it no new replicas, so it can stop without disruption.

Examples:
  steadfast node drain 2 --yes --wait            returns once other nodes lead its shards
  steadfast node undrain 2                       after maintenance

The node keeps its replicas, votes, and serves requests. Drain a node that will return; remove one
that will not. If a warning says another node is unreachable, start that node before stopping this
one.";

/// Has a node lead nothing and get no more replicas.
#[derive(Clone, Debug, clap::Args)]
pub struct Drain {
    /// Node ID
    #[arg(value_name = "ID", value_parser = node_id)]
    node: u32,

    #[command(flatten)]
    options: ChangeOptions,
}

impl Drain {
    fn asked(self) -> (Change, ChangeOptions) {
        (Change::Drain { node: self.node }, self.options)
    }
}

/// The long help text.
const REMOVE_HELP: &str = "\
Moves a node's replicas to other nodes, then removes it from the cluster.

Examples:
  steadfast node remove 4 --dry-run
  steadfast node remove 4 --yes --wait --reason shrinking

The node may be dead. Removal is refused if the remaining nodes cannot hold all replicas, so in a
three-node cluster use replace. A removed node exits and its ID is never reused; you can then delete
its data directory.";

/// Takes a node out.
#[derive(Clone, Debug, clap::Args)]
pub struct Remove {
    /// Node ID
    #[arg(value_name = "ID", value_parser = node_id)]
    node: u32,

    #[command(flatten)]
    options: ChangeOptions,
}

impl Remove {
    fn asked(self) -> (Change, ChangeOptions) {
        (Change::Remove { node: self.node }, self.options)
    }
}

/// The long help text.
const REPLACE_HELP: &str = "\
Moves a node's replicas to a new node, then removes the old one.

Examples:
  steadfast node replace 2 --with d:7401 --wait
  steadfast node replace 2 --with b:7401 --yes   after disk loss, at the same address

Start the new node first, with an empty data directory. The old node may be dead or running. The new
node gets a new ID: IDs are never reused.";

/// Has a new node take the place of another.
#[derive(Clone, Debug, clap::Args)]
pub struct Replace {
    /// ID of the node to replace
    #[arg(value_name = "ID", value_parser = node_id)]
    node: u32,

    /// The new node's peer address, as in its --advertise-peer
    #[arg(long = "with", value_name = "PEER_HOST:PORT")]
    peer: String,

    #[command(flatten)]
    options: ChangeOptions,
}

impl Replace {
    fn asked(self) -> (Change, ChangeOptions) {
        (Change::Replace { node: self.node, peer: self.peer }, self.options)
    }
}

/// The long help text.
const UNDRAIN_HELP: &str = "\
Returns a drained node to service: it can lead and receive replicas again.

Examples:
  steadfast node undrain 2

Needs no confirmation. Leadership moves back within seconds, one shard at a time.";

/// Takes a drain back.
#[derive(Clone, Debug, clap::Args)]
pub struct Undrain {
    /// Node ID
    #[arg(value_name = "ID", value_parser = node_id)]
    node: u32,

    #[command(flatten)]
    options: ChangeOptions,
}

impl Undrain {
    fn asked(self) -> (Change, ChangeOptions) {
        (Change::Undrain { node: self.node }, self.options)
    }
}

/// The long help text.
const LIST_HELP: &str = "\
Lists the nodes as seen by one node: zone, replicas, lag, disk, version, last contact.

Examples:
  steadfast node list
  steadfast node list -o json
  steadfast node list --endpoint http://127.0.0.1:7302      as node 2 sees them

Shows the local view of the first endpoint to respond, so it works without a quorum. Nodes exchange
status every second. LEADS is the number of shards a node leads, and LAG the largest lag of its
replicas, in entries; - means unknown. `steadfast cluster status` queries all nodes and assesses
health.";

/// Lists the nodes.
#[derive(Clone, Debug, clap::Args)]
pub struct List {}

impl List {
    /// Runs the command.
    async fn run(self, client: &Client) -> Result<Output, CommandError> {
        let view = client.nodes().await?;
        if view.cluster.is_none() {
            let headline = "the responding node belongs to no cluster yet".to_owned();
            return Err(CommandError::Unseen { headline });
        }
        Ok(Output::Nodes(view))
    }
}

/// How a change is asked for that has an end to wait for.
#[derive(Clone, Debug, clap::Args)]
pub struct ChangeOptions {
    #[command(flatten)]
    pub(in crate::command) ask: ConfirmOptions,

    /// Wait for completion and show progress; Ctrl-C only stops waiting
    #[arg(long)]
    pub(in crate::command) wait: bool,
}

/// How any change is asked for.
#[derive(Clone, Debug, clap::Args)]
pub struct ConfirmOptions {
    /// Show the plan without applying it
    #[arg(long)]
    pub(in crate::command) dry_run: bool,

    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(in crate::command) yes: bool,

    /// Reason to record in `steadfast cluster history`
    #[arg(long, value_name = "TEXT")]
    pub(in crate::command) reason: Option<String>,
}

impl ChangeOptions {
    /// Plans a change, confirms and begins it, as far as it is asked for.
    pub(in crate::command) async fn carry_out(
        self,
        change: Change,
        client: &Client,
        quiet: bool,
    ) -> Result<Output, CommandError> {
        let ConfirmOptions { dry_run, yes, reason } = self.ask;
        if dry_run {
            let plan = client.plan(&change).await?;
            return Ok(Output::Membership(Membership::Planned { change, plan }));
        }
        let reason = reason.as_deref();
        let begun = if yes || is_harmless(&change) {
            client.begin(&change, None, reason).await?
        } else {
            begin_as_shown(&change, reason, client).await?
        };
        let operation = match begun {
            Begun::Now(operation) => operation,
            Begun::Already(Already { why, operation: Some(operation) })
                if operation.state == State::Running =>
            {
                if !quiet {
                    say(&why);
                }
                operation
            }
            Begun::Already(already) => {
                return Ok(Output::Membership(Membership::Already(already)));
            }
        };
        let operation = if self.wait { follow(client, operation, quiet).await } else { operation };
        Ok(Output::Membership(Membership::Asked { operation, waited: self.wait }))
    }
}

/// Whether it needs no confirmation: it removes nothing and is reversible.
fn is_harmless(change: &Change) -> bool {
    matches!(change, Change::Undrain { .. } | Change::Pause | Change::Resume)
}

/// Shows the plan, asks for confirmation, and starts only that plan. The cluster map changes
/// constantly while replicas move, so an equivalent newer plan is accepted.
async fn begin_as_shown(
    change: &Change,
    reason: Option<&str>,
    client: &Client,
) -> Result<Begun, CommandError> {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return Err(CommandError::Usage {
            what: "this changes the cluster, and there is no terminal to confirm it".to_owned(),
            advice: "--yes confirms it, --dry-run shows the plan".to_owned(),
        });
    }
    let mut agreed: Option<Plan> = None;
    loop {
        let plan = client.plan(change).await?;
        let version = plan.version;
        if let Some(already) = plan.already {
            return Ok(Begun::Already(already));
        }
        if let Some(blocked) = plan.blocked.first() {
            return Err(CommandError::Refused {
                what: format!("it would not be safe: shard s{}: {}", blocked.shard, blocked.why),
                advice: plan.hint.unwrap_or_default(),
            });
        }
        if agreed.as_ref().is_none_or(|agreed| !is_equivalent(agreed, &plan)) {
            if agreed.is_some() {
                say("\nthe cluster has changed; this is the new plan:");
            }
            confirm(change, &plan)?;
        }
        match client.begin(change, Some(version), reason).await {
            Err(error) if error.is_of_old_plan() => agreed = Some(plan),
            begun => return Ok(begun?),
        }
    }
}

/// Whether confirming one plan also confirms the other.
fn is_equivalent(agreed: &Plan, plan: &Plan) -> bool {
    // Their bytes grow and shrink with the data.
    let moves = |plan: &Plan| -> Vec<_> {
        let changes = plan.changes.iter();
        changes.map(|it| (it.shard, it.from.clone(), it.to.clone(), it.can_lose)).collect()
    };
    (moves(agreed), &agreed.warnings) == (moves(plan), &plan.warnings)
}

/// Shows a plan and asks for confirmation.
fn confirm(change: &Change, plan: &Plan) -> Result<(), CommandError> {
    let (change, plan) = (change.clone(), plan.clone());
    let question = question(&change);
    let planned = Output::Membership(Membership::Planned { change, plan });
    let mut shown = Vec::new();
    let written = planned.write(Format::Table, Style::of_stdout(true), &mut shown);
    written.expect("a vector takes all");
    say(&String::from_utf8_lossy(&shown));
    if is_yes(&question, &mut stdin().lock()) {
        return Ok(());
    }
    Err(CommandError::Refused { what: "not confirmed".to_owned(), advice: String::new() })
}

/// Asks a question, to which anything but yes is no.
fn is_yes(question: &str, answers: &mut impl BufRead) -> bool {
    drop(write!(stderr(), "{question} [y/N] "));
    let mut answer = String::new();
    let read = answers.read_line(&mut answer);
    read.is_ok() && ["y", "yes"].contains(&answer.trim().to_ascii_lowercase().as_str())
}

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to keep polling without a response. A node that does not know the operation yet counts
/// as none.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Returns the operation's last known state: finished, or still running if the wait ended early.
pub(in crate::command) async fn follow(
    client: &Client,
    begun: Operation,
    quiet: bool,
) -> Operation {
    let bar = if quiet { ProgressBar::hidden() } else { ProgressBar::new(0) };
    let mut seen = begun;
    // Ctrl-C also interrupts a request to an unresponsive node.
    tokio::select! {
        () = watch(client, &mut seen, &bar) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    bar.finish_and_clear();
    seen
}

/// Polls an operation until it ends or no node has reported it for too long.
async fn watch(client: &Client, seen: &mut Operation, bar: &ProgressBar) {
    let mut heard = Instant::now();
    while seen.state == State::Running && heard.elapsed() < SILENCE_MAX {
        show(bar, seen);
        sleep(POLL_INTERVAL).await;
        if let Ok(operation) = client.operation(seen.id).await {
            (*seen, heard) = (operation, Instant::now());
        }
    }
}

/// Shows an operation's progress, if on a terminal.
fn show(bar: &ProgressBar, operation: &Operation) {
    // A drain waits for leadership transfers, not for other operations' replica moves.
    let moves = operation.kind != Kind::Drain;
    let count = |changes: u32| if moves { u64::from(changes) } else { 0 };
    let (made, left) = (count(operation.changes_made), count(operation.changes_left));
    let template = match (made, left) {
        // Some need no changes at all, and others do not know of them yet.
        (0, 0) => "  {elapsed}  {wide_msg}",
        // How long one takes is not known yet.
        (0, _) => "  {bar:10} {pos}/{len} changes, {prefix} left  {wide_msg}",
        _ => "  {bar:10} {pos}/{len} changes, {prefix}, {eta} left  {wide_msg}",
    };
    let waits = operation.waits_for.as_ref().map(|why| format!("waits: {why}"));
    bar.set_message(waits.unwrap_or_else(|| sentence(operation)));
    bar.set_prefix(size(operation.bytes_left));
    bar.set_style(ProgressStyle::with_template(template).expect("all three are well-formed"));
    bar.set_length(made + left);
    bar.set_position(made);
}

/// The long help text.
pub(super) const PLACEMENT_HELP: &str = "\
Pauses and resumes replica moves between nodes.

Examples:
  steadfast placement pause --reason backups
  steadfast placement resume

While paused, added nodes get no replicas and removed nodes do not leave. Leader changes and
requests are unaffected.";

const PAUSE: &str = "\
Pauses replica moves. Moves in progress still finish.

Examples:
  steadfast placement pause
  steadfast placement pause --reason backups";

const RESUME: &str = "\
Resumes replica moves.

Examples:
  steadfast placement resume";

/// The commands about where replicas go.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Placement {
    /// Pause replica moves
    #[command(long_about = PAUSE)]
    Pause(ConfirmOptions),
    /// Resume replica moves
    #[command(long_about = RESUME)]
    Resume(ConfirmOptions),
}

impl Placement {
    /// Runs the command.
    pub(super) async fn run(self, client: &Client, quiet: bool) -> Result<Output, CommandError> {
        let (change, ask) = match self {
            Self::Pause(ask) => (Change::Pause, ask),
            Self::Resume(ask) => (Change::Resume, ask),
        };
        ChangeOptions { ask, wait: false }.carry_out(change, client, quiet).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_yes_is_yes() {
        for (answer, expected) in
            [("y\n", true), ("Yes\n", true), ("\n", false), ("", false), ("yep\n", false)]
        {
            assert_eq!(is_yes("Remove n3?", &mut answer.as_bytes()), expected, "{answer:?}");
        }
    }
}
