<?php

declare(strict_types=1);

namespace Bench;

use Closure;
use RuntimeException;

/** Counts what workers wait for, from their system calls. It cannot see what a node waits for. */
final class Trace
{
    /** A call that has moved bytes, as in: sendto(7<TCP:[123]>, ""..., 90, MSG_DONTWAIT, NULL, 0) = 90 */
    private const TRANSFER = '/^(send|recv)\w*\((\d+<\w+)(?!.*MSG_PEEK).* = [1-9]\d*$/';

    /**
     * @param list<int> $workers their process ids
     * @param Closure(): mixed $sendPages
     * @return list<array{trips: int, answers: int, detours: int}> for each part that a worker has marked meanwhile
     */
    public static function waits(array $workers, Closure $sendPages): array
    {
        $options = ['-ff', '-yy', '-s0', '-e', 'trace=%net,%file', '-o', '/run/trace', '-p', implode(',', $workers)];
        $pipes = [];
        $strace = proc_open(['strace', ...$options], [2 => ['pipe', 'w']], $pipes);
        if ($strace === false || !isset($pipes[2])) {
            throw new RuntimeException('cannot start strace');
        }
        foreach ($workers as $_) {
            $line = (string) fgets($pipes[2]);
            if (!str_contains($line, ' attached')) {
                throw new RuntimeException("strace is missing, or cannot attach: $line");
            }
        }
        $sendPages();
        proc_terminate($strace);
        stream_get_contents($pipes[2]);
        proc_close($strace);

        $waits = [];
        foreach ($workers as $pid) {
            foreach (array_slice(explode('part-begins', (string) file_get_contents("/run/trace.$pid")), 1) as $calls) {
                $waits[] = self::count(explode('part-ends', $calls)[0]);
            }
        }
        return $waits;
    }

    /**
     * Requests that leave before an answer is read share a round trip. A detour is an answer of the host's own node.
     *
     * @return array{trips: int, answers: int, detours: int}
     */
    private static function count(string $calls): array
    {
        [$trips, $answers, $detours] = [0, 0, 0];
        $tripBySocket = [];
        foreach (explode("\n", $calls) as $call) {
            $found = [];
            if (preg_match(self::TRANSFER, $call, $found) !== 1) {
                continue;
            }
            [, $direction, $socket] = $found;
            if ($direction === 'send') {
                $tripBySocket[$socket] = $trips + 1;
            } elseif (isset($tripBySocket[$socket])) {
                $trips = max($trips, $tripBySocket[$socket]);
                $answers++;
                $detours += (int) str_ends_with($socket, 'UNIX');
                unset($tripBySocket[$socket]);
            }
        }
        return ['trips' => $trips, 'answers' => $answers, 'detours' => $detours];
    }
}
