//! Which servers to start, as the command line names them: `etcd`, `steadfast:shards=1,nodes=1`.

use std::path::PathBuf;
use std::str::FromStr;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BenchedSystemKind {
    Steadfast,
    Etcd,
    /// Redis or Valkey: a primary with two replicas, all of which sync each write before replying.
    Redis,
    /// One server without persistence.
    RedisStandalone,
    /// One memcached.
    Memcached,
    /// `examples/bare.rs`: HTTP and a map, and nothing else.
    Bare,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BenchServerSpec {
    pub(crate) name: String,
    pub(crate) kind: BenchedSystemKind,
    /// `None`: search for the program.
    pub(crate) binary: Option<PathBuf>,
    /// `None`: automatic shards.
    pub(crate) shards: Option<u32>,
    pub(crate) nodes: u16,
    /// Whether clients and nodes speak TLS.
    pub(crate) tls: bool,
    /// Whether clients know only the first node's address, as most applications do. Otherwise they ask each leader.
    pub(crate) has_one_address: bool,
    /// Whether nodes open a memcached port, which older releases lack.
    pub(crate) has_memcached_port: bool,
    pub(crate) eviction: Option<String>,
    /// The memory for data at which Redis or memcached evicts. `None`: it never does.
    pub(crate) data_bytes_max: Option<u64>,
    /// Further settings, as lines of a settings file: a node refuses an unknown key there, but not an unknown variable.
    pub(crate) settings: Vec<String>,
}

impl FromStr for BenchServerSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, settings) = text.split_once(':').unwrap_or((text, ""));
        let kind = match name {
            "steadfast" => BenchedSystemKind::Steadfast,
            "etcd" => BenchedSystemKind::Etcd,
            "redis" | "valkey" => BenchedSystemKind::Redis,
            "memcached" => BenchedSystemKind::Memcached,
            "bare" => BenchedSystemKind::Bare,
            _ => return Err("it must be steadfast, etcd, valkey, redis, memcached or bare".to_owned()),
        };
        let mut spec = Self {
            name: text.to_owned(),
            kind,
            binary: None,
            shards: None,
            nodes: 3,
            tls: false,
            has_one_address: kind == BenchedSystemKind::Steadfast,
            has_memcached_port: false,
            eviction: None,
            data_bytes_max: None,
            settings: Vec::new(),
        };
        for setting in settings.split(',').filter(|it| !it.is_empty()) {
            let (key, value) = setting.split_once('=').ok_or("write settings as shards=6,nodes=3")?;
            let no_number = |_| format!("{key} is a number");
            match key {
                "binary" => spec.binary = Some(value.into()),
                _ if kind != BenchedSystemKind::Steadfast => {
                    return Err(format!("{name} takes only binary=PATH"));
                }
                "shards" if value == "auto" => spec.shards = None,
                "shards" => spec.shards = Some(value.parse().or(Err("shards is a number, or auto"))?),
                "tls" => spec.tls = value.parse().or(Err("tls must be true or false"))?,
                "one_address" => spec.has_one_address = value.parse().or(Err("one_address must be true or false"))?,
                "eviction" => spec.eviction = Some(value.to_owned()),
                "nodes" => spec.nodes = value.parse().map_err(no_number)?,
                _ => spec.settings.push(settings_line(key, value)),
            }
        }
        if spec.shards == Some(0) || !matches!(spec.nodes, 1 | 3..=9) {
            return Err("nodes must be 1, or 3 to 9, and shards at least 1".to_owned());
        }
        Ok(spec)
    }
}

fn settings_line(key: &str, value: &str) -> String {
    let is_literal = value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok();
    // A JSON string is a TOML string.
    let value = if is_literal { value.to_owned() } else { serde_json::Value::from(value).to_string() };
    format!("{} = {value}\n", key.to_ascii_lowercase())
}

impl BenchServerSpec {
    /// Redis is measured in two forms: replicated and standalone.
    pub(crate) fn with_standalone_redis_variant(self) -> Vec<Self> {
        if self.kind != BenchedSystemKind::Redis {
            return vec![self];
        }
        let alone =
            Self { name: format!("{} alone", self.name), kind: BenchedSystemKind::RedisStandalone, ..self.clone() };
        vec![self, alone]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bench_server_specs_parse_with_their_settings() {
        let spec: BenchServerSpec = "steadfast:shards=48,nodes=1,segment_bytes=16MiB,threads=2".parse().expect("good");
        assert_eq!((spec.shards, spec.nodes), (Some(48), 1));
        assert_eq!(spec.settings, ["segment_bytes = \"16MiB\"\n", "threads = 2\n"]);
        assert_eq!("steadfast".parse::<BenchServerSpec>().expect("good").shards, None, "as in a new cluster");
        let redis: BenchServerSpec = "redis:binary=/opt/redis".parse().expect("good");
        assert_eq!(redis.with_standalone_redis_variant().len(), 2);
        for bad in ["", "mysql", "etcd:shards=1", "steadfast:shards=0", "steadfast:nodes=2", "steadfast:x"] {
            assert!(bad.parse::<BenchServerSpec>().is_err(), "{bad}");
        }
    }
}
