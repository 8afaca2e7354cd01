//! `steadfast user import`: takes over the users of a Redis, with the hashes of their passwords.

use std::collections::BTreeSet;
use std::io::{self, Read};

use steadfast_client::api::users::AclRulesRequest;
use steadfast_client::exit::Exit;
use steadfast_client::{Client, ClientError};

use super::acl_lines::AclUser;
use super::error::CliError;
use super::redis_source::{RedisSourceConnection, RedisUrl, certificate_advice};
use super::text;
use crate::output::escape::escape_line;
use crate::output::users::AclCliOutput;

/// Far more than the users that a cluster can have.
const FILE_BYTES_MAX: u64 = 16 << 20;

pub(super) async fn import_users(client: &Client, source: &str) -> Result<AclCliOutput, CliError> {
    let users = if source.contains("://") { ask_server(&RedisUrl::parse(source)?)? } else { read_file(source)? };
    let (mut imported, mut left_out) = (BTreeSet::new(), Vec::new());
    for user in users {
        match import_user(client, user, &mut left_out).await {
            Ok(name) => imported.extend(name),
            Err(error) if imported.is_empty() => return Err(error.into()),
            Err(error) => {
                return Err(CliError::Failed {
                    what: format!("the import of users has stopped: {error}"),
                    state: format!("{} users are imported", imported.len()),
                    advice: "repeat the command".to_owned(),
                    exit: Exit::OutcomeUnknown,
                });
            }
        }
    }
    let mut view = client.users().await?;
    view.users.retain(|name, _| imported.contains(name));
    Ok(AclCliOutput::Imported { view, left_out })
}

/// Returns the user's name, unless it is left out. A command that cannot be granted only leaves out that rule.
async fn import_user(
    client: &Client,
    user: AclUser,
    left_out: &mut Vec<String>,
) -> Result<Option<String>, ClientError> {
    let AclUser { name, rules } = user;
    let (mut request, mut dropped) = (AclRulesRequest { rules }, 0);
    loop {
        let detail = match client.import_user(&name, &request).await {
            Ok(_) => return Ok(Some(name)),
            Err(ClientError::Problem { problem, .. }) if [400, 409].contains(&problem.status) => problem.detail,
            Err(error) => return Err(error),
        };
        let Some((place, why)) = refused_rule(&detail).filter(|(place, _)| *place < request.rules.len()) else {
            left_out.push(escape_line(format!("the user {name}: {detail}").as_bytes()));
            return Ok(None);
        };
        let rule = request.rules.remove(place);
        // What is no rule may be a mistyped password.
        let is_rule = rule.starts_with(['~', '%', '&', '('])
            || rule == "nopass"
            || rule.starts_with(['+', '-']) && rule.contains(['@', '|']);
        let shown = if is_rule { rule.clone() } else { format!("rule {} of its line", place + dropped + 1) };
        if !rule.starts_with('+') {
            left_out.push(escape_line(format!("the user {name}, for {shown}: {why}").as_bytes()));
            return Ok(None);
        }
        left_out.push(escape_line(format!("{shown} of {name}: {why}").as_bytes()));
        dropped += 1;
    }
}

/// Returns the index of the rule that a refusal is about, and the reason.
fn refused_rule(detail: &str) -> Option<(usize, &str)> {
    let (number, why) = detail.split_once("modifier ")?.1.split_once(": ")?;
    Some((number.parse::<usize>().ok()?.checked_sub(1)?, why))
}

fn ask_server(url: &RedisUrl) -> Result<Vec<AclUser>, CliError> {
    let ask = || {
        let mut connection = RedisSourceConnection::open(url)?;
        connection.log_in(url)?.map_or_else(|| AclUser::list(&mut connection), |refusal| Ok(Err(refusal)))
    };
    let unreachable = |error: io::Error| {
        let advice = certificate_advice(&error).unwrap_or("check that redis-cli can reach it from here");
        CliError::usage(format!("{}: {error}", url.name), advice)
    };
    ask().map_err(unreachable)?.map_err(|said| {
        let advice = "give the password in REDISCLI_AUTH, of a user with +acl|list; before Redis 6, run `CONFIG SET requirepass PASSWORD` at the cluster";
        CliError::usage(format!("{} does not list its users: {}", url.name, escape_line(said.as_bytes())), advice)
    })
}

/// No message has the file's name or one of its lines, since either may hold a password.
fn read_file(path: &str) -> Result<Vec<AclUser>, CliError> {
    let advice = "name redis://HOST:PORT, or a file with what `redis-cli ACL LIST` prints";
    let read = || {
        let source: Box<dyn Read> =
            if path == "-" { Box::new(io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
        let text = io::read_to_string(text::utf8_reader(source)?.take(FILE_BYTES_MAX + 1))?;
        if FILE_BYTES_MAX < text.len() as u64 { Err(io::Error::other("it is too large")) } else { Ok(text) }
    };
    let text = read().map_err(|error| CliError::usage(format!("the file cannot be read: {error}"), advice))?;
    let text = text.replace("\r\n", "\n");
    let lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim()).zip(1..);
    let users = lines.filter(|(line, _)| !is_noise(line)).map(|(line, number)| {
        AclUser::parse(line).or_else(|| AclUser::parse(&line.replace('\u{a0}', " "))).ok_or_else(|| {
            CliError::usage(
                format!("line {number} is not a whole line of ACL LIST, such as `user NAME on ~* +@all`"),
                advice,
            )
        })
    });
    let users = users.collect::<Result<Vec<_>, _>>()?;
    if users.is_empty() { Err(CliError::usage("the file has no users", advice)) } else { Ok(users) }
}

/// Whether a line is empty, a comment, or the prompt or a warning of redis-cli.
fn is_noise(line: &str) -> bool {
    line.split(' ')
        .next()
        .is_none_or(|word| word.is_empty() || word.starts_with('#') || word.ends_with('>') || word == "Warning:")
}
