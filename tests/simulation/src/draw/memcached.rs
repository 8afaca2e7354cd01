//! Draws the lines of a memcached client.

use steadfast_state::permissions::AclCategory;

use super::{Draw, join_chosen};

impl Draw {
    pub(super) fn memcached_lines(&mut self) -> Vec<String> {
        if self.uses("compare-and-swap", 15) {
            let key = self.key(AclCategory::String);
            return vec![
                format!("gets {key}"),
                format!("cas {key} 3 {} $revision({key}) ={}", self.expiry_s(), self.value()),
            ];
        }
        let count = if self.has("pipelines", 60) && self.chance(35) { self.number(2..=4) } else { 1 };
        let request = |_| {
            if !self.client.has("binary") && self.uses("meta", 50) { self.meta_request() } else { self.text_request() }
        };
        vec![(0..count).map(request).collect::<Vec<_>>().join(" ; ")]
    }

    fn expiry_s(&mut self) -> String {
        match self.number(0..=19) {
            0 if !self.client.has("binary") => "-1".to_owned(),
            1..8 => self.ttl(1_000).to_string(),
            _ => "0".to_owned(),
        }
    }

    fn text_request(&mut self) -> String {
        let (key, other, is_binary) =
            (self.key(AclCategory::String), self.key(AclCategory::String), self.client.has("binary"));
        match self.number(0..=19) {
            0..3 if !is_binary && key != other => format!("get {key} {other}"),
            0..6 => format!("{} {key}", self.pick(&["get", "gets"])),
            6..13 => {
                let name = self.pick(&["set", "set", "set", "add", "replace", "append", "prepend"]);
                format!("{name} {key} {} {} ={}", self.pick(&[0, 7]), self.expiry_s(), self.value())
            }
            13 | 14 => format!("{} {key} 2", self.pick(&["incr", "decr"])),
            15 => format!("touch {key} {}", self.expiry_s()),
            16 => format!("{} {} {key}", self.pick(&["gat", "gats"]), self.expiry_s()),
            17 if self.uses("flushes", 50) => format!("flush_all {}", self.pick(&[0, 0, 1])),
            18 if !is_binary && !self.client.has("app") => self.pick(&["version", "stats", "verbosity 1"]).to_owned(),
            _ => format!("delete {key}"),
        }
    }

    fn meta_request(&mut self) -> String {
        let key = self.key(AclCategory::String);
        let (cas, ttl) =
            ((self.chance(30), format!("C$revision({key})")), (self.chance(30), format!("T{}", self.expiry_s())));
        match self.number(0..=9) {
            0..4 => join_chosen([
                (true, format!("mg {key} v c f")),
                (self.uses("miss leases", 60), format!("N{}", self.pick(&[1, 3_000]))),
                (self.chance(20), "R30".to_owned()),
            ]),
            4 | 5 => join_chosen([
                (true, format!("ms {key} F5")),
                (cas.0 && self.chance(30), "I".to_owned()),
                cas,
                ttl,
                (true, format!("={}", self.value())),
            ]),
            6 => format!("ms {key} M{} ={}", self.pick(&["E", "R", "A", "P", "S"]), self.value()),
            7 => join_chosen([(true, format!("md {key}")), cas, (self.chance(50), "I".to_owned())]),
            8 => join_chosen([
                (true, format!("ma {key} v D2")),
                (self.chance(50), "N0 J9".to_owned()),
                (self.chance(30), "MD".to_owned()),
            ]),
            _ => self.pick(&["mn".to_owned(), format!("me {key}")]),
        }
    }
}
