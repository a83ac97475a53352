<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use Generator;
use RuntimeException;

/** Writes and parses the lines of an export. docs/EXPORT.md defines them. */
final class ExportFormat
{
    private const NAME = 'ephpm-kv export';
    private const VERSION = 1;
    private const BOM = "\u{feff}";
    private const HEADER_BYTES_MAX = 4096;
    /** JSON's escapes double a text at most. */
    private const LINE_BYTES_MAX = 2 * Record::VALUE_BYTES_MAX + (1 << 20);
    /** A record has 18. One with a few fields too many gets a more exact error. */
    private const QUOTES_MAX = 100;
    private const CHUNK_BYTES = 64 << 10;
    private const TEXTS = ['namespace', 'key', 'value'];
    private const FIELDS = ['namespace', 'kind', 'key', 'value', 'expires'];

    /**
     * If `$records` throws, the checksum is missing, and no import accepts the file.
     *
     * @param iterable<Record> $records
     * @return Generator<int, string> the file in chunks
     */
    public static function encode(iterable $records): Generator
    {
        $hash = hash_init('sha256');
        $chunk = self::line(['format' => self::NAME, 'version' => self::VERSION, 'created' => Record::now()]);
        foreach ($records as $record) {
            $chunk .= self::line($record->fields());
            if (strlen($chunk) >= self::CHUNK_BYTES) {
                hash_update($hash, $chunk);
                yield $chunk;
                $chunk = '';
            }
        }
        hash_update($hash, $chunk);
        yield $chunk . self::line(['sha256' => hash_final($hash)]);
    }

    /**
     * The checksum comes last. So the caller must use no record before the generator has ended.
     *
     * @param resource $stream
     * @return Generator<int, Record>
     * @throws RuntimeException if the file is no export, cut or damaged
     */
    public static function decode(mixed $stream): Generator
    {
        $header = self::nextLine($stream, self::HEADER_BYTES_MAX) ?? throw new RuntimeException('the file is empty');
        $header = str_starts_with($header, self::BOM) ? substr($header, strlen(self::BOM)) : $header;
        // A clock that is behind the exporter's must not prolong the keys.
        $behind = max(0, self::created($header) - Record::now());
        $hash = hash_init('sha256');
        hash_update($hash, "$header\n");
        for ($number = 2; ($line = self::nextLine($stream, self::LINE_BYTES_MAX)) !== null; $number++) {
            $fields = self::mayBeRecord($line) ? json_decode($line, true, 2) : null;
            if (is_array($fields) && array_keys($fields) === ['sha256']) {
                if ($fields['sha256'] !== hash_final($hash)) {
                    throw new RuntimeException('the file is damaged: its checksum does not match');
                }
                $rest = (string) stream_get_contents($stream, self::CHUNK_BYTES);
                if (trim($rest, " \t\r\n") !== '' || !feof($stream)) {
                    throw new RuntimeException("the file is damaged: it goes on after its checksum in line $number");
                }
                return;
            }
            $record = is_array($fields) ? self::record($fields, $behind) : 'it is cut, or no JSON object of one record';
            yield is_string($record) ? throw new RuntimeException("line $number is damaged: $record") : $record;
            hash_update($hash, "$line\n");
        }
        throw new RuntimeException("the file is cut: it ends before line $number, without a checksum");
    }

    /** A long list, or an object with many fields, would take many times its length in memory. */
    private static function mayBeRecord(string $line): bool
    {
        $quotes = substr_count(str_replace(['\\\\', '\\"'], '', $line), '"');
        return preg_match('/^\s*+\{/', $line) === 1 && $quotes <= self::QUOTES_MAX;
    }

    /**
     * A copy may have the line ends of Windows. No value loses a byte here, because JSON escapes its CRs.
     *
     * @param resource $stream
     */
    private static function nextLine(mixed $stream, int $bytesMax): ?string
    {
        $line = stream_get_line($stream, $bytesMax, "\n");
        return $line === false ? null : rtrim($line, "\r");
    }

    /** @param array<string, string|int|null> $fields */
    private static function line(array $fields): string
    {
        $written = [];
        foreach ($fields as $name => $value) {
            // The match fails for bytes that are not UTF-8.
            if (is_string($value) && preg_match('/[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]/u', $value) !== 0) {
                $written["{$name}_base64"] = base64_encode($value);
            } else {
                $written[$name] = $value;
            }
        }
        return json_encode($written, JSON_UNESCAPED_SLASHES | JSON_UNESCAPED_UNICODE | JSON_THROW_ON_ERROR) . "\n";
    }

    private static function created(string $header): int
    {
        $fields = json_decode($header, true, 2);
        $fields = is_array($fields) ? $fields : [];
        $created = $fields['created'] ?? null;
        if (($fields['format'] ?? null) !== self::NAME || !is_int($created) || $created < 0) {
            throw new RuntimeException(match (true) {
                str_starts_with($header, "\xff\xfe") => 'the file is in UTF-16: use iconv -f UTF-16 -t UTF-8 FILE',
                str_starts_with($header, "\x1f\x8b") => 'the file is compressed: use zcat FILE | ephpm-kv import -',
                str_starts_with($header, 'REDIS0') => 'the file is of Redis: import from a Redis that has loaded it',
                default => 'the file is no export of ephpm-kv, or its first line is damaged',
            });
        }
        if (($fields['version'] ?? null) !== self::VERSION) {
            throw new RuntimeException('the file has another version of the format than ' . self::VERSION);
        }
        return $created;
    }

    /**
     * @param array<mixed> $fields
     * @return Record|string a string says what is wrong
     */
    private static function record(array $fields, int $behind): Record|string
    {
        foreach (self::TEXTS as $name) {
            $encoded = $fields["{$name}_base64"] ?? null;
            if (is_string($encoded) && !isset($fields[$name])) {
                $fields[$name] = base64_decode($encoded, true);
                unset($fields["{$name}_base64"]);
            }
        }
        [$namespace, $kind] = [$fields['namespace'] ?? null, $fields['kind'] ?? null];
        [$key, $value, $expires] = [$fields['key'] ?? null, $fields['value'] ?? null, $fields['expires'] ?? null];
        if (count($fields) !== count(self::FIELDS) || !array_key_exists('expires', $fields)) {
            return 'its fields must be ' . implode(', ', self::FIELDS);
        }
        if (!is_string($namespace) || !is_string($kind) || !is_string($key) || !is_string($value)) {
            return 'namespace, kind, key and value must be strings';
        }
        if ($expires !== null && !is_int($expires)) {
            return 'expires must be an integer or null';
        }
        $record = new Record($namespace, $kind, $key, $value, is_int($expires) ? max(0, $expires) - $behind : null);
        return $record->fault() ?? $record;
    }
}
