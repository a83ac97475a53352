--TEST--
ephpm_kv_forget() refuses what is no list of node ids, and a host without a cluster
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
foreach ([[], [""], ["web1", 7], [str_repeat("x", 65)], array_fill(0, 257, "web1")] as $wrong) {
    try {
        ephpm_kv_forget($wrong);
    } catch (ValueError $error) {
        echo $error->getMessage(), "\n";
    }
}
var_dump(ephpm_kv_forget(["web1"]));
?>
--EXPECTF--
ephpm_kv_forget(): Argument #1 ($node_ids) must contain 1 to 256 strings of 1 to 64 bytes
ephpm_kv_forget(): Argument #1 ($node_ids) must contain 1 to 256 strings of 1 to 64 bytes
ephpm_kv_forget(): Argument #1 ($node_ids) must contain 1 to 256 strings of 1 to 64 bytes
ephpm_kv_forget(): Argument #1 ($node_ids) must contain 1 to 256 strings of 1 to 64 bytes
ephpm_kv_forget(): Argument #1 ($node_ids) must contain 1 to 256 strings of 1 to 64 bytes

Warning: ephpm_kv_forget(): removed no voter: no cluster is configured in %s on line %d
bool(false)
