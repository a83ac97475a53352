<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** A call of a function: arguments are refused, and refusals are told, as the extension does it. */
final class Call
{
    /** @param array<string, mixed> $arguments all of them, by name */
    public function __construct(private readonly string $function, int $given, private readonly array $arguments)
    {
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

    /**
     * Does it, and counts it as `$operation`. If it is refused there is a warning, and `$refused` is returned.
     *
     * @param \Closure(Store, Store): mixed $body is given the keys and the rate limits
     */
    public function run(string $operation, mixed $refused, \Closure $body, ?string $key = null): mixed
    {
        $host = Host::here();
        if (!$host->enabled) {
            return $refused;
        }
        $host->metrics->count("ephpm_kv_ops_total{op=\"$operation\",path=\"local\"}");
        try {
            return $body($host->keys, $host->limits);
        } catch (Refusal $refusal) {
            $key = Fault::shown(Finder::masked($key ?? $this->arguments['key']));
            // E_WARNING is not for code in PHP to raise.
            trigger_error("$this->function(): key \"$key\": {$refusal->getMessage()}", E_USER_WARNING);
            return $refused;
        }
    }
}
