--TEST--
ephpm_ratelimit(): wrong arguments throw and count nothing
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
$wrong = [
    ["", 1, 1], [str_repeat("k", 1025), 1, 1], ["k", 0, 1], ["k", -1, 1], ["k", 4294967296, 1], ["k", 1, 0], ["k", 1, -0.5],
    ["k", 1, NAN], ["k", 1, 315576001], ["k", 1, 1, 1, "Fixed"], ["k", "many", 1], ["k", 1],
];
foreach ($wrong as $arguments) {
    try {
        ephpm_ratelimit(...$arguments);
        echo "accepted\n";
    } catch (Error $error) {
        echo get_class($error), ": ", $error->getMessage(), "\n";
    }
}
try {
    ephpm_ratelimit_peek("k", 1, 1, "leaky");
} catch (Error $error) {
    echo $error->getMessage(), "\n";
}
$said = ephpm_ratelimit("k", 4294967295, 315576000, PHP_INT_MAX);
var_dump($said["allowed"], $said["retry_after"]);
var_dump(ephpm_ratelimit("k", 4294967295, 315576000, 4294967295, "gcra")["remaining"]);
var_dump(ephpm_ratelimit("k", 1, 1, PHP_INT_MIN, "gcra")["remaining"]);
var_dump(ephpm_ratelimit(str_repeat("k", 1024), "5", "0.5")["remaining"]);
?>
--EXPECT--
ValueError: ephpm_ratelimit(): Argument #1 ($key) must not be empty
ValueError: ephpm_ratelimit(): Argument #1 ($key) must be at most 1024 bytes long
ValueError: ephpm_ratelimit(): Argument #2 ($limit) must be between 1 and 4294967295
ValueError: ephpm_ratelimit(): Argument #2 ($limit) must be between 1 and 4294967295
ValueError: ephpm_ratelimit(): Argument #2 ($limit) must be between 1 and 4294967295
ValueError: ephpm_ratelimit(): Argument #3 ($window) must be greater than 0
ValueError: ephpm_ratelimit(): Argument #3 ($window) must be greater than 0
ValueError: ephpm_ratelimit(): Argument #3 ($window) must be finite
ValueError: ephpm_ratelimit(): Argument #3 ($window) must be at most 315576000 seconds
ValueError: ephpm_ratelimit(): Argument #5 ($policy) must be "fixed", "sliding", "gcra" or "allowance"
TypeError: ephpm_ratelimit(): Argument #2 ($limit) must be of type int, string given
ArgumentCountError: ephpm_ratelimit() expects at least 3 arguments, 2 given
ephpm_ratelimit_peek(): Argument #4 ($policy) must be "fixed", "sliding", "gcra" or "allowance"
bool(false)
float(315576000)
int(0)
int(1)
int(4)
