--TEST--
The handler of SIGCHLD runs within a wait, which goes on unless the handler throws or fails
--EXTENSIONS--
ephpm_kv
pcntl
--FILE--
<?php

function whileChildEnds(callable $handler, callable $wait): mixed
{
    pcntl_signal(SIGCHLD, $handler);
    // It repeats, in case this process was not waiting yet.
    // It outlives a fatal error, so it must not keep the test's output open.
    $script = 'while kill -CHLD ' . getmypid() . '; do sleep 0.05; done';
    $child = proc_open($script, [1 => ["null"], 2 => ["null"]], $pipes);
    try {
        return $wait();
    } catch (Exception $thrown) {
        return $thrown->getMessage();
    } finally {
        pcntl_signal(SIGCHLD, SIG_DFL);
        proc_terminate($child, SIGKILL);
        proc_close($child);
    }
}

$version = ephpm_kv_wait("k", 0, 0)["version"];
$change = fn() => ephpm_kv_wait("k", $version, 3_600_000)["value"];
var_dump(whileChildEnds(fn() => throw new Exception("thrown"), $change));
var_dump(whileChildEnds(fn() => ephpm_kv_set("k", "restarted"), $change));
$token = ephpm_kv_lock("job", 7200);
$lock = fn() => is_string(ephpm_kv_lock("job", 7200, 3600));
var_dump(whileChildEnds(fn() => ephpm_kv_unlock("job", $token), $lock));
register_shutdown_function(fn() => print("the script has ended\n"));
// PHP discards buffered output when it runs out of memory.
@ob_end_flush();
ini_set("memory_limit", "32M");
whileChildEnds(fn() => str_repeat("x", 1 << 30), $lock);
echo "not reached";
?>
--EXPECTF--
string(6) "thrown"
string(9) "restarted"
bool(true)

Fatal error: Allowed memory size %a
the script has ended
