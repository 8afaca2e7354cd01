//! Makes a failing script as short as it can be while it fails in the same way (Zeller's delta debugging).

use crate::script::{CLUSTER, Line, SETTINGS, Script};

/// Most runs that shrinking one script may take.
const RUNS_MAX: usize = 400;

struct Shrinker<F> {
    script: Script,
    fails: F,
    runs: usize,
}

/// Returns what kind of violation this is: its text up to the first colon.
pub(crate) fn kind_of(violation: &str) -> String {
    violation.split(':').next().unwrap_or_default().replace(|c: char| c.is_ascii_digit(), "")
}

pub(crate) fn shrink(script: Script, fails: impl FnMut(&Script) -> bool) -> Script {
    let mut shrinker = Shrinker { script, fails, runs: 0 };
    loop {
        let before = shrinker.script.clone();
        shrinker.remove_lines();
        shrinker.remove_parts();
        if shrinker.script == before {
            return before;
        }
    }
}

fn is_declaration(line: &Line) -> bool {
    line.actor == CLUSTER || line.actor == SETTINGS || line.declares_client()
}

impl<F: FnMut(&Script) -> bool> Shrinker<F> {
    /// Keeps a change if the script still fails.
    fn attempt(&mut self, change: impl FnOnce(&mut Vec<Line>)) -> bool {
        let mut script = self.script.clone();
        change(&mut script.lines);
        self.runs += 1;
        let is_kept = script != self.script && self.runs <= RUNS_MAX && (self.fails)(&script);
        if is_kept {
            self.script = script;
        }
        is_kept
    }

    fn remove_lines(&mut self) {
        let mut actors: Vec<_> =
            self.script.lines.iter().map(|line| line.actor.clone()).filter(|it| it != CLUSTER).collect();
        actors.sort();
        actors.dedup();
        for actor in actors {
            self.attempt(|lines| lines.retain(|line| line.actor != actor));
        }
        let first = self.script.lines.iter().take_while(|line| is_declaration(line)).count();
        let mut chunk = self.script.lines.len() - first;
        while 1 < chunk {
            chunk = chunk.div_ceil(2);
            // From the end, since what follows a failure has no part in it.
            let mut end = self.script.lines.len();
            while first < end {
                let start = end.saturating_sub(chunk).max(first);
                self.attempt(|lines| drop(lines.drain(start..end)));
                end = start;
            }
        }
    }

    /// Removes options of declarations, and requests of pipelines.
    fn remove_parts(&mut self) {
        for at in 0..self.script.lines.len() {
            let line = self.script.lines[at].clone();
            let (kept, is_declaration) = (if line.declares_client() { 2 } else { 0 }, is_declaration(&line));
            for word in (kept..line.words.len()).rev() {
                let words = &self.script.lines[at].words;
                // A transaction stays whole, since what is queued gets no reply of its own.
                let is_frame = |word: &String| ["MULTI", "EXEC", "DISCARD", "SELECT"].contains(&word.as_str());
                if is_declaration {
                    self.attempt(|lines| drop(lines[at].words.remove(word)));
                } else if (word == 0 && line.late_ms().is_none()
                    || 0 < word && words.get(word - 1).is_some_and(|it| it == ";"))
                    && words.get(word).is_some_and(|it| !is_frame(it))
                    && words.iter().any(|it| it == ";")
                {
                    let end = words[word..].iter().position(|it| it == ";");
                    let range = end.map_or(word.saturating_sub(1)..words.len(), |end| word..word + end + 1);
                    self.attempt(|lines| drop(lines[at].words.drain(range)));
                }
            }
        }
    }
}

#[test]
fn shrinking_keeps_only_what_a_failure_needs() {
    let lines: String = (1..60).map(|at| format!("{at} c{} GET k1 ; SET k{at} v ; GET k2\n", at % 3)).collect();
    let script =
        Script::parse(&format!("0 cluster nodes=3 shards=2\n0 c1 connect redis db=1\n0 c2 connect http\n{lines}"));
    let fails = |it: &Script| ["shards=2", "redis", "k10", "k43"].iter().all(|word| it.mentions(word));
    let shrunk = shrink(script, fails);
    assert_eq!(shrunk, Script::parse("0 cluster shards=2\n0 c1 connect redis\n10 c1 SET k10 v\n43 c1 SET k43 v"));
    assert_eq!(Script::parse(&shrunk.to_string()), shrunk);
}
