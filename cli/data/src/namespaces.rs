//! What the namespaces of a cluster would do to keys that are copied into it.

use steadfast_cli::output::escape::escape_line;
use steadfast_client::api::units::format_size;
use steadfast_client::{Client, ClientError};

/// Returns a warning for each limit that applies to keys with `prefix`. Default TTLs apply only to those that are `imported`.
pub(crate) async fn namespace_warnings(
    client: &Client,
    prefix: &[u8],
    imported: bool,
) -> Result<Vec<String>, ClientError> {
    let mut warnings = Vec::new();
    for (name, namespace) in client.namespaces().await?.namespaces {
        let (name, own) =
            (escape_line(name.as_bytes()), namespace.prefix.strip_suffix('*').unwrap_or_default().as_bytes());
        if own.starts_with(prefix) || prefix.starts_with(own) {
            warnings.extend(namespace.quota_bytes.map(format_size).map(|size| {
                format!("warning: beyond its quota of {size}, the namespace {name} evicts or refuses keys, these too")
            }));
            let has_ttl = imported && namespace.default_ttl_ms.is_some();
            warnings.extend(
                has_ttl.then(|| format!("warning: keys without a TTL get the default of the namespace {name}")),
            );
        }
    }
    Ok(warnings)
}
