//! The options that every command takes.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_client::api::DATABASES;
use steadfast_client::api::session::Fence;
use steadfast_client::renewal::LoginFiles;
use steadfast_client::tls::{CA_ENV, CERT_ENV, Tls};
use steadfast_client::token::{TOKEN_FILE_ENV, Token};
use steadfast_client::{Client, ENDPOINTS_DEFAULT};

use super::args::parse_timeout;
use super::error::CliError;
use super::stderr::print_stderr;
use crate::output::style::OutputFormat;

pub(super) const ENDPOINTS_ENV: &str = "STEADFAST_ENDPOINTS";
/// The environment variable in which `steadfast lock` passes the lock's name and fencing token to its command.
const FENCE_ENV: &str = "STEADFAST_FENCE";
/// The environment variable in which `steadfast lock` passes on the fences of all locks around its command, from the
/// outermost to its own, and the endpoints at which it got its own: `NAME=TOKEN,...@ENDPOINTS`.
const FENCE_CHAIN_ENV: &str = "STEADFAST_FENCE_CHAIN";

/// What was read from pipes, by their paths. A pipe gives its content once, but a command may build several clients.
type PipeContents<T> = Mutex<BTreeMap<Vec<PathBuf>, T>>;

static PIPED_TOKENS: PipeContents<Token> = Mutex::new(BTreeMap::new());
static PIPED_TLS: PipeContents<Tls> = Mutex::new(BTreeMap::new());

/// What every command of the client takes.
#[derive(Clone, Debug, clap::Args)]
pub struct GlobalCliOptions {
    /// Node to connect to; repeat for failover
    #[arg(
        long = "endpoint",
        value_name = "HOST:PORT",
        global = true,
        env = ENDPOINTS_ENV,
        hide_env_values = true,
        default_values = ENDPOINTS_DEFAULT
    )]
    pub endpoints: Vec<String>,

    /// Authenticate with the token in this file
    #[arg(long, value_name = "FILE", global = true, env = TOKEN_FILE_ENV, hide_env_values = true)]
    pub token_file: Option<PathBuf>,

    /// Use TLS and trust the CAs in this file [default: the system's CAs]
    #[arg(long, value_name = "FILE", global = true, env = CA_ENV, hide_env_values = true)]
    pub ca: Option<PathBuf>,

    /// Client certificate and its private key, in one file
    #[arg(long, value_name = "FILE", global = true, env = CERT_ENV, hide_env_values = true)]
    pub cert: Option<PathBuf>,

    /// Database of the keys, 0 to 15 [default: 0; an export has all]
    #[arg(long, value_name = "N", global = true, value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    pub db: Option<u8>,

    /// Write keys only while this grant of a lock holds
    #[arg(long, value_name = "NAME=TOKEN", global = true, env = FENCE_ENV, hide_env_values = true)]
    pub fence: Option<Fence>,

    /// Make the keys that it writes ephemeral: they are deleted when this session ends
    #[arg(long, value_name = "ID", global = true)]
    pub session: Option<u64>,

    /// Let a write take effect once, however often it is run with this key
    #[arg(long, value_name = "KEY", global = true, value_parser = parse_idempotency_key)]
    pub idempotency_key: Option<String>,

    /// Also print each request as a curl command, with the token as `$(cat FILE)`
    #[arg(long, global = true)]
    pub show_curl: bool,

    /// Output format
    #[arg(short, long, value_name = "FORMAT", global = true, default_value = "table")]
    pub output: OutputFormat,

    /// Request timeout, such as 500ms or 10s; at most 30s
    #[arg(long, value_name = "DURATION", global = true, value_parser = parse_timeout)]
    pub timeout: Option<Duration>,

    /// Print only results and errors
    #[arg(short, long, global = true)]
    pub quiet: bool,

    /// Disable colours, like NO_COLOR=1
    #[arg(long, global = true)]
    pub no_color: bool,
}

/// What the `steadfast lock` that holds this process's fence has passed on besides.
pub(super) struct FenceChain {
    pub(super) outer_fences: Vec<Fence>,
    /// Whether that command had the endpoints of this one.
    pub(super) has_same_endpoints: bool,
}

