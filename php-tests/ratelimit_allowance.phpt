--TEST--
"allowance" shares its count with "fixed", and has its own name in metrics and refusal lists
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
foreach (["allowance", "fixed", "allowance", "fixed", "allowance"] as $policy) {
    $said = ephpm_ratelimit("shared", 4, 600, policy: $policy);
    echo "$policy: ", json_encode([$said["allowed"], $said["remaining"], $said["degraded"]]), "\n";
}
echo implode("\n", preg_grep('/policy="(fixed|allowance)"/', explode("\n", ephpm_kv_metrics()))), "\n";
echo ephpm_ratelimit_top(1)[0]["policy"], "\n";
echo ephpm_ratelimit_unblock("shared"), " ", ephpm_ratelimit_peek("shared", 4, 600, "allowance")["remaining"], "\n";

// Each call takes two hits of one count, or none.
foreach ([1, 2] as $call) {
    $said = ephpm_ratelimit_multi([["both", 3, 600], ["both", 3, 600, "policy" => "allowance"]]);
    echo json_encode([$said["allowed"], ephpm_ratelimit_peek("both", 3, 600)["remaining"]]), "\n";
}
?>
--EXPECT--
allowance: [true,3,false]
fixed: [true,2,false]
allowance: [true,1,false]
fixed: [true,0,false]
allowance: [false,0,false]
ephpm_ratelimit_decisions_total{policy="fixed",decision="allowed"} 2
ephpm_ratelimit_decisions_total{policy="fixed",decision="rejected"} 0
ephpm_ratelimit_decisions_total{policy="allowance",decision="allowed"} 2
ephpm_ratelimit_decisions_total{policy="allowance",decision="rejected"} 1
allowance
1 4
[true,1]
[false,1]
