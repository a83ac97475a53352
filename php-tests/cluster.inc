<?php
// What tests of clusters share. A setting is read when PHP starts, so hosts are PHP processes of their own.

require_once __DIR__ . "/time.inc";

/** A port of 127.0.0.1 that is free for TCP and UDP. */
function free_port(): int
{
    do {
        $tcp = stream_socket_server("tcp://127.0.0.1:0");
        $port = (int) substr(strrchr(stream_socket_get_name($tcp, false), ":"), 1);
        $udp = @stream_socket_server("udp://127.0.0.1:$port", $code, $text, STREAM_SERVER_BIND);
    } while ($udp === false);
    return $port;
}

/** `php` with the extension and these settings, to be ended with the name of a file or with -r and code. */
function php(array $settings): array
{
    $command = [PHP_BINARY, "-n", "-d", "display_errors=1", "-d", "html_errors=0"];
    $own = ["extension_dir" => ini_get("extension_dir"), "extension" => "ephpm_kv", "pcre.jit" => ini_get("pcre.jit")];
    $settings = $own + $settings;
    foreach ($settings as $name => $value) {
        array_push($command, "-d", "$name=\"$value\"");
    }
    return $command;
}

/** The settings of a host on this port, which logs nowhere. A stalled node degrades none of its calls. */
function host(int $port, array $more = []): array
{
    $settings = ["bind" => "127.0.0.1:$port", "node_id" => "host$port", "role" => "member", "memory" => "8M"];
    foreach ($more + $settings + ["log" => "/dev/null", "timeout_ms" => 30_000] as $name => $value) {
        $all["ephpm_kv.$name"] = $value;
    }
    return $all;
}

/** What a host that runs this code prints on both of its outputs. The code can use the functions below. */
function run(array $settings, string $code): string
{
    $code = "require " . var_export(__FILE__, true) . "; $code";
    $process = proc_open([...php($settings), "-r", $code], [1 => ["pipe", "w"], 2 => ["redirect", 1]], $pipes);
    $output = stream_get_contents($pipes[1]);
    $status = proc_close($process);
    return str_replace(" in Unknown on line 0", "", trim($output)) . ($status === 0 ? "\n" : "\nended with $status\n");
}

/** Makes calls until the condition holds; false: not within 50 s. */
function until(callable $condition): bool
{
    for ($end = microtime(true) + 50; microtime(true) < $end; usleep(5000)) {
        ephpm_kv_get("warm");
        if ($condition()) {
            return true;
        }
    }
    return false;
}

/** Waits until this host speaks for its cluster of so many live members. */
function ready(int $members = 1): bool
{
    return until(function () use ($members) {
        $info = ephpm_kv_info();
        return $info["state"] === "ready" && count(array_filter($info["members"], fn($m) => $m["live"])) === $members;
    });
}
