//! The addresses of nodes, as people write them.

use super::error::ClientError;

/// Returns the endpoints in texts that may each name several, with commas or spaces between them.
pub(super) fn parse_endpoint_list(texts: &[String], usual_scheme: &str) -> Result<Vec<String>, ClientError> {
    let mut endpoints = Vec::new();
    for text in texts {
        check_has_no_login(text)?;
        let names = text.split([',', ' ', '\t', '\r', '\n']).filter(|name| !name.is_empty());
        let before = endpoints.len();
        for name in names {
            endpoints.push(parse_endpoint(name, usual_scheme)?);
        }
        if endpoints.len() == before {
            let (text, why) = (text.clone(), "it names none".to_owned());
            return Err(ClientError::BadEndpoint { text, why });
        }
    }
    Ok(endpoints)
}

/// Refuses an address with a login, and leaves that out of the error. A password may have any character.
fn check_has_no_login(text: &str) -> Result<(), ClientError> {
    let Some((_, host)) = text.rsplit_once('@') else { return Ok(()) };
    let why = "it must be host:port and nothing more; a login goes into a token file".to_owned();
    Err(ClientError::BadEndpoint { text: format!("***@{host}"), why })
}

pub(super) fn uses_tls(endpoints: &[String]) -> bool {
    endpoints.iter().any(|endpoint| endpoint.starts_with("https://"))
}

/// Returns `text` as `http://host:port` or `https://host:port`.
pub(super) fn parse_endpoint(text: &str, usual_scheme: &str) -> Result<String, ClientError> {
    check_has_no_login(text)?;
    let refuse = |why: &str| ClientError::BadEndpoint { text: text.to_owned(), why: why.to_owned() };
    let (named, authority) = text.split_once("://").unwrap_or(("", text));
    let scheme = if named.is_empty() { usual_scheme } else { named }.to_ascii_lowercase();
    if !["http", "https"].contains(&scheme.as_str()) {
        return Err(refuse("only http and https are supported"));
    }
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    if authority.is_empty() || authority.contains(['/', '?', '#']) {
        return Err(refuse("it must be host:port and nothing more"));
    }
    let url = format!("{scheme}://{authority}");
    let parsed = reqwest::Url::parse(&url).map_err(|error| refuse(&error.to_string()))?;
    // With a scheme, its default port applies, as behind a proxy.
    let is_usual = authority.ends_with(if scheme == "https" { ":443" } else { ":80" });
    if named.is_empty() && parsed.port().is_none() && !is_usual {
        return Err(refuse("it has no port; the default is 7301"));
    }
    Ok(url)
}
