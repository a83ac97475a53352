<?php
// Forwards IPv4 packets between TUN devices after a delay, because not every kernel has netem. Arguments: DEVICE=ADDRESS...
// Prints a line when the devices exist. Each line of standard input sets the one-way delay, in microseconds.

declare(strict_types=1);

const O_RDWR = 2;
const TUNSETIFF = 0x400454ca;
const IFF_TUN = 0x0001;
const IFF_NO_PI = 0x1000;
const PACKET_MAX = 65_535;
const DESTINATION_OFFSET = 16;

/** @return resource a stream on which each read and each write is one packet */
function create_tun(string $name)
{
    $libc = FFI::cdef('int open(const char *, int, ...); int ioctl(int, unsigned long, ...);');
    $descriptor = $libc->open('/dev/net/tun', O_RDWR);
    $ifreq = pack('Z16Sx22', $name, IFF_TUN | IFF_NO_PI);
    if ($descriptor < 0 || $libc->ioctl($descriptor, TUNSETIFF, $ifreq) < 0) {
        throw new RuntimeException("cannot create $name with /dev/net/tun");
    }
    $stream = fopen("php://fd/$descriptor", 'r+');
    stream_set_read_buffer($stream, 0);
    return $stream;
}

$devices = [];
foreach (array_slice($argv, 1) as $link) {
    [$name, $address] = explode('=', $link);
    $devices[inet_pton($address)] = create_tun($name);
}
// Neither timer slack nor busy workers should lengthen the delay.
file_put_contents('/proc/self/timerslack_ns', '1');
proc_nice(-20);
echo "ready\n";

$inputs = [STDIN, ...array_values($devices)];
$delayNs = 0;
/** @var SplQueue<array{due: int, device: resource, packet: string}> $queue */
$queue = new SplQueue();
while (!feof(STDIN)) {
    [$readable, $none] = [$inputs, null];
    $waitUs = $queue->isEmpty() ? 1_000_000 : max(0, (int)ceil(($queue->bottom()['due'] - hrtime(true)) / 1e3));
    stream_select($readable, $none, $none, 0, $waitUs);
    foreach ($readable as $input) {
        if ($input === STDIN) {
            $delayNs = 1_000 * (int)fgets(STDIN);
            continue;
        }
        $packet = fread($input, PACKET_MAX);
        $device = $devices[substr($packet, DESTINATION_OFFSET, 4)] ?? null;
        if ($device !== null) {
            $queue->enqueue(['due' => hrtime(true) + $delayNs, 'device' => $device, 'packet' => $packet]);
        }
    }
    while (!$queue->isEmpty() && $queue->bottom()['due'] <= hrtime(true)) {
        ['device' => $device, 'packet' => $packet] = $queue->dequeue();
        fwrite($device, $packet);
    }
}
