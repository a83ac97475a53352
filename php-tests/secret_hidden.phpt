--TEST--
A script cannot read the secret, however it asks
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.secret=hush,hush-before
--FILE--
<?php
var_dump(ini_get("ephpm_kv.secret"), get_cfg_var("ephpm_kv.secret"), ini_set("ephpm_kv.secret", "mine"));
var_dump(ini_get_all("ephpm_kv")["ephpm_kv.secret"]["global_value"]);
ob_start();
phpinfo();
var_dump(ephpm_kv_incr("k"));
$seen = ob_get_clean() . json_encode([ini_get_all(), ephpm_kv_info(), ephpm_kv_metrics()]);
// phpinfo() shows the command line, where php.ini's place is not; the secret stands there in this test.
$seen = preg_replace('/ephpm_kv\.secret=\S+/', "", $seen);
var_dump(substr_count($seen, "hush"));
?>
--EXPECT--
string(0) ""
bool(false)
bool(false)
string(0) ""
int(0)
