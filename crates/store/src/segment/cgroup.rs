//! Reads the control groups of this container: how much memory it may have, and which processes share its processors.

use std::path::{Path, PathBuf};

/// Limits beyond this are none (version 1 says "no limit" with a large number).
const UNLIMITED: u64 = 1 << 60;

/// The smallest memory limit of this process's control groups in bytes; `None`: there is none, or it is unknown.
pub fn memory_limit() -> Option<u64> {
    let groups = std::fs::read_to_string("/proc/self/cgroup").ok()?;
    let limits = files(&groups).into_iter().filter_map(|file| std::fs::read_to_string(file).ok());
    limits.filter_map(|text| text.trim().parse().ok()).filter(|limit| *limit < UNLIMITED).min()
}

/// Where the limits of these groups (as `/proc/self/cgroup` lists them) and of those above them stand. In a container
/// the path may be the host's: then only the top exists here, and that is the container's own.
fn files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for (controllers, path) in controllers_and_paths(groups) {
        let (mount, name) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            v1 if has(v1, "memory") => ("/sys/fs/cgroup/memory", "memory.limit_in_bytes"),
            _ => continue,
        };
        let path = Path::new(path.trim_start_matches('/'));
        files.extend(path.ancestors().map(|part| Path::new(mount).join(part).join(name)));
    }
    files
}

fn controllers_and_paths(groups: &str) -> impl Iterator<Item = (&str, &str)> {
    groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'))
}

/// The processes with which this one divides a share of the processors. One of another pid namespace is 0, or missing.
/// `None`: it competes with the whole machine, or that is unknown.
pub fn cpu_processes() -> Option<Vec<u32>> {
    let groups_of = |pid: u32| std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let groups = groups_of(std::process::id());
    let Some(group) = cpu_group_of_version_1(&groups) else {
        let mut folders = controllers_and_paths(&groups).map(|(_, path)| format!("/sys/fs/cgroup{path}"));
        let folder = folders.find(|folder| Path::new(folder).join("cpu.weight").exists())?;
        return std::fs::read_to_string(folder + "/cgroup.procs").ok()?.lines().map(|pid| pid.parse().ok()).collect();
    };
    // In a container the path is the host's, so the group's folder is unknown.
    let pids = std::fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    (group != "/").then(|| pids.filter(|pid| cpu_group_of_version_1(&groups_of(*pid)) == Some(group)).collect())
}

fn cpu_group_of_version_1(groups: &str) -> Option<&str> {
    controllers_and_paths(groups).find_map(|(controllers, path)| has(controllers, "cpu").then_some(path))
}

fn has(controllers: &str, name: &str) -> bool {
    controllers.split(',').any(|controller| controller == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_groups_above_limit_as_well() {
        let found = files("0::/system.slice/php-fpm.service\n");
        let expected = ["system.slice/php-fpm.service/memory.max", "system.slice/memory.max", "memory.max"];
        assert_eq!(found, expected.map(|file| Path::new("/sys/fs/cgroup").join(file)));
        let found = files("5:cpu,cpuacct:/a\n4:memory:/docker/1f\n1:name=systemd:/\n0::/\n");
        let expected = ["memory/docker/1f/memory.limit_in_bytes", "memory/docker/memory.limit_in_bytes"];
        assert_eq!(found[..2], expected.map(|file| Path::new("/sys/fs/cgroup").join(file)));
        assert_eq!(found.last(), Some(&PathBuf::from("/sys/fs/cgroup/memory.max")));
        assert!(files("nonsense\n").is_empty());
    }
}
