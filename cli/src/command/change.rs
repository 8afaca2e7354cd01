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
use steadfast_client::api::membership::{Already, Kind, Operation, Plan, State};
use steadfast_client::api::units::format_size;
use steadfast_client::membership::{Begun, Change, ChangeOptions};
use steadfast_client::{Client, ClientError};
use tokio::time::{Instant, sleep};

use super::error::CliError;
use super::stderr::print_stderr;
use crate::output::CliCommandResult;
use crate::output::membership::{MembershipCliOutput, confirmation_prompt};
use crate::output::style::{OutputFormat, TerminalStyle};

/// How a change is asked for that has an end to wait for.
#[derive(Clone, Debug, clap::Args)]
pub struct AwaitedChangeFlags {
    #[command(flatten)]
    pub(super) ask: ChangeFlags,

    /// Wait for completion and show progress; Ctrl-C only stops waiting
    #[arg(long)]
    pub(super) wait: bool,

    /// Go on although a node would get more data than its memory_max
    #[arg(long)]
    pub(super) allow_eviction: bool,
}

/// How any change is asked for.
#[derive(Clone, Debug, clap::Args)]
pub struct ChangeFlags {
    /// Show the plan without applying it
    #[arg(long)]
    pub(super) dry_run: bool,

    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,

    /// Reason to record in `steadfast cluster history`
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

/// What one plan covers.
#[derive(Clone, Debug)]
pub(super) struct WholeChange {
    pub(super) change: Change,
    /// If the change removes a node, the nodes that go with it.
    pub(super) also_removed: Vec<u32>,
}

impl From<Change> for WholeChange {
    fn from(change: Change) -> Self {
        Self { change, also_removed: Vec::new() }
    }
}

impl WholeChange {
    async fn plan(&self, client: &Client, options: ChangeOptions<'_>) -> Result<Plan, ClientError> {
        let Change::Remove { node } = self.change else { return client.plan_with(&self.change, options).await };
        client.plan_removals(node, &self.also_removed, options).await
    }

