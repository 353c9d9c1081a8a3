//! The default of `limits.all_bodies_bytes`, which depends on the machine.

use std::sync::OnceLock;
use sysinfo::{MemoryRefreshKind, ProcessRefreshKind, ProcessesToUpdate, System, get_current_pid};

const MIB: u64 = 1_024 * 1_024;

/// A quarter of the memory of this machine or of this process's cgroup, whichever is less, from 64 MiB to 1 GiB. The result stays the
/// same, so that a reload sees no change.
pub(super) fn for_bodies() -> usize {
    static BYTES: OnceLock<usize> = OnceLock::new();
    *BYTES.get_or_init(|| {
        let Ok(mut system) = System::new() else {
            return share(0, None);
        };
        system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        share(system.total_memory(), cgroup_bytes(&mut system))
    })
}

fn cgroup_bytes(system: &mut System) -> Option<u64> {
    if cfg!(not(target_os = "linux")) {
        return None;
    }
    let pid = get_current_pid().ok()?;
    system.refresh_processes_specifics(
        ProcessesToUpdate::Some(&[pid]),
        false,
        ProcessRefreshKind::nothing().without_tasks(),
    );
    let own = system.process(pid).and_then(|it| it.cgroup_limits());
    Some(own.or_else(|| system.cgroup_limits())?.total_memory)
}

fn share(machine_bytes: u64, cgroup_bytes: Option<u64>) -> usize {
    let bytes = machine_bytes.min(cgroup_bytes.unwrap_or(u64::MAX));
    (bytes / 4).clamp(64 * MIB, 1_024 * MIB) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bodies_get_a_quarter_of_the_smaller_memory_within_bounds() {
        for (machine, cgroup, expected) in [
            (0, None, 64),
            (2_048, None, 512),
            (2_048, Some(8_192), 512),
            (65_536, None, 1_024),
            (65_536, Some(512), 128),
            (65_536, Some(128), 64),
        ] {
            let bytes = share(machine * MIB, cgroup.map(|it| it * MIB));
            assert_eq!(bytes as u64, expected * MIB, "{machine}, {cgroup:?}");
        }
    }
}
