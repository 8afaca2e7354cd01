//! `steadfast role`, `steadfast user` and `steadfast token`: who may do what.

use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use steadfast_client::Client;
use steadfast_client::api::users::{GrantView, RoleRequest, TokenRequest, UserRequest};

use super::error::CliError;
use super::stderr::print_stderr;
use super::text;
use super::user_import::import_users;
use crate::output::CliCommandResult;
use crate::output::users::AclCliOutput;

/// Maximum bytes that are read of a password's file: more than any password has.
const PASSWORD_FILE_BYTES_MAX: u64 = 8 << 10;

pub(super) const ROLE_HELP: &str = "\
Manages roles, which grant access to keys and commands.

Examples:
  steadfast role set shop --write shop/ --read prices/ --watch prices/
  steadfast role set reports --read '*' --commands=-@dangerous
  steadfast role set reports --commands=+@all             changes the rules, and keeps the prefixes
  steadfast role set shop --replace --read shop/          drops all else that it allowed
  steadfast role set ops --admin
  steadfast role list
  steadfast role delete reports";

pub(super) const USER_HELP: &str = "\
Manages users. Changes also apply to open connections.

Examples:
  steadfast user set web --role shop                    authenticates with a token
  steadfast user set ada --role ops --password-file -   prompts for a password
  steadfast user set ada --disable
  steadfast user import redis://10.0.0.5:6379           Redis's users, with their passwords and rights
  steadfast user list
  steadfast user delete ada";

pub(super) const TOKEN_HELP: &str = "\
Creates and revokes tokens, for use with --token-file, as a bearer token, or as a Redis password.

Examples:
  steadfast token create web prod --ttl 90d > web.token
  steadfast token create web prod --ttl 90d --overlap 1h > new.token   the old one expires in an hour
  steadfast token revoke web prod
  steadfast user list                                                  shows names and expiry";

