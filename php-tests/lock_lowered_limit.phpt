--TEST--
ephpm_kv_lock(): the holders from a higher limit count, whichever places they have
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

function fill(string $key, int $limit): array
{
    for ($tokens = []; $token = ephpm_kv_lock($key, 600, 0, $limit, "job");) {
        $tokens[] = $token;
    }
    natsort($tokens);
    return array_values($tokens);
}
for ($held = 0; $held < 32; $held++) {
    foreach (range(1, 6) as $limit) {
        foreach (fill($key = "export $held $limit", 5) as $place => $token) {
            $held >> $place & 1 || ephpm_kv_unlock($key, $token);
        }
        $admitted = count(fill($key, $limit));
        echo $admitted === max(0, $limit - substr_count(decbin($held), "1")) ? "" : "$key: $admitted\n";
    }
}
[$first, $second] = fill("import", 2);
ephpm_kv_unlock("import", $first);
ephpm_kv_extend_lock("import", $second, 0.1);
var_dump(ephpm_kv_lock("import", 60, 3600, 1, "waiter"), ephpm_kv_unlock("import", $second));
?>
--EXPECT--
string(6) "waiter"
bool(false)
