<?php

declare(strict_types=1);

namespace Ephpm\Kv\Tools;

use ValueError;

/** Shows and changes the rules of requests, and what a client has used of them. */
final class RuleCommands extends Commands
{
    public function limit(?string $rule = null, string ...$change): Answer
    {
        $client = $this->has('client') ? self::client($this->options['client']) : null;
        if ($this->has('clear')) {
            $cleared = self::hintIfNone(ephpm_ratelimit_clear_changes($rule, $client));
            $left = count(ephpm_ratelimit_changes());
            $note = $left > 0 ? "\nchanges left: $left. ephpm-kv limit shows their rules and clients" : '';
            return new Answer($cleared, "changes cleared: $cleared$note");
        }
        return $rule === null ? self::allRules() : $this->changeRule($rule, implode(' ', $change), $client);
    }

    public function usage(string $client): Answer
    {
        $usage = self::hintIfNone(ephpm_ratelimit_usage(self::client($client)));
        $rows = array_map(static fn(array $it): array => [
            'rule' => $it['rule'],
            'used' => self::amount($it['used']),
            ...self::terms($it),
            'resets in' => $it['reset_after'] > 0 ? ceil($it['reset_after']) . 's' : '-',
            'setting at its last request' => $it['setting'],
        ], $usage);
        $isUnknown = $usage !== [] && !array_filter(array_column($usage, 'used'));
        $note = $isUnknown ? "\n\nthis client has no count. A key must be whole, as in 'Bearer TOKEN'" : '';
        return new Answer($usage, table($rows, 'no request has met a rule') . (self::bansIn($usage) ?: $note));
    }

    public function reset(string $rule, string $client): Answer
    {
        $hadCount = ephpm_ratelimit_reset_rule($rule, self::client($client));
        // @mago-expect analysis:avoid-catching-error
        try {
            $bans = self::bansIn(ephpm_ratelimit_usage($client));
        } catch (ValueError) {
            // A fingerprint is forgotten with its last key.
            $bans = '';
        }
        return new Answer($hadCount, ($hadCount ? 'OK' : 'the client has used nothing of this rule') . $bans);
    }

    private static function allRules(): Answer
    {
        [$rules, $changes] = [self::hintIfNone(ephpm_ratelimit_rules()), ephpm_ratelimit_changes()];
        $ruleRows = array_map(static fn(array $it): array => self::terms($it) + [
            'setting at its last request' => $it['setting'],
            'no request for' => $it['idle'] < 120 ? '' : floor($it['idle'] / 60) . 'm',
        ], $rules);
        $changeRows = array_map(static fn(array $it): array => [
            'changed rule' => $it['rule'],
            'to' => $it['to'],
            'ends in' => $it['ttl'] === null ? 'never' : ceil($it['ttl']) . 's',
            'client' => $it['client'] ?? '(all)',
        ], $changes);
        $text = table($ruleRows, 'no request has met a rule') . "\n\n" . table($changeRows, 'no changes');
        return new Answer(compact('rules', 'changes'), $text);
    }

    private function changeRule(string $rule, string $change, ?string $client): Answer
    {
        $changed = ephpm_ratelimit_change($rule, $change, $client, $this->time('for'));
        if ($rule === 'all') {
            self::hint();
        }
        $said = shown("changed in the namespace '" . self::namespace() . "', for " . ($this->options['for'] ?? 'good'));
        $rules = $client === null ? ephpm_ratelimit_rules() : ephpm_ratelimit_usage($client);
        $rules = array_filter($rules, static fn(array $it): bool => in_array($rule, ['all', $it['rule']], true));
        return new Answer($changed, rtrim("$said\n\n" . table(array_map(self::terms(...), $rules))));
    }

    /**
     * Paragraphs about what refuses a client whatever its counts are.
     *
     * @param list<array{
     *     rule: string, mode: string, remaining: int|float, reset_after: float, blocked_for: float, ...
     * }> $usage
     */
    private static function bansIn(array $usage): string
    {
        $blocked = ceil(max([0, ...array_column($usage, 'blocked_for')]));
        $said = $blocked > 0 ? "\n\nblocked by hand for {$blocked}s; see ephpm-kv bans" : '';
        foreach ($usage as $it) {
            if (preg_match('~^ban=|/ban(/|$)~', $it['rule']) && $it['remaining'] === 0 && $it['mode'] === 'enforce') {
                $said .= "\n\nbanned for " . ceil($it['reset_after']) . 's; to lift that, reset ' . shown($it['rule']);
            }
        }
        return $said;
    }

    /**
     * @param array{rule: string, limit: int|float, mode: string, observed_limit: int|float|null, ...} $rule
     * @return array<string, string> the columns of a rule that all tables have
     */
    private static function terms(array $rule): array
    {
        $trial = $rule['observed_limit'] === null ? '' : ', observe ' . self::amount($rule['observed_limit']);
        return ['rule' => $rule['rule'], 'limit' => self::amount($rule['limit']), 'mode' => $rule['mode'] . $trial];
    }

    /** A float is seconds of worker time. */
    private static function amount(int|float $amount): string
    {
        return is_float($amount) ? "{$amount}s" : "$amount";
    }
}
