<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

/** Recognises what phpredis makes of a value with OPT_SERIALIZER or OPT_COMPRESSION. It unpacks nothing. */
final class Packing
{
    public const PHP = "PHP's serialize()";
    public const IGBINARY = 'igbinary';

    /** The name of the format; null for a plain value. JSON and msgpack have no signature. */
    public static function of(string $value): ?string
    {
        $isSerialized = preg_match('/^(N;|[bid]:[^;]{1,40};)$|^([sE]:\d+:"|a:\d+:\{|[OC]:\d+:")/D', $value) === 1;
        return match (true) {
            $isSerialized && strspn($value, ';}', -1) === 1 => self::PHP,
            str_starts_with($value, "\0\0\0\2") => self::IGBINARY,
            str_starts_with($value, "\x28\xb5\x2f\xfd") => 'zstd',
            self::isLz4($value) => 'lz4',
            self::isLzf($value) => 'lzf',
            default => null,
        };
    }

    /** phpredis puts a CRC-8 of the length first, and then the length. LZ4 packs at most 255 bytes into one. */
    private static function isLz4(string $value): bool
    {
        if (strlen($value) < 6 || (int) current((array) unpack('V', $value, 1)) > 255 * (strlen($value) - 5)) {
            return false;
        }
        $crc = 0xff;
        for ($at = 1; $at <= 4; $at++) {
            $crc ^= ord($value[$at]);
            for ($bit = 0; $bit < 8; $bit++) {
                $crc = (($crc << 1) ^ ($crc & 0x80 ? 0x31 : 0)) & 0xff;
            }
        }
        return $crc === ord($value[0]);
    }

    /** LZF has no header. Its runs must end with the value, and may refer only to earlier bytes. */
    private static function isLzf(string $value): bool
    {
        [$at, $unpacked, $end] = [0, 0, strlen($value)];
        while ($at + 1 < $end) {
            $control = ord($value[$at++]);
            if ($control < 32) {
                [$at, $unpacked] = [$at + $control + 1, $unpacked + $control + 1];
                continue;
            }
            $length = 2 + ($control >> 5) + ($control >> 5 === 7 ? ord($value[$at++]) : 0);
            if ($at === $end || (($control & 31) << 8) + ord($value[$at++]) >= $unpacked) {
                return false;
            }
            $unpacked += $length;
        }
        return $unpacked > 0 && $at === $end;
    }
}
