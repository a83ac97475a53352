<?php

declare(strict_types=1);

namespace Ephpm\Kv\Polyfill;

/** Rate limits of this process, and what their functions return. */
final class Limits
{
    /** Most rules in one call. */
    private const RULES_MAX = 64;

    /** @return array<string, mixed> */
    public static function one(Call $call, string $key, Rule $rule, int $cost = 1, bool $counts = true): array
    {
        $decide = static fn(Store $keys, Store $limits): Decision => (new Counts($limits, $key))->decide($rule, $cost, $counts);
        $decision = $call->run('ratelimit', null, $decide);
        if ($counts) {
            self::count($key, $rule, $decision);
        }
        return self::describe($rule, $decision);
    }

    /** @return array<string, mixed> */
    public static function all(Call $call, array $rules): array
    {
        $hits = [];
        foreach ($rules as $name => $rule) {
            $hits[$name] = self::parse($call, (string)$name, $rule);
        }
        if ($hits === [] || count($hits) > self::RULES_MAX) {
            $call->fail('rules', 'must have 1 to ' . self::RULES_MAX . ' elements');
        }
        $decide = static fn(Store $keys, Store $limits): array => self::decideAll($limits, $hits);
        $decisions = $call->run('ratelimit', [], $decide, reset($hits)[0]);
        [$said, $strictest, $least] = [[], [], null];
        foreach ($hits as $name => [$key, $rule]) {
            $decision = $decisions[$name] ?? null;
            self::count($key, $rule, $decision);
            $one = $said[$name] = self::describe($rule, $decision);
            // The rule that says no for the longest, or the one that has the least room.
            $rank = [$one['allowed'], -$one['retry_after'], $one['remaining']];
            if ($least === null || $rank < $least) {
                [$strictest, $least] = [$one, $rank];
            }
        }
        return $strictest + ['rules' => $said];
    }

    /**
     * Counts every hit or none.
     *
     * @param array<array{string, Rule, int}> $hits
     * @return array<Decision>
     */
    private static function decideAll(Store $limits, array $hits): array
    {
        $said = [];
        foreach ($hits as $name => [$key, $rule, $cost]) {
            $said[$name] = (new Counts($limits, $key))->decide($rule, $cost, false);
        }
        if (in_array(false, array_column($said, 'allowed'), true)) {
            return $said;
        }
        foreach ($hits as [$key, $rule]) {
            // Rules of one key must not take over each other's hit.
            $isOther = static fn(array $hit): bool => $hit[0] === $key && [$hit[1]::class, $hit[1]->window] !== [$rule::class, $rule->window];
            array_filter($hits, $isOther) && (new Counts($limits, $key))->add($rule);
        }
        // Two of them may have the same key, and be one too many together.
        $after = clone $limits;
        $counted = [];
        foreach ($hits as $name => [$key, $rule, $cost]) {
            $counted[$name] = (new Counts($after, $key))->decide($rule, $cost, true);
            if (!$counted[$name]->allowed) {
                return [$name => $counted[$name]] + $said;
            }
        }
        $limits->become($after);
        return $counted;
    }

    /**
     * A rule has the arguments of ephpm_ratelimit(), in order or by name.
     *
     * @return array{string, Rule, int}
     */
    private static function parse(Call $call, string $name, mixed $rule): array
    {
        $wrong = static fn(string $what) => $call->fail('rules', 'must have limits only: "' . Fault::shown($name) . "\" $what");
        if (!is_array($rule)) {
            $wrong('is not an array');
        }
        $types = ['key' => 'string', 'limit' => 'int', 'window' => 'number', 'cost' => 'int', 'policy' => 'string'];
        foreach (array_keys($types) as $number => $argument) {
            if (array_key_exists($number, $rule)) {
                $rule[$argument] = $rule[$number];
            }
        }
        $rule += ['key' => null, 'limit' => null, 'window' => null, 'cost' => 1, 'policy' => 'fixed'];
        foreach ($types as $argument => $type) {
            $given = get_debug_type($rule[$argument]);
            if ($given !== $type && !($type === 'number' && in_array($given, ['int', 'float'], true))) {
                $wrong("has no $type as its $argument");
            }
        }
        foreach (array_keys($types) as $argument) {
            $fault = Fault::of($argument, $rule[$argument]);
            if ($fault !== null) {
                $wrong("$argument $fault");
            }
        }
        return [$rule['key'], Rule::of($rule['policy'], $rule['limit'], $rule['window']), $rule['cost']];
    }

    /** @return array<string, mixed> what cannot be decided is allowed */
    private static function describe(Rule $rule, ?Decision $decision): array
    {
        return [
            'allowed' => $decision->allowed ?? true,
            'limit' => $rule->limit,
            'remaining' => $decision->remaining ?? $rule->limit,
            'reset_after' => ($decision->reset ?? 0) / 1000.0,
            'retry_after' => ($decision->retry ?? 0) / 1000.0,
            'degraded' => $decision === null,
        ];
    }

    private static function count(string $key, Rule $rule, ?Decision $decision): void
    {
        if ($decision !== null) {
            $said = $decision->allowed ? 'allowed' : 'rejected';
            if (!$decision->allowed) {
                Clients::refuse($key, [$rule->limit, $rule->window / 1000.0, $rule->policy]);
            }
            Host::here()->metrics->count("ephpm_ratelimit_decisions_total{policy=\"$rule->policy\",decision=\"$said\"}");
        }
    }
}
