--TEST--
ephpm_ratelimit_request: without a limit in php.ini a request goes on; the argument is an array
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
echo json_encode(ephpm_ratelimit_request(["REMOTE_ADDR" => "192.0.2.1"])), "\n";
foreach ([[], ["192.0.2.1"], [[], []]] as $arguments) {
    try {
        ephpm_ratelimit_request(...$arguments);
    } catch (TypeError $error) {
        echo $error::class, "\n";
    }
}
?>
--EXPECT--
{"status":null,"headers":[],"body":""}
ArgumentCountError
TypeError
ArgumentCountError
