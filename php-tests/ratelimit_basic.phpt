--TEST--
ephpm_ratelimit(): counts what it allows, by each policy
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
function show(array $said): void
{
    // Times in units of 100 s, to a quarter: the test may be slow.
    $about = fn(float $seconds) => round($seconds / 25) / 4;
    echo $said["allowed"] ? "yes" : "no", " {$said["remaining"]}/{$said["limit"]}, reset {$about($said["reset_after"])},",
        " retry {$about($said["retry_after"])}", $said["degraded"] ? ", degraded" : "", "\n";
}
foreach (["fixed", "sliding", "gcra", "allowance"] as $policy) {
    echo "$policy\n";
    $hit = fn(int $cost = 1, int $limit = 3) => show(ephpm_ratelimit($policy, $limit, 60_000, $cost, $policy));
    show(ephpm_ratelimit_peek($policy, 3, 60_000, $policy));
    $hit();
    $hit(2);
    $hit();
    show(ephpm_ratelimit_peek($policy, 3, 60_000, $policy));
    $hit(0);
    $hit(-1);
    $hit();
    $hit(1, 4);
    $hit(5);
    var_dump(ephpm_ratelimit_reset($policy), ephpm_ratelimit_reset($policy));
    $hit();
}
// Another policy of the same key has its own count. No other function sees or touches the limits.
show(ephpm_ratelimit("fixed", 3, 60_000, 1, "gcra"));
show(ephpm_ratelimit("fixed", 3, 60_000));
var_dump(ephpm_kv_get("fixed"), ephpm_kv_flush_all());
show(ephpm_ratelimit_peek("fixed", 3, 60_000));
var_dump(ephpm_ratelimit("k", limit: 1, window: 0.5));
?>
--EXPECT--
fixed
yes 3/3, reset 0, retry 0
yes 2/3, reset 600, retry 0
yes 0/3, reset 600, retry 0
no 0/3, reset 600, retry 600
no 0/3, reset 600, retry 600
yes 0/3, reset 600, retry 0
yes 1/3, reset 600, retry 0
yes 0/3, reset 600, retry 0
yes 0/4, reset 600, retry 0
no 0/3, reset 600, retry 600
bool(true)
bool(false)
yes 2/3, reset 600, retry 0
sliding
yes 3/3, reset 0, retry 0
yes 2/3, reset 1200, retry 0
yes 0/3, reset 1200, retry 0
no 0/3, reset 1200, retry 800
no 0/3, reset 1200, retry 800
yes 0/3, reset 1200, retry 0
yes 1/3, reset 1200, retry 0
yes 0/3, reset 1200, retry 0
yes 0/4, reset 1200, retry 0
no 0/3, reset 1200, retry 600
bool(true)
bool(false)
yes 2/3, reset 1200, retry 0
gcra
yes 3/3, reset 0, retry 0
yes 2/3, reset 200, retry 0
yes 0/3, reset 600, retry 0
no 0/3, reset 600, retry 200
no 0/3, reset 600, retry 200
yes 0/3, reset 600, retry 0
yes 1/3, reset 400, retry 0
yes 0/3, reset 600, retry 0
yes 0/4, reset 600, retry 0
no 0/3, reset 600, retry 600
bool(true)
bool(false)
yes 2/3, reset 200, retry 0
allowance
yes 3/3, reset 0, retry 0
yes 2/3, reset 600, retry 0
yes 0/3, reset 600, retry 0
no 0/3, reset 600, retry 600
no 0/3, reset 600, retry 600
yes 0/3, reset 600, retry 0
yes 1/3, reset 600, retry 0
yes 0/3, reset 600, retry 0
yes 0/4, reset 600, retry 0
no 0/3, reset 600, retry 600
bool(true)
bool(false)
yes 2/3, reset 600, retry 0
yes 2/3, reset 200, retry 0
yes 1/3, reset 600, retry 0
NULL
bool(true)
yes 1/3, reset 600, retry 0
array(6) {
  ["allowed"]=>
  bool(true)
  ["limit"]=>
  int(1)
  ["remaining"]=>
  int(0)
  ["reset_after"]=>
  float(0.5)
  ["retry_after"]=>
  float(0)
  ["degraded"]=>
  bool(false)
}
