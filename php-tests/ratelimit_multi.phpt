--TEST--
ephpm_ratelimit_multi(): counted by every rule or by none
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
function show(array $said): void
{
    $rules = array_map(fn(array $rule) => ($rule["allowed"] ? "yes" : "no") . " $rule[remaining]/$rule[limit]", $said["rules"]);
    echo $said["allowed"] ? "yes" : "no", " $said[remaining]/$said[limit] retry ", round($said["retry_after"], -2), ": ",
        json_encode($rules), "\n";
}
foreach (["{a}:", ""] as $tag) {
    $rules = [
        "address" => [$tag . "ip", 2, 600],
        7 => ["key" => $tag . "account", "limit" => 3, "window" => 3600, "policy" => "sliding"],
    ];
    show(ephpm_ratelimit_multi($rules));
    show(ephpm_ratelimit_multi($rules));
    show(ephpm_ratelimit_multi($rules));
    echo ephpm_ratelimit_peek($tag . "account", 3, 3600, "sliding")["remaining"], " left: the last one was not counted\n";
    show(ephpm_ratelimit_multi([[$tag . "account", 3, 3600, 1, "sliding"], [$tag . "account", 3, 3600, 1, "sliding"]]));
}
$wrong = [
    [], [5], [["k"]], [["k", 1]], [[1, 1, 1]], [["k", 0, 1]], ["x" => ["k", 1, 0]], [["k", 1, 1, "1"]], [["k", 1, 1, 1, "leaky"]],
    [["", 1, 1]], array_fill(0, 65, ["k", 1, 1]),
];
foreach ($wrong as $rules) {
    try {
        ephpm_ratelimit_multi($rules);
        echo "accepted\n";
    } catch (ValueError $error) {
        echo $error->getMessage(), "\n";
    }
}
var_dump(ephpm_ratelimit_peek("k", 1, 1)["remaining"]);
?>
--EXPECT--
yes 1/2 retry 0: {"address":"yes 1\/2","7":"yes 2\/3"}
yes 0/2 retry 0: {"address":"yes 0\/2","7":"yes 1\/3"}
no 0/2 retry 600: {"address":"no 0\/2","7":"yes 1\/3"}
1 left: the last one was not counted
no 0/3 retry 4800: ["yes 1\/3","no 0\/3"]
yes 1/2 retry 0: {"address":"yes 1\/2","7":"yes 2\/3"}
yes 0/2 retry 0: {"address":"yes 0\/2","7":"yes 1\/3"}
no 0/2 retry 600: {"address":"no 0\/2","7":"yes 1\/3"}
1 left: the last one was not counted
no 0/3 retry 4800: ["yes 1\/3","no 0\/3"]
ephpm_ratelimit_multi(): Argument #1 ($rules) must have 1 to 64 elements
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" is not an array
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" has no int as its limit
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" has no number as its window
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" has no string as its key
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" limit must be between 1 and 4294967295
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "x" window must be greater than 0
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" has no int as its cost
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" policy must be "fixed", "sliding", "gcra" or "allowance"
ephpm_ratelimit_multi(): Argument #1 ($rules) must have limits only: "0" key must not be empty
ephpm_ratelimit_multi(): Argument #1 ($rules) must have 1 to 64 elements
int(1)
