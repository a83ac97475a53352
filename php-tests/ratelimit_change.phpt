--TEST--
ephpm_ratelimit_changes lists a change until it is cleared
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

ephpm_ratelimit_change("all", "off", "anne", 600);
ephpm_ratelimit_change("all", "observe");
foreach (ephpm_ratelimit_changes() as $change) {
    echo "$change[rule] $change[to] ", $change["client"] ?? "-", " ", round($change["ttl"] ?? 0, -2), "\n";
}
$clear = ephpm_ratelimit_clear_changes(...);
echo json_encode([$clear("all", "bob"), $clear("all"), $clear("all"), $clear(), ephpm_ratelimit_changes()]);
?>
--EXPECT--
all observe - 0
all off anne 600
[0,1,0,1,[]]
