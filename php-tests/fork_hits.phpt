--TEST--
Hits of forked processes add up once, and a killed process loses less than a batch
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php

ephpm_kv_set("key", "value");
ephpm_kv_get("key");
foreach (["key", "key", "missing"] as $key) {
    if (pcntl_fork() === 0) {
        array_map(ephpm_kv_get(...), array_fill(0, 1000, $key));
        // An exec skips the end of the request, as a kill does.
        $key === "missing" ? pcntl_exec("/bin/sh", ["-c", ":"]) : exit;
    }
}
while (pcntl_wait($status) > 0) {
    continue;
}
echo ephpm_kv_info()["read_hits"], " ", ephpm_kv_info()["read_misses"], "\n";
?>
--EXPECT--
2001 768