impl GlobalCliOptions {
    pub fn build_client(&self) -> Result<Client, CliError> {
        let files = LoginFiles::watch(self.token_file.as_deref(), self.ca.as_deref(), self.cert.as_deref());
        let mut client = self.build_base_client()?;
        if let Some(path) = &self.token_file {
            client = client.with_token(read_or_recall(&PIPED_TOKENS, vec![path.clone()], || Token::read(path))?);
        }
        if let Some(db) = self.db {
            client = client.with_db(db);
        }
        if let Some(fence) = &self.fence {
            let outer_fences = self.fence_chain().map(|chain| chain.outer_fences).unwrap_or_default();
            client = client.with_fence(fence.clone()).with_outer_fences(outer_fences);
        }
        if let Some(session) = self.session {
            client = client.with_session(session);
        }
        if let Some(key) = &self.idempotency_key {
            client = client.with_idempotency_key(key);
        }
        if self.show_curl {
            client = client.showing_curl(self.token_file.clone(), print_stderr);
        }
        Ok(client.reloading(files))
    }

    /// Returns the chain that ends with this process's fence. Whoever unsets or replaces the fence is rid of the chain.
    pub(super) fn fence_chain(&self) -> Option<FenceChain> {
        let text = std::env::var(FENCE_CHAIN_ENV).ok()?;
        let (fences, endpoints) = text.split_once('@')?;
        let mut outer_fences = Fence::split(fences).ok()?;
        outer_fences.pop().filter(|last| Some(last) == self.fence.as_ref())?;
        Some(FenceChain { outer_fences, has_same_endpoints: endpoints == self.endpoints.join(",") })
    }

    /// Returns the environment variables that fence the writes of another `steadfast`. The innermost fence comes last.
    pub(super) fn fence_variables(&self, fences: &[Fence]) -> Vec<(&'static str, String)> {
        let Some(innermost) = fences.last() else { return Vec::new() };
        let chain = format!("{}@{}", Fence::join(fences), self.endpoints.join(","));
        vec![(FENCE_ENV, innermost.to_string()), (FENCE_CHAIN_ENV, chain)]
    }

    /// Returns the environment variables with which another `steadfast` connects as this process does.
    pub(super) fn connection_variables(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        let files = [(TOKEN_FILE_ENV, &self.token_file), (CA_ENV, &self.ca), (CERT_ENV, &self.cert)];
        let files =
            files.into_iter().filter_map(|(name, path)| Some((name, std::path::absolute(path.as_ref()?).ok()?.into())));
        files.chain((self.endpoints != ENDPOINTS_DEFAULT).then(|| (ENDPOINTS_ENV, self.endpoints.join(",").into())))
    }

    fn build_base_client(&self) -> Result<Client, CliError> {
        let (ca, cert) = (self.ca.as_deref(), self.cert.as_deref());
        if ca.or(cert).is_none() {
            return Ok(Client::new(&self.endpoints, self.timeout)?);
        }
        // With TLS options, the default endpoints use TLS too.
        let usual = ENDPOINTS_DEFAULT.map(|endpoint| endpoint.trim_start_matches("http://").to_owned());
        let is_usual = self.endpoints == ENDPOINTS_DEFAULT;
        let endpoints = if is_usual { &usual[..] } else { &self.endpoints };
        let paths = ca.into_iter().chain(cert).map(Path::to_path_buf).collect();
        let tls = read_or_recall(&PIPED_TLS, paths, || Tls::read(ca, cert))?;
        Ok(Client::encrypted(endpoints, self.timeout, tls)?)
    }
}

/// Reads regular files each time, and anything else only the first time.
fn read_or_recall<T: Clone, E>(
    piped: &PipeContents<T>,
    paths: Vec<PathBuf>,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    if paths.iter().all(|path| path.is_file()) {
        return read();
    }
    if let Some(content) = piped.lock().get(&paths) {
        return Ok(content.clone());
    }
    let content = read()?;
    piped.lock().insert(paths, content.clone());
    Ok(content)
}

fn parse_idempotency_key(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    is_valid.then(|| text.to_owned()).ok_or("use ASCII without spaces, such as a UUID")
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;

    use clap::{Args, FromArgMatches};

    use super::GlobalCliOptions;

    #[tokio::test]
    async fn a_token_from_a_pipe_serves_several_clients() {
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(b"secret").unwrap();
        drop(writer);
        let flag = format!("--token-file=/dev/fd/{}", reader.as_raw_fd());
        let command = GlobalCliOptions::augment_args(clap::Command::new("steadfast"));
        let matches = command.try_get_matches_from(["steadfast", flag.as_str()]).unwrap();
        let globals = GlobalCliOptions::from_arg_matches(&matches).unwrap();
        for _ in 0..2 {
            assert!(globals.build_client().is_ok());
        }
    }
}
