//! Client errors, and what each implies about the request's outcome.

use std::fmt;

use reqwest::header::HeaderMap;

use super::tls::TlsError;
use super::token::TokenError;
use crate::api::problem::{Outcome, Problem, code, without_error_number};
use crate::api::units::NoDuration;
use crate::exit::Exit;

/// Why a call has no answer.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// An endpoint is not `host:port`.
    #[error("the endpoint \"{text}\" cannot be used: {why}")]
    BadEndpoint {
        /// What was given.
        text: String,
        /// What is wrong with the text.
        why: String,
    },
    /// No endpoint took the request: none could be connected to, or none answered. Nothing was done.
    #[error("no endpoint could be reached ({})", format_tried_endpoints(tried))]
    Unreachable {
        /// The endpoints that were tried, each with why it did not take the request.
        tried: Vec<(String, String)>,
    },
    /// The request was sent, or part of it, and no answer came.
    #[error("{endpoint} did not respond: {why}")]
    NoAnswer {
        /// Where the request was sent.
        endpoint: String,
        /// What was seen instead of an answer.
        why: String,
        /// Whether the request could change anything.
        mutates: bool,
    },
    /// A node answered with an error.
    #[error("{}: {}", problem.title, problem.detail)]
    Problem {
        /// The endpoint of the node that answered.
        endpoint: String,
        /// The headers of the node's answer.
        headers: Box<HeaderMap>,
        /// What the node said.
        problem: Box<Problem>,
    },
    /// The response did not come from a steadfast node.
    #[error("{endpoint} {why}; is it a steadfast node?")]
    Strange {
        /// Where the response came from.
        endpoint: String,
        /// What is strange about the response.
        why: String,
        /// Whether the request could change anything.
        mutates: bool,
    },
}

/// Any error of this module, for functions that meet several: all convert with `?`.
///
/// It prints what happened and what to do next, also where `main` returns it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A call has no answer.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The token cannot be loaded.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// A text is no duration.
    #[error(transparent)]
    Duration(#[from] NoDuration),
    /// A file for TLS cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        match self {
            Self::Client(error) if !error.advice().is_empty() => {
                write!(f, "\n  next   {}", error.advice())
            }
            Self::Client(_) | Self::Token(_) | Self::Duration(_) | Self::Tls(_) => Ok(()),
        }
    }
}

impl ClientError {
    /// Sorts out why a request was not answered.
    pub(super) fn from_send_error(endpoint: &str, mutates: bool, error: &reqwest::Error) -> Self {
        let endpoint = endpoint.to_owned();
        if error.is_connect() || is_certificate_rejected(&root_cause(error)) {
            return Self::Unreachable { tried: vec![(endpoint, root_cause(error))] };
        }
        let why = match root_cause(error) {
            _ if error.is_timeout() => "no response in time".to_owned(),
            // Each node has both ports, and they are easily mixed up.
            why if why == NOT_HTTP_MESSAGE => "the response is not HTTP; is it a node's --peer port?".to_owned(),
            why => why,
        };
        Self::NoAnswer { endpoint, why, mutates }
    }

    /// Whether a node has answered with this [code].
    pub fn has_code(&self, code: &str) -> bool {
        matches!(self, Self::Problem { problem, .. } if problem.code == code)
    }

    /// Whether an idempotent request may succeed if it is sent again.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::NoAnswer { .. } => true,
            Self::Problem { problem, .. } => [408, 429, 503, 504].contains(&problem.status),
            Self::BadEndpoint { .. } | Self::Strange { .. } => false,
        }
    }

    /// Whether a node and this client do not accept each other's certificates.
    #[doc(hidden)]
    pub fn is_of_certificates(&self) -> bool {
        let is_refusal = |why: &str| is_certificate_rejected(why) || why.contains(UNTRUSTED_CERT_MESSAGE);
        matches!(self, Self::Unreachable { tried } if tried.iter().any(|(_, why)| is_refusal(why)))
    }

    /// Whether a membership change was rejected because the cluster has changed since it was planned.
    pub fn is_of_old_plan(&self) -> bool {
        self.has_code(code::PLAN_OUTDATED)
    }

    /// Returns what became of the request.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::BadEndpoint { .. } | Self::Unreachable { .. } => Outcome::NotApplied,
            Self::Problem { problem, .. } => problem.outcome,
            Self::NoAnswer { mutates, .. } | Self::Strange { mutates, .. } => {
                if *mutates {
                    Outcome::Unknown
                } else {
                    Outcome::NotApplied
                }
            }
        }
    }

    /// Returns the exit code of a command that fails with this error.
    pub fn exit(&self) -> Exit {
        match (self, self.outcome()) {
            (_, Outcome::Unknown) => Exit::OutcomeUnknown,
            (Self::BadEndpoint { .. }, _) => Exit::Usage,
            (Self::Unreachable { .. } | Self::NoAnswer { .. }, _) => Exit::Unavailable,
            (Self::Strange { .. }, _) => Exit::Unexpected,
            (Self::Problem { problem, .. }, _) => Exit::of(problem),
        }
    }

    /// Returns what to type or do next.
    pub fn advice(&self) -> String {
        match self {
            Self::BadEndpoint { .. } => "--endpoint 127.0.0.1:7301".to_owned(),
            Self::Unreachable { tried } if tried.iter().any(|(_, why)| is_certificate_rejected(why)) => {
                "--cert FILE, or STEADFAST_CERT: a client certificate that the nodes \
                 trust, with its key"
                    .to_owned()
            }
            Self::Unreachable { tried } if tried.iter().any(|(_, why)| why.contains("for name")) => {
                "--endpoint with a name from the node's certificate".to_owned()
            }
            Self::Unreachable { tried } if tried.iter().any(|(_, why)| why.contains(UNTRUSTED_CERT_MESSAGE)) => {
                "--ca FILE, or STEADFAST_CA: the CA that signed the nodes' certificates".to_owned()
            }
            Self::Unreachable { .. } => {
                "start a local cluster with `steadfast dev`, or point --endpoint HOST:PORT at a \
                 running node"
                    .to_owned()
            }
            Self::Problem { problem, .. } => problem.hint.clone().unwrap_or_default(),
            Self::NoAnswer { mutates: true, .. } | Self::Strange { mutates: true, .. } => {
                "check the outcome with `steadfast get KEY` or `steadfast cluster status` before \
                 you retry; --endpoint must be a node's --http, not its --peer"
                    .to_owned()
            }
            Self::NoAnswer { .. } | Self::Strange { .. } => {
                "try again, or check `steadfast cluster status`; --endpoint must be a node's \
                 --http, not its --peer"
                    .to_owned()
            }
        }
    }
}

/// The message for a response that is not HTTP.
const NOT_HTTP_MESSAGE: &str = "invalid HTTP version parsed";

/// The message for an untrusted server certificate.
const UNTRUSTED_CERT_MESSAGE: &str = "invalid peer certificate";

/// Whether a node rejected or required a client certificate. That happens in the handshake, so any
/// request already sent was not read.
fn is_certificate_rejected(why: &str) -> bool {
    let alert = why.strip_prefix("received fatal alert: ");
    alert.is_some_and(|alert| alert.contains("Certificate") || alert == "UnknownCA")
}

pub(super) fn root_cause(error: &dyn std::error::Error) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    without_error_number(&deepest.to_string()).to_owned()
}

fn format_tried_endpoints(tried: &[(String, String)]) -> String {
    let each: Vec<_> = tried.iter().map(|(endpoint, why)| format!("{endpoint}: {why}")).collect();
    each.join(", ")
}
