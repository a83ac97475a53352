<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** A call of a function: arguments are refused, and refusals are told, as the extension does it. */
final class Call
{
    /** Why the last call could not decide; null: it could. */
    public static ?string $undecided = null;

    /** @param array<string, mixed> $arguments all of them, by name */
    public function __construct(private readonly string $function, int $given, private readonly array $arguments)
    {
        MissingExtension::report();
        $most = count($arguments);
        if ($given > $most) {
            $required = (new \ReflectionFunction($function))->getNumberOfRequiredParameters();
            $expected = ($required === $most ? 'exactly' : 'at most') . " $most argument" . ($most === 1 ? '' : 's');
            throw new \ArgumentCountError("$function() expects $expected, $given given");
        }
        foreach ($arguments as $name => $value) {
            // The TTL of these two is like a window: it cannot be 0.
            $isWindow = $name === 'ttl' && in_array($function, ['ephpm_kv_incr_ttl', 'ephpm_kv_incr_multi'], true);
            $fault = Fault::of($isWindow ? 'window' : $name, $value);
            if ($fault !== null) {
                $this->fail($name, $fault);
            }
        }
    }

    /** @param class-string<\Error> $error */
    public function fail(string $argument, string $fault, string $error = \ValueError::class): never
    {
        $number = array_search($argument, array_keys($this->arguments), true) + 1;
        throw new $error("$this->function(): Argument #$number (\$$argument) $fault");
    }

    /** @param array<int|string> $keys */
    public function checkKeys(string $argument, array $keys): void
    {
        foreach ($keys as $key) {
            $fault = Fault::of('key', (string)$key);
            if ($fault !== null) {
                $this->fail($argument, "keys $fault");
            }
        }
    }

    /** @return array<string> the values of an array argument as strings */
    public function strings(string $argument): array
    {
        $convert = fn(mixed $value): string => is_array($value) ? $this->fail($argument, 'must contain no array', \TypeError::class) : (string)$value;
        return array_map($convert, $this->arguments[$argument]);
    }

    /**
     * Does it, and counts it as `$operation`. If it is refused there is a warning, and `$refused` is returned.
     *
     * @param \Closure(Store, Store): mixed $body is given the keys and the rate limits
     * @param (\Closure(Refusal): void)|null $onRefusal runs before the warning, whose handler may throw
     */
    public function run(string $operation, mixed $refused, \Closure $body, ?string $key = null, ?\Closure $onRefusal = null): mixed
    {
        $host = Host::here();
        if (!$host->enabled) {
            return $refused;
        }
        self::$undecided = null;
        $host->metrics->count("ephpm_kv_ops_total{op=\"$operation\",path=\"local\"}");
        try {
            return $body($host->keys, $host->limits);
        } catch (Refusal $refusal) {
            $onRefusal?->__invoke($refusal);
            $this->warn($refusal->subject, $key ?? $this->arguments['key'], $refusal->getMessage());
            return $refused;
        }
    }

    /**
     * Like `run()`, for a function whose caller must tell a refusal from a decided false.
     *
     * @param \Closure(Store): (int|string|bool) $body
     * @param array{string, string}|null $outcomes the metric's words for a success and for false
     */
    public function decide(string $operation, \Closure $body, ?array $outcomes = null): int|string|bool
    {
        // A disabled polyfill leaves it so.
        self::$undecided = '';
        $result = $this->run($operation, null, $body, onRefusal: function (Refusal $refusal) use ($outcomes): void {
            if ($refusal->getMessage() === Refusal::MEMORY_FULL) {
                self::$undecided = 'memory_full: ' . Refusal::MEMORY_FULL;
                Host::here()->metrics->count('ephpm_kv_degraded_reasons_total{reason="memory_full"}');
            }
            if ($outcomes !== null) {
                $this->count('undecided');
            }
        });
        if ($result !== null && $outcomes !== null) {
            $this->count($outcomes[(int)($result === false)]);
        }
        return $result ?? false;
    }

    /** Adds to `ephpm_kv_outcomes_total`. */
    public function count(string $outcome): void
    {
        $of = substr($this->function, strlen('ephpm_kv_'));
        Host::here()->metrics->count("ephpm_kv_outcomes_total{of=\"$of\",outcome=\"$outcome\"}");
    }

    public function warn(string $subject, string $name, string $reason): void
    {
        // E_WARNING is not for code in PHP to raise.
        trigger_error("$this->function(): $subject \"" . Fault::shown(Finder::masked($name)) . "\": $reason", E_USER_WARNING);
    }
}