    async fn begin(&self, client: &Client, options: ChangeOptions<'_>) -> Result<Begun, ClientError> {
        let Change::Remove { node } = self.change else { return client.begin_with(&self.change, options).await };
        client.begin_removals(node, &self.also_removed, options).await
    }
}

impl AwaitedChangeFlags {
    /// Plans a membership change, then confirms and starts it as the command-line flags request.
    pub(super) async fn plan_and_execute(
        self,
        whole: impl Into<WholeChange>,
        client: &Client,
        quiet: bool,
    ) -> Result<CliCommandResult, CliError> {
        let (whole, ChangeFlags { dry_run, yes, reason }) = (whole.into(), self.ask);
        let change = whole.change.clone();
        let options = ChangeOptions { planned: None, reason: reason.as_deref(), allows_eviction: self.allow_eviction };
        if dry_run {
            let plan = whole.plan(client, options).await?;
            return Ok(CliCommandResult::Membership(MembershipCliOutput::Planned { change, plan }));
        }
        let begun = if yes || needs_no_confirmation(&change) {
            // Only its plan says that a split makes no room, or will not last.
            if matches!(change, Change::Split { .. }) && !quiet {
                let plan = whole.plan(client, options).await?;
                plan.warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
            }
            whole.begin(client, options).await?
        } else {
            confirm_and_begin(&whole, options, client).await?
        };
        let operation = match begun {
            Begun::Now(operation) => operation,
            Begun::Already(Already { why, operation: Some(operation) }) if operation.state == State::Running => {
                if !quiet {
                    print_stderr(&why);
                }
                operation
            }
            Begun::Already(already) => {
                return Ok(CliCommandResult::Membership(MembershipCliOutput::AlreadyDone(already)));
            }
        };
        let operation = if self.wait { wait_for_operation(client, operation, quiet).await } else { operation };
        Ok(CliCommandResult::Membership(MembershipCliOutput::Started { operation, waited: self.wait }))
    }
}

/// Makes a change that is one step of a longer command.
pub async fn run_change_to_its_end(client: &Client, change: &Change, reason: &str) -> Result<(), CliError> {
    let (Begun::Now(mut operation) | Begun::Already(Already { operation: Some(mut operation), .. })) =
        client.begin(change, None, Some(reason)).await?
    else {
        return Ok(());
    };
    poll_operation(client, &mut operation, &ProgressBar::hidden()).await;
    if operation.state == State::Done {
        return Ok(());
    }
    Err(CliError::Failed {
        what: operation.describe_state(),
        state: "the command has stopped at that step".to_owned(),
        advice: "see `steadfast cluster history`, and repeat the command".to_owned(),
        exit: steadfast_client::exit::Exit::Unavailable,
    })
}

/// Whether a change removes nothing and is reversible.
fn needs_no_confirmation(change: &Change) -> bool {
    matches!(change, Change::Undrain { .. } | Change::Pause | Change::Resume | Change::Sharding { auto: false })
}

/// Shows the plan, asks for confirmation, and starts only that plan. The cluster map changes
/// constantly while replicas move, so an equivalent newer plan is accepted.
async fn confirm_and_begin(
    whole: &WholeChange,
    options: ChangeOptions<'_>,
    client: &Client,
) -> Result<Begun, CliError> {
    if !stdin().is_terminal() || !stderr().is_terminal() {
        return Err(CliError::usage(
            "this changes the cluster, and there is no terminal to confirm it",
            "--yes confirms it, --dry-run shows the plan",
        ));
    }
    let mut agreed: Option<Plan> = None;
    loop {
        let plan = whole.plan(client, options).await?;
        let version = plan.version;
        if let Some(already) = plan.already {
            return Ok(Begun::Already(already));
        }
        if let Some(blocked) = plan.blocked.first() {
            return Err(CliError::Refused {
                what: format!("it would not be safe: shard s{}: {}", blocked.shard, blocked.why),
                advice: plan.hint.unwrap_or_default(),
            });
        }
        if agreed.as_ref().is_none_or(|agreed| !is_equivalent_plan(agreed, &plan)) {
            if agreed.is_some() {
                print_stderr("\nthe cluster has changed; this is the new plan:");
            }
            confirm_plan(whole, &plan)?;
        }
        match whole.begin(client, ChangeOptions { planned: Some(version), ..options }).await {
            Err(error) if error.is_of_old_plan() => agreed = Some(plan),
            begun => return Ok(begun?),
        }
    }
}

/// Whether confirming one plan also confirms the other.
fn is_equivalent_plan(agreed: &Plan, plan: &Plan) -> bool {
    // Their bytes grow and shrink with the data.
    let moves = |plan: &Plan| -> Vec<_> {
        let changes = plan.changes.iter();
        changes.map(|it| (it.shard, it.from.clone(), it.to.clone(), it.can_lose)).collect()
    };
    (moves(agreed), &agreed.warnings) == (moves(plan), &plan.warnings)
}

fn confirm_plan(whole: &WholeChange, plan: &Plan) -> Result<(), CliError> {
    let (change, plan) = (whole.change.clone(), plan.clone());
    let question = confirmation_prompt(&change, &whole.also_removed);
    let planned = CliCommandResult::Membership(MembershipCliOutput::Planned { change, plan });
    let mut shown = Vec::new();
    let written = planned.write(OutputFormat::Table, TerminalStyle::for_stdout(true), &mut shown);
    written.expect("a vector takes all");
    print_stderr(&String::from_utf8_lossy(&shown));
    if prompt_yes_no(&question, &mut stdin().lock()) {
        return Ok(());
    }
    Err(CliError::Refused { what: "not confirmed".to_owned(), advice: String::new() })
}

/// Anything but yes is no.
pub fn prompt_yes_no(question: &str, responses: &mut impl BufRead) -> bool {
    drop(write!(stderr(), "{question} [y/N] "));
    let mut response = String::new();
    let read = responses.read_line(&mut response);
    read.is_ok() && ["y", "yes"].contains(&response.trim().to_ascii_lowercase().as_str())
}

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long to poll a membership operation without a response. A node that does not know it yet counts as silent.
const NO_RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the operation's last known state: finished, or still running if the wait ended early.
pub(super) async fn wait_for_operation(client: &Client, begun: Operation, quiet: bool) -> Operation {
    let bar = if quiet { ProgressBar::hidden() } else { ProgressBar::new(0) };
    let mut seen = begun;
    // Ctrl-C also interrupts a request to an unresponsive node.
    tokio::select! {
        () = poll_operation(client, &mut seen, &bar) => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    bar.finish_and_clear();
    seen
}

/// Polls an operation until it ends or no node has reported it for too long.
async fn poll_operation(client: &Client, seen: &mut Operation, bar: &ProgressBar) {
    let mut heard = Instant::now();
    while seen.state == State::Running && heard.elapsed() < NO_RESPONSE_TIMEOUT {
        show_operation_progress(bar, seen);
        sleep(POLL_INTERVAL).await;
        if let Ok(operation) = client.operation(seen.id).await {
            (*seen, heard) = (operation, Instant::now());
        }
    }
}

fn show_operation_progress(bar: &ProgressBar, operation: &Operation) {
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
    bar.set_message(waits.unwrap_or_else(|| operation.describe_state()));
    bar.set_prefix(format_size(operation.bytes_left));
    bar.set_length(made + left);
    bar.set_position(made);
    bar.set_style(ProgressStyle::with_template(template).expect("all three are well-formed"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prompt_accepts_only_yes() {
        for (response, expected) in [("y\n", true), ("Yes\n", true), ("\n", false), ("", false), ("yep\n", false)] {
            assert_eq!(prompt_yes_no("Remove n3?", &mut response.as_bytes()), expected, "{response:?}");
        }
    }
}
