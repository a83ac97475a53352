--TEST--
Several rules hold on one key, and a changed rule neither lets a client off nor locks it out for the old window
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
$passed = static fn(callable $ask): int => count(array_filter(range(1, 30), static fn(): bool => $ask()));
foreach (['fixed', 'sliding', 'gcra', 'allowance'] as $policy) {
    $multi = static fn(): bool => ephpm_ratelimit_multi([["multi:$policy", 10, 600, 1, $policy], ["multi:$policy", 20, 3600, 1, $policy]])['allowed'];
    $two = static fn(string $key): bool => ephpm_ratelimit($key, 20, 3600, 1, $policy)['allowed'] && ephpm_ratelimit($key, 10, 600, 1, $policy)['allowed'];
    // Only within a second do two calls count as one request.
    $inTurn = within(1, static fn(int $run): int => $passed(static fn(): bool => $two("two:$policy:$run")));
    echo "$policy: ", $passed($multi), ' ', $inTurn, ' ', ephpm_ratelimit_peek("multi:$policy", 20, 3600, $policy)['remaining'];
    ephpm_ratelimit_reset("multi:$policy");
    echo ' ', $passed($multi), "\n";

    // The long rule outlasts the windows of the short one.
    $both = static fn(): array => ephpm_ratelimit_multi([["long:$policy", 1, 0.02, 1, $policy], ["long:$policy", 3, 3600, 1, $policy]]);
    $three = array_map(static fn(): bool => wait_until(static fn(): bool => $both()['allowed']), [1, 2, 3]);
    echo '  ', json_encode([$three, wait_until(static fn(): bool => $both()['rules'][0]['allowed']), $both()['allowed']]), "\n";

    foreach (['fixed', 'sliding', 'gcra', 'allowance'] as $next) {
        $key = "changed:$policy:$next";
        $passed(static fn(): bool => ephpm_ratelimit($key, 5, 3600, 1, $policy)['allowed']);
        $longer = $passed(static fn(): bool => ephpm_ratelimit($key, 8, 7200, 1, $next)['allowed']);
        $shorter = static fn(): bool => ephpm_ratelimit($key, 5, 0.05, 1, $next)['allowed'];
        echo "  to $next: ", json_encode([$longer, $shorter(), wait_until($shorter)]), "\n";
    }
}
?>
--EXPECT--
fixed: 10 10 10 10
  [[true,true,true],true,false]
  to fixed: [3,false,true]
  to sliding: [3,false,true]
  to gcra: [3,false,true]
  to allowance: [3,false,true]
sliding: 10 10 10 10
  [[true,true,true],true,false]
  to fixed: [3,false,true]
  to sliding: [3,false,true]
  to gcra: [3,false,true]
  to allowance: [3,false,true]
gcra: 10 10 10 10
  [[true,true,true],true,false]
  to fixed: [3,false,true]
  to sliding: [3,false,true]
  to gcra: [3,false,true]
  to allowance: [3,false,true]
allowance: 10 10 10 10
  [[true,true,true],true,false]
  to fixed: [3,false,true]
  to sliding: [3,false,true]
  to gcra: [3,false,true]
  to allowance: [3,false,true]
