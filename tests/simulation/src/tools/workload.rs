//! What applications write to the cluster that is copied. It is little, but takes several batches.

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use steadfast_sim::machine::WALL_MS;

/// The length of the list `app/constant`, which is written once.
pub(super) const CONSTANT_ITEMS: i64 = 60;
const ITEM_BYTES: usize = 9_000;
const ACCOUNTS: usize = 50;
const FAR_MS: u64 = WALL_MS + 86_400_000;

fn item(label: impl std::fmt::Display) -> String {
    format!("{label}{}", ".".repeat(ITEM_BYTES))
}

pub(super) fn first_day() -> Vec<String> {
    let mut commands = Vec::from_iter((0..CONSTANT_ITEMS).map(|at| format!("RPUSH app/constant {}", item(at))));
    commands.extend((0..10).map(|at| format!("HSET app/hash f{at} {}", item(at))));
    commands.extend((0..10).map(|at| format!("RPUSH app/queue {}", item(at))));
    commands.extend([format!("PEXPIREAT app/hash {FAR_MS}"), "MSET app/first 1 last 1".to_owned()]);
    commands
}

/// Returns writes of which many would show if they ran twice. They begin and end in database 0.
pub(super) fn day(random: &mut Xoshiro256PlusPlus) -> Vec<String> {
    let label: u16 = random.random();
    let accounts = if random.random_bool(0.6) { ACCOUNTS } else { 2 };
    let mut commands = Vec::from_iter((0..accounts).map(|at| format!("SET app/account{at} {}", item(label))));
    for _ in 0..12 {
        let at = random.random_range(0..10);
        let drawn = match random.random_range(0..40) {
            0..4 => format!("RPUSH app/queue {}", item(label)),
            4..7 => "LPOP app/queue".to_owned(),
            7..11 => format!("HSET app/hash f{at} {}", item(label)),
            11..13 => format!("HDEL app/hash f{at}"),
            13..18 => format!("INCR counter{at}"),
            18..22 => format!("DEL app/account{at} counter{at}"),
            22..25 => format!("ZINCRBY app/scores 1 m{at}"),
            25..27 => format!("PEXPIREAT app/queue {}", FAR_MS + u64::from(label)),
            27..29 => "COPY app/queue app/copy REPLACE".to_owned(),
            29 => "SELECT 3;FLUSHDB;SELECT 0".to_owned(),
            _ => format!("SELECT 3;APPEND app/note{at} {label};SELECT 0"),
        };
        commands.extend(drawn.split(';').map(str::to_owned));
    }
    commands
}
