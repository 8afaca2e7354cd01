//! Operating system counters: CPU time, memory and disk writes of processes, and machine load.

use procfs::process::Process;
use procfs::{CurrentSI, KernelStats};

/// The machine's cumulative busy and idle time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct MachineBusyIdleCpuTimes {
    busy: u64,
    idle: u64,
}

/// What some processes have used.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ProcessUsage {
    /// The processor time of each process.
    pub(crate) cpu_s: Vec<f64>,
    pub(crate) disk_written_bytes: u64,
    pub(crate) memory_bytes: u64,
}

impl MachineBusyIdleCpuTimes {
    /// Reads the machine's times, which are all zeros where the system does not report them.
    pub(crate) fn now() -> Self {
        let Ok(KernelStats { total, .. }) = KernelStats::current() else { return Self::default() };
        let idle = total.idle + total.iowait.unwrap_or_default();
        let kernel = total.system + total.irq.unwrap_or_default() + total.softirq.unwrap_or_default();
        Self { busy: total.user + total.nice + kernel + total.steal.unwrap_or_default(), idle }
    }
}

pub(crate) fn busy_fraction_since(then: MachineBusyIdleCpuTimes) -> f64 {
    let now = MachineBusyIdleCpuTimes::now();
    let busy = now.busy.saturating_sub(then.busy);
    let idle = now.idle.saturating_sub(then.idle);
    busy as f64 / (busy + idle).max(1) as f64
}

pub(crate) fn available_cpus() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

pub(crate) fn peak_memory_bytes(pid: i32) -> Result<u64, String> {
    let status = Process::new(pid).and_then(|process| process.status());
    let status = status.map_err(|error| format!("cannot read the memory of process {pid}: {error}"))?;
    status.vmhwm.map(|kib| kib << 10).ok_or_else(|| format!("process {pid} has exited"))
}

impl ProcessUsage {
    pub(crate) fn for_pids(pids: &[i32]) -> Result<Self, String> {
        let mut sum = Self::default();
        for pid in pids {
            let read = || {
                let process = Process::new(*pid)?;
                Ok((process.stat()?, process.io()?))
            };
            let (stat, io) = read().map_err(|error: procfs::ProcError| {
                format!("cannot read the resource usage of process {pid}: {error}")
            })?;
            sum.cpu_s.push((stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64);
            sum.disk_written_bytes += io.write_bytes;
            sum.memory_bytes += stat.rss * procfs::page_size();
        }
        Ok(sum)
    }

    pub(crate) fn since(&self, then: &Self) -> Self {
        Self {
            cpu_s: self.cpu_s.iter().zip(&then.cpu_s).map(|(now, then)| now - then).collect(),
            disk_written_bytes: self.disk_written_bytes.saturating_sub(then.disk_written_bytes),
            memory_bytes: self.memory_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_cpu_and_memory_usage_is_read_from_the_os() {
        let own = i32::try_from(std::process::id()).expect("a pid");
        let usage = ProcessUsage::for_pids(&[own, own]).expect("it is there");
        assert!(0 < usage.memory_bytes && usage.since(&usage).cpu_s == [0.0; 2]);
        assert!(ProcessUsage::for_pids(&[i32::MAX]).is_err());
        assert!((0.0..=1.0).contains(&busy_fraction_since(MachineBusyIdleCpuTimes::now())));
    }
}
