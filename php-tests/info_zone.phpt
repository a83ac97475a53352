--TEST--
ephpm_kv_info() and ephpm_kv_hosts() show ephpm_kv.zone
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.zone=eu-west-1a
--FILE--
<?php

var_dump(ephpm_kv_info()["zone"], ephpm_kv_hosts()[0]["zone"]);
?>
--EXPECT--
string(10) "eu-west-1a"
string(10) "eu-west-1a"
