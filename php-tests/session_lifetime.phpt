--TEST--
Without a lock an unchanged session undoes no logout, a poll need not renew, and a lifetime of 0 is PHP's default
--EXTENSIONS--
ephpm_kv
--INI--
session.use_cookies=0
session.cache_limiter=
session.gc_probability=0
session.gc_maxlifetime=1000
ephpm_kv.session_lock_ttl=0
ephpm_kv.session_read_renews=0
--FILE--
<?php

function start(string $stores, array $options = []): void
{
    session_id('a');
    session_start($options + ['save_handler' => $stores]);
}

function store(): void
{
    file_put_contents(session_save_path() . '/sess_a', 'n|i:1;');
    touch(session_save_path() . '/sess_a', time() - 900);
    ephpm_kv_set('session:{a}', 'n|i:1;', 100);
}

function renewed(): string
{
    clearstatcache();
    return json_encode([filemtime(session_save_path() . '/sess_a') > time() - 800, ephpm_kv_ttl('session:{a}') > 100]);
}

ob_start();
$dir = sys_get_temp_dir() . '/ephpm-kv-lifetime-' . bin2hex(random_bytes(8));
mkdir($dir);
session_save_path($dir);
ini_set('error_log', "$dir/log");

foreach (['files+ephpm_kv', 'ephpm_kv+files', 'ephpm_kv'] as $stores) {
    echo "$stores\n";
    foreach ([0, 1] as $strict) {
        store();
        start($stores, ['read_and_close' => true, 'use_strict_mode' => $strict]);
        echo "a poll reads $_SESSION[n], and renews ", renewed(), "\n";
    }
    start($stores);
    session_write_close();
    echo 'a page renews ', renewed(), "\n";

    foreach ([['lazy_write' => 1], ['lazy_write' => 0]] as $options) {
        store();
        start($stores, $options);
        ephpm_kv_del('session:{a}');
        session_write_close();
        echo 'after a logout: ', json_encode(ephpm_kv_get('session:{a}')), "\n";
    }
}

store();
start('ephpm_kv', ['lazy_write' => 0]);
ephpm_kv_set('session:{a}', '', 100);
session_write_close();
echo 'after a logout that keeps the id: ', json_encode(ephpm_kv_get('session:{a}')), "\n";

store();
start('ephpm_kv');
ephpm_kv_del('session:{a}');
$_SESSION['n'] = 2;
session_write_close();
echo 'a change wins: ', ephpm_kv_get('session:{a}'), "\n";

foreach ([0, -1] as $seconds) {
    store();
    start('ephpm_kv', ['gc_maxlifetime' => $seconds]);
    session_write_close();
    var_dump(ephpm_kv_ttl('session:{a}') > 1000, ephpm_kv_ttl('session:{a}') <= 1440);
}
echo file_get_contents("$dir/log");

array_map(unlink(...), glob("$dir/*"));
rmdir($dir);
?>
--EXPECTF--
files+ephpm_kv
a poll reads 1, and renews [false,false]
a poll reads 1, and renews [false,false]
a page renews [true,true]
after a logout: null
after a logout: null
ephpm_kv+files
a poll reads 1, and renews [false,false]
a poll reads 1, and renews [false,false]
a page renews [true,true]
after a logout: null
after a logout: null
ephpm_kv
a poll reads 1, and renews [false,false]
a poll reads 1, and renews [false,false]
a page renews [false,true]
after a logout: null
after a logout: null
after a logout that keeps the id: ""
a change wins: n|i:2;
bool(true)
bool(true)
bool(true)
bool(true)
[%s] ephpm_kv: session.gc_maxlifetime is 0, so sessions last 1440 s
