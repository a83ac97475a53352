//! No descriptor of the extension is 0, 1 or 2, whether a script begins without them or closes them.

use std::process::Command;

use support::cluster::Cluster;
use support::host::Spec;

use crate::web::facts::{php_under, printed};

/// Uses the node, the bell and direct connections. Writes the count of wrong answers, and what 0, 1 and 2 are then.
const WORK: &str = "for ($wrong = $i = 0; $i < 100; $i++) {
        $wrong += (int)(!ephpm_kv_set(\"v$i\", 'x') || !ephpm_kv_incr(\"k$i\") || ephpm_kv_degraded());
        error_log('a notice', 4);
    }
    $open = array_map(fn($n) => @readlink(\"/proc/self/fd/$n\"), [0, 1, 2]);
    file_put_contents($argv[1], json_encode([$wrong, $open]));";

fn run(spec: &Spec, mut command: Command, first: &str) -> String {
    let result = spec.dir.join("result");
    let _ = std::fs::remove_file(&result);
    printed(&command.args(["-r", &format!("{first} {WORK}")]).arg(&result).output().expect("php runs"));
    std::fs::read_to_string(result).expect("its result")
}

#[test]
fn closed_standard_descriptors_stay_closed_and_change_no_answer() {
    let mut cluster = Cluster::new(2);
    let settings: [&[(&str, &str)]; 4] = [
        &[],
        &[("socket", "off"), ("runtime", "process")],
        &[("socket", "off"), ("runtime", "thread")],
        &[("socket", "@closed-output"), ("bind", ""), ("join", "")],
    ];
    for changes in settings {
        let mut spec = cluster.hosts[0].spec.clone();
        let all = [("role", "auto"), ("join_wait_ms", "60000")].iter().chain(changes);
        spec.ini.extend(all.map(|(name, value)| (name.to_string(), value.to_string())));
        for (redirections, first) in
            [("<&- >&- 2>&-", ""), ("", "fclose(STDIN); fclose(STDOUT); fclose(STDERR); ephpm_kv_info();")]
        {
            let command = php_under(&["sh", "-c", &format!("exec \"$@\" {redirections}"), "sh"], &spec);
            assert_eq!(run(&spec, command, first), "[0,[false,false,false]]", "{changes:?} {redirections}{first}");
        }
    }
    assert_eq!(cluster.hosts[0].incr("k7", 1), (7, false));
    cluster.quit();
}
