//! How busy this machine is.

use sysinfo::System;

/// This machine, or the container if that has limits.
pub(crate) struct MachineLoad {
    system: Option<System>,
    #[cfg(windows)]
    processor: windows::Processor,
}

impl MachineLoad {
    pub(crate) fn new() -> Self {
        let system = System::new();
        if let Err(error) = &system {
            log::warn!("cannot measure the load of this machine; reporting none: {error}");
        }
        Self {
            system: system.ok(),
            #[cfg(windows)]
            processor: windows::Processor::default(),
        }
    }

    /// Returns the processor time and memory in use, in percent.
    pub(crate) fn measure(&mut self) -> (f64, f64) {
        let Some(system) = &mut self.system else {
            return (0.0, 0.0);
        };
        #[cfg(not(windows))]
        let cpu = {
            system.refresh_cpu_usage();
            f64::from(system.global_cpu_usage())
        };
        #[cfg(windows)]
        let cpu = self.processor.measure();
        system.refresh_memory();
        let (used, total) = match system.cgroup_limits() {
            Some(limits)
                if limits.total_memory > 0 && limits.total_memory < system.total_memory() =>
            {
                (
                    limits.total_memory.saturating_sub(limits.free_memory),
                    limits.total_memory,
                )
            }
            _ => (system.used_memory(), system.total_memory()),
        };
        let memory = if total == 0 {
            0.0
        } else {
            used as f64 * 100.0 / total as f64
        };
        // More digits would change the record with each heartbeat.
        (
            one_digit(cpu.clamp(0.0, 100.0)),
            one_digit(memory.clamp(0.0, 100.0)),
        )
    }
}

fn one_digit(percent: f64) -> f64 {
    (percent * 10.0).round() / 10.0
}

/// `sysinfo` asks the performance counters of Windows, which can be switched off or damaged, and which Wine lacks.
#[cfg(windows)]
mod windows {
    /// The time that the processors were idle, and all of their time, at the last measurement.
    #[derive(Default)]
    pub(super) struct Processor(u64, u64);

    impl Processor {
        pub(super) fn measure(&mut self) -> f64 {
            let Ok((idle, kernel, user)) = winsafe::GetSystemTimes() else {
                return 0.0;
            };
            // The time of the kernel includes the idle time.
            let now = Self(idle.into(), u64::from(kernel) + u64::from(user));
            let last = std::mem::replace(self, now);
            let (idle, total) = (self.0.saturating_sub(last.0), self.1.saturating_sub(last.1));
            match total {
                0 => 0.0,
                total => 100.0 - idle as f64 * 100.0 / total as f64,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_figures_are_percentages() {
        let mut machine = MachineLoad::new();
        for _ in 0..2 {
            let (cpu, memory) = machine.measure();
            assert!((0.0..=100.0).contains(&cpu), "{cpu}");
            assert!((0.0..=100.0).contains(&memory) && memory > 0.0, "{memory}");
        }
    }
}
