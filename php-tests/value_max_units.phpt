--TEST--
A size in php.ini may have a fraction and a long unit
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.value_max=1.5KiB
--FILE--
<?php

var_dump(ephpm_kv_set("k", str_repeat("v", 1536)));
try {
    ephpm_kv_set("k", str_repeat("v", 1537));
} catch (ValueError $error) {
    echo $error->getMessage(), "\n";
}
?>
--EXPECT--
bool(true)
ephpm_kv_set(): Argument #2 ($value) must be at most 1536 bytes long
