--TEST--
ephpm_kv_import and ephpm_kv_export reach every namespace, and one wrong record stops all
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

$good = ['namespace' => 'blog', 'kind' => 'keep', 'key' => 'a', 'value' => 'x', 'expires' => null];
$faults = [
    ['kind' => 'lock'], ['key' => ''], ['key' => str_repeat('k', 1025)], ['value' => 5], ['expires' => '5'],
    ['namespace' => str_repeat('n', 65)], ['namespace' => "\0"], ['namespace' => "\2"],
];
$calls = array_map(fn($fault) => fn() => ephpm_kv_import([$good, $fault + $good]), $faults);
$errors = [];
foreach ([...$calls, fn() => ephpm_kv_import([$good], 'set'), fn() => ephpm_kv_export('x')] as $call) {
    try {
        var_dump($call());
    } catch (ValueError $error) {
        $errors[$error->getMessage()] = true;
    }
}
echo implode("\n", array_keys($errors)), "\n";
echo json_encode(ephpm_kv_import([['expires' => PHP_INT_MIN] + $good, $good])), "\n";
var_dump(ephpm_kv_export() === ['0', [$good]], ephpm_kv_exists('a'));
echo json_encode(ephpm_kv_import([['expires' => PHP_INT_MAX] + $good], 'replace')), "\n";
?>
--EXPECT--
ephpm_kv_import(): Argument #1 ($records) must contain only records of ephpm_kv_export(), without locks
ephpm_kv_import(): Argument #2 ($mode) must be "add", "replace" or "check"
ephpm_kv_export(): Argument #1 ($cursor) must be "0" or come from the previous page
["expired","written"]
bool(true)
bool(false)
["written"]
