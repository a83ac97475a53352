--TEST--
Memory full of values: they give way, also to values and sessions whose keys have another length
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=16M
--FILE--
<?php
for ($i = 0; $i < 10000; $i++) {
    ephpm_kv_set("cache:$i", str_repeat("x", 3000));
}
$stored = 0;
for ($i = 0; $i < 1000; $i++) {
    $stored += (int)ephpm_kv_set("a-longer-key:" . md5((string)$i), str_repeat("y", 2500));
}
var_dump($stored, ephpm_kv_exists("cache:0"));
?>
--EXPECT--
int(1000)
bool(false)
