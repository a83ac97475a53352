<?php
// Takes a place of `key`, holds it for `hold_us`, and ends in the way that `end` names. It adds lines with the time to `ledger`.
//
// The kernel is the witness: a holder also locks one of `holders` files, which a kill frees before the process has ended.
declare(strict_types=1);

['key' => $key, 'dir' => $directory, 'end' => $end] = $_GET;
$note = static fn(string $event) => file_put_contents("$directory/ledger", "$event " . hrtime(true) . "\n", FILE_APPEND);
$token = ephpm_kv_lock($key, 600, 50, (int)$_GET['holders']);
if ($token === false) {
    $note(ephpm_kv_degraded() ? 'undecided' : 'taken');
    exit;
}
$note('granted');
file_put_contents("$directory/last", (string)getmypid());
// Without the gate, other holders could move between the files while this one looks for a free one.
flock($gate = fopen("$directory/gate", 'c'), LOCK_EX);
for ($seat = (int)$_GET['holders']; $seat > 0 && !flock($file = fopen("$directory/seat$seat", 'c'), LOCK_EX | LOCK_NB); $seat--);
fclose($gate);
$note("seat$seat");
usleep((int)$_GET['hold_us']);
if ($end === 'kill') {
    file_put_contents("$directory/victim", (string)getmypid());
    sleep(600);
}
fclose($file);
$note('ending');
match ($end) {
    'unlock' => ephpm_kv_unlock($key, $token) || $note('lost'),
    'exit' => exit,
    'throw' => throw new Exception('on purpose'),
    'fatal' => ini_set('memory_limit', '4M') && str_repeat('x', (int)$_GET['holders'] << 24),
};
