//! `memory_limit` bounds the functions whose results have no bound of their own.

use support::cluster::{Cluster, specs};
use support::host::{Spec, php};
use tempfile::TempDir;

use crate::web::facts::errors;

/// By how many MiB the process has grown when `call` has hit a `memory_limit` of 8 MiB.
fn growth(spec: &Spec, first: &str, call: &str) -> u32 {
    let code = format!(
        "{first} $peak = fn() => (int)explode('VmHWM:', file_get_contents('/proc/self/status'))[1] >> 10; $before = $peak();
        register_shutdown_function(fn() => ini_set('memory_limit', '-1') && print($peak() - $before)); {call};"
    );
    let output = php(spec).args(["-d", "memory_limit=8M", "-r", &code]).output().expect("php runs");
    assert!(errors(&output).contains("Allowed memory size"), "{output:?}");
    String::from_utf8_lossy(&output.stdout).parse().expect("a number")
}

#[test]
fn mget_reads_local_and_remote_values_in_parts() {
    let mut cluster = Cluster::with(3, |spec| _ = spec.ini.insert("replicas".into(), "0".into()));
    let keys = ["host0", "host1", "host2"].map(|owner| cluster.keys_owned_by(owner, "large", 1).remove(0));
    for (host, key) in cluster.hosts.iter_mut().zip(&keys) {
        host.run(&format!("ephpm_kv_set('{key}', str_pad('{key}', 500000));"));
    }
    let host = &mut cluster.hosts[0];
    for key in &keys {
        host.run(&format!("while (!ephpm_kv_exists('{key}')) usleep(1000);"));
        let grown = growth(&host.spec, "", &format!("ephpm_kv_mget(array_fill(0, 300, '{key}'))"));
        assert!(grown < 32, "{key}: {grown} MiB");
    }
    let is_in_order = format!(
        "$keys = array_map(fn($n) => {keys:?}[$n % 500] ?? 'missing', range(0, 9001));
        echo (int)(array_map(fn($value) => trim($value ?? 'missing'), ephpm_kv_mget($keys)) === $keys);"
    );
    assert_eq!(host.run(&is_in_order), "1");
}

#[test]
fn mset_of_one_large_value_under_many_keys_ends_with_phps_error() {
    let dir = TempDir::new().expect("a directory");
    let grown = growth(&specs(1, dir.path())[0], "", "ephpm_kv_mset(array_fill(0, 300, str_repeat('x', 500000)))");
    assert!(grown < 32, "{grown} MiB");
}

#[test]
fn keys_lists_in_parts() {
    let dir = TempDir::new().expect("a directory");
    let mut spec = specs(1, dir.path()).remove(0);
    spec.ini = [("memory".into(), "128M".into())].into();
    let grown =
        growth(&spec, "for ($i = 0; $i < 50000; $i++) ephpm_kv_set(str_pad($i, 1000), 'x');", "ephpm_kv_keys()");
    assert!(grown < 32, "{grown} MiB");
}
