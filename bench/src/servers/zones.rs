//! Makes one machine behave like three zones: relays delay what servers say to each other, and strace delays their syncs.
//! Neither needs root, and both treat all kinds of server alike.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::Duration;

use crate::clock::{self, Nanos};
use crate::tally::new_latency_histogram;

/// Longer delays would need other timers in the servers.
const DELAY_MS_MAX: f64 = 50.0;
const CHUNK_BYTES: usize = 64 << 10;
/// The chunks that one direction of a connection may have under way.
const CHUNKS_MAX: usize = 1_024;
/// For how long a round trip or a sync is measured at most.
pub(super) const PROBE_TIME: Nanos = clock::SECOND;

/// What is added to the round trips between servers, and to their syncs.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct ZoneDelays {
    /// Delay added to each round trip between servers, such as 2ms or 0.7ms; at most 50ms
    #[arg(long, value_name = "DELAY", value_parser = parse_delay)]
    pub(crate) round_trip: Option<Duration>,

    /// Delay added to each sync of a server, such as 2ms; needs strace
    #[arg(long, value_name = "DELAY", value_parser = parse_delay)]
    pub(crate) sync_time: Option<Duration>,
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    let ms =
        text.strip_suffix("ms").and_then(|ms| ms.parse::<f64>().ok()).filter(|ms| 0.0 < *ms && *ms <= DELAY_MS_MAX);
    let ms = ms
        .ok_or_else(|| format!("give a number above 0 and up to {DELAY_MS_MAX}, followed by ms, as in 2ms or 0.7ms"))?;
    Ok(Duration::from_secs_f64(ms / 1e3))
}

impl ZoneDelays {
    pub(crate) fn is_set(self) -> bool {
        self.round_trip.is_some() || self.sync_time.is_some()
    }

    /// Returns the address at which other servers reach the one at `address`. Its relay runs until this program ends.
    pub(super) fn relay_to(self, address: SocketAddr) -> io::Result<SocketAddr> {
        let Some(round_trip) = self.round_trip else { return Ok(address) };
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let relay = listener.local_addr()?;
        thread::Builder::new().spawn(move || {
            // A connection that cannot be relayed is closed, as by a server that is not up yet, and is dialled again.
            for near in listener.incoming().flatten() {
                drop(TcpStream::connect(address).and_then(|far| {
                    carry(near.try_clone()?, far.try_clone()?, round_trip / 2)?;
                    carry(far, near, round_trip / 2)
                }));
            }
        })?;
        Ok(relay)
    }

    /// Returns the median round trip between two servers, in microseconds.
    pub(crate) fn measure_round_trip_us(self) -> io::Result<f64> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let mut near = TcpStream::connect(self.relay_to(listener.local_addr()?)?)?;
        let (mut far, _) = listener.accept()?;
        let (mut times, end) = (new_latency_histogram(), clock::now() + PROBE_TIME);
        while let began = clock::now()
            && began < end
        {
            near.write_all(&[0]).and_then(|()| far.read_exact(&mut [0]))?;
            far.write_all(&[0]).and_then(|()| near.read_exact(&mut [0]))?;
            times.saturating_record(clock::now() - began);
        }
        Ok(times.value_at_quantile(0.5) as f64 / 1e3)
    }

    /// Returns `command` with its syncs delayed. It keeps its process id, since strace detaches itself.
    pub(super) fn with_slow_syncs(self, command: Command) -> Command {
        let Some(sync_time) = self.sync_time else { return command };
        let mut traced = Command::new("strace");
        traced.args(["-D", "-f", "-qq", "--seccomp-bpf", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"]);
        traced.arg(format!("inject=fsync,fdatasync:delay_enter={}", sync_time.as_micros()));
        traced.arg(command.get_program()).args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => traced.env(name, value),
                None => traced.env_remove(name),
            };
        }
        traced
    }
}

/// Starts to pass on what `source` sends, `delay` later, until either side closes.
#[expect(clippy::disallowed_methods, reason = "a runtime's timers count in whole milliseconds")]
fn carry(mut source: TcpStream, mut sink: TcpStream, delay: Duration) -> io::Result<()> {
    sink.set_nodelay(true)?;
    let (sender, chunks) = sync_channel::<(Nanos, Vec<u8>)>(CHUNKS_MAX);
    thread::Builder::new().spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        while let Ok(count @ 1..) = source.read(&mut buffer)
            && sender.send((clock::now() + clock::to_nanos(delay), buffer[..count].to_vec())).is_ok()
        {}
    })?;
    thread::Builder::new().spawn(move || {
        let deliver = |(due, chunk): (Nanos, Vec<u8>)| {
            thread::sleep(Duration::from_nanos(due.saturating_sub(clock::now())));
            sink.write_all(&chunk)
        };
        // The servers notice a broken connection by themselves.
        drop(chunks.into_iter().try_for_each(deliver));
        drop(sink.shutdown(Shutdown::Both));
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_adds_its_round_trip() {
        let delays = ZoneDelays { round_trip: parse_delay("4.5ms").ok(), sync_time: None };
        assert!(4_500.0 <= delays.measure_round_trip_us().expect("loopback works"));
    }

    #[test]
    fn a_delay_needs_its_unit_and_is_bounded() {
        for bad in ["", "2", "ms", "0ms", "-1ms", "51ms", "1s", "NaNms", "infms"] {
            assert!(parse_delay(bad).is_err(), "{bad}");
        }
    }
}
