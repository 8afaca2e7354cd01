//! The limits on keys, values and requests that a cluster must have, to serve the keys of a backup.

use std::io;

use steadfast_backup::lines::export::key_lines;
use steadfast_backup::lines::import::check_import_line;
use steadfast_client::api::backup::RestoreNeeds;
use steadfast_codec::limits::VALUE_BYTES_MAX;
use steadfast_codec::types::LogTime;
use steadfast_state::machine::StoredKeyValue;
use steadfast_state::values::collection::Collection;
use steadfast_sys::mutant::Mutant;

pub(super) fn raise_needs(needs: &mut RestoreNeeds, stored: &StoredKeyValue) -> io::Result<()> {
    let unsupported = |why: String| {
        let key = stored.key().escape_ascii();
        io::Error::new(io::ErrorKind::Unsupported, format!("the key \"{key}\" cannot be stored: {why}"))
    };
    needs.key_bytes_max = needs.key_bytes_max.max(stored.key().len());
    needs.value_bytes_max = needs.value_bytes_max.max(stored.as_string().map_or(0, |it| it.value_bytes().len()));
    let Some(collection) = stored.as_unpacked() else { return Ok(()) };
    if Mutant::RestoreRefusesProducers.is_enabled()
        && matches!(collection, Collection::Stream(it) if 0 < it.noted_messages())
    {
        return Err(unsupported("it has the state of producers".to_owned()));
    }
    // No setting is below this. A larger item has several words, which only an import's check tells apart.
    if collection.entries().iter().all(|item| item.bytes().len() <= VALUE_BYTES_MAX) {
        return Ok(());
    }
    for line in key_lines(stored, LogTime(0)) {
        let mut text = Vec::new();
        line.push_to(&mut text);
        check_import_line(&text, needs).map_err(unsupported)?;
    }
    Ok(())
}
