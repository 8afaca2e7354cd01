//! The flag by which the commands that read data directories leave out the end of a shard's log.

#[derive(Clone, Debug, clap::Args)]
pub struct StopBeforeFlag {
    /// Leave out this entry of a shard's log and all later ones, such as s1:5234; repeat for other shards
    #[arg(long = "stop-before", value_name = "SHARD:ENTRY", requires = "data", value_parser = parse_entry)]
    pub entries: Vec<(u32, u64)>,
}

fn parse_entry(text: &str) -> Result<(u32, u64), &'static str> {
    let parse = |(shard, entry): (&str, &str)| {
        Some((shard.strip_prefix(['s', 'S']).unwrap_or(shard).parse().ok()?, entry.parse().ok()?))
    };
    text.split_once(':').and_then(parse).ok_or("give the shard and the entry that the node has named, such as s1:5234")
}
