--TEST--
A value that no entry allows: each entry of php.ini warns by name, and the host counts
--EXTENSIONS--
ephpm_kv
--FILE--
<?php
require __DIR__ . "/cluster.inc";

$bad = str_repeat("?,,", 30);
$entries = ini_get_all("ephpm_kv");
foreach ($entries as $name => $entry) {
    $output = run([$name => $bad] + ($name === "ephpm_kv.join" ? ["ephpm_kv.bind" => "127.0.0.1"] : []), 'echo json_encode([ephpm_kv_incr("k")]);');
    [$warning] = explode("\n", $output);
    if (!preg_match("/^Warning: PHP Startup: (no cluster is started.*)?" . preg_quote($name) . ": .*is not allowed \(.+\)/", $warning)) {
        echo "$name: $output";
    }
    if (!str_contains($output, "[1]")) {
        echo "$name: the host does not count: $output";
    }
}
$settings = array_combine(array_keys($entries), array_fill(0, count($entries), $bad));
$output = run($settings, 'echo ephpm_kv_incr("k"), " ", ini_get("ephpm_kv.memory"), " ", ini_get("ephpm_kv.enabled");');
// Of bind and join, only the first is reported.
var_dump(count($entries), substr_count($output, "is not allowed"), substr($output, -8));
?>
--EXPECT--
int(56)
int(55)
string(8) "1 64M 1
"
