//! The settings of namespaces, printed.

use super::style::Style;
use super::tables::fitted;
use crate::api::duration::format_ms;
use crate::api::namespace::NamespacesView;

/// Returns them for people.
pub(super) fn table(view: &NamespacesView, style: Style) -> String {
    if view.namespaces.is_empty() {
        return "no namespaces".to_owned();
    }
    let rows = view.namespaces.iter().map(|(name, it)| {
        let settings = [
            it.quota_bytes.map(size),
            it.policy.clone(),
            it.default_ttl_ms.map(format_ms),
            it.max_value_bytes.map(size),
        ];
        let settings = settings.map(|setting| setting.unwrap_or_else(|| "-".to_owned()));
        [name.clone(), it.prefix.clone()].into_iter().chain(settings).collect()
    });
    let header = ["NAMESPACE", "PREFIX", "QUOTA", "POLICY", "DEFAULT TTL", "MAX VALUE"];
    fitted(&header, rows.collect(), &[], style)
}

/// Returns their names, for scripts.
pub(super) fn raw(view: &NamespacesView) -> Vec<u8> {
    view.namespaces.keys().flat_map(|name| [name.as_bytes(), b"\n"].concat()).collect()
}

/// Writes a size in the largest unit that loses nothing.
fn size(bytes: u64) -> String {
    let mut units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let (shift, unit) =
        units.find(|(shift, _)| *shift <= bytes.trailing_zeros()).unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}
