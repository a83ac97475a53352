--TEST--
Every function that writes takes a kind, and a key keeps its kind when it is changed
--EXTENSIONS--
ephpm_kv
--FILE--
<?php

$kinds = fn () => implode(array_keys(array_filter(ephpm_kv_info()['memory'], fn ($kind) => $kind['entries'] > 0)));
$long = str_repeat('x', 5000);
$writes = [
    'incr' => ['k'],
    'decr' => ['k'],
    'incr_by' => ['k', 1],
    'incr_ttl' => ['k', 1, 60],
    'incr_async' => ['k'],
    'incr_multi' => [['k' => 1]],
    'incr_within' => ['k', 1, 0, 5],
    'set' => ['k', $long],
    'setnx' => ['k', $long],
    'mset' => [['k' => 5]],
    'cas' => ['k', null, $long],
    'append' => ['k', $long],
    'set_if_eq' => ['k', 'old', $long],
];
foreach ($writes as $name => $arguments) {
    ephpm_kv_flush_all();
    $name === 'set_if_eq' && ephpm_kv_set('k', 'old');
    "ephpm_kv_$name"(...$arguments, kind: 'keep');
    echo $kinds(), ' ';
    try {
        "ephpm_kv_$name"(...$arguments, kind: 'forever');
    } catch (ValueError $error) {
        echo strstr($error->getMessage(), ' must', true), "\n";
    }
}
foreach (['keep', 'lock', 'limit', 'marker'] as $kind) {
    ephpm_kv_set('k', 'pending', 60, $kind);
    ephpm_kv_set_if_eq('k', 'pending', $long, -1);
    ephpm_kv_append('k', $long);
    ephpm_kv_mset(['k' => 7]);
    ephpm_kv_cas('k', '7', '8');
    ephpm_kv_set('k', $long, 60);
    ephpm_kv_persist('k');
    echo $kinds(), "\n";
}
foreach (['held:42', 'holder:anne', 'holder:1:2:3:4'] as $text) {
    ephpm_kv_flush_all();
    ephpm_kv_set('k', $text, 60);
    echo $kinds(), "\n";
}
ephpm_kv_flush_all();
ephpm_kv_setnx('k', '0', 60);
ephpm_kv_incr('k');
echo $kinds(), "\n";
ephpm_kv_flush_all();
ephpm_kv_setnx('k', ephpm_kv_lock_token(), 60);
ephpm_kv_set('k', $long);
echo $kinds(), "\n";
foreach ([['rendering', 60], ['rendering', 0], [$long, 60]] as [$claim, $ttl]) {
    ephpm_kv_flush_all();
    ephpm_kv_setnx('k', $claim, $ttl, 'lock');
    ephpm_kv_set('k', $long);
    echo $kinds(), "\n";
}
?>
--EXPECT--
keep ephpm_kv_incr(): Argument #3 ($kind)
keep ephpm_kv_decr(): Argument #3 ($kind)
keep ephpm_kv_incr_by(): Argument #3 ($kind)
keep ephpm_kv_incr_ttl(): Argument #4 ($kind)
keep ephpm_kv_incr_async(): Argument #4 ($kind)
keep ephpm_kv_incr_multi(): Argument #3 ($kind)
keep ephpm_kv_incr_within(): Argument #6 ($kind)
keep ephpm_kv_set(): Argument #4 ($kind)
keep ephpm_kv_setnx(): Argument #4 ($kind)
keep ephpm_kv_mset(): Argument #3 ($kind)
keep ephpm_kv_cas(): Argument #5 ($kind)
keep ephpm_kv_append(): Argument #3 ($kind)
keep ephpm_kv_set_if_eq(): Argument #5 ($kind)
keep
locks
limits
markers
cache
cache
cache
counters
markers
markers
locks
locks
