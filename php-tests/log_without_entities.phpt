--TEST--
With html_errors, a warning has no entities and no markup
--EXTENSIONS--
ephpm_kv
--INI--
html_errors=1
--FILE--
<?php
ephpm_kv_set("<b>&", "text");
@ephpm_kv_incr("<b>&");
echo error_get_last()["message"];
?>
--EXPECTF--
ephpm_kv_incr(): key '\x3Cb\x3E\x26': the value is not an integer
