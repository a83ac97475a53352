--TEST--
session.save_handler = files+ephpm_kv and ephpm_kv+files keep a session in both stores
--EXTENSIONS--
ephpm_kv
--INI--
session.use_cookies=0
session.cache_limiter=
session.gc_probability=0
ephpm_kv.session_lock_wait=0
--FILE--
<?php

function start(string $stores, string $id, array $options = []): bool
{
    session_id($id);
    return session_start($options + ['save_handler' => $stores, 'use_strict_mode' => 0]);
}

function show(string $what, string $id): void
{
    $file = @file_get_contents(session_save_path() . "/sess_$id");
    echo "$what: ", json_encode([$file, ephpm_kv_get("session:{{$id}}")]), "\n";
}

ob_start();
$dir = sys_get_temp_dir() . '/ephpm-kv-pair-' . bin2hex(random_bytes(8));
mkdir($dir);
session_save_path($dir);
ini_set('error_log', "$dir/log");

foreach (['files+ephpm_kv', 'ephpm_kv+files'] as $stores) {
    echo "$stores\n";
    file_put_contents("$dir/sess_a", 'n|i:1;');
    ephpm_kv_set('session:{a}', 'n|i:2;', 60);
    start($stores, 'a', ['read_and_close' => true]);
    show('a read copies', 'a');

    start($stores, 'a');
    session_reset();
    $_SESSION['n'] = 3;
    session_regenerate_id(true);
    session_write_close();
    show('old id', 'a');
    show('new id', $id = session_id());

    touch("$dir/sess_garbage", 1);
    start($stores, $id);
    echo 'garbage: ', session_gc(), "\n";
    session_destroy();
    show('logout', $id);
}

ephpm_kv_set('session:{ended}', 'n|i:1;', 60);
start('files+ephpm_kv', 'ended', ['use_strict_mode' => 1, 'read_and_close' => true]);
echo 'strict: ', json_encode([session_id() === 'ended', $_SESSION]), "\n";
start('files+ephpm_kv', 'ended', ['read_and_close' => true]);
show('not strict', 'ended');

start('files+ephpm_kv', 'stolen');
$_SESSION['n'] = 1;
ephpm_kv_session_user('anne');
session_write_close();
ephpm_kv_end_sessions('anne');
echo 'days of the mark: ', intdiv(ephpm_kv_ttl('session:{stolen}:user'), 86400), "\n";
var_dump(@start('files+ephpm_kv', 'stolen', ['save_path' => "$dir/missing"]));
start('files+ephpm_kv', 'stolen', ['save_path' => $dir]);
$_SESSION['new'] = 1;
session_write_close();
show('ended before a failed read', 'stolen');

set_error_handler(function (int $level, string $message): void {
    echo "$message\n";
    session_abort();
});
mkdir("$dir/sess_broken");
var_dump(start('ephpm_kv+files', 'broken', ['read_and_close' => true]));
echo file_get_contents("$dir/log");
rmdir("$dir/sess_broken");

ephpm_kv_set('session:{busy}:lock', 'another request', 60);
var_dump(start('files+ephpm_kv', 'busy'));

// The secondary fails after the script's end, where PHP has no frame.
ini_set('error_log', '/dev/null');
start('files+ephpm_kv', 'large');
$_SESSION['large'] = str_repeat('x', 2 << 20);

array_map(unlink(...), glob("$dir/*"));
rmdir($dir);
?>
--EXPECTF--
files+ephpm_kv
a read copies: ["n|i:1;","n|i:1;"]
old id: [false,null]
new id: ["n|i:3;","n|i:3;"]
garbage: 1
logout: [false,null]
ephpm_kv+files
a read copies: ["n|i:2;","n|i:2;"]
old id: [false,null]
new id: ["n|i:3;","n|i:3;"]
garbage: 1
logout: [false,null]
strict: [false,[]]
not strict: ["",""]
days of the mark: 1
bool(false)
ended before a failed read: ["new|i:1;","new|i:1;"]
bool(true)
[%s] ephpm_kv: sessions with different values of session.save_path share their ids here; %s
[%s] ephpm_kv: the two session stores may differ: files has failed: session_start(): open(%s/sess_ID, O_RDWR) failed: %s
session_start(): another request has the session open, for longer than ephpm_kv.session_lock_wait
session_start(): Failed to read session data: files+ephpm_kv (path: %s)
bool(false)
