use steadfast_client::api::membership::{Already, Blocked, Kind, Operation, Plan, PlannedChange, State};
use steadfast_client::membership::Change;

use super::*;
use crate::output::membership::MembershipCliOutput;

fn render_table(output: &CliCommandResult) -> String {
    String::from_utf8(render_to_bytes(output, OutputFormat::Table, PIPE)).expect("text")
}

fn planned_output(plan: Plan) -> CliCommandResult {
    CliCommandResult::Membership(MembershipCliOutput::Planned { change: Change::Remove { node: 4 }, plan })
}

fn empty_plan() -> Plan {
    Plan {
        version: 41,
        changes: Vec::new(),
        blocked: Vec::new(),
        warnings: Vec::new(),
        already: None,
        hint: None,
        memory: Vec::new(),
        children: Vec::new(),
    }
}

fn sample_operation(kind: Kind, state: State) -> Operation {
    Operation {
        id: 41,
        kind,
        node: Some(4),
        replaces: None,
        peer: None,
        replicas: None,
        parents: Vec::new(),
        children: Vec::new(),
        by: "10.0.0.7".to_owned(),
        reason: Some("new disk".to_owned()),
        begun_ms: 1_795_999_057_000,
        ended_ms: (state != State::Running).then_some(1_795_999_069_340),
        state,
        failed: (state == State::Failed).then(|| "d:7401 does not answer".to_owned()),
        changes_made: 5,
        changes_left: 2,
        bytes_left: 123_456_789,
        waits_for: None,
        warnings: Vec::new(),
    }
}

#[test]
fn membership_plan_output_shows_shard_moves_and_fault_tolerance() {
    let change = PlannedChange {
        shard: 3,
        from: vec![1, 2, 4],
        to: vec![1, 2, 3],
        reachable: 3,
        can_lose: 1,
        bytes: 123_456_789,
    };
    let plan = Plan { changes: vec![change], warnings: vec!["n2 is down".to_owned()], ..empty_plan() };
    let output = planned_output(plan);
    let expected = "\
SHARD  VOTERS    VOTERS THEN  REACHABLE  CAN LOSE   SENDS
s3     n1 n2 n4  n1 n2 n3           3/3         1  117MiB

1 change, 117MiB to send
warning: n2 is down
";
    let found: String = render_table(&output).lines().map(|line| format!("{}\n", line.trim())).collect();
    assert_eq!(found, expected);
    assert_eq!(output.exit_code(), Exit::Done);
    assert_eq!(render_to_bytes(&output, OutputFormat::Raw, PIPE), b"41");
}

#[test]
fn rejected_membership_plan_prints_reason_and_alternative() {
    let blocked = |shard, why: &str| Blocked { shard, why: why.to_owned() };
    let blocked = vec![
        blocked(0, "it needs 3 nodes, and 2 would be left"),
        blocked(1, "no other node can take the replica on n3"),
        blocked(2, "no other node can take the replica on n3"),
    ];
    let hint = Some("steadfast node add PEER_HOST:PORT".to_owned());
    let output = planned_output(Plan { blocked, hint, ..empty_plan() });
    let expected = "\
refused: s0: it needs 3 nodes, and 2 would be left
refused: s1 s2: no other node can take the replica on n3
instead: steadfast node add PEER_HOST:PORT
";
    assert_eq!((render_table(&output).as_str(), output.exit_code()), (expected, Exit::Refused));
}

#[test]
fn cli_describes_a_membership_operation_by_its_state() {
    for (kind, state, waited, says, exit) in [
        (Kind::Add, State::Done, true, "n4 has joined (5 changes in 12.3s)\n", Exit::Done),
        (Kind::Add, State::Running, false, "n4 is joining\n", Exit::Done),
        (Kind::Remove, State::Running, true, "n4 is leaving\n", Exit::WaitDeadline),
        (
            Kind::Add,
            State::Failed,
            true,
            "add n4 failed: d:7401 does not answer (5 changes in 12.3s)\n",
            Exit::Unavailable,
        ),
    ] {
        let operation = sample_operation(kind, state);
        let output = CliCommandResult::Membership(MembershipCliOutput::Started { operation, waited });
        assert_eq!((render_table(&output).as_str(), output.exit_code()), (says, exit));
    }
}

#[test]
fn interrupted_membership_wait_prints_how_to_resume() {
    let waited = |operation| CliCommandResult::Membership(MembershipCliOutput::Started { operation, waited: true });
    let left = waited(sample_operation(Kind::Add, State::Running)).stderr_message().expect("it says how");
    assert_eq!(left, "it continues in the background; `steadfast cluster history 41 --wait` waits for it");
    let waits_for = Some("placement is paused".to_owned());
    let stuck = waited(Operation { waits_for, ..sample_operation(Kind::Add, State::Running) }).stderr_message();
    assert!(stuck.is_some_and(|talk| talk.starts_with("it waits: placement is paused\n")));
}

#[test]
fn drain_advises_a_stop_only_when_all_other_nodes_are_up() {
    let drained = |warnings: &[&str]| {
        let warnings = warnings.iter().map(ToString::to_string).collect();
        let operation = Operation { warnings, ..sample_operation(Kind::Drain, State::Done) };
        CliCommandResult::Membership(MembershipCliOutput::Started { operation, waited: true }).stderr_message()
    };
    let safe = "you can stop it now; `steadfast node undrain 4` returns it to service";
    assert_eq!(drained(&[]).as_deref(), Some(safe));
    let warned = "warning: n3 is down\n`steadfast node undrain 4` cancels the drain";
    assert_eq!(drained(&["n3 is down"]).as_deref(), Some(warned));
}

#[test]
fn cli_prints_a_membership_change_already_in_effect_as_success() {
    let already = Already { why: "n4 is already drained".to_owned(), operation: None };
    let output = CliCommandResult::Membership(MembershipCliOutput::AlreadyDone(already.clone()));
    assert_eq!((render_table(&output).as_str(), output.exit_code()), ("n4 is already drained\n", Exit::Done));
    assert_eq!(output.stderr_message().as_deref(), Some("nothing was changed"));
    let planned = planned_output(Plan { already: Some(already), ..empty_plan() });
    assert_eq!(render_table(&planned), "n4 is already drained; there is nothing to do\n");
    assert_eq!(planned.exit_code(), Exit::Done);
}

#[test]
fn membership_history_prints_one_line_per_operation() {
    let operations = vec![sample_operation(Kind::Add, State::Done), sample_operation(Kind::Drain, State::Running)];
    let output = CliCommandResult::Membership(MembershipCliOutput::History(operations));
    let text = render_table(&output);
    let lines: Vec<Vec<&str>> =
        text.lines().map(|line| line.split("  ").map(str::trim).filter(|it| !it.is_empty()).collect()).collect();
    let first = ["41", "add n4", "2026-11-30 00:37:37", "12.3s", "5", "10.0.0.7", "new disk", "done"];
    assert_eq!(lines[1], first);
    assert_eq!(lines[2].last(), Some(&"running, 2 left"));
    assert_eq!(render_to_bytes(&output, OutputFormat::Raw, PIPE), b"41 41");
    let none = CliCommandResult::Membership(MembershipCliOutput::History(Vec::new()));
    assert_eq!(render_table(&none), "this cluster has no operations yet\n");
}
