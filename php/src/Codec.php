<?php

declare(strict_types=1);

namespace Ephpm\Kv;

/**
 * Turns the values of a cache into bytes. It reads every format, whichever it writes.
 *
 * | value | bytes |
 * |---|---|
 * | an integer | its digits, so that the extension can count in it |
 * | an array or object, with igbinary | `\0i`, igbinary's bytes, `;` |
 * | a long one, with compression | `\0z`, zlib's bytes of another format, `;` |
 * | any other | those of serialize() |
 *
 * Releases before 0.4.0 take a value that begins with `\0` for a miss. Short scalars never do, because a miss of one
 * has effects: Laravel flushes a tag whose id it cannot read. The WordPress drop-in has the same formats.
 *
 * @internal
 */
final class Codec
{
    private const IGBINARY = "\0i";
    private const ZLIB = "\0z";
    /** Values of these lengths are compressed, in bytes. A read gives up at twice the upper one. */
    private const COMPRESSED_MIN = 1024;
    private const COMPRESSED_MAX = 16 << 20;

    /**
     * @param list<string>|bool $classes the classes that a value may have, as in unserialize()
     * @throws \InvalidArgumentException for an unknown name, and for igbinary with restricted classes
     */
    public function __construct(
        private readonly string $serializer = 'php',
        private readonly string $compression = 'none',
        private readonly array|bool $classes = true,
    ) {
        if (!in_array($serializer, ['php', 'igbinary'], true)) {
            throw new \InvalidArgumentException("The serializer must be \"php\" or \"igbinary\", not \"$serializer\".");
        }
        if (!in_array($compression, ['none', 'zlib'], true)) {
            throw new \InvalidArgumentException("The compression must be \"none\" or \"zlib\", not \"$compression\".");
        }
        if ($serializer === 'igbinary' && $classes !== true) {
            throw new \InvalidArgumentException('The serializer "igbinary" cannot obey cache.serializable_classes.');
        }
    }

    /** @throws \Exception if the value cannot be serialized */
    public function encode(mixed $value): string
    {
        if (is_int($value)) {
            return (string) $value;
        }
        $bytes = $this->serializer === 'igbinary' && (is_array($value) || is_object($value)) && self::has('igbinary')
            ? self::IGBINARY . (string) igbinary_serialize($value) . ';'
            : serialize($value);
        $length = strlen($bytes);
        if ($this->compression === 'none' || $length < self::COMPRESSED_MIN || $length > self::COMPRESSED_MAX) {
            return $bytes;
        }
        $compressed = self::has('zlib') ? self::ZLIB . (string) gzcompress($bytes, 1) . ';' : $bytes;
        return strlen($compressed) < $length ? $compressed : $bytes;
    }

    /** @return array{mixed}|null the value in a list; null if it is absent or unreadable */
    public function decode(?string $stored): ?array
    {
        if ($stored === null || is_numeric($stored)) {
            return $stored === null ? null : [$stored + 0];
        }
        $callback = ini_set('unserialize_callback_func', self::class . '::refuseClass');
        try {
            if (str_starts_with($stored, self::ZLIB) && self::has('zlib')) {
                $stored = (string) @gzuncompress(substr($stored, 2, -1), 2 * self::COMPRESSED_MAX);
            }
            // igbinary would create objects of any class.
            if (str_starts_with($stored, self::IGBINARY) && $this->classes === true && self::has('igbinary')) {
                $found = [@igbinary_unserialize(substr($stored, 2, -1))];
                return is_array($found[0]) || is_object($found[0]) ? $found : null;
            }
            $found = [@unserialize($stored, ['allowed_classes' => $this->classes])];
            return $found[0] === false && $stored !== 'b:0;' ? null : $found;
        } catch (\Throwable) {
            return null;
        } finally {
            ini_set('unserialize_callback_func', (string) $callback);
        }
    }

    /** PHP calls it for a class that no longer exists. */
    public static function refuseClass(string $class): never
    {
        throw new \DomainException("there is no class $class");
    }

    /** @param 'igbinary'|'zlib' $extension */
    private static function has(string $extension): bool
    {
        if (!extension_loaded($extension)) {
            Extension::log("PHP lacks the extension $extension: it writes without it, and misses values that need it");
        }
        return extension_loaded($extension);
    }
}
