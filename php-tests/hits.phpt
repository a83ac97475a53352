--TEST--
Hits and misses: which calls count, and ephpm_kv_count_lookups()
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

function show(string $what, callable $call): void
{
    $names = array_flip(["cache_hits", "cache_misses", "read_hits", "read_misses"]);
    $before = array_intersect_key(ephpm_kv_info(), $names);
    try {
        $call();
    } catch (ValueError $error) {
        echo $error->getMessage(), "\n";
    }
    $after = array_intersect_key(ephpm_kv_info(), $names);
    echo "$what: ", implode(" ", array_map(fn(int $from, int $to): int => $to - $from, $before, $after)), "\n";
}

$others = fn(string $key): array => [
    ephpm_kv_exists($key), ephpm_kv_ttl($key), ephpm_kv_strlen($key), ephpm_kv_type($key), ephpm_kv_wait($key, 0, 0),
    ephpm_kv_cas($key, "x", "y"), ephpm_kv_unlock("lock", ephpm_kv_lock("lock", 5)), ephpm_ratelimit($key, 1, 1),
];
$reads = [
    "get" => ephpm_kv_get(...),
    "get_fresh" => ephpm_kv_get_fresh(...),
    "mget" => fn(string $key): array => ephpm_kv_mget(array_fill(0, 300, $key)),
    "getex" => fn(string $key): ?string => ephpm_kv_getex($key, 60),
    "others" => $others,
    "getdel" => ephpm_kv_getdel(...),
];
show("writes", fn() => [ephpm_kv_set("empty", ""), ephpm_kv_incr("zero", 0)]);
foreach ($reads as $name => $read) {
    show($name, fn() => array_map($read, ["empty", "zero", "missing"]));
}
show("lookups", fn() => ephpm_kv_count_lookups(7, "2"));
show("most", fn() => ephpm_kv_count_lookups(misses: 0, hits: 4294967295));
show("negative", fn() => ephpm_kv_count_lookups(1, -1));
show("too many", fn() => ephpm_kv_count_lookups(4294967296, 1));
echo implode("\n", preg_grep('/^\w+_(hits|misses)_total/', explode("\n", ephpm_kv_metrics()))), "\n";
echo json_encode(array_slice(ephpm_kv_hosts()[0]["hit_history"], -1)), "\n";
?>
--EXPECT--
writes: 0 0 0 0
get: 0 0 2 1
get_fresh: 0 0 2 1
mget: 0 0 600 300
getex: 0 0 2 1
others: 0 0 0 0
getdel: 0 0 2 1
lookups: 7 2 0 0
most: 4294967295 0 0 0
ephpm_kv_count_lookups(): Argument #2 ($misses) must be between 0 and 4294967295
negative: 0 0 0 0
ephpm_kv_count_lookups(): Argument #1 ($hits) must be between 0 and 4294967295
too many: 0 0 0 0
ephpm_kv_cache_hits_total 4294967302
ephpm_kv_cache_misses_total 2
ephpm_kv_read_hits_total 608
ephpm_kv_read_misses_total 304
[{"age":0,"cache_hits":4294967302,"cache_misses":2,"read_hits":608,"read_misses":304}]
