//! Operating system counters: CPU time, memory and disk writes of processes, and machine load.

use procfs::process::Process;
use procfs::{CurrentSI, KernelStats};

/// How busy the machine was until a moment.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Machine {
    busy: u64,
    idle: u64,
}

/// What processes took.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) cpu_s: f64,
    /// Bytes that they caused to be written to devices.
    pub(crate) written: u64,
    /// Bytes of memory that they have now.
    pub(crate) memory: u64,
}

impl Machine {
    /// Returns how busy it was so far. All zeros where the system does not say.
    pub(crate) fn now() -> Self {
        let Ok(KernelStats { total, .. }) = KernelStats::current() else { return Self::default() };
        let idle = total.idle + total.iowait.unwrap_or_default();
        let kernel =
            total.system + total.irq.unwrap_or_default() + total.softirq.unwrap_or_default();
        Self { busy: total.user + total.nice + kernel + total.steal.unwrap_or_default(), idle }
    }
}

/// Returns which part of the machine was busy since then.
pub(crate) fn busy_since(then: Machine) -> f64 {
    let now = Machine::now();
    let busy = now.busy.saturating_sub(then.busy);
    let idle = now.idle.saturating_sub(then.idle);
    busy as f64 / (busy + idle).max(1) as f64
}

/// Returns how many processors there are for this process.
pub(crate) fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

impl Usage {
    /// Returns what these processes took so far.
    pub(crate) fn of(pids: &[i32]) -> Result<Self, String> {
        let mut sum = Self::default();
        for pid in pids {
            let read = || {
                let process = Process::new(*pid)?;
                Ok((process.stat()?, process.io()?))
            };
            let (stat, io) = read().map_err(|error: procfs::ProcError| {
                format!("cannot read the resource usage of process {pid}: {error}")
            })?;
            sum.cpu_s += (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64;
            sum.written += io.write_bytes;
            sum.memory += stat.rss * procfs::page_size();
        }
        Ok(sum)
    }

    pub(crate) fn since(self, then: Self) -> Self {
        Self {
            cpu_s: self.cpu_s - then.cpu_s,
            written: self.written.saturating_sub(then.written),
            memory: self.memory,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_read_from_the_os() {
        let own = i32::try_from(std::process::id()).expect("a pid");
        let usage = Usage::of(&[own, own]).expect("it is there");
        assert!(0 < usage.memory && usage.since(usage).cpu_s == 0.0);
        assert!(Usage::of(&[i32::MAX]).is_err());
        assert!((0.0..=1.0).contains(&busy_since(Machine::now())));
    }
}
