--TEST--
ephpm_kv_scan(): a loop from 0 that waits for "0" gets a warning, and correct loops get none
--EXTENSIONS--
ephpm_kv
--INI--
ephpm_kv.memory=4M
--FILE--
<?php

require __DIR__ . '/show.inc';
ini_set('error_log', $log = tempnam(sys_get_temp_dir(), 'log'));
ephpm_kv_mset(['a:1' => 'x', 'a:2' => 'x', 'a:3' => 'x']);

function scan(int $times, int|string $first, string $pattern, int $count = 1000, ?Closure $between = null): void
{
    for ($cursor = $first; $times > 0;) {
        [$cursor] = ephpm_kv_scan($cursor, $pattern, $count);
        if ($cursor === $first) {
            $times--;
            $between?->__invoke($times);
        }
    }
}

echo "one page, several pages, no key\n";
scan(1100, 0, 'a:*');
scan(400, 0, 'a:?', 1);
scan(400, 0, 'none*');

echo "few scans, text cursors, other patterns, other keys\n";
scan(100, 0, 'a:*');
scan(200, '0', 'a:*');
array_map(fn(int $user) => scan(1, 0, "user:$user:*"), range(1, 200));
scan(200, 0, 'job:*', between: fn(int $job) => ephpm_kv_set("job:$job", 'x'));
echo file_get_contents($log);

echo "a slow loop\n";
scan(1100, 0, 'a*', between: fn() => usleep(1100));
echo file_get_contents($log);
unlink($log);

echo "a handler that throws ends the loop\n";
set_error_handler(fn() => throw new ErrorException('ended'));
try {
    scan(400, 0, '*:1');
} catch (ErrorException $error) {
    show($error->getMessage(), ephpm_kv_scan(0, 'a:1'));
}
?>
--EXPECTF--
one page, several pages, no key
%Sephpm_kv_scan(): a finished scan begins again and again: it ends with the integer 0. If the loop waits for "0", begin it with "0" (pattern "a:*")
%Sephpm_kv_scan(): a finished scan %s (pattern "a:?")
%Sephpm_kv_scan(): a finished scan %s (pattern "none*")
few scans, text cursors, other patterns, other keys
a slow loop
[%s] ephpm_kv: a finished scan begins again and again: it ends with the integer 0. If the loop waits for "0", begin it with "0" (pattern "a*")
a handler that throws ends the loop
"ended" [0,["a:1"]]
