<?php
// Echoes bytes over TCP, or prints the median time of such a round trip in microseconds. Arguments: serve|measure ADDRESS

declare(strict_types=1);

require __DIR__ . '/../support.php';
require __DIR__ . '/network.php';

$address = "tcp://$argv[2]:7";
if ($argv[1] === 'serve') {
    for ($listener = stream_socket_server($address); $peer = stream_socket_accept($listener, -1);) {
        while (($byte = fgetc($peer)) !== false) {
            fwrite($peer, $byte);
        }
    }
    exit(1);
}
$peer = wait_for('the echo server', static fn() => @stream_socket_client($address, timeout: 2));
for ($times = []; count($times) < 100;) {
    $start = hrtime(true);
    fwrite($peer, '.');
    fgetc($peer) === '.' || throw new RuntimeException('the echo server did not answer');
    $times[] = (hrtime(true) - $start) / 1e3;
}
echo median($times), "\n";
