//! Measures the memory of the process, and returns freed memory to the system.

use std::fs;
use std::path::Path;

/// The resident memory of this process.
#[cfg(not(target_os = "macos"))]
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    let text = fs::read_to_string("/proc/self/status").ok()?;
    kib_of(&text, "VmRSS:")
}

/// The memory that macOS attributes to this process, compressed pages included.
#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "there is no safe wrapper of proc_pid_rusage")]
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    let process = libc::c_int::try_from(std::process::id()).ok()?;
    let mut usage = std::mem::MaybeUninit::<libc::rusage_info_v2>::zeroed();
    // SAFETY: the kernel fills in a struct of the version that is named. It has only integers, so it is valid either way.
    let (result, usage) = unsafe {
        (
            libc::proc_pid_rusage(process, libc::RUSAGE_INFO_V2, usage.as_mut_ptr().cast()),
            usage.assume_init(),
        )
    };
    (result == 0).then_some(usage.ri_phys_footprint)
}

/// The most resident memory that this process has had.
#[must_use]
pub fn peak_resident_bytes() -> Option<u64> {
    kib_of(&fs::read_to_string("/proc/self/status").ok()?, "VmHWM:")
}

/// The memory that this process can use: that of the machine, or of its control group if that has less.
#[must_use]
pub fn available_bytes() -> Option<u64> {
    // Some containers only show their own limit here. Services often cannot see the file (`ProcSubset=pid`).
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let shown = kib_of(&text, "MemTotal:");
    let limits = [shown, machine_bytes(), control_group_bytes()];
    limits.into_iter().flatten().min()
}

/// The memory of the machine, as the system reports it.
#[cfg(all(target_os = "linux", target_pointer_width = "64"))]
fn machine_bytes() -> Option<u64> {
    let info = rustix::system::sysinfo();
    Some(info.totalram.saturating_mul(u64::from(info.mem_unit)))
}

#[cfg(target_os = "macos")]
#[expect(unsafe_code, reason = "there is no safe wrapper of sysconf(3)")]
fn machine_bytes() -> Option<u64> {
    // SAFETY: sysconf takes a number, and touches no memory of the caller.
    let [pages, page_bytes] =
        [libc::_SC_PHYS_PAGES, libc::_SC_PAGESIZE].map(|name| unsafe { libc::sysconf(name) });
    u64::try_from(pages)
        .ok()?
        .checked_mul(u64::try_from(page_bytes).ok()?)
}

#[cfg(not(any(
    target_os = "macos",
    all(target_os = "linux", target_pointer_width = "64")
)))]
const fn machine_bytes() -> Option<u64> {
    None
}

/// The memory limit of the control group of this process, if it has one.
#[must_use]
pub fn control_group_bytes() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    least_limit(Path::new("/sys/fs/cgroup"), &groups)
}

/// The least memory limit of these control groups, and of those that contain them.
fn least_limit(root: &Path, groups: &str) -> Option<u64> {
    let of_line = |line: &str| {
        // Version 2 has one line, `0::/path`. Version 1 has one for each controller.
        let (dir, files, group): (_, &[&str], _) = match line.strip_prefix("0::/") {
            // Above `memory.high` the process is throttled.
            Some(group) => ("", &["memory.max", "memory.high"], group),
            None => (
                "memory",
                &["memory.limit_in_bytes", "memory.stat"],
                line.split_once(":memory:/")?.1,
            ),
        };
        let paths = Path::new(group).ancestors().flat_map(|group| {
            files
                .iter()
                .map(move |file| root.join(dir).join(group).join(file))
        });
        paths
            .filter_map(|path| limit_in(&fs::read_to_string(path).ok()?))
            .min()
    };
    groups
        .lines()
        .filter_map(of_line)
        .min()
        .filter(|limit| *limit < UNLIMITED)
}

/// The limit in a file of a control group. Only `memory.stat` shows that of a group above the container.
fn limit_in(text: &str) -> Option<u64> {
    let inherited = text
        .lines()
        .find_map(|line| line.strip_prefix("hierarchical_memory_limit "));
    inherited.unwrap_or(text).trim().parse().ok()
}

/// The bytes in a line such as `VmRSS:   1024 kB`.
fn kib_of(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib.saturating_mul(1024))
}