#[derive(Clone, Debug, clap::Subcommand)]
pub enum RoleSubcommand {
    /// List roles
    #[command(long_about = ROLE_HELP)]
    List,
    /// Create a role, or change those of its lists that are named
    #[command(long_about = ROLE_HELP)]
    Set {
        /// Role name
        name: String,
        /// Key prefix that may be read, or '*' for all. Repeatable, like the next three
        #[arg(long, value_name = "PREFIX")]
        read: Vec<String>,
        /// Key prefix that may be written and read
        #[arg(long, value_name = "PREFIX")]
        write: Vec<String>,
        /// Key prefix that may be watched
        #[arg(long, value_name = "PREFIX")]
        watch: Vec<String>,
        /// Channel prefix that may be published and subscribed to
        #[arg(long = "channel", value_name = "PREFIX")]
        channels: Vec<String>,
        /// Commands to allow, as in @string,del, or to deny, as in -@scripting [default: all]
        #[arg(long, value_name = "RULES", allow_hyphen_values = true)]
        commands: Vec<String>,
        /// Allow everything, including user and cluster management
        #[arg(long, conflicts_with_all = ["read", "write", "watch", "channels", "commands"])]
        admin: bool,
        /// Drop the permissions and rules that are not named
        #[arg(long)]
        replace: bool,
    },
    /// Delete an unused role
    #[command(long_about = ROLE_HELP)]
    Delete {
        /// Role name
        name: String,
    },
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum UserSubcommand {
    /// List users, with their roles and tokens
    #[command(long_about = USER_HELP)]
    List,
    /// Create or update a user
    #[command(long_about = USER_HELP)]
    Set {
        /// User name
        name: String,
        /// Comma-separated list of all the user's roles; '' for none
        #[arg(long = "role", value_name = "ROLES", value_delimiter = ',')]
        roles: Option<Vec<String>>,
        /// Read the password from this file; - prompts, or reads standard input
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Disable the user without deleting anything
        #[arg(long, conflicts_with = "enable")]
        disable: bool,
        /// Enable the user
        #[arg(long)]
        enable: bool,
    },
    /// Take over the users of a Redis, with their passwords and rights
    #[command(long_about = USER_HELP)]
    Import {
        /// redis://HOST:PORT, a file with the lines of ACL LIST, or - for standard input
        source: String,
    },
    /// Delete a user and its tokens
    #[command(long_about = USER_HELP)]
    Delete {
        /// User name
        name: String,
    },
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum TokenSubcommand {
    /// Create a token and print it once
    #[command(long_about = TOKEN_HELP)]
    Create {
        /// The token's user
        user: String,
        /// Token name, shown in lists and the audit log
        name: String,
        /// Lifetime, such as 90d [default: until revoked]
        #[arg(long, value_name = "DURATION")]
        ttl: Option<String>,
        /// Rotate the token of this name; the old one stays valid this long
        #[arg(long, value_name = "DURATION")]
        overlap: Option<String>,
    },
    /// Revoke a token immediately
    #[command(long_about = TOKEN_HELP)]
    Revoke {
        /// The token's user
        user: String,
        /// Token name
        name: String,
    },
}

impl RoleSubcommand {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        Ok(CliCommandResult::Access(match self {
            Self::List => AclCliOutput::Roles(client.users().await?),
            Self::Set { name, read, write, watch, channels, commands, admin, replace } => {
                let rules = commands.join(",").replace(", ", ",");
                // An empty rule is sent so that it is rejected: no rule at all would allow every command.
                let rules = rules.split([',', ' ']).filter(|_| !commands.is_empty());
                let commands = rules.map(str::to_owned).collect();
                let mut role = RoleRequest { admin, read, write, watch, channels, commands };
                if !replace
                    && !admin
                    && let Some(before) = client.users().await?.roles.remove(&name)
                {
                    role = keep_unnamed(role, before);
                }
                let mut view = client.set_role(&name, &role).await?;
                view.roles.retain(|other, _| *other == name);
                AclCliOutput::Roles(view)
            }
            Self::Delete { name } => client.delete_role(&name).await.map(|_| AclCliOutput::Deleted)?,
        }))
    }
}

/// Fills in the lists that are not `named`. An administrator's role has none: naming one makes it an ordinary role.
fn keep_unnamed(named: RoleRequest, before: GrantView) -> RoleRequest {
    if before.admin {
        return RoleRequest { admin: named == RoleRequest::default(), ..named };
    }
    let or = |named: Vec<String>, before| if named.is_empty() { before } else { named };
    RoleRequest {
        admin: false,
        read: or(named.read, before.read),
        write: or(named.write, before.write),
        watch: or(named.watch, before.watch),
        channels: or(named.channels, before.channels),
        commands: or(named.commands, before.commands),
    }
}

impl UserSubcommand {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        Ok(CliCommandResult::Access(match self {
            Self::List => AclCliOutput::Users(client.users().await?),
            Self::Set { name, mut roles, password_file, disable, enable } => {
                roles.iter_mut().for_each(|roles| roles.retain(|role| !role.is_empty()));
                let password = password_file.as_deref().map(read_password_file).transpose();
                let password = password.map_err(|why| CliError::Usage {
                    // Without the file's name: it may be the password itself.
                    what: format!("the password cannot be read: {why}"),
                    advice: "--password-file with a one-line file, or with - to type it".to_owned(),
                })?;
                let enabled = (enable || disable).then_some(enable);
                let mut view = client.set_user(&name, &UserRequest { roles, password, enabled }).await?;
                view.users.retain(|other, _| *other == name);
                AclCliOutput::Users(view)
            }
            Self::Import { source } => import_users(client, &source).await?,
            Self::Delete { name } => client.delete_user(&name).await.map(|_| AclCliOutput::Deleted)?,
        }))
    }
}

impl TokenSubcommand {
    pub(super) async fn run(self, client: &Client) -> Result<CliCommandResult, CliError> {
        Ok(CliCommandResult::Access(match self {
            Self::Create { user, name, ttl, overlap } => {
                AclCliOutput::Token(client.create_token(&user, &name, &TokenRequest { ttl, overlap }).await?)
            }
            Self::Revoke { user, name } => client.revoke_token(&user, &name).await.map(|_| AclCliOutput::Deleted)?,
        }))
    }
}

/// Reads a password. It is never an argument, which other users of the machine could see.
fn read_password_file(file: &Path) -> io::Result<String> {
    let source: Box<dyn Read> = match file.to_str() {
        Some("-") if io::stdin().is_terminal() => {
            let typed = rpassword::prompt_password("password: ")?;
            let is_same = typed == rpassword::prompt_password("again: ")?;
            return if is_same { Ok(typed) } else { Err(io::Error::other("the passwords do not match")) };
        }
        Some("-") => Box::new(io::stdin()),
        _ => Box::new(std::fs::File::open(file)?),
    };
    let text = io::read_to_string(text::utf8_reader(source.take(PASSWORD_FILE_BYTES_MAX))?)?;
    let line = text.trim_matches(['\r', '\n']);
    if line.contains(['\r', '\n']) {
        return Err(io::Error::other("it has several lines"));
    }
    if line.trim() != line {
        print_stderr("warning: the password begins or ends with white space, which clients must send too");
    }
    if line.contains(['\u{a0}', '\u{2007}', '\u{202f}']) {
        print_stderr("warning: the password has a no-break space, which differs from the space that people type");
    }
    Ok(line.to_owned())
}
