--TEST--
TTLs in weak mode
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/time.inc";
function attempt(callable $call): void
{
    try {
        var_dump($call());
    } catch (Throwable $e) {
        echo get_class($e), ": ", $e->getMessage(), "\n";
    }
}

attempt(fn() => ephpm_kv_incr_ttl("a", 1, "60"));
attempt(fn() => ephpm_kv_incr_ttl("b", 1, "1e2"));
attempt(fn() => ephpm_kv_incr_ttl("c", 1, true));
attempt(fn() => [ttl("a", 60), ttl("b", 100), ttl("c", 1)] == [60, 100, 1]);
attempt(fn() => ephpm_kv_expire("a", "0.5"));
attempt(fn() => ephpm_kv_set("a", "v", "-1"));
attempt(fn() => ephpm_kv_incr_multi(["e" => 1], "60"));
?>
--EXPECT--
int(1)
int(1)
int(1)
bool(true)
bool(true)
ValueError: ephpm_kv_set(): Argument #3 ($ttl) must be greater than or equal to 0
array(1) {
  ["e"]=>
  int(1)
}