/// Returns freed memory to the system, also where it lies between memory in use. The arenas of glibc shrink only at
/// their ends: after a flush of 600 MB a node kept all of it, and a node near the limit of its control group could
/// not recover. With other C libraries this returns only small blocks.
///
/// Takes about a millisecond for every few megabytes that are returned. Meanwhile allocations of other threads may
/// wait, in one arena at a time. So call it on a background thread, after much memory was freed.
#[cfg_attr(
    all(target_os = "linux", target_env = "gnu"),
    expect(unsafe_code, reason = "there is no safe wrapper of malloc_trim(3)")
)]
pub fn trim_memory() {
    #[cfg(feature = "server")]
    mimalloc::collect(true);
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: malloc_trim takes a number, is thread-safe (MT-Safe according to its manual), and does not touch
    // allocated memory.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Limits the number of arenas that glibc allocates from to that of the processors; its default is eight times as many.
/// Each keeps freed memory that the others cannot use. Call it before any thread is started. With other C libraries this
/// does nothing.
///
/// Chosen by measurement, with 256 MiB for a node, values of 100 bytes and 1 MiB, and a thousand clients that do not read
/// (2 cores; throughput was the same or better). Freed memory that was kept: 85 MiB by glibc with its default, 40 MiB
/// with this. The resident size was at its highest 250 MiB; with jemalloc 5.3 it was 317, with mimalloc 2.0 354.
#[cfg_attr(
    all(target_os = "linux", target_env = "gnu"),
    expect(unsafe_code, reason = "there is no safe wrapper of mallopt(3)")
)]
pub fn limit_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        let arenas = std::thread::available_parallelism().map_or(2, |count| count.get().max(2));
        let arenas = arenas as libc::c_int;
        // SAFETY: mallopt takes two numbers and does not touch allocated memory. There are no other threads yet.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, arenas);
        }
    }
}

/// Keeps glibc from holding more freed memory in an arena than a small part of this memory limit. By itself it raises that
/// amount with each large block, up to 64 MiB, and [`trim_memory`] does not reach the end of any arena but the first.
#[cfg_attr(
    all(target_os = "linux", target_env = "gnu"),
    expect(unsafe_code, reason = "there is no safe wrapper of mallopt(3)")
)]
pub fn limit_freed_memory(limit: u64) {
    let kept_bytes = limit / 64;
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if kept_bytes < MAPPED_BYTES_MAX {
        for setting in [libc::M_TRIM_THRESHOLD, libc::M_MMAP_THRESHOLD] {
            // SAFETY: mallopt takes two numbers. It sets a threshold that glibc itself changes at any time, from any thread.
            unsafe { libc::mallopt(setting, kept_bytes as libc::c_int) };
        }
    }
}

/// glibc maps larger blocks one by one in any case.
const MAPPED_BYTES_MAX: u64 = 32 * 1024 * 1024;
/// Version 1 of control groups shows more than this if there is no limit.
const UNLIMITED: u64 = 1 << 62;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_in_version_1_inherits_the_limit_of_a_group_that_it_cannot_see() {
        let root = tempfile::tempdir().unwrap();
        let own = root.path().join("memory");
        let none = 9_223_372_036_854_771_712;
        fs::create_dir(&own).unwrap();
        fs::write(own.join("memory.limit_in_bytes"), format!("{none}\n")).unwrap();
        for (inherited, expected) in [(300_u64, Some(300)), (none, None)] {
            let stat = format!(
                "cache 7\nhierarchical_memory_limit {inherited}\nhierarchical_memsw_limit 900\n"
            );
            fs::write(own.join("memory.stat"), stat).unwrap();
            assert_eq!(least_limit(root.path(), "4:memory:/task/own\n"), expected);
        }
    }

    #[test]
    fn the_limit_of_a_parent_group_counts_in_both_versions() {
        let root = tempfile::tempdir().unwrap();
        for (file, limit) in [
            ("a/memory.max", "100\n"),
            ("a/b/memory.max", "max\n"),
            ("a/c/memory.high", "50\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/a/memory.limit_in_bytes", "200\n"),
        ] {
            let file = root.path().join(file);
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, limit).unwrap();
        }
        assert_eq!(least_limit(root.path(), "0::/a/c\n"), Some(50));
        assert_eq!(least_limit(root.path(), "0::/a/b\n"), Some(100));
        assert_eq!(
            least_limit(root.path(), "5:cpu:/\n4:memory:/a/b\n0::/\n"),
            Some(200)
        );
        assert_eq!(least_limit(root.path(), "4:memory:/\n"), None);
    }
}
