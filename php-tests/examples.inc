<?php
// What tests of examples/ share: a web server with one of them, opened as its first lines say.
require __DIR__ . "/cluster.inc";

/** A copy of the example in which these constants, empty as they come, have these values. */
function opened(string $example, array $constants): string
{
    $code = file_get_contents(__DIR__ . "/../examples/$example");
    foreach ($constants as $name => $value) {
        $replace = fn() => "const $name = " . var_export($value, true) . ";";
        $code = preg_replace_callback("/^const $name = (''|\[\]);$/m", $replace, $code, 1, $count);
        $count === 1 or die("$example has no constant $name\n");
    }
    $file = tempnam(sys_get_temp_dir(), "ephpm_kv");
    file_put_contents($file, $code);
    register_shutdown_function(fn() => unlink($file));
    return $file;
}

/** Serves one example and calls `$test` with a function that asks for it: of a query and a header, it gives
 * [status, headers, body]. */
function serve(string $example, array $constants, array $settings, callable $test): void
{
    // A test that is killed must not leave a server: it ends a minute after its last request.
    $file = opened($example, $constants);
    $router = tempnam(sys_get_temp_dir(), "ephpm_kv");
    file_put_contents($router, "<?php pcntl_alarm(60); require " . var_export($file, true) . ";");
    $address = "127.0.0.1:" . free_port();
    $bare = [PHP_BINARY, "-n", "-d", "display_errors=1", "-d", "pcre.jit=" . ini_get("pcre.jit")];
    $loaded = $settings === ["missing"] ? $bare : php($settings);
    $null = ["file", "/dev/null", "a"];
    // The scripts of other tests must not attach to this server.
    $server = proc_open([...$loaded, "-d", "ephpm_kv.socket=off", "-S", $address, $router], [["file", "/dev/null", "r"], $null, $null], $pipes);
    $ask = function (string $query = "", string $header = "") use ($address): array {
        $stream = null;
        for ($end = microtime(true) + 50; !$stream && microtime(true) < $end; usleep(5000)) {
            $stream = @stream_socket_client("tcp://$address", $code, $reason, 50);
        }
        $stream or die("the server does not start\n");
        fwrite($stream, "GET /?$query HTTP/1.0\r\nHost: test\r\n" . ($header === "" ? "" : "$header\r\n") . "\r\n");
        [$head, $body] = explode("\r\n\r\n", stream_get_contents($stream), 2) + [1 => ""];
        return [(int) explode(" ", $head)[1], $head, $body];
    };
    try {
        $test($ask);
    } finally {
        proc_terminate($server, 9);
        proc_close($server);
        unlink($router);
    }
}
